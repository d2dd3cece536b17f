//! Asks chat services which agents in the start queue have a waiting guest.
//!
//! A bot that polls learns of a message only after its start. So the daemon asks in the bot's
//! place, at addresses that the bot itself may reach. The log gets no text of an error, because
//! such a text can quote the address with its token.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_client::{
    fetch::{Limits, fetch},
    outbound::Options,
};
use fleet_definition::backlog::Question;
use fleet_proto::{
    convert::host::parse_agent,
    host::Assignment,
    v1::{agent_spec::Network, refused_host::Reason},
};
use fleet_types::{HostList, HostPattern, HostPort};
use hyper::{Request, StatusCode, Uri, body::Bytes, header::CONTENT_TYPE};
use serde_json::Value;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{Proxy, policy::Policy};

/// Pause between two questions for one account, and between any two questions of this node.
const ACCOUNT_PAUSE: Duration = Duration::from_secs(2);
const NODE_PAUSE: Duration = Duration::from_millis(34);
/// Pause for a server that has got too many requests. Gateways need its limit for their starts.
const LIMITED_PAUSE: Duration = Duration::from_secs(60);
/// Pause between two looks at a queue that is not empty.
const LOOK: Duration = Duration::from_millis(250);
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const LIMITS: Limits = Limits { time: ANSWER_TIMEOUT, bytes: 16 << 10 };

/// The limits that all questions of the node share.
pub(super) struct Pace {
    turns: tokio::sync::Mutex<Interval>,
    /// Servers that have answered with status 429, with the times.
    limited: Mutex<BTreeMap<String, Instant>>,
}

impl Pace {
    pub(super) fn new() -> Self {
        let mut turns = interval(NODE_PAUSE);
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { turns: turns.into(), limited: Mutex::default() }
    }

    fn is_limited(&self, server: &str) -> bool {
        let mut limited = self.limited.lock().expect("no holder panics");
        limited.retain(|_, at| at.elapsed() < LIMITED_PAUSE);
        limited.contains_key(server)
    }

    /// Sends a request in its turn, unless its server has got too many.
    pub(super) async fn ask<F: Future<Output = Option<(StatusCode, Value)>>>(
        &self,
        uri: Uri,
        send: impl FnOnce(Uri) -> F,
    ) -> Option<(StatusCode, Value)> {
        let server: String = server_of(&uri);
        self.turns.lock().await.tick().await;
        if self.is_limited(&server) {
            return None;
        }
        let answer: (StatusCode, Value) = timeout(ANSWER_TIMEOUT, send(uri)).await.ok()??;
        if answer.0 == StatusCode::TOO_MANY_REQUESTS {
            self.limited.lock().expect("no holder panics").insert(server, Instant::now());
        }
        Some(answer)
    }

    /// Returns once an answer to one of the `questions` counts a message.
    async fn await_guest<F: Future<Output = Option<(StatusCode, Value)>>>(
        &self,
        questions: impl Fn() -> Vec<Question>,
        get: impl Fn(Uri) -> F,
    ) {
        // Telegram limits the unknown tokens of each address, so a refused token gets one attempt.
        let mut refused = BTreeSet::new();
        loop {
            for Question { url, count, .. } in questions() {
                let uri = url.parse::<Uri>().ok().filter(|_| !refused.contains(&url));
                let Some(uri) = uri else { continue };
                let host = uri.host().map(str::to_owned);
                let Some((status, body)) = self.ask(uri, &get).await else { continue };
                if status.is_client_error() {
                    tracing::info!(host, %status, "a chat service does not say whether a guest waits");
                }
                if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS {
                    refused.insert(url);
                } else if body.pointer(&count).and_then(Value::as_u64).is_some_and(|it| it > 0) {
                    return;
                }
            }
            sleep(ACCOUNT_PAUSE).await;
        }
    }
}

pub(super) fn origin_of(uri: &Uri) -> Option<String> {
    Some(format!("{}://{}", uri.scheme()?, uri.authority()?))
}

pub(super) fn host_at(uri: &Uri) -> Option<HostPort> {
    let hosts = HostList::of_server(&origin_of(uri)?);
    let [HostPattern::Exact(host)] = hosts.entries() else { return None };
    Some(host.clone())
}

fn server_of(uri: &Uri) -> String {
    uri.authority().map(ToString::to_string).unwrap_or_default()
}

fn request_to(uri: Uri, body: Option<&Value>) -> Option<Request<Bytes>> {
    let request = match body {
        Some(body) => Request::post(uri)
            .header(CONTENT_TYPE, "application/json")
            .body(Bytes::from(body.to_string())),
        None => Request::get(uri).body(Bytes::new()),
    };
    request.ok()
}

