//! Lets scripted agents with `idle: stop` rest. Only attempts at tasks start them again.

use std::time::Duration;

use fleet_proto::{host::Assignment, v1::agent_spec::Idle};
use fleet_types::{AgentId, limits::IDLE_AFTER_SECONDS_DEFAULT};
use tokio::time::{Instant, sleep};

use super::ScriptedHost;

/// Pause between two looks at an agent that may rest.
pub(super) const LOOK: Duration = Duration::from_millis(100);

/// Returns the time after which an agent rests; none if it keeps running.
pub(super) fn idle_time(order: &Assignment) -> Option<Duration> {
    let spec = order.spec.as_ref().filter(|spec| spec.idle() == Idle::Stop)?;
    let stated: Option<u32> = Some(spec.idle_after_seconds).filter(|seconds| *seconds > 0);
    Some(Duration::from_secs(stated.unwrap_or(IDLE_AFTER_SECONDS_DEFAULT).into()))
}

impl ScriptedHost {
    /// Returns whether an attempt of an agent is under way.
    pub(super) fn is_called(&self, id: &AgentId) -> bool {
        self.state().attempts.get(id).is_some_and(|attempt| !attempt.has_ended())
    }

    /// Returns whether an agent's idle time is over. `since` is the last time of work.
    pub(super) fn may_rest(&self, id: &AgentId, order: &Assignment, since: &mut Instant) -> bool {
        let Some(idle_time) = idle_time(order) else { return false };
        if self.is_called(id) {
            *since = Instant::now();
        }
        since.elapsed() >= idle_time
    }

    /// Waits until the open attempt of a resting agent has started the agent.
    pub(super) async fn until_started(&self, id: &AgentId) {
        while self.assigned(id).is_some_and(|order| order.run) && self.reach(id).is_err() {
            sleep(LOOK).await;
        }
    }
}
