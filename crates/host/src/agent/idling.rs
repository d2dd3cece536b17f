//! Notices that an agent has nothing to do, and lets it doze, sleep and wake.
//!
//! Rest is a property of a ready agent, so the supervision table knows nothing of it. While the
//! agent sleeps, the task sends no probes and no new settings, and wakes the agent for the latter.

use std::{sync::Arc, time::Duration};

use fleet_definition::{idle::IdleMode, tuning::Treatment};
use fleet_process::Child;
use fleet_proto::v1::channel_status::State as ChannelState;
use fleet_supervision::State;
use tokio::time::Instant;

use crate::{
    agent::{
        Pending, Task,
        process::waited_for_processor,
        sleep::{Sleep, Talk},
    },
    node::{
        rest::{Paging, Phase, Rest, WAKE_BYTES_MAX},
        start_queue::{Permit, Starter},
    },
};

/// Longest pause between two measurements of an agent's processor time.
const SAMPLE_PAUSE_MAX: Duration = Duration::from_secs(10);

/// Pause between these measurements while a woken agent holds its turn.
const TURN_SAMPLE_PAUSE: Duration = Duration::from_secs(3);

/// Share of a core from which on an agent counts as working, in percent.
const WORKING_PERCENT: u32 = 10;

/// The same for a dozing agent, which needs time to read back the pages of its timers.
const ROUSED_PERCENT: u32 = 30;

/// The times that an agent has spent until one moment.
#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    /// Time on a processor.
    used: Duration,
    /// Time in the queue for a processor.
    waited: Duration,
}

impl Sample {
    /// Returns the share of a core that the agent has asked for since `earlier`, in percent.
    ///
    /// Half of the waits count, because a working agent gets little time on a busy node. They at
    /// most double the agent's time, because the timers of an idle agent wait there, too. Otherwise
    /// no agent would rest on a busy node, and their probes would keep the node busy.
    fn percent_since(self, earlier: Self) -> Option<u32> {
        let used = self.used.saturating_sub(earlier.used);
        let demand = used + used.min(self.waited.saturating_sub(earlier.waited) / 2);
        let passed = self.at - earlier.at;
        u32::try_from((demand.as_micros() * 100).checked_div(passed.as_micros())?).ok()
    }
}

/// State of an agent's rest that only its task needs.
pub(super) struct Idling {
    pub(super) rest: Arc<Rest>,
    /// The next measurement, or the present step of falling asleep or waking.
    pub(super) work: Pending<Step>,
    /// The last measurement.
    sampled: Option<Sample>,
    /// The woken agent's place among the agents that may wake at the same time.
    turn: Option<Box<Permit>>,
    /// Time of the last attempt to sleep that the agent refused.
    refused_at: Option<Instant>,
    /// Name of a channel whose connection a sleep would break.
    pub(super) dialing_channel: Option<String>,
}

/// Result of a piece of work.
pub(super) enum Step {
    /// The next measurement is due.
    Sample,
    /// The agent has agreed to sleep, or has said why it does not.
    Suspended(Result<Sleep, String>),
    /// Something needs the sleeping agent, and its turn has come. A crowded node gives the turn
    /// without a permit.
    Due(Sleep, Option<Box<Permit>>),
    /// The agent can take calls again.
    Resumed,
}

impl Idling {
    pub(super) fn new(rest: Arc<Rest>) -> Self {
        Self {
            rest,
            work: None,
            sampled: None,
            turn: None,
            refused_at: None,
            dialing_channel: None,
        }
    }

    fn begin(&mut self, work: impl Future<Output = Step> + Send + 'static) {
        self.work = Some(Box::pin(work));
    }
}

impl Task {
    pub(super) fn idle_mode(&self) -> IdleMode {
        self.plan.as_ref().map_or(IdleMode::Stay, |plan| plan.idle)
    }

    fn talk(&self) -> Talk {
        Talk { node: self.node.clone(), id: self.id.clone(), assignment: self.assignment.clone() }
    }

    /// Returns whether a change or an edit of the agent's settings is unfinished.
    fn is_changing(&self) -> bool {
        !self.has_latest_settings() || self.customers.is_on_trial()
    }

