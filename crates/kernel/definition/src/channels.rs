//! Describes the channels of a runtime: the connections through which customers reach an agent.

use std::{
    collections::BTreeMap,
    fs,
    time::{Instant, UNIX_EPOCH},
};

use fleet_proto::{
    host::Assignment,
    v1::{ChannelStatus, channel_status::State},
};
use fleet_text::amount;
use fleet_types::{Timestamp, limits::QUOTE_CHARS_MAX};
use serde::Deserialize;
use serde_json::Value;

use crate::{
    backlog::Backlog,
    channel_delivery,
    channel_log::{LogRule, LoggedStates},
    config_merge::paths_at,
    conversation::contains,
    definition::ProbeKind,
    launch_plan::overlay,
    masking::masked,
    template::Variables,
};

/// Most channels of one agent that the host reports.
pub const CHANNELS_MAX: usize = 32;
/// Most plugins of one version that the host reports.
const PLUGINS_MAX: usize = 500;
/// Longest name of a channel with its account, in characters.
const NAME_CHARS_MAX: usize = 128;
/// Name of the account of a channel that has only one.
pub const DEFAULT_ACCOUNT: &str = "default";

/// The table `channels` of a runtime definition.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Channels {
    /// Dotted key of the configuration, with one `*` for the name of each stated channel.
    pub stated: String,
    /// Names at that key that are no channels.
    #[serde(default)]
    pub other_keys: Vec<String>,
    /// Values of a stated channel that is switched off.
    pub off: Option<Value>,
    /// Values without which a stated channel is switched off.
    pub(crate) on: Option<Value>,
    /// Folder on the node that has an entry for each installed channel; empty if there is none.
    #[serde(default)]
    pub installed: String,
    /// File in each such entry whose list at the pointer names the entry's channels. Without this,
    /// the name of each entry is a channel.
    pub listed_in: Option<ChannelList>,
    /// Dotted keys with which an owner says that the agent brings `{channel}` along itself.
    #[serde(default)]
    pub brought_by: Vec<String>,
    /// Advice on how to install `{channel}`.
    #[serde(default)]
    pub advice: String,
    /// Command that links the `{account}` of a `{channel}`; empty if there is none.
    #[serde(default)]
    pub login: Vec<String>,
    /// Dotted key of the accounts in the last answer to the readiness probe. The first `*` is the
    /// name of the channel, and the second that of the account.
    #[serde(default)]
    pub reported: String,
    /// Dotted key of the reports on unanswered messages in that answer, with the same two `*`.
    #[serde(default)]
    pub delivery: String,
    /// Rules for the state of an account. The first rule that fits decides, and an account without
    /// such a rule is connecting.
    #[serde(default)]
    pub states: Vec<Rule>,
    /// Rules for lines of the log, for stated channels that the probe does not report.
    #[serde(default)]
    pub log: Vec<LogRule>,
    /// Values of accounts that the chat service calls, so that they keep no connection.
    #[serde(default)]
    called: Vec<Value>,
    /// Names of channels whose accounts are all like that.
    #[serde(default)]
    pub called_channels: Vec<String>,
    /// Ways to ask chat services whether messages wait for an agent that has not started.
    #[serde(default)]
    pub(crate) backlogs: Vec<Backlog>,
    /// Time for which a channel must stay connected after a change, in seconds.
    #[serde(default = "settle_s", deserialize_with = "amount::seconds")]
    pub settle_s: u64,
    /// Longest time that a channel may take to connect, in seconds.
    #[serde(default = "connect_s", deserialize_with = "amount::seconds")]
    pub connect_s: u64,
}

const fn settle_s() -> u64 {
    5
}

const fn connect_s() -> u64 {
    120
}

/// Place of a list of channels in a JSON file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChannelList {
    file: String,
    pointer: String,
}

/// Gives the accounts that fit a state.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// Values that the account has at least.
    when: Value,
    /// Key of the account with the reason. The rule fits only if the key has a text.
    why: Option<String>,
    /// Text that the reason must contain.
    #[serde(default)]
    containing: String,
    /// Words that replace the reason.
    message: Option<String>,
    state: RuleState,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RuleState {
    Connected,
    Connecting,
    NotLinked,
    Failing,
    Off,
    NotWatched,
}

impl From<RuleState> for State {
    fn from(state: RuleState) -> Self {
        match state {
            RuleState::Connected => Self::Connected,
            RuleState::Connecting => Self::Connecting,
            RuleState::NotLinked => Self::NotLinked,
            RuleState::Failing => Self::Failing,
            RuleState::Off => Self::Off,
            RuleState::NotWatched => Self::NotWatched,
        }
    }
}

