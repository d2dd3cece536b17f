//! Holds an acknowledgement of an agent back until a keeper has the agent's files.

use std::{sync::Arc, time::Duration};

use fleet_proto::host::Assignment;
use fleet_types::{AgentClass, AgentId, NodeId};

use crate::{
    homes::{
        arrival::follows,
        demands::{Look, Outcome, Run},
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

    /// Returns whether a keeper with the round `safe_round` has all that the agent has written.
    async fn needs_no_round(self: Arc<Self>, keeper: NodeId, safe_round: u64) -> bool {
        let homes = self.host.homes();
        let lacks_nothing: bool =
            homes.lacks_nothing(&self.run, keeper, safe_round).await && self.is_here();
        if lacks_nothing {
            homes.last_uses.note_acknowledgement(self.assignment.uid);
        }
        lacks_nothing
    }

    /// Waits until a keeper has all that the agent has written. Calls no keeper that has it
    /// already.
    pub async fn pass(self) -> Outcome {
        self.pass_within(COPY_WAIT_MAX).await
    }

    pub(super) async fn pass_within(self, limit: Duration) -> Outcome {
        if !follows(&self.assignment) {
            // The owner has asked for no copy, so this is no exception.
            return Outcome::Uncopied;
        }
        let barrier: Arc<Self> = Arc::new(self);
        let looking: Arc<Self> = barrier.clone();
        let look: Look =
            Arc::new(move |keeper, round| Box::pin(looking.clone().needs_no_round(keeper, round)));
        let (homes, run) = (barrier.host.homes(), &barrier.run);
        let outlasts_leader: bool = class_of(&barrier.assignment) != AgentClass::Strict;
        let is_here = || barrier.is_here();
        let outcome =
            homes.demands.copy_if_changed(run, limit, outlasts_leader, Some(look), is_here).await;
        if outcome != Outcome::Lost {
            homes.note_acknowledgement(run).await;
        }
        if outlasts_leader && homes.demands.is_untold(run) {
            homes.clone().store_untold().await;
        }
        outcome
    }
}
