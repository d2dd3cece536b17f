//! Gives an agent the time that it states for its start.

use fleet_supervision::Policy;
use fleet_text::amount;
use fleet_types::{RuntimeName, limits::START_TIMEOUT_S_MAX};
use serde::{Deserializer, de::Error};

use crate::{
    Runtimes, config_merge,
    definition::{Definition, Probe},
};

/// Reads the start timeout of a probe, in seconds.
pub(crate) fn read_timeout<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let seconds = amount::seconds(from)?;
    if (1..=START_TIMEOUT_S_MAX.into()).contains(&seconds) {
        return Ok(seconds);
    }
    Err(Error::custom(format!("{seconds} s is out of range: use 1 to {START_TIMEOUT_S_MAX} s")))
}

impl Definition {
    /// Returns the timeouts and restart rules of an agent with this readiness probe.
    pub(crate) fn policy_with(&self, probe: &Probe) -> Policy {
        let mut policy = self.policy.policy(self.repair.as_ref());
        if self.agent_probe {
            policy.start_advice = "; for a slow start, raise `probe.start_timeout_s` in its config";
        }
        if probe.start_timeout_s > 0 {
            policy.start_timeout_ms = probe.start_timeout_s * 1_000;
            // Otherwise an agent that never gets ready would fail too seldom to be parked.
            policy.crash_window_ms += u64::from(policy.crashes_max) * policy.start_timeout_ms;
        }
        policy
    }
}

impl Runtimes {
    /// Returns the start timeout that an agent's probe states, in seconds; 0 for none. `configs`
    /// are the configurations of its fleet and of the agent.
    pub fn stated_start_timeout_s(&self, name: &RuntimeName, configs: [&str; 2]) -> u64 {
        // Lists ask this for each agent, so only a text that may state a timeout is parsed.
        let may_state = self.get(name).is_some_and(|it| it.agent_probe)
            && configs.iter().any(|it| it.contains("start_timeout_s"));
        let merged = may_state.then(|| config_merge::combine(configs).unwrap_or_default());
        let probe = merged.and_then(|it| fleet_text::from_json::<Probe>(&it["probe"]).ok());
        probe.map_or(0, |probe| probe.start_timeout_s)
    }
}