impl Proxy {
    /// Returns those addresses of a server that an agent may reach.
    async fn open_addresses(&self, agent: &Assignment, uri: &Uri) -> Option<Vec<SocketAddr>> {
        let host: &HostPort = &host_at(uri)?;
        let spec = agent.spec.as_ref()?;
        let any =
            || Policy { stated: [HostPattern::Any].into_iter().collect(), ..Policy::default() };
        let (policy, takes_private) = match Network::try_from(spec.network).ok()? {
            _ if spec.allowed_hosts.is_some() => {
                let clients = self.by_uid.lock().expect("no holder panics");
                (clients.get(&agent.uid)?.policy.borrow().clone(), false)
            }
            Network::Unspecified | Network::All => (any(), true),
            Network::Internet => (any(), false),
            Network::Local => return None,
        };
        let id = parse_agent(&agent.fleet, &agent.agent).ok().filter(|_| policy.allows(host))?;
        let mut found = self.slots.take(&id).ok()?.resolve(host).await.ok()?;
        let machine = self.machine().ok()?;
        found.retain(|address| match policy.check(&machine, *address) {
            Ok(()) => true,
            Err(reason) => takes_private && reason == Reason::PrivateAddress,
        });
        Some(found).filter(|it| !it.is_empty())
    }

    /// Posts `body` in the place of an agent, or without a body gets the address.
    pub(super) async fn ask_json(
        &self,
        agent: &Assignment,
        uri: Uri,
        body: Option<&Value>,
    ) -> Option<(StatusCode, Value)> {
        let addresses = self.open_addresses(agent, &uri).await?;
        let options = Options { addresses, ..Options::default() };
        let answer = fetch(request_to(uri, body)?, &options, LIMITS).await.ok()?;
        Some((answer.status(), serde_json::from_slice(answer.body()).unwrap_or_default()))
    }

    async fn prefer_for_guest(self: Arc<Self>, pace: Arc<Pace>, agent: Arc<Assignment>) {
        let Ok(definition) = self.node.context.definition(&agent) else { return };
        let secret = |name: &str| self.node.secrets.value(agent.uid, name);
        let questions = || definition.backlog_questions(&agent, &secret);
        pace.await_guest(questions, |uri| Box::pin(self.ask_json(&agent, uri, None))).await;
        let name = format!("{}/{}", agent.fleet, agent.agent);
        tracing::info!(agent = name, "a guest waits, so the agent starts first");
        self.node.start_queue.note_work(agent.uid, 0);
    }

    /// Asks for the guests of all agents that compete for a start. Never returns.
    pub(crate) async fn find_waiting_guests(
        self: Arc<Self>,
        assignments: impl Fn(&BTreeSet<u32>) -> Vec<Arc<Assignment>>,
    ) {
        let pace = Arc::new(Pace::new());
        let mut asking = BTreeMap::new();
        loop {
            let uids = self.node.start_queue.without_work();
            let mut before = std::mem::take(&mut asking);
            for agent in assignments(&uids) {
                if self.node.context.definition(&agent).is_ok_and(|it| it.has_backlogs()) {
                    let key = (agent.uid, agent.revision);
                    let ask =
                        || fleet_runtime::spawn(self.clone().prefer_for_guest(pace.clone(), agent));
                    let task = before.remove(&key).unwrap_or_else(|| AbortOnDropHandle::new(ask()));
                    asking.insert(key, task);
                }
            }
            drop(before);
            sleep(LOOK).await;
            if uids.is_empty() {
                self.node.start_queue.joined().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::ready};

    use futures::future::join_all;
    use serde_json::json;

    use super::*;

    /// Returns the number of questions in 9 s, and whether one has found a guest.
    async fn ask(pace: &Pace, server: &str, answer: fn(u32) -> Option<(u16, u32)>) -> (u32, bool) {
        let asked = Cell::new(0);
        let questions = || {
            vec![Question { url: format!("http://{server}/t"), count: "/n".into(), webhook: None }]
        };
        let get = |_| {
            let answer = answer(asked.replace(asked.get() + 1));
            ready(answer.map(|(status, n)| (status.try_into().unwrap(), json!({"n": n}))))
        };
        let found = timeout(Duration::from_secs(9), pace.await_guest(questions, get)).await;
        (asked.get(), found.is_ok())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_count_moves_a_bot_and_refusals_end_the_questions() {
        let pace = &Pace::new();
        assert_eq!(ask(pace, "a.test", |_| Some((200, 0))).await, (5, false));
        assert_eq!(ask(pace, "a.test", |_| Some((502, 0))).await, (5, false));
        assert_eq!(ask(pace, "a.test", |n| (n == 2).then_some((200, 1))).await, (3, true));
        assert_eq!(ask(pace, "a.test", |_| Some((401, 0))).await, (1, false));
        assert_eq!(ask(pace, "a.test", |_| Some((429, 0))).await, (1, false));
        assert_eq!(ask(pace, "a.test", |_| Some((200, 1))).await, (0, false));
        assert_eq!(ask(pace, "b.test", |_| Some((200, 1))).await, (1, true));
    }

    #[test]
    fn a_request_keeps_the_query_of_its_address() {
        let uri: Uri = Uri::from_static("https://a.test/waiting?token=t");
        for body in [None, Some(&Value::Null)] {
            assert_eq!(request_to(uri.clone(), body).unwrap().uri(), &uri);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_bots_take_turns_within_the_limit_of_the_node() {
        let pace = Pace::new();
        let all = join_all((0..200).map(|_| ask(&pace, "a.test", |_| Some((200, 0))))).await;
        assert!(all.iter().all(|it| it.0 > 0));
        assert!(all.iter().map(|it| it.0).sum::<u32>() <= 9 * 30);
    }
}
