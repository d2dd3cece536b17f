//! Limits the open calls to each agent, and to the agents of each fleet.
//!
//! Replies and links outlast their callers, so no limit on connections bounds them. A customer
//! could otherwise use up the sockets and the memory of the daemon.

use std::sync::{LazyLock, OnceLock};

use fleet_runtime::{
    held_back,
    shares::{Part, Pool},
};
use fleet_types::{AgentId, FleetName};
use tonic::{Code, Status};

use super::refused;

/// The open calls of all kinds on this node.
static ALL: LazyLock<Pool<FleetName>> = LazyLock::new(|| Pool::with_reserve(8_192));

/// A call that counts until this value is dropped.
pub(super) struct OpenCall {
    _of_agent: Part<AgentId>,
    _of_fleet: Part<FleetName>,
}

/// The open calls of one kind in this process.
pub(super) struct OpenCalls {
    max: usize,
    /// The name of the calls in a refusal.
    kind: &'static str,
    of_agents: OnceLock<Pool<AgentId>>,
}

impl OpenCalls {
    /// Allows `max` calls to each agent.
    pub(super) const fn new(max: usize, kind: &'static str) -> Self {
        Self { max, kind, of_agents: OnceLock::new() }
    }

    /// Returns the permit for one call, without waiting.
    pub(super) fn permit(&self, id: &AgentId) -> Result<OpenCall, Status> {
        let _of_fleet: Part<FleetName> = ALL.take(id.fleet.clone()).ok_or_else(|| {
            held_back::note(&id.fleet, "open calls to agents");
            let why: &str = "belongs to a fleet that has its whole share of the node's open calls; \
                 try again in a minute";
            refused(Code::ResourceExhausted, "LIMIT_REACHED", id, why)
        })?;
        let of_agents: &Pool<AgentId> = self.of_agents.get_or_init(|| Pool::per_key(self.max));
        let _of_agent: Part<AgentId> = of_agents.take(id.clone()).ok_or_else(|| {
            let why: String =
                format!("has {} open {} already; try again in a minute", self.max, self.kind);
            refused(Code::ResourceExhausted, "LIMIT_REACHED", id, &why)
        })?;
        Ok(OpenCall { _of_agent, _of_fleet })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_at_its_limit_holds_up_no_other_agent() {
        let [busy, other]: [AgentId; 2] = ["f/a", "g/a"].map(|it| it.parse().unwrap());
        let calls = OpenCalls::new(2, "calls");
        let held = [calls.permit(&busy).unwrap(), calls.permit(&busy).unwrap()];
        assert_eq!(calls.permit(&busy).err().unwrap().code(), Code::ResourceExhausted);
        drop(calls.permit(&other).unwrap());
        drop(held);
        drop(calls.permit(&busy).unwrap());
        assert!(calls.of_agents.get().unwrap().is_unused());
    }

    #[test]
    fn the_many_agents_of_one_fleet_leave_open_calls_for_another_fleet() {
        let calls = OpenCalls::new(512, "calls");
        let open = |agent: String| calls.permit(&agent.parse().unwrap()).ok();
        let held: Vec<OpenCall> =
            (0..10_000).map_while(|number| open(format!("many/a{}", number % 20))).collect();
        assert!(held.len() <= 8_192, "{}", held.len());
        assert!(open("few/a".into()).is_some());
        assert_eq!(held_back::lately()["many"], "open calls to agents");
    }
}
