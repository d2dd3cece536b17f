//! Suspends, freezes, thaws and resumes an agent as the table of rest says.
//!
//! While the agent sleeps, the task sends no probes and no new settings, and wakes the agent for
//! the latter.

use std::{sync::Arc, time::Duration};

use fleet_definition::{
    idle::{IdleMode, IdleTable},
    tuning::Treatment,
};
use fleet_process::{Charge, MemoryGroup};
use fleet_proto::v1::channel_status::State as ChannelState;
use fleet_supervision::{
    State,
    rest::{Event, Profile, State as RestState},
};
use tokio::time::Instant;

use crate::{
    agent::{
        Pending, Task,
        sleep::{Sleep, Talk},
    },
    node::rest::Rest,
};

/// Time for which an agent on trial does not end, in milliseconds. The leader watches it for 10 s.
const TRIAL_MS: u64 = 15_000;
/// The same for an adopted agent, whose open task only the leader's next call reveals.
const ADOPTED_MS: u64 = 30_000;

/// State of an agent's rest that only its task needs.
pub(super) struct Idling {
    pub(super) rest: Arc<Rest>,
    /// The wait for the table, or the present step of falling asleep or waking.
    pub(super) work: Pending<Step>,
    /// Name of a channel whose connection a sleep would break.
    pub(super) dialing_channel: Option<String>,
}

/// Result of a piece of work.
pub(super) enum Step {
    /// The agent has left this state, or another attempt to sleep is due.
    Waited(RestState),
    /// The agent has agreed to sleep, or has said why it does not.
    Suspended(Result<Sleep, String>),
    /// The sleeping agent has its permit.
    Permitted(Sleep),
    /// The agent can take calls again.
    Resumed,
}

impl Idling {
    pub(super) fn new(rest: Arc<Rest>) -> Self {
        Self { rest, work: None, dialing_channel: None }
    }

    pub(super) fn begin(&mut self, work: impl Future<Output = Step> + Send + 'static) {
        self.work = Some(Box::pin(work));
    }
}

impl Drop for Idling {
    /// Frees the agent's permit and its callers, because a visit may outlive the task.
    fn drop(&mut self) {
        self.rest.on(&[Event::Down]);
        self.rest.process().watch = None;
    }
}

impl Task {
    pub(super) fn idle_mode(&self) -> IdleMode {
        self.plan.as_ref().map_or(IdleMode::Stay, |plan| plan.idle)
    }

    pub(super) fn talk(&self) -> Talk {
        Talk { node: self.node.clone(), id: self.id.clone(), assignment: self.assignment.clone() }
    }

    /// Returns whether a change or an edit of the agent's settings is unfinished.
    fn is_changing(&self) -> bool {
        !self.has_latest_settings() || self.customers.is_on_trial()
    }

    /// Returns the agent's facts for the table; none if the agent must not rest now.
    fn profile(&self) -> Option<Profile> {
        let is_up: bool = matches!(self.life.state(), State::Ready | State::Unready);
        if !is_up || self.idle_mode() == IdleMode::Stay && self.stopper().is_none() {
            return None;
        }
        let idle: &IdleTable = &self.node.context.definition(&self.assignment).ok()?.idle;
        Some(Profile {
            priority: self.assignment.spec.as_ref().map_or(0, |spec| spec.priority),
            floor_bytes: idle.floor_bytes,
            wake_bytes: idle.wake_bytes,
            freeze_ms: self.part_missing_for(Treatment::Freeze).map_or(idle.freeze_ms, |_| 0),
            stopper: self.stopper(),
        })
    }

    /// Tells the table whether the agent may rest, and waits for the table's next decision. Wakes
    /// an agent that has to take new settings.
    pub(super) fn follow_rest(&mut self) {
        self.note_obstacle();
        let Some(profile) = self.profile() else { return self.end_rest() };
        let rest: Arc<Rest> = self.idling.rest.clone();
        let is_new: bool = matches!(rest.state(), RestState::Off | RestState::Starting);
        let is_tried: bool = !self.assignment.may_stay_resting && (is_new || self.is_changing());
        rest.on(&[Event::Up(profile), Event::Kept(if is_tried { TRIAL_MS } else { 0 })]);
        rest.join_ticks();
        let state: RestState = rest.state();
        if !state.takes_calls() && self.is_changing() {
            drop(rest.visit());
        }
        if self.idling.work.is_none() && state == RestState::Ending {
            self.ask_to_end();
        } else if self.idling.work.is_none() {
            let tries_sleep: bool =
                state == RestState::Dozing && self.idle_mode() == IdleMode::Sleep;
            let pause: Duration = Duration::from_millis(self.node.rests.rules.window_ms());
            self.idling.begin(async move {
                tokio::select! {
                    () = rest.until(|now| now != state) => {}
                    () = tokio::time::sleep(pause), if tries_sleep => {}
                }
                Step::Waited(state)
            });
        }
    }

