//! Says how a node asks a chat service about an agent: for waiting messages, and for its webhook.

use fleet_proto::{host::Assignment, v1::AgentSpec};
use serde::Deserialize;
use serde_json::Value;

use crate::{
    bots::value_of_variable,
    channels::CHANNELS_MAX,
    config_merge::{get, paths_at},
    definition::Definition,
    launch_plan::overlay,
};

/// An entry of `channels.backlogs` in a runtime definition.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Backlog {
    channel: String,
    /// Dotted keys of the tokens of the channel's accounts.
    tokens: Vec<String>,
    /// Key beside or above a token that names another server than `server`.
    server_key: String,
    server: String,
    /// Key beside or above a token that names a proxy. The node must not pass that proxy by.
    proxy_key: String,
    /// Path at the server, with `{token}`.
    path: String,
    /// JSON pointer to the number in the answer.
    count: String,
    /// Keys beside or above a token with the address of Telegram's webhook and with its secret.
    webhook_keys: Option<[String; 2]>,
}

/// A webhook at Telegram, as the agent's gateway sets it. The type has no `Debug`.
pub struct Webhook {
    /// The address that Telegram calls.
    pub url: String,
    /// The secret that Telegram sends.
    pub secret: String,
    /// True if the agent has its own Bot API server.
    pub has_own_server: bool,
}

/// The request for one account. The type has no `Debug`, because the address holds a token.
pub struct Question {
    /// The address to get.
    pub url: String,
    /// JSON pointer to the number of waiting messages.
    pub count: String,
    /// None unless the node knows everything that it needs to set the account's webhook again.
    pub webhook: Option<Webhook>,
}

/// Returns the value of `key` beside `path`, or else in the nearest table above.
fn inherited<'a>(config: &'a Value, path: &[&str], key: &str) -> Option<&'a Value> {
    (1..path.len()).rev().find_map(|length| get(config, &path[..length])?.get(key))
}

impl Definition {
    /// Returns whether a node can ask for the waiting messages of some agents of this runtime.
    pub fn has_backlogs(&self) -> bool {
        self.channels.as_ref().is_some_and(|it| !it.backlogs.is_empty())
    }

    /// Returns false if an agent certainly has no webhook. This parses no configuration.
    pub fn may_have_webhook(&self, spec: &AgentSpec) -> bool {
        let backlogs = self.channels.iter().flat_map(|it| &it.backlogs);
        let mut keys = backlogs.filter_map(|it| it.webhook_keys.as_ref());
        keys.any(|[url, _]| spec.config_json.contains(url.as_str()))
    }

    /// Returns the text that a value of the configuration states, or to which the value refers.
    fn text_of(
        &self,
        value: &Value,
        assignment: &Assignment,
        secret: &dyn Fn(&str) -> Option<String>,
    ) -> Option<String> {
        let Some(text) = value.as_str() else {
            return secret(self.secrets.reference.as_ref()?.name_in(value)?);
        };
        let Some(variable) = text.strip_prefix("${").and_then(|it| it.strip_suffix('}')) else {
            return Some(text.to_owned());
        };
        let spec = assignment.spec.as_ref()?;
        match spec.secret_environment.get(variable) {
            Some(name) => Some(value_of_variable(spec.bot.as_ref(), variable, secret(name)?)),
            None => spec.environment.get(variable).cloned(),
        }
    }