impl Rule {
    /// Returns the state of an account and its reason; none if the rule does not fit.
    fn judge<'a>(&'a self, account: &'a Value) -> Option<(State, &'a str)> {
        let why = match &self.why {
            Some(key) => account.get(key)?.as_str().filter(|why| !why.is_empty())?,
            None => "",
        };
        let fits: bool = contains(account, &self.when) && why.contains(&self.containing);
        fits.then_some((self.state.into(), self.message.as_deref().unwrap_or(why)))
    }
}

/// Returns the beginning of a text of the agent, on one line and without escape sequences.
pub fn one_line(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Returns whether two names differ only in case, or in two neighbouring letters at most.
fn is_misspelling(written: &str, name: &str) -> bool {
    let written = written.to_lowercase();
    let same = |(a, b): &(u8, u8)| a == b;
    let start = written.bytes().zip(name.bytes()).take_while(same).count();
    let end = written.bytes().rev().zip(name.bytes().rev()).take_while(same).count();
    let longer = written.len().max(name.len());
    longer > 4 && start + end + 2 >= longer
}

/// Returns the values at a dotted key, each with its channel and the full name of its account.
fn accounts_at<'a>(answer: &'a Value, key: &str) -> Vec<(&'a str, String, &'a Value)> {
    let named = |(path, value): (Vec<&'a str>, &'a Value)| {
        let names = key.split('.').zip(path).filter(|(part, _)| *part == "*");
        let names: Vec<&str> = names.map(|(_, name)| name).collect();
        let name = match names[..] {
            [channel, DEFAULT_ACCOUNT] => channel.to_owned(),
            _ => names.join("/"),
        };
        (names.first().copied().unwrap_or_default(), name, value)
    };
    paths_at(answer, key).into_iter().map(named).collect()
}

impl Channels {
    /// Refuses keys that do not fit together, or do not fit the kind of the readiness probe.
    pub(crate) fn check(&self, probe: ProbeKind) -> Result<(), String> {
        let has_answer: bool = matches!(probe, ProbeKind::Http | ProbeKind::WebSocket);
        let is_blank = |it: &LogRule| it.line.is_empty() || it.line.iter().any(String::is_empty);
        let mistake: &str = if probe == ProbeKind::None {
            "channels needs a probe"
        } else if !self.reported.is_empty() && !has_answer {
            "channels.reported needs a probe of kind \"http\" or \"websocket\""
        } else if self.reported.is_empty() && !self.states.is_empty() {
            "channels.states needs channels.reported"
        } else if !(self.delivery.is_empty() || has_answer && self.delivery.contains('*')) {
            "channels.delivery needs a * for the channel, and a probe of kind \"http\" or \"websocket\""
        } else if self.log.iter().any(is_blank) {
            "channels.log: line needs texts that are not empty"
        } else {
            return Ok(());
        };
        Err(mistake.into())
    }

