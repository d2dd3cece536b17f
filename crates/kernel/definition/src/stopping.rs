//! Gives an agent the signal and the time that it states for its stop.

use fleet_proto::host::Assignment;
use fleet_supervision::Policy;
use fleet_text::amount;
use serde::{Deserialize, Deserializer, de::Error};

use crate::{
    config_merge,
    definition::PolicyTable,
    directives::Directives,
    launch_plan::{NodeContext, overlay},
};

/// Longest time that an agent may state for its stop, in seconds.
const STOP_TIMEOUT_S_MAX: u64 = 3_600;
/// Time for processes that outlive the main one, unless the agent states a time, in milliseconds.
pub(crate) const LEFTOVER_TIMEOUT_MS: u64 = 5_000;

/// A signal that asks a program to end, with its number on Linux.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum StopSignal {
    #[default]
    SigTerm = 15,
    SigInt = 2,
    SigQuit = 3,
    SigHup = 1,
    SigUsr1 = 10,
    SigUsr2 = 12,
    SigWinch = 28,
}

/// The directive `stop`. The runtime decides on each key that is missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Stop {
    signal: Option<StopSignal>,
    /// Time between the signal and SIGKILL, in seconds.
    #[serde(deserialize_with = "read_timeout")]
    pub timeout_s: Option<u64>,
}

fn read_timeout<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    let seconds = amount::seconds(from)?;
    if (1..=STOP_TIMEOUT_S_MAX).contains(&seconds) {
        return Ok(Some(seconds));
    }
    Err(Error::custom(format!("{seconds} s is out of range: use 1 to {STOP_TIMEOUT_S_MAX} s")))
}

impl Stop {
    fn amend(self, policy: &mut Policy) {
        if let Some(signal) = self.signal {
            policy.stop_signal = signal as i32;
        }
        if let Some(seconds) = self.timeout_s {
            policy.stop_timeout_ms = seconds * 1_000;
            policy.leftover_timeout_ms = seconds * 1_000;
            policy.calls_timeout_ms = policy.calls_timeout_ms.max(seconds * 1_000);
        }
    }
}

/// Returns the longest stop that an agent's stated time allows, in seconds; 0 without such a time.
/// `configs` are the configurations of its fleet and of the agent.
pub fn stated_stop_s(configs: [&str; 2]) -> u64 {
    // Lists ask this for each agent, so only a text that may state a time is parsed.
    let may_state: bool = configs.iter().any(|it| it.contains("timeout_s") && it.contains("stop"));
    let merged = may_state.then(|| config_merge::combine(configs).unwrap_or_default());
    let stated: Option<u64> = merged.and_then(|it| Directives::of(&it).ok()?.stop.timeout_s);
    // The open calls have the time first, and then the processes.
    2 * stated.unwrap_or(0)
}

impl NodeContext {
    /// Returns the timeouts and restart rules of an agent: those of its runtime, with the times and
    /// the signal that its config states.
    pub fn policy(&self, assignment: &Assignment) -> Policy {
        // The launch reports an unknown runtime and a mistake in the config.
        let Ok(definition) = self.definition(assignment) else {
            return PolicyTable::default().policy(None);
        };
        let config = overlay(assignment);
        let stated = definition.stated_probe(&config, "probe").ok().flatten();
        let mut policy = definition.policy_with(stated.as_ref().unwrap_or(&definition.probe));
        Directives::of(&config).unwrap_or_default().stop.amend(&mut policy);
        policy
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn amended(stop: &Value) -> Result<(i32, u64, u64), String> {
        let mut policy = PolicyTable::default().policy(None);
        Directives::of(&json!({"fleet-cluster": {"stop": stop}}))?.stop.amend(&mut policy);
        Ok((policy.stop_signal, policy.stop_timeout_ms, policy.leftover_timeout_ms))
    }

    #[test]
    fn a_stated_time_also_counts_for_processes_that_outlive_the_main_one() {
        assert_eq!(amended(&json!({})), Ok((15, 30_000, 5_000)));
        assert_eq!(amended(&json!({"signal": "SIGINT"})), Ok((2, 30_000, 5_000)));
        assert_eq!(amended(&json!({"timeout_s": "2m"})), Ok((15, 120_000, 120_000)));
    }

    #[test]
    fn open_calls_and_changes_wait_for_a_stated_time() {
        let config = json!({"fleet-cluster": {"stop": {"timeout_s": "20m"}}});
        let mut policy = PolicyTable::default().policy(None);
        Directives::of(&config).unwrap().stop.amend(&mut policy);
        assert_eq!(policy.calls_timeout_ms, 1_200_000);
        assert_eq!(stated_stop_s([&config.to_string(), ""]), 2_400);
        assert_eq!(stated_stop_s(["", ""]), 0);
    }

    #[test]
    fn mistakes_in_a_stop_name_their_key_and_the_way_out() {
        for (stop, key, way_out) in [
            (json!({"signal": "SIGKILL"}), "stop.signal", "SIGINT"),
            (json!({"signal": "INT"}), "stop.signal", "SIGINT"),
            (json!({"timeout_s": 0}), "stop.timeout_s", "1 to 3600 s"),
            (json!({"timeout_s": "2h"}), "stop.timeout_s", "1 to 3600 s"),
            (json!({"timeout": 5}), "stop", "timeout_s"),
        ] {
            let why = amended(&stop).unwrap_err();
            assert!(why.contains(key) && why.contains(way_out), "{why}");
        }
    }
}
