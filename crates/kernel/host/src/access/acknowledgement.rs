//! Holds an acknowledgement of an agent back until a keeper has the agent's files.

use std::{sync::Arc, time::Duration};

use fleet_proto::{host::Assignment, v1::home_policy::Mode};
use fleet_supervision::acknowledgements::Need;
use fleet_types::{AgentClass, AgentId, NodeId};

use crate::{
    homes::{
        arrival::follows,
        demands::{Look, Outcome, Run},
    },
    host::{Host, class_of},
    lease::guard::Guard,
};

/// Longest wait for a copy of an agent that does not need one. The wait outlasts the replacement of
/// a dead keeper.
const COPY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Decides when the acknowledgements of one generation of an agent may leave.
#[derive(Clone)]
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

    /// Returns the present need, because an owner may change the rule to end a wait. Returns none
    /// unless this node still has the agent, and a lease for it.
    fn need(&self) -> Option<Need> {
        let (id, generation): &Run = &self.run;
        self.guard.current()?;
        let now = self.host.assigned(id).filter(|now| now.generation == *generation)?;
        let rule: Mode = now.spec.as_ref().and_then(|spec| spec.home).unwrap_or_default().mode();
        // The lease for strict agents ends within seconds after the last contact with a leader.
        let has_leader: bool =
            self.host.class_context(AgentClass::Strict).guard.current().is_some();
        Some(Need::of(class_of(&now), matches!(rule, Mode::Loose | Mode::Local), has_leader))
    }

    /// Returns whether a keeper with the round `safe_round` has all that the agent has written.
    async fn needs_no_round(self: Arc<Self>, keeper: NodeId, safe_round: u64) -> bool {
        let homes = self.host.homes();
        let lacks_nothing: bool =
            homes.lacks_nothing(&self.run, keeper, safe_round).await && self.need().is_some();
        if lacks_nothing {
            homes.last_uses.note_acknowledgement(self.assignment.uid);
        }
        lacks_nothing
    }

    /// Waits until a keeper has all that the agent has written. If the agent may go on without a
    /// copy, waits until the own disk has it.
    pub async fn pass(self) -> Outcome {
        self.pass_within(COPY_WAIT_MAX).await
    }

    /// Like [`CopyBarrier::pass`], with a shorter wait for an agent that does not need a copy.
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
        let limit: Duration = limit.min(COPY_WAIT_MAX);
        let outcome: Outcome =
            homes.demands.copy_now(run, limit, Some(look), || barrier.need()).await;
        // A round has synced the HOME for each other outcome.
        if outcome == Outcome::Uncopied
            && let Err(error) = homes.sync_home(&run.0).await
        {
            tracing::warn!(agent = %run.0, %error, "an answer is refused: its HOME is not on disk");
            return Outcome::Lost;
        }
        // Without the note, the next daemon would leave a keeper listed that lacks this write.
        if homes.demands.is_untold(run) && !homes.clone().store_untold().await {
            return Outcome::Lost;
        }
        if outcome != Outcome::Lost {
            homes.note_acknowledgement(run).await;
        }
        outcome
    }
}