    /// Starts the next measurement, and wakes an agent that has to take new settings.
    pub(super) fn idle_next(&mut self) {
        let is_up = matches!(self.life.state(), State::Ready | State::Unready);
        if !is_up || self.idle_mode() == IdleMode::Stay {
            self.end_rest();
            return;
        }
        let rest = self.idling.rest.clone();
        if !rest.phase().takes_calls() && self.is_changing() {
            drop(rest.visit());
        }
        if rest.now().floor_bytes.is_none() {
            let definition = self.node.context.definition(&self.assignment);
            let floor_bytes = definition.ok().map(|it| it.idle.floor_bytes);
            rest.change(|it| (it.floor_bytes, it.busy_at) = (floor_bytes, Instant::now()));
        }
        if self.idling.work.is_none() {
            let most =
                if self.idling.turn.is_some() { TURN_SAMPLE_PAUSE } else { SAMPLE_PAUSE_MAX };
            let pause = most.min(self.node.idle_after / 4);
            self.idling.begin(async move {
                tokio::time::sleep(pause).await;
                Step::Sample
            });
        }
    }

    /// Lets the agent's processes run with all their memory, because they start or end.
    pub(super) fn end_rest(&mut self) {
        let rest = self.idling.rest.clone();
        if rest.phase() == Phase::Awake
            && self.idling.work.is_none()
            && self.idling.sampled.is_none()
        {
            return;
        }
        if !rest.phase().takes_calls() {
            self.thaw();
        }
        rest.enter(Phase::Awake);
        rest.change(|it| (it.floor_bytes, it.obstacle) = (None, String::new()));
        self.idling = Idling::new(rest);
    }

    fn thaw(&self) {
        if let Err(error) = self.group.wake(&self.node.thawer) {
            tracing::error!(agent = %self.id, %error, "a sleeping agent stays frozen");
        }
    }

    /// Continues the sleep in which an earlier daemon has left the adopted agent.
    pub(super) fn adopt_rest(&mut self) {
        let memory = self.idling.rest.memory.as_ref().filter(|it| it.can_reclaim());
        if let Some(Err(error)) = memory.map(fleet_process::MemoryGroup::end_reclaim) {
            tracing::warn!(agent = %self.id, %error, "the agent may have a lowered memory limit");
        }
        let Some(note) = self.group.sleep_note() else { return };
        let is_ready = self.life.state() == State::Ready && self.idle_mode() == IdleMode::Sleep;
        match serde_json::from_slice(&note) {
            Ok(sleep) if is_ready => self.await_need(sleep),
            _ => self.thaw(),
        }
    }

    /// Takes the next step after a piece of work has ended.
    pub(super) fn idled(&mut self, step: Step) {
        let rest = self.idling.rest.clone();
        match step {
            Step::Sample => self.sample(),
            Step::Suspended(Ok(sleep)) => self.freeze(sleep),
            Step::Suspended(Err(why)) => {
                self.idling.refused_at = Some(Instant::now());
                rest.change(|it| {
                    it.phase = if it.is_wanted { Phase::Awake } else { Phase::Dozing };
                    it.obstacle = why;
                });
            }
            Step::Due(sleep, turn) => {
                self.idling.turn = turn;
                self.thaw();
                self.resume(sleep);
            }
            Step::Resumed => {
                self.idling.sampled = None;
                self.answered_at = Instant::now();
                rest.change(|it| it.busy_at = Instant::now());
                rest.enter(Phase::Awake);
            }
        }
    }

    /// Returns the share of a core that the agent has asked for since the last call, in percent;
    /// none at the first call.
    fn demand_percent(&mut self) -> Option<u32> {
        let waited = waited_for_processor(self.child.as_ref().map(Child::pid)?).unwrap_or_default();
        let used = Duration::from_micros(self.group.cpu_time_us()?);
        let sample = Sample { at: Instant::now(), used, waited };
        sample.percent_since(self.idling.sampled.replace(sample)?)
    }

    /// Decides from the agent's processor time whether the agent works, dozes or may sleep.
    fn sample(&mut self) {
        let Some(percent) = self.demand_percent() else { return };
        let rest = self.idling.rest.clone();
        let least = if rest.phase() == Phase::Dozing { ROUSED_PERCENT } else { WORKING_PERCENT };
        if percent < ROUSED_PERCENT && rest.now().paging != Paging::Held {
            self.idling.turn = None;
        }
        if percent >= least {
            rest.change(|it| it.busy_at = Instant::now());
        }
        let now = rest.now();
        let is_idle = now.visits == 0 && now.busy_at.elapsed() >= self.node.idle_after;
        rest.enter(if is_idle { Phase::Dozing } else { Phase::Awake });
        if !is_idle && self.has_rare_probes {
            self.readiness_probe = None;
        }
        if is_idle && self.idle_mode() == IdleMode::Sleep {
            self.fall_asleep();
        }
    }