    /// Lets the agent's processes run with all their memory, because they start or end.
    pub(super) fn end_rest(&mut self) {
        let state: RestState = self.idling.rest.state();
        if state == RestState::Off || self.holds_calls() {
            return;
        }
        if state.is_suspended() {
            self.thaw();
        }
        self.idling.rest.on(&[Event::Down]);
        (self.idling.work, self.idling.dialing_channel) = (None, None);
    }

    fn thaw(&self) {
        if let Err(error) = self.group.wake(&self.node.thawer) {
            tracing::error!(agent = %self.id, %error, "a sleeping agent stays frozen");
        }
    }

    /// Continues the sleep in which an earlier daemon has left the adopted agent.
    pub(super) fn adopt_rest(&mut self) {
        if let Some(profile) = self.profile().filter(|it| it.stopper.is_some()) {
            self.idling.rest.on(&[Event::Up(profile), Event::Kept(ADOPTED_MS)]);
        }
        let Some(note) = self.group.sleep_note() else { return };
        let profile: Option<Profile> =
            self.profile().filter(|_| self.idle_mode() == IdleMode::Sleep);
        let (Some(profile), Ok(sleep)) = (profile, serde_json::from_slice(&note)) else {
            return self.thaw();
        };
        let rest: &Rest = &self.idling.rest;
        let Charge { memory_bytes, swap_bytes, .. } =
            rest.memory.as_ref().and_then(MemoryGroup::charge).unwrap_or_default();
        rest.on(&[Event::Up(profile), Event::Charged { memory_bytes, swap_bytes }, Event::Slept]);
        self.await_permit(sleep);
    }

    /// Takes the next step after a piece of work has ended.
    pub(super) fn idled(&mut self, step: Step) {
        match step {
            Step::Waited(before) => {
                if before == RestState::Held {
                    // The time for which the node has kept the agent from answering does not count.
                    self.answered_at = Instant::now();
                }
                match self.idling.rest.state() {
                    RestState::Awake if self.has_rare_probes => self.readiness_probe = None,
                    RestState::Dozing if self.idle_mode() == IdleMode::Sleep => self.fall_asleep(),
                    _ => {}
                }
            }
            Step::Suspended(Ok(sleep)) if self.idling.rest.state() == RestState::Ending => {
                self.end_idle(sleep);
            }
            Step::Suspended(Ok(sleep)) => self.freeze(sleep),
            Step::Suspended(Err(why)) => {
                self.idling.rest.process().obstacle = why;
                self.idling.rest.on(&[Event::Refused]);
            }
            Step::Permitted(sleep) => {
                self.thaw();
                self.resume(sleep, Step::Resumed);
            }
            Step::Resumed => {
                self.answered_at = Instant::now();
                self.idling.rest.on(&[Event::Resumed]);
            }
        }
    }

    /// Returns why the dozing agent cannot sleep, as far as the host knows without asking it.
    fn sleep_obstacle(&self) -> Option<String> {
        let missing = self.part_missing_for(Treatment::Sleep);
        missing.map(|part| format!("it lacks the tuning {part}")).or_else(|| self.rest_obstacle())
    }

    /// Returns what keeps the agent from both sleeping and ending.
    pub(super) fn rest_obstacle(&self) -> Option<String> {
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
        if self.customers.may_wait() {
            return Some("a customer may still wait for an answer".into());
        }
        self.is_changing().then(|| "it has not taken its latest settings".into())
    }

    fn fall_asleep(&mut self) {
        if let Some(obstacle) = self.sleep_obstacle() {
            self.idling.rest.process().obstacle = obstacle;
            return;
        }
        self.idling.rest.on(&[Event::MaySleep]);
        if self.idling.rest.state() == RestState::FallingAsleep {
            self.stop_probing();
            let talk: Talk = self.talk();
            let least: Duration = self.node.idle_after;
            self.idling.begin(async move { Step::Suspended(talk.suspend(least).await) });
        }
    }

    fn freeze(&mut self, sleep: Sleep) {
        let note: Vec<u8> = serde_json::to_vec(&sleep).unwrap_or_default();
        if let Err(error) = self.group.sleep(&note, &self.node.thawer) {
            return self
                .resume(sleep, Step::Suspended(Err(format!("it cannot be frozen: {error}"))));
        }
        self.idling.rest.process().obstacle.clear();
        self.idling.rest.on(&[Event::Slept]);
        self.await_permit(sleep);
    }

    /// Waits until a call or a job needs the frozen agent, and then for the agent's permit.
    fn await_permit(&mut self, sleep: Sleep) {
        let rest: Arc<Rest> = self.idling.rest.clone();
        self.idling.begin(async move {
            tokio::select! {
                () = rest.until(|state| state != RestState::Asleep) => {}
                () = sleep.clone().until_job() => drop(rest.visit()),
            }
            rest.until(|state| state == RestState::Waking).await;
            Step::Permitted(sleep)
        });
    }

    /// Asks the agent to resume, and then takes the step `next`.
    pub(super) fn resume(&mut self, sleep: Sleep, next: Step) {
        let talk: Talk = self.talk();
        self.idling.begin(async move {
            talk.resume(&sleep).await;
            next
        });
    }
}