    /// Returns a question for each account of an agent. `secret` reads a secret of the agent.
    pub fn backlog_questions(
        &self,
        assignment: &Assignment,
        secret: &dyn Fn(&str) -> Option<String>,
    ) -> Vec<Question> {
        let Some((channels, spec)) = self.channels.as_ref().zip(assignment.spec.as_ref()) else {
            return Vec::new();
        };
        let mut variables = spec.environment.keys().chain(spec.secret_environment.keys());
        if variables.any(|it| it.to_uppercase().contains("_PROXY")) {
            return Vec::new();
        }
        let config = overlay(assignment);
        let question = |backlog: &Backlog, path: &[&str], token: &Value| {
            let is_off = inherited(&config, path, "enabled").is_some_and(|it| it == false);
            if is_off || inherited(&config, path, &backlog.proxy_key).is_some() {
                return None;
            }
            let server = match inherited(&config, path, &backlog.server_key) {
                Some(own) => self.text_of(own, assignment, secret)?,
                None => backlog.server.clone(),
            };
            let token = self.text_of(token, assignment, secret)?;
            let method = backlog.path.replace("{token}", token.trim());
            let url = format!("{}{method}", server.trim_end_matches('/'));
            let text = |key: &str| self.text_of(inherited(&config, path, key)?, assignment, secret);
            let webhook = backlog.webhook_keys.as_ref().and_then(|[url, secret]| {
                let secret: String = text(secret)?.trim().into();
                // Any other text is a reference that only the gateway can resolve.
                let is_plain = |it: u8| it.is_ascii_alphanumeric() || b"_-".contains(&it);
                let is_known: bool = !secret.is_empty() && secret.bytes().all(is_plain);
                let has_own_server: bool = server != backlog.server;
                is_known.then_some(Webhook {
                    url: text(url)?.trim().into(),
                    secret,
                    has_own_server,
                })
            });
            Some(Question { url, count: backlog.count.clone(), webhook })
        };
        let stated = channels.stated_in(&config);
        let mut questions = Vec::new();
        for backlog in channels.backlogs.iter().filter(|it| stated.contains(&&*it.channel)) {
            let tokens = backlog.tokens.iter().flat_map(|key| paths_at(&config, key));
            let accounts = tokens.take(CHANNELS_MAX);
            questions.extend(accounts.filter_map(|(path, token)| question(backlog, &path, token)));
        }
        questions
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::v1::{Bot, BotChannel};
    use serde_json::json;

    use super::*;
    use crate::Runtimes;

    fn questions(spec: AgentSpec) -> Vec<Question> {
        let runtimes = Runtimes::load(&[], &[].into()).unwrap();
        let definition = runtimes.get(&spec.runtime.parse().unwrap()).unwrap();
        let mut assignment = Assignment { spec: Some(spec), ..Default::default() };
        runtimes.map_bot(&"f/a".parse().unwrap(), &mut assignment);
        let secret = |name: &str| match name {
            "key" => Some("1:a\n".to_owned()),
            "hook" => Some("s-1\n".to_owned()),
            _ => None,
        };
        let all: Vec<Question> = definition.backlog_questions(&assignment, &secret);
        let may_have: bool = definition.may_have_webhook(assignment.spec.as_ref().unwrap());
        assert!(may_have || all.iter().all(|it| it.webhook.is_none()));
        all
    }

    fn urls(spec: AgentSpec) -> Vec<String> {
        questions(spec).into_iter().map(|it| it.url).collect()
    }

    fn webhooks(spec: AgentSpec) -> Vec<String> {
        let all = questions(spec).into_iter().filter_map(|it| it.webhook);
        all.map(|it| format!("{} {} {}", it.url, it.secret, it.has_own_server)).collect()
    }

    #[test]
    fn the_node_knows_the_webhook_of_a_bot_and_of_each_account_of_another_agent() {
        let agent = |runtime: &str, telegram: Value| AgentSpec {
            runtime: runtime.into(),
            config_json: json!({"channels": {"telegram": telegram}}).to_string(),
            secret_environment: [("HOOK".into(), "hook".into())].into(),
            ..AgentSpec::default()
        };
        let reference: Value = json!({"source": "file", "provider": "fleet", "id": "/hook"});
        let accounts: Value = json!({"webhookSecret": reference, "accounts": {
            "a": {"botToken": "2:b", "webhookUrl": "https://a.test/a"},
            "b": {"botToken": "3:c", "webhookUrl": "https://a.test/b", "webhookSecret": "x${HOOK}"},
            "polls": {"botToken": "4:d"},
        }});
        assert_eq!(webhooks(agent("openclaw", accounts)), ["https://a.test/a s-1 false"]);
        let own: Value = json!({
            "enabled": true,
            "token": "2:b",
            "apiRoot": "http://own.test",
            "webhookUrl": "https://a.test/n",
            "webhookSecretToken": "${HOOK}",
        });
        assert_eq!(webhooks(agent("nanobot", own)), ["https://a.test/n s-1 true"]);
        for runtime in ["nanobot", "openclaw"] {
            let webhook: String = "https://a.test/".into();
            let me: Vec<String> = vec!["7".into()];
            let channel = BotChannel { token: "key".into(), webhook, me, ..Default::default() };
            let bot = Bot { channels: [("telegram".into(), channel)].into(), ..Default::default() };
            let spec = AgentSpec { runtime: runtime.into(), bot: Some(bot), ..Default::default() };
            let secret: String = crate::bots::secret_token("1:a");
            assert_eq!(webhooks(spec), [format!("https://a.test/a/f/a/telegram {secret} false")]);
        }
    }

    #[test]
    fn both_gateways_name_the_token_of_a_bot() {
        for runtime in ["nanobot", "openclaw"] {
            let channel =
                BotChannel { token: "key".into(), me: vec!["7".into()], ..Default::default() };
            let bot = Bot { channels: [("telegram".into(), channel)].into(), ..Default::default() };
            let spec = AgentSpec { runtime: runtime.into(), bot: Some(bot), ..Default::default() };
            assert_eq!(urls(spec), ["https://api.telegram.org/bot1:a/getWebhookInfo"], "{runtime}");
        }
    }

    #[test]
    fn a_token_goes_only_where_its_gateway_would_send_it() {
        let telegram = json!({"apiRoot": "http://own.test/", "accounts": {
            "a": {"botToken": "2:b"},
            "off": {"botToken": "3:c", "enabled": false},
            "hidden": {"botToken": "4:d", "proxy": "http://proxy.test"},
            "unset": {"botToken": "${TOKEN}"},
        }});
        let config_json = json!({"channels": {"telegram": telegram}}).to_string();
        let mut spec = AgentSpec { runtime: "openclaw".into(), config_json, ..Default::default() };
        assert_eq!(urls(spec.clone()), ["http://own.test/bot2:b/getWebhookInfo"]);
        spec.environment.insert("https_proxy".into(), "http://proxy.test".into());
        assert!(urls(spec).is_empty());
    }
}