    /// Returns why the dozing agent cannot sleep, as far as the host knows without asking it.
    fn sleep_obstacle(&self) -> Option<String> {
        if let Some(part) = self.part_missing_for(Treatment::Sleep) {
            return Some(format!("it lacks the tuning {part}"));
        }
        if let Some(name) = &self.idling.dialing_channel {
            return Some(format!("its channel {name} keeps a connection"));
        }
        let channels = self.customers.channels();
        let is_down = |state| matches!(state, ChannelState::Connecting | ChannelState::Failing);
        if let Some(channel) = channels.iter().find(|it| is_down(it.state())) {
            return Some(format!("its channel {} is not connected", channel.name));
        }
        if self.life.state() != State::Ready {
            return Some("it is not ready".into());
        }
        self.is_changing().then(|| "it has not taken its latest settings".into())
    }

    fn fall_asleep(&mut self) {
        let rest = self.idling.rest.clone();
        if let Some(obstacle) = self.sleep_obstacle() {
            rest.change(|it| it.obstacle = obstacle);
            return;
        }
        let may_ask =
            self.idling.refused_at.is_none_or(|at| at.elapsed() >= self.node.idle_after / 2);
        if may_ask && rest.close() {
            self.stop_probing();
            let talk = self.talk();
            self.idling.begin(async move { Step::Suspended(talk.suspend().await) });
        }
    }

    fn freeze(&mut self, sleep: Sleep) {
        let note = serde_json::to_vec(&sleep).unwrap_or_default();
        let frozen = self.group.sleep(&note, &self.node.thawer);
        let obstacle = frozen.as_ref().err().map(|error| format!("it cannot be frozen: {error}"));
        self.idling.rest.change(|it| it.obstacle = obstacle.unwrap_or_default());
        if frozen.is_ok() { self.await_need(sleep) } else { self.resume(sleep) }
    }

    /// Waits until something needs the frozen agent, and then for the agent's turn.
    fn await_need(&mut self, sleep: Sleep) {
        let rest = self.idling.rest.clone();
        let wakes = self.node.wake_queue.clone();
        let priority = self.assignment.spec.as_ref().map_or(0, |spec| spec.priority);
        let group = self.group.clone();
        let cpu_time = move || group.cpu_time_us().map(Duration::from_micros);
        rest.enter(Phase::Asleep);
        self.idling.begin(async move {
            tokio::select! {
                () = rest.until(|it| it.is_wanted) => {}
                () = sleep.until_job() => rest.change(|it| it.is_wanted = true),
            }
            let swapped = rest.memory.as_ref().and_then(fleet_process::MemoryGroup::charge);
            let memory_bytes = swapped.map_or(0, |it| it.swap_bytes.min(WAKE_BYTES_MAX));
            // Without a uid, agents of one priority wake in the order of their requests.
            let ticket = wakes.join(Starter { priority, memory_bytes, ..Starter::default() });
            tokio::select! {
                permit = ticket.measured_turn(cpu_time) => Step::Due(sleep, Some(Box::new(permit))),
                () = rest.until(|it| it.paging == Paging::Reading) => Step::Due(sleep, None),
            }
        });
    }

    fn resume(&mut self, sleep: Sleep) {
        let talk = self.talk();
        self.idling.rest.enter(Phase::Waking);
        self.idling.begin(async move {
            talk.resume(&sleep).await;
            Step::Resumed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_node_still_tells_idle_agents_from_working_agents() {
        let start = Sample { at: Instant::now(), used: Duration::ZERO, waited: Duration::ZERO };
        let after_ten_seconds = |used_ms, waited_ms| {
            let [used, waited] = [used_ms, waited_ms].map(Duration::from_millis);
            let at = start.at + Duration::from_secs(10);
            Sample { at, used, waited }.percent_since(start).unwrap()
        };
        assert!(after_ten_seconds(250, 4_000) < WORKING_PERCENT);
        assert!(after_ten_seconds(600, 9_000) >= WORKING_PERCENT);
    }
}
