//! Moves the Telegram webhook of an agent away from a lost voter, if the agent's gateway cannot.
//!
//! Telegram resolves a webhook's name to one address, and keeps that address for half an hour,
//! whatever fails. A gateway that rests would not notice, and one with `allowed_hosts` has no DNS.
//! The node checks each name once for all its agents, and calls Telegram only in case of doubt.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use fleet_client::{fetch, outbound::Options};
use fleet_definition::backlog::{Question, Webhook};
use fleet_proto::{convert::host::parse_agent, host::Assignment, v1::agent_spec::Idle};
use futures::future::join_all;
use hyper::{Request, Uri, body::Bytes};
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Proxy,
    backlogs::{ANSWER_TIMEOUT, Pace, host_at, origin_of},
};
use crate::lease::network::is_public;

/// Pause between two checks of a name.
const CHECK_PAUSE: Duration = Duration::from_secs(10);
/// Pause between two looks at a webhook during an outage, in which Telegram may resolve anew.
const LOOK_PAUSE: Duration = Duration::from_secs(30);
/// Most addresses of a name that the node checks.
const ADDRESSES_MAX: usize = 16;

/// The addresses of a name, each with true if a node serves there.
type Addresses = BTreeMap<IpAddr, bool>;

/// Returns whether the gateway of an agent cannot watch a webhook by itself.
pub(crate) fn needs_watching(agent: &Assignment) -> bool {
    agent.spec.as_ref().filter(|_| agent.run).is_some_and(|spec| {
        matches!(spec.idle(), Idle::Sleep | Idle::Stop) || spec.allowed_hosts.is_some()
    })
}

/// One account of an agent at Telegram.
struct Account {
    agent: Arc<Assignment>,
    /// The address to which a method of the Bot API is appended. It holds the token.
    api: String,
    webhook: Webhook,
}

impl Account {
    /// Returns the origin of the webhook, and true if only the agent's own server calls it.
    fn name(&self) -> (&str, bool) {
        let url: &str = &self.webhook.url;
        let end: usize = url.match_indices('/').nth(2).map_or(url.len(), |it| it.0);
        (&url[..end], self.webhook.has_own_server)
    }
}

/// The node's knowledge of one webhook.
#[derive(Default)]
struct Watch {
    looked: Option<Instant>,
    /// True once Telegram has answered.
    is_known: bool,
    /// The address that Telegram calls, if somebody may have stated it. Telegram keeps a stated
    /// address for good, so the node takes it back when it leaves the name.
    address: Option<IpAddr>,
    /// True after a failed `setWebhook`, which can leave the bot without any webhook.
    may_be_unset: bool,
}

impl Watch {
    fn is_due(&self, addresses: &Addresses) -> bool {
        let has_doubt: bool = !self.is_known
            || addresses.values().any(|serves| !serves)
            || self.address.is_some_and(|it| !addresses.contains_key(&it));
        let has_choice: bool = addresses.values().any(|serves| *serves);
        self.may_be_unset
            || has_choice && has_doubt && self.looked.is_none_or(|at| at.elapsed() >= LOOK_PAUSE)
    }

    /// Asks where Telegram calls the webhook of `request`, and mends that address.
    ///
    /// `call` returns the result of a method of the Bot API, or none after a failure.
    async fn look<F: Future<Output = Option<Value>>>(
        &mut self,
        addresses: &Addresses,
        mut request: Value,
        call: impl Fn(&'static str, Value) -> F,
    ) {
        self.looked = Some(Instant::now());
        let Some(info) = call("getWebhookInfo", json!({})).await else { return };
        self.is_known = true;
        // A webhook that is set without its certificate would lose that certificate.
        let is_own: bool = info["url"] == request["url"] && info["has_custom_certificate"] != true;
        let is_unset: bool = std::mem::take(&mut self.may_be_unset) && info["url"] == "";
        self.address =
            info["ip_address"].as_str().filter(|_| is_own).and_then(|it| it.parse().ok());
        let serving = Vec::from_iter(addresses.iter().filter(|it| *it.1).map(|it| *it.0));
        self.address = match self.address.map(|it| addresses.get(&it)) {
            // Chance spreads the bots of a lost voter over the others.
            Some(Some(false)) => serving.choose(&mut rand::rng()).copied(),
            Some(None) => None,
            None if is_unset => None,
            Some(Some(true)) | None => return,
        };
        // Telegram keeps the kinds of updates unless a request names them, but not this limit.
        if let Some(connections) = info.get("max_connections") {
            request["max_connections"] = connections.clone();
        }
        if let Some(address) = self.address {
            request["ip_address"] = address.to_string().into();
        }
        self.may_be_unset = call("setWebhook", request).await.is_none();
    }
}

async fn serves(uri: &Uri, address: SocketAddr) -> Option<bool> {
    let options = Options { addresses: vec![address], ..Options::default() };
    let request = Request::get(origin_of(uri)? + "/health").body(Bytes::new()).ok()?;
    let answer = timeout(ANSWER_TIMEOUT, fetch::send(request, &options)).await.ok()?.ok()?;
    Some(answer.head.status.is_success())
}

impl Proxy {
    fn accounts_of(&self, agent: &Arc<Assignment>) -> Vec<Account> {
        let definition = self.node.context.definition(agent).ok();
        let definition =
            definition.filter(|it| agent.spec.iter().any(|spec| it.may_have_webhook(spec)));
        let secret = |name: &str| self.node.secrets.value(agent.uid, name);
        let account = |question: Question| {
            let api: String = question.url.strip_suffix("getWebhookInfo")?.into();
            Some(Account { agent: agent.clone(), api, webhook: question.webhook? })
        };
        let questions = definition.into_iter().flat_map(|it| it.backlog_questions(agent, &secret));
        questions.filter_map(account).collect()
    }

