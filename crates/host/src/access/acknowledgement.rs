//! Holds an acknowledgement of an agent back until a keeper has the agent's files.

use std::{sync::Arc, time::Duration};

use fleet_proto::host::Assignment;
use fleet_runtime::clock::boot_ms;
use fleet_types::{AgentClass, AgentId, Epoch};

use crate::{
    homes::{
        arrival::follows,
        demands::{Outcome, Run, Tenure},
    },
    host::{Host, class_of},
    lease::guard::Guard,
};

/// Longest wait for a copy. The wait outlasts the replacement of a dead keeper.
pub(super) const COPY_WAIT_MAX: Duration = Duration::from_secs(10);
/// Remaining lease from which on an agent must keep serving without a leader, in milliseconds.
const LASTING_MS: u64 = 30_000;

/// Decides when the acknowledgements of one generation of an agent may leave.
pub struct CopyBarrier {
    host: Host,
    run: Run,
    assignment: Arc<Assignment>,
    guard: Guard,
    epoch: Option<Epoch>,
}

impl CopyBarrier {
    pub(super) fn new(host: &Host, id: &AgentId, assignment: &Arc<Assignment>) -> Self {
        let guard: Guard = host.class_context(class_of(assignment)).guard.clone();
        Self {
            host: host.clone(),
            run: (id.clone(), assignment.generation),
            assignment: assignment.clone(),
            epoch: guard.current().map(|lease| lease.epoch),
            guard,
        }
    }

    fn tenure(&self) -> Tenure {
        let Some(lease) = self.guard.current() else { return Tenure::Ended };
        let (id, generation): &Run = &self.run;
        if self.host.assigned(id).is_none_or(|now| now.generation != *generation) {
            let was_fenced: bool = Some(lease.epoch) != self.epoch;
            return if was_fenced { Tenure::Ended } else { Tenure::HandedOver };
        }
        if class_of(&self.assignment) == AgentClass::Pinned {
            return Tenure::Pinned;
        }
        if lease.deadline_ms > boot_ms() + LASTING_MS {
            return Tenure::Lasting;
        }
        Tenure::Renewed(self.host.class_context(AgentClass::Strict).guard.renewed())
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
        self.host.homes().demands.copy_now(&self.run, limit, || self.tenure()).await
    }
}