    /// Returns the names of the channels that a configuration states and does not switch off.
    pub fn stated_in<'a>(&self, config: &'a Value) -> Vec<&'a str> {
        let is_on = |value: &Value| {
            !self.off.as_ref().is_some_and(|off| contains(value, off))
                && self.on.as_ref().is_none_or(|on| contains(value, on))
        };
        let found = paths_at(config, &self.stated).into_iter().filter(|(_, value)| is_on(value));
        let names = found.filter_map(|(path, _)| path.last().copied());
        names.filter(|name| !self.other_keys.iter().any(|other| other == name)).collect()
    }

    /// Returns a digest of the settings of an account's channel, and of the secrets that they name.
    pub fn login_digest(&self, account: &str, assignment: &Assignment) -> String {
        let config = overlay(assignment);
        let key = self.stated.replace('*', account.split('/').next().unwrap_or_default());
        let stated = paths_at(&config, &key).pop().map(|it| it.1.to_string()).unwrap_or_default();
        let is_named = |secret: &str| {
            let mut variables = assignment.spec.iter().flat_map(|it| &it.secret_environment);
            stated.contains(&format!("{secret}\""))
                || variables.any(|(variable, it)| it == secret && stated.contains(variable))
        };
        let versions = assignment.secrets.iter().flat_map(|it| &it.versions);
        let versions: Vec<_> = versions.filter(|(name, _)| is_named(name)).collect();
        let all = serde_json::json!([stated, versions]).to_string();
        fleet_proto::convert::files::digest([all.as_bytes()])
    }

    /// Returns whether a configuration says that the agent brings a channel along itself.
    pub fn is_brought_by(&self, config: &Value, channel: &str) -> bool {
        let mut keys = self.brought_by.iter().map(|key| key.replace("{channel}", channel));
        keys.any(|key| !paths_at(config, &key).is_empty())
    }

    /// Returns the advice on how to install a channel.
    pub(crate) fn advice_for(&self, channel: &str) -> String {
        self.advice.replace("{channel}", channel)
    }

    /// Returns the way out for a channel that is not among the `installed` ones.
    pub fn advice_for_unknown(&self, channel: &str, installed: &[String]) -> String {
        let known = if installed.is_empty() { "none".into() } else { installed.join(", ") };
        let advice = self.advice_for("NAME");
        match installed.iter().find(|it| is_misspelling(channel, it)) {
            Some(meant) => format!("write {meant:?} if you mean that channel (installed: {known})"),
            None => format!("check the name (installed: {known}); to add a channel, {advice}"),
        }
    }

    /// Returns the channels that one entry of the folder `installed` brings. This blocks.
    fn channels_in(&self, entry: &fs::DirEntry) -> Option<Vec<String>> {
        let Some(ChannelList { file, pointer }) = &self.listed_in else {
            return Some(vec![entry.file_name().into_string().ok()?]);
        };
        let about: Value = serde_json::from_slice(&fs::read(entry.path().join(file)).ok()?).ok()?;
        Vec::deserialize(about.pointer(pointer)?).ok()
    }

    /// Returns the channels that are installed at the paths in `variables`. This blocks.
    pub fn find_installed(&self, variables: &BTreeMap<String, String>) -> Option<Vec<String>> {
        let entries = fs::read_dir(Variables::node(variables).fill(&self.installed).ok()?).ok()?;
        let names = entries.flatten().filter_map(|entry| self.channels_in(&entry)).flatten();
        let mut names: Vec<String> = names.take(PLUGINS_MAX).collect();
        names.sort();
        Some(names)
    }

    /// Returns the name of a channel in an `answer` to the readiness probe that needs its agent
    /// running, because the agent keeps the connection.
    ///
    /// A channel in `states` that the answer lacks counts too, unless its service calls the agent.
    pub fn first_dialing(&self, answer: &Value, states: &[ChannelStatus]) -> Option<String> {
        let reported = paths_at(answer, &self.reported);
        let may_dial = |it: &&ChannelStatus| -> bool {
            let channel: &str = it.name.split('/').next().unwrap_or_default();
            matches!(it.state(), State::Connected | State::NotWatched)
                && !self.called_channels.contains(&it.name)
                && !reported.iter().any(|(path, _)| path.contains(&channel))
        };
        if let Some(channel) = states.iter().find(may_dial) {
            return Some(channel.name.clone());
        }
        let place = self.reported.split('.').position(|key| key == "*")?;
        reported.into_iter().find_map(|(path, account)| {
            let name = *path.get(place)?;
            let state = self.states.iter().find_map(|rule| rule.judge(account));
            let is_quiet = matches!(state, Some((State::Off | State::NotLinked, _)))
                || self.called_channels.iter().any(|called| called == name)
                || self.called.iter().any(|called| contains(account, called));
            (!is_quiet).then(|| one_line(name, NAME_CHARS_MAX))
        })
    }

    /// Returns the state of a stated channel that the probe does not report, and its reason.
    fn unreported(&self, name: &str, logged: &LoggedStates) -> (State, String) {
        let awaits_line: bool = self.log.iter().any(|rule| rule.connects(name));
        match logged.of(name, Instant::now()) {
            Some(found) => found.clone(),
            None if awaits_line && logged.adopted_at.is_some() => {
                (State::NotWatched, "the daemon has restarted since the last line about it".into())
            }
            None if awaits_line => (State::Connecting, String::new()),
            None if self.reported.is_empty() => (State::NotWatched, String::new()),
            None => {
                let advice: String = self.advice_for(name);
                let why: String = format!("the agent has not loaded the channel; {advice}");
                (State::Connecting, why.trim_end_matches("; ").into())
            }
        }
    }

    /// Returns the states of the channels in an `answer` to the readiness probe, and of the stated
    /// channels that the answer lacks. The reasons contain no secrets.
    pub fn states(
        &self,
        answer: &Value,
        logged: &LoggedStates,
        assignment: &Assignment,
    ) -> Vec<ChannelStatus> {
        let config: Value = overlay(assignment);
        let mut found = BTreeMap::new();
        let mut missing = self.stated_in(&config);
        for (channel, name, account) in accounts_at(answer, &self.reported) {
            if self.other_keys.iter().any(|it| it == channel) {
                continue;
            }
            missing.retain(|stated| *stated != channel);
            let judged = self.states.iter().find_map(|rule| rule.judge(account));
            let (state, why) = judged.unwrap_or((State::Connecting, ""));
            found.insert(name, (state, why.to_owned()));
        }
        found.extend(missing.into_iter().map(|it| (it.to_owned(), self.unreported(it, logged))));
        let reports = accounts_at(answer, &self.delivery);
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        let now = Timestamp(u64::try_from(now_ms).unwrap_or(u64::MAX));
        let quote = |text: &str| one_line(&masked(text, assignment), QUOTE_CHARS_MAX);
        let status = |(name, (mut state, why)): (String, (State, String))| {
            let mut message: String = quote(&why);
            let report = reports.iter().find(|it| it.1 == name);
            let delivery = report.map(|it| channel_delivery::read(it.2, now, quote));
            if delivery.as_ref().is_some_and(|it| it.login_refused)
                && !matches!(state, State::Off | State::NotLinked | State::Failing)
            {
                state = State::Failing;
                message = "the service rejects its password or token".into();
            }
            let name = one_line(&name, NAME_CHARS_MAX);
            ChannelStatus { name, state: state.into(), message, delivery }
        };
        found.into_iter().take(CHANNELS_MAX).map(status).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Runtimes;

    #[test]
    fn an_unknown_channel_gets_the_installed_ones_and_no_other_plugins() {
        let runtimes = Runtimes::load(&[], &BTreeMap::new()).unwrap();
        let table = runtimes.get(&"openclaw".parse().unwrap()).unwrap().channels.clone().unwrap();
        let folder = tempfile::tempdir().unwrap();
        for (plugin, about) in [("whatsapp", r#"{"channels": ["whatsapp"]}"#), ("openai", "{}")] {
            let plugin = folder.path().join("dist/extensions").join(plugin);
            fs::create_dir_all(&plugin).unwrap();
            fs::write(plugin.join("openclaw.plugin.json"), about).unwrap();
        }
        let variables = [("openclaw".to_owned(), folder.path().display().to_string())];
        let installed = table.find_installed(&variables.into()).unwrap();
        for misspelt in ["whatsap", "WhatsApp", "whtasapp"] {
            let advice = table.advice_for_unknown(misspelt, &installed);
            assert_eq!(
                advice,
                r#"write "whatsapp" if you mean that channel (installed: whatsapp)"#
            );
        }
        assert!(table.advice_for_unknown("matrix", &installed).contains("--plugin NAME"));
    }

    #[test]
    fn a_tripped_breaker_fails_the_channel_with_its_cause() {
        let runtimes = Runtimes::load(&[], &BTreeMap::new()).unwrap();
        let channels = runtimes.get(&"openclaw".parse().unwrap()).unwrap().channels.as_ref();
        let account = json!({"lastError": "gateway restart-loop breaker tripped: 3 unclean"});
        let answer = json!({"payload": {"channels": {"line": {"accounts": {"default": account}}}}});
        let found = channels
            .unwrap()
            .states(&answer, &LoggedStates::default(), &Assignment::default())
            .remove(0);
        assert_eq!(found.state(), State::Failing);
        assert!(found.message.contains("agent logs"), "{}", found.message);
    }

    #[test]
    fn the_health_of_openclaw_gives_the_state_of_each_account() {
        let runtimes = Runtimes::load(&[], &BTreeMap::new()).unwrap();
        let channels = runtimes.get(&"openclaw".parse().unwrap()).unwrap().channels.as_ref();
        let answer = json!({"payload": {"channels": {
            "telegram": {"accounts": {
                "default": {"running": true, "connected": true, "lastError": null},
                "new": {"running": true, "connected": false, "lifecycle": "starting"},
                "old": {"enabled": false, "lastError": "gone"},
                "sales": {"running": false, "connected": false, "lastError": "401\n"},
            }},
            "whatsapp": {"accounts": {"default": {"configured": true, "linked": false}}},
        }}});
        let stated = json!({"defaults": {}, "line": {}, "sms": {"enabled": false}, "telegram": {}});
        let mut assignment = Assignment::default();
        assignment.spec.get_or_insert_default().config_json =
            json!({"channels": stated}).to_string();
        let found = channels.unwrap().states(&answer, &LoggedStates::default(), &assignment);
        let states: Vec<_> = found.iter().map(|it| (it.name.as_str(), it.state())).collect();
        let expected = [
            ("line", State::Connecting),
            ("telegram", State::Connected),
            ("telegram/new", State::Connecting),
            ("telegram/old", State::Off),
            ("telegram/sales", State::Failing),
            ("whatsapp", State::NotLinked),
        ];
        assert_eq!(states, expected);
        assert!(found[0].message.contains("--plugin line"), "{}", found[0].message);
        assert_eq!(found[4].message, "401 ");
    }
}
