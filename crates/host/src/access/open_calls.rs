//! Limits the open calls to each agent, and to the agents of each fleet.
//!
//! Replies and links outlast their callers, so no limit on connections bounds them. A customer
//! could otherwise use up the sockets and the memory of the daemon.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use fleet_runtime::{
    held_back,
    shares::{Part, Pool},
};
use fleet_types::AgentId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Code, Status};

use super::refused;

/// The open calls of all kinds on this node.
static ALL: Pool = Pool::new(8_192);

/// A call that counts until this value is dropped.
pub(super) struct OpenCall {
    _of_agent: OwnedSemaphorePermit,
    _of_fleet: Part,
}

/// The open calls of one kind in this process.
pub(super) struct OpenCalls {
    max: usize,
    /// The name of the calls in a refusal.
    kind: &'static str,
    permits: Mutex<BTreeMap<AgentId, Arc<Semaphore>>>,
}

impl OpenCalls {
    /// Allows `max` calls to each agent.
    pub(super) const fn new(max: usize, kind: &'static str) -> Self {
        Self { max, kind, permits: Mutex::new(BTreeMap::new()) }
    }

    /// Returns the permit for one call, without waiting.
    pub(super) fn permit(&self, id: &AgentId) -> Result<OpenCall, Status> {
        let _of_fleet: Part = ALL.take(&id.fleet).ok_or_else(|| {
            held_back::note(&id.fleet, "open calls to agents");
            let why: &str = "belongs to a fleet that has its whole share of the node's open calls; \
                 try again in a minute";
            refused(Code::ResourceExhausted, "LIMIT_REACHED", id, why)
        })?;
        let mut permits: MutexGuard<'_, BTreeMap<AgentId, Arc<Semaphore>>> =
            self.permits.lock().expect("no holder panics");
        permits.retain(|_, it| it.available_permits() < self.max);
        let of_agent: Arc<Semaphore> =
            permits.entry(id.clone()).or_insert_with(|| Arc::new(Semaphore::new(self.max))).clone();
        let _of_agent: OwnedSemaphorePermit = of_agent.try_acquire_owned().map_err(|_| {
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
        assert!(!calls.permits.lock().unwrap().contains_key(&other));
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