    /// Returns those addresses of an account's webhook that Telegram can call.
    async fn check_name(&self, account: &Account) -> Option<Addresses> {
        let (name, has_own_server) = account.name();
        let agent: &Assignment = &account.agent;
        let uri: Uri = name.parse().ok()?;
        let slot = self.slots.take(&parse_agent(&agent.fleet, &agent.agent).ok()?).ok()?;
        let host = host_at(&uri)?;
        let found: Vec<SocketAddr> =
            timeout(ANSWER_TIMEOUT, slot.resolve(&host)).await.ok()?.ok()?;
        let is_callable = |ip: IpAddr| is_public(ip) || has_own_server && !ip.is_loopback();
        let found: BTreeSet<SocketAddr> =
            found.into_iter().filter(|it| it.is_ipv4() && is_callable(it.ip())).collect();
        let (uri, is_alone): (&Uri, bool) = (&uri, found.len() == 1);
        let check = |address: SocketAddr| async move {
            (address.ip(), is_alone || serves(uri, address).await == Some(true))
        };
        Some(join_all(found.into_iter().take(ADDRESSES_MAX).map(check)).await.into_iter().collect())
    }

    async fn look_at_webhook(
        &self,
        pace: &Pace,
        account: &Account,
        addresses: &Addresses,
        watch: &mut Watch,
    ) {
        let (agent, api): (&Assignment, &str) = (&account.agent, &account.api);
        let name: &str = &format!("{}/{}", agent.fleet, agent.agent);
        let Webhook { url, secret, .. } = &account.webhook;
        let request: Value = json!({"url": url, "secret_token": secret});
        let call = |method: &'static str, body: Value| async move {
            let uri: Uri = format!("{api}{method}").parse().ok()?;
            let send = |uri: Uri| Box::pin(self.ask_json(agent, uri, Some(&body)));
            let (status, mut answer) = pace.ask(uri, send).await?;
            if method == "setWebhook" {
                let address: &str = body["ip_address"].as_str().unwrap_or("that of its name");
                tracing::info!(agent = name, address, %status, "a webhook gets another address");
            }
            answer.get_mut("result").filter(|_| status.is_success()).map(Value::take)
        };
        watch.look(addresses, request, call).await;
    }

