//! Follows the states of channels in the log of a runtime whose probe does not report them.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use fleet_proto::v1::channel_status::State;
use fleet_text::amount;
use serde::Deserialize;

use crate::channels::{RuleState, one_line};

/// Longest kept part of a line, in characters. Reports are far shorter, so that no report ends with
/// half a secret, which masking would miss.
const LINE_CHARS_MAX: usize = 8_192;
/// Time in which a new daemon reads the earlier lines, whose age is unknown.
const REPLAY: Duration = Duration::from_secs(5);

/// An entry of `channels.log`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogRule {
    /// Texts that one line must all contain, with `{channel}`.
    pub(crate) line: Vec<String>,
    /// The only channel to which the rule applies.
    channel: Option<String>,
    state: RuleState,
    /// Words that replace the line as the reason.
    message: Option<String>,
    /// Time after which the earlier state returns, in seconds; 0 for never.
    #[serde(default, deserialize_with = "amount::seconds")]
    for_s: u64,
}

impl LogRule {
    fn applies_to(&self, channel: &str) -> bool {
        self.channel.as_ref().is_none_or(|only| only == channel)
    }

    /// Returns whether the rule reveals that a channel is connected.
    pub(crate) fn connects(&self, channel: &str) -> bool {
        self.applies_to(channel) && State::from(self.state) == State::Connected
    }

    /// Returns the state and its reason; none unless the line has all `texts` of the rule.
    fn judge(&self, texts: &[String], line: &str) -> Option<(State, String)> {
        let start: usize = line.find(texts.first()?)?;
        let state: State = self.state.into();
        let words: &str = if state == State::Failing { &line[start..] } else { "" };
        let why: String = one_line(self.message.as_deref().unwrap_or(words), LINE_CHARS_MAX);
        texts.iter().all(|text| line.contains(text)).then_some((state, why))
    }
}

/// The states that the log of one process has given its channels, with their reasons.
#[derive(Debug, Default)]
pub struct LoggedStates {
    lasting: BTreeMap<String, (State, String)>,
    /// States that lapse, each with the time of its line and its duration.
    lapsing: BTreeMap<String, ((State, String), Instant, Duration)>,
    /// Time at which a new daemon took the process over. The first lines of such a process may be
    /// gone, so a missing line says nothing.
    pub adopted_at: Option<Instant>,
}

impl LoggedStates {
    /// Takes the new `lines` of the log for one channel.
    pub fn read(&mut self, rules: &[LogRule], channel: &str, lines: &str, now: Instant) {
        let texts = |rule: &LogRule| -> Vec<String> {
            rule.line.iter().map(|text| text.replace("{channel}", channel)).collect()
        };
        let rules: Vec<(&LogRule, Vec<String>)> =
            rules.iter().filter(|it| it.applies_to(channel)).map(|it| (it, texts(it))).collect();
        for line in lines.lines() {
            match rules.iter().find_map(|(it, texts)| Some((it.judge(texts, line)?, it.for_s))) {
                None => {}
                Some((found, 0)) => {
                    self.lapsing.remove(channel);
                    self.lasting.insert(channel.into(), found);
                }
                Some(_) if self.adopted_at.is_some_and(|at| now < at + REPLAY) => {}
                Some((found, seconds)) => {
                    self.lapsing.insert(channel.into(), (found, now, Duration::from_secs(seconds)));
                }
            }
        }
    }

    /// Returns the state of a channel and its reason; none if no line has named a state.
    pub(crate) fn of(&self, channel: &str, now: Instant) -> Option<&(State, String)> {
        match self.lapsing.get(channel) {
            Some((found, since, time)) if now.duration_since(*since) < *time => Some(found),
            _ => self.lasting.get(channel),
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::host::Assignment;
    use serde_json::{Value, json};

    use super::{State::*, *};
    use crate::channels::Channels;

    #[test]
    fn lines_give_states_and_other_channels_are_not_watched() {
        let table = json!({"stated": "channels.*", "on": {"enabled": true}, "log": [
            {"line": ["{channel} failed"], "state": "failing"},
            {"line": ["bot", "is up"], "channel": "telegram", "state": "connected"},
            {"line": ["timeout"], "channel": "telegram", "state": "failing", "for_s": 60},
        ]});
        let table: Channels = fleet_text::from_json(&table).unwrap();
        let on = json!({"enabled": true, "token": "12:wrong"});
        let mut assignment = Assignment::default();
        assignment.spec.get_or_insert_default().config_json =
            json!({"channels": {"mail": on, "telegram": on, "sms": {}}}).to_string();
        let (mut logged, now) = (LoggedStates::default(), Instant::now());
        let mut after = |lines: &str, is_adopted: bool| {
            logged.adopted_at = is_adopted.then_some(now);
            ["mail", "telegram"].iter().for_each(|it| logged.read(&table.log, it, lines, now));
            let found = table.states(&Value::Null, &logged, &assignment);
            (found.iter().map(|it| it.state()).collect::<Vec<_>>(), found[0].message.clone())
        };
        assert_eq!(after("bot", false).0, [NotWatched, Connecting]);
        assert_eq!(after("timeout", true).0, [NotWatched, NotWatched]);
        let failed = (vec![Failing, Connected], "mail failed: ***".into());
        assert_eq!(after("timeout\nbot 7 is up\n9:00 mail failed: 12:wrong", false), failed);
        assert_eq!(after("timeout", false).0, [Failing, Failing]);
        assert_eq!(logged.of("telegram", now + Duration::from_secs(60)).unwrap().0, Connected);
    }
}
