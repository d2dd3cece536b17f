//! Holds an acknowledgement of an agent back until a keeper has the agent's files.

use std::{sync::Arc, time::Duration};

use fleet_proto::host::Assignment;
use fleet_types::{AgentClass, AgentId};

use crate::{
    homes::{
        arrival::follows,
        demands::{Outcome, Run},
    },
    host::{Host, class_of},
    lease::guard::Guard,
};

/// Longest wait for a copy. The wait outlasts the replacement of a dead keeper.
pub(super) const COPY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Decides when the acknowledgements of one generation of an agent may leave.
pub struct CopyBarrier {
    host: Host,
    run: Run,
    assignment: Arc<Assignment>,
    guard: Guard,
}

impl CopyBarrier {
    pub(super) fn new(host: &Host, id: &AgentId, assignment: &Arc<Assignment>) -> Self {
        let guard: Guard = host.class_context(class_of(assignment)).guard.clone();
        Self {
            host: host.clone(),
            run: (id.clone(), assignment.generation),
            assignment: assignment.clone(),
            guard,
        }
    }

    /// Returns whether this node still has the agent, and a lease for it.
    fn is_here(&self) -> bool {
        let (id, generation): &Run = &self.run;
        self.guard.current().is_some()
            && self.host.assigned(id).is_some_and(|now| now.generation == *generation)
    }

    /// Waits until a keeper has all that the agent has written.
    pub async fn pass(self) -> Outcome {
        self.pass_within(COPY_WAIT_MAX).await
    }

    pub(super) async fn pass_within(self, limit: Duration) -> Outcome {
        if !follows(&self.assignment) {
            // The owner has asked for no copy, so this is no exception.
            return Outcome::Uncopied;
        }
        let homes = self.host.homes();
        let outlasts_leader: bool = class_of(&self.assignment) != AgentClass::Strict;
        let outcome =
            homes.demands.copy_now(&self.run, limit, outlasts_leader, || self.is_here()).await;
        if outcome != Outcome::Lost {
            homes.note_acknowledgement(&self.run).await;
        }
        if outlasts_leader && homes.demands.is_untold(&self.run) {
            homes.clone().store_untold().await;
        }
        outcome
    }
}