    /// Watches the webhooks of all `agents` for which [`needs_watching`] holds. Never returns.
    pub(crate) async fn watch_webhooks(self: Arc<Self>, agents: impl Fn() -> Vec<Arc<Assignment>>) {
        let pace: Pace = Pace::new();
        let mut watches: BTreeMap<(u32, String), Watch> = BTreeMap::new();
        loop {
            sleep(CHECK_PAUSE).await;
            let mut accounts: BTreeMap<(u32, String), Account> = BTreeMap::new();
            for agent in agents() {
                let all = self.accounts_of(&agent).into_iter();
                accounts.extend(all.map(|it| ((agent.uid, it.api.clone()), it)));
            }
            let mut names: BTreeMap<(&str, bool), &Account> = BTreeMap::new();
            watches.retain(|key, _| accounts.contains_key(key));
            for (key, account) in &accounts {
                names.insert(account.name(), account);
                watches.entry(key.clone()).or_default();
            }
            let mut checks = Vec::new();
            for account in names.values() {
                checks.push(self.check_name(account));
            }
            let found: BTreeMap<_, _> = names.into_keys().zip(join_all(checks).await).collect();
            let mut looks = Vec::new();
            for (account, watch) in accounts.values().zip(watches.values_mut()) {
                if let Some(addresses) = &found[&account.name()]
                    && watch.is_due(addresses)
                {
                    looks.push(self.look_at_webhook(&pace, account, addresses, watch));
                }
            }
            join_all(looks).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, future::ready};

    use fleet_proto::v1::AgentSpec;

    use super::*;

    const URL: &str = "https://bots.example.com/a/f/a/telegram";

    /// The webhook at Telegram, which resolves the name to the first voter.
    struct Telegram {
        info: Value,
        is_refusing: bool,
        calls: usize,
    }

    /// Lets time pass with voters that serve (`+`), are lost (`-`), or have left the name (`x`).
    async fn pass(watch: &mut Watch, telegram: &RefCell<Telegram>, voters: &str) {
        let named = (1..).zip(voters.chars()).filter(|it| it.1 != 'x');
        let addresses: Addresses =
            named.map(|(last, state)| (IpAddr::from([192, 0, 2, last]), state == '+')).collect();
        let call = |method: &str, mut request: Value| {
            let mut telegram = telegram.borrow_mut();
            telegram.calls += 1;
            if method == "setWebhook" && telegram.is_refusing {
                telegram.info = json!({"url": ""});
                return ready(None);
            } else if method == "setWebhook" {
                let first: String = addresses.keys().next().unwrap().to_string();
                request["is_stated"] = request.get("ip_address").is_some().into();
                request.as_object_mut().unwrap().entry("ip_address").or_insert(first.into());
                telegram.info = request;
            }
            ready(Some(telegram.info.clone()))
        };
        sleep(LOOK_PAUSE).await;
        if watch.is_due(&addresses) {
            watch.look(&addresses, json!({"url": URL}), call).await;
        }
    }

    fn telegram(url: &str) -> RefCell<Telegram> {
        let info: Value = json!({"url": url, "ip_address": "192.0.2.1", "max_connections": 1});
        RefCell::new(Telegram { info, is_refusing: false, calls: 0 })
    }

    #[tokio::test(start_paused = true)]
    async fn a_webhook_leaves_a_lost_voter_and_an_address_that_has_left_the_name() {
        let (mut watch, telegram) = (Watch::default(), telegram(URL));
        for (voters, address, is_stated, calls) in [
            ("+++", "192.0.2.1", false, 1),
            ("+++", "192.0.2.1", false, 1),
            ("---", "192.0.2.1", false, 1),
            ("--+", "192.0.2.3", true, 3),
            ("+++", "192.0.2.3", true, 3),
            ("++x", "192.0.2.1", false, 5),
            ("++x", "192.0.2.1", false, 5),
        ] {
            pass(&mut watch, &telegram, voters).await;
            let Telegram { info, calls: made, .. } = &*telegram.borrow();
            let seen = (info["ip_address"].as_str(), info["is_stated"] == true, *made);
            assert_eq!(seen, (Some(address), is_stated, calls), "{voters}");
            assert_eq!(info["max_connections"], 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_costs_no_webhook_and_the_webhook_of_another_program_stays() {
        let (mut watch, own) = (Watch::default(), telegram(URL));
        own.borrow_mut().is_refusing = true;
        pass(&mut watch, &own, "-+").await;
        own.borrow_mut().is_refusing = false;
        pass(&mut watch, &own, "++").await;
        assert_eq!(own.borrow().info["url"], URL);
        for url in ["", "https://other.example.com"] {
            let other = telegram(url);
            pass(&mut Watch::default(), &other, "-+").await;
            assert_eq!(other.borrow().info["url"], url);
        }
        let certified = telegram(URL);
        certified.borrow_mut().info["has_custom_certificate"] = true.into();
        pass(&mut Watch::default(), &certified, "-+").await;
        assert_eq!(certified.borrow().calls, 1);
    }

    #[test]
    fn the_node_watches_only_the_webhooks_that_no_gateway_watches() {
        let is_watched = |idle: Idle, has_hosts: bool| {
            let allowed_hosts = has_hosts.then(Default::default);
            let spec = AgentSpec { idle: idle.into(), allowed_hosts, ..AgentSpec::default() };
            needs_watching(&Assignment { run: true, spec: Some(spec), ..Default::default() })
        };
        assert!(is_watched(Idle::Stop, false) && is_watched(Idle::Sleep, false));
        assert!(is_watched(Idle::Stay, true) && !is_watched(Idle::Doze, false));
    }
}
