//! The state machine of one agent: states, events and actions.

mod events;
mod parking;
mod setup;
mod stopping;

use alloc::{collections::VecDeque, format, string::String, vec::Vec};

pub use self::{
    events::{Action, Event, Exit, Fault},
    setup::SetupRun,
    stopping::{CALLS_TIMEOUT_MS, Stop, StopStage},
};
use crate::{
    policy::Policy,
    starts::{ProcessorUsage, Timeout},
};

/// Message of an agent that could not start because of its node or a passing condition.
pub const HINDERED: &str = "kept from starting for now";

/// Highest number of failed starts that lengthen the pause before the next try, when the node
/// causes the failures.
const NODE_TRIES_MAX: u32 = 5;

/// Step that follows once the control group is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Stop,
    Start,
    Repair,
    BackOff,
    /// Try again after a pause, because the node could not start the agent.
    Later,
    Park,
}

/// Remedy for an agent that ended by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cure {
    Restart,
    Repair,
    None,
}

/// State of the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Nothing runs, and nothing should run.
    Stopped,
    /// The agent waits in the start queue.
    Waiting,
    /// The adapter prepares and starts the agent.
    Launching,
    /// The agent's setup runs. A new launch follows its success.
    SettingUp,
    /// The agent's process runs but has not been ready yet.
    Starting,
    /// The agent's repair runs, once, before the next start.
    Repairing,
    /// The agent answers its readiness probe.
    Ready,
    /// The agent was ready and does not answer its readiness probe any more.
    Unready,
    /// The agent is in one of the stages of a [`Stop`].
    Stopping,
    /// The main process ended, and the adapter kills the rest of the control group.
    Emptying,
    /// The agent ended by itself and waits for the next start.
    BackingOff,
    /// The agent is parked because it ended too often or a restart cannot help. Only the
    /// first kind is ever tried again.
    CrashLooping,
}

/// Crash record of an agent. A healthy run, a stop or a manual restart clears the record.
///
/// The daemon stores the record, so that the next daemon can continue with [`Life::resume`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Past {
    /// Times at which the agent ended, within the crash window of its policy, in milliseconds.
    pub crashes_ms: Vec<u64>,
    /// Number of restarts since the last healthy run.
    pub tries: u32,
    /// True if the repair ran since the last healthy run.
    pub repaired: bool,
    /// True if the running process is the repair.
    pub repairing: bool,
    /// True if the running process has been ready.
    pub ready: bool,
    /// Reason why the agent is parked, if it is parked.
    pub parked: Option<String>,
    /// True if crashes are that reason.
    pub is_curable: bool,
    /// Reason why the running process is being stopped, if it has failed.
    pub failure: Option<String>,
}

/// Supervision state of one agent.
#[derive(Clone, Debug)]
pub struct Life {
    policy: Policy,
    state: State,
    next: Next,
    /// Stage of the stop, while the state is [`State::Stopping`].
    stage: StopStage,
    /// Reason for a kill that [`Life::take_kill`] has not reported yet.
    kill: Option<String>,
    permit: bool,
    since_ms: u64,
    deadline_ms: Option<u64>,
    failures: u32,
    liveness_failures: u32,
    /// True if the process that is being launched must be restarted at once, because somebody asked
    /// for a restart meanwhile.
    outdated: bool,
    /// True if the next start is the repair.
    repair: bool,
    /// True if the repair ran since the last healthy run.
    repaired: bool,
    /// True if the process that is about to be adopted was ready before.
    was_ready: bool,
    /// Reason why an earlier daemon was stopping that process, and the step after that stop.
    failure: Option<(String, Next)>,
    tries: u32,
    /// Number of starts that the node prevented since the last healthy run.
    hindered: u32,
    /// True if the last process ended by itself and [`Life::comes_again`] has not reported that end
    /// yet.
    ended: bool,
    crashes_ms: VecDeque<u64>,
    /// The setup that the last launch has started, unless the setup has failed since.
    setup: Option<SetupRun>,
    message: String,
    /// Pause before an agent that is parked for crashes is tried again.
    retry_ms: Option<u64>,
    /// The message of the parked agent, during such a try.
    retried: Option<String>,
    is_curable: bool,
}

impl Life {
    /// Creates the state of an agent that has no process yet.
    pub fn new(policy: Policy) -> Self {
        Self {
            policy,
            state: State::Stopped,
            next: Next::Start,
            stage: StopStage::Main,
            kill: None,
            permit: false,
            since_ms: 0,
            deadline_ms: None,
            failures: 0,
            liveness_failures: 0,
            outdated: false,
            repair: false,
            repaired: false,
            was_ready: false,
            failure: None,
            tries: 0,
            hindered: 0,
            ended: false,
            crashes_ms: VecDeque::new(),
            setup: None,
            message: String::new(),
            retry_ms: None,
            retried: None,
            is_curable: false,
        }
    }

    /// Creates the state of an agent with a crash record. Send [`Event::Adopted`] next if its
    /// process still runs.
    pub fn resume(policy: Policy, past: Past) -> Self {
        let mut life = Self::new(policy);
        life.crashes_ms = past.crashes_ms.into();
        (life.tries, life.repaired, life.repair) = (past.tries, past.repaired, past.repairing);
        life.was_ready = past.ready;
        life.is_curable = past.is_curable;
        let next: Next = if past.parked.is_some() { Next::Park } else { Next::BackOff };
        life.failure = past.failure.map(|why| (why, next));
        if let Some(why) = past.parked {
            (life.state, life.message) = (State::CrashLooping, why);
        }
        life
    }

    /// Returns the crash record, which is the default value when nothing counts against the agent.
    pub fn past(&self) -> Past {
        let ends = matches!(self.state, State::Stopping | State::Emptying);
        let parked = self.state == State::CrashLooping || ends && self.next == Next::Park;
        let due = self.repair_is_due();
        let has_failed: bool =
            self.state == State::Stopping && matches!(self.next, Next::BackOff | Next::Park);
        Past {
            crashes_ms: self.crashes_ms.iter().copied().collect(),
            tries: self.tries,
            repaired: self.repaired && !due,
            repairing: self.state == State::Repairing,
            ready: matches!(self.state, State::Ready | State::Unready),
            parked: parked.then(|| self.message.clone()).or_else(|| self.retried.clone()),
            is_curable: self.is_curable,
            failure: has_failed.then(|| self.message.clone()),
        }
    }

    /// Returns whether the agent ended by itself and will be started again. Each end is reported
    /// only once.
    pub fn comes_again(&mut self) -> bool {
        let waits = matches!(self.state, State::Waiting | State::BackingOff);
        waits && core::mem::take(&mut self.ended)
    }

    /// Returns whether the next start is the repair.
    pub fn repair_is_due(&self) -> bool {
        self.repair && matches!(self.state, State::Waiting | State::Launching)
    }

    /// Replaces the policy. The caller uses this when the agent's settings change.
    pub fn follow(&mut self, policy: Policy) {
        self.policy = policy;
        self.shorten_stop();
    }

    /// Returns the time that a start may take, in milliseconds.
    pub fn start_timeout_ms(&self) -> u64 {
        self.policy.start_timeout_ms
    }

    /// Returns the current state.
    pub fn state(&self) -> State {
        self.state
    }

    /// Returns the reason for the current state, in words. The text may be empty.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns when [`Event::Time`] is due, on the clock of the events' time stamps.
    pub fn deadline(&self) -> Option<u64> {
        self.deadline_ms
    }

    /// Returns whether the start has got more time, because it waited for a processor.
    pub fn is_start_extended(&self) -> bool {
        self.state == State::Starting
            && self.deadline_ms > Some(self.since_ms + self.policy.start_timeout_ms)
    }

    /// Returns whether no process runs and none will start without a request.
    pub fn at_rest(&self) -> bool {
        matches!(self.state, State::Stopped | State::CrashLooping)
    }

    /// Returns whether the agent should be probed.
    pub fn probed(&self) -> bool {
        matches!(self.state, State::Starting | State::Ready | State::Unready)
    }

    fn enter(&mut self, state: State, now_ms: u64) {
        // Do not count the time in the start queue and the drain time as part of the crash window.
        // Otherwise, on a node where many agents queue, an agent that always crashes would never be
        // parked.
        if matches!(self.state, State::Waiting | State::Stopping) {
            let passed = now_ms.saturating_sub(self.since_ms);
            self.crashes_ms.iter_mut().for_each(|at| *at += passed);
        }
        self.state = state;
        self.since_ms = now_ms;
        self.deadline_ms = None;
    }

    fn release(&mut self, actions: &mut Vec<Action>) {
        if core::mem::take(&mut self.permit) {
            actions.push(Action::ReleasePermit);
        }
    }

    fn wait(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        self.enter(State::Waiting, now_ms);
        self.permit = true;
        self.repair = false;
        actions.push(Action::AskPermit);
    }

    fn pause(&mut self, pause_ms: u64, now_ms: u64, actions: &mut Vec<Action>) {
        if pause_ms == 0 {
            self.wait(now_ms, actions);
        } else {
            self.enter(State::BackingOff, now_ms);
            self.deadline_ms = Some(now_ms + pause_ms);
        }
    }

    fn empty(&mut self, next: Next, now_ms: u64, actions: &mut Vec<Action>) {
        self.release(actions);
        self.enter(State::Emptying, now_ms);
        self.next = next;
        actions.push(Action::Kill);
    }

    /// Records an end that nobody asked for, and returns the next step.
    fn crashed(&mut self, cure: Cure, now_ms: u64) -> Next {
        let healthy = self.state == State::Ready
            && now_ms.saturating_sub(self.since_ms) >= self.policy.healthy_after_ms;
        if healthy {
            self.forget_crashes();
        }
        self.crashes_ms.push_back(now_ms);
        let window = now_ms.saturating_sub(self.policy.crash_window_ms);
        self.crashes_ms.retain(|at| *at >= window);
        let crashes = u32::try_from(self.crashes_ms.len()).unwrap_or(u32::MAX);
        let is_too_often = crashes >= self.policy.crashes_max || self.retried.is_some();
        self.is_curable = cure == Cure::Restart && is_too_often;
        match cure {
            Cure::Repair if !self.repaired => Next::Repair,
            Cure::Repair | Cure::None => Next::Park,
            Cure::Restart if is_too_often => Next::Park,
            Cure::Restart => Next::BackOff,
        }
    }

    fn forget_crashes(&mut self) {
        (self.tries, self.hindered) = (0, 0);
        self.repaired = false;
        self.crashes_ms.clear();
    }

    fn forgive(&mut self) {
        self.unpark();
        self.setup = None;
        self.forget_crashes();
        self.ended = false;
        self.message.clear();
    }

    /// Handles an event that happened at `now_ms`, and returns the actions to take. `jitter` is a
    /// new random number.
    pub fn on(&mut self, event: Event, now_ms: u64, jitter: u32) -> Vec<Action> {
        let mut actions = Vec::new();
        match event {
            Event::Want => self.on_want(now_ms, &mut actions),
            Event::Unwant => self.on_unwant(now_ms, &mut actions),
            Event::Restart => self.on_restart(now_ms, &mut actions),
            Event::Permit => {
                if self.state == State::Waiting {
                    self.enter(State::Launching, now_ms);
                    self.outdated = false;
                    actions.push(if self.repair { Action::Repair } else { Action::Launch });
                }
            }
            Event::Launched => self.on_launched(now_ms, &mut actions),
            Event::SetupLaunched(run) => self.on_setup_launched(run, now_ms, &mut actions),
            Event::SetupFailed { why } => self.on_setup_failed(&why, now_ms, &mut actions),
            Event::Adopted => {
                if self.state == State::CrashLooping {
                    self.unpark();
                }
                if matches!(self.state, State::Stopped | State::CrashLooping) {
                    self.begin(now_ms);
                    if self.was_ready && self.state == State::Starting {
                        self.become_ready(now_ms);
                    }
                }
            }
            Event::StopAdopted(stop) => self.on_stop_adopted(stop),
            Event::CallsEnded => self.on_calls_ended(now_ms, &mut actions),
            Event::LaunchFailed { why, fault } => {
                self.on_launch_failed(why, fault, now_ms, &mut actions);
            }
            Event::ProbeOk => self.on_probe_ok(now_ms, &mut actions),
            Event::ProbeFailed { why } => self.on_probe_failed(why),
            Event::LivenessOk => self.liveness_failures = 0,
            Event::LivenessFailed { why } => self.on_liveness_failed(&why, now_ms, &mut actions),
            Event::Stuck { why } => self.on_stuck(&why, now_ms, &mut actions),
            Event::StartDeadline(usage) => self.on_start_deadline(usage, now_ms, &mut actions),
            Event::OverLimit { why } => self.on_over_limit(why, now_ms, &mut actions),
            Event::Exited(exit) => self.on_exited(exit, now_ms, &mut actions),
            Event::Emptied => self.on_emptied(now_ms, jitter, &mut actions),
            Event::Time => self.on_time(now_ms, &mut actions),
        }
        actions
    }

    fn on_want(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        match self.state {
            State::Stopped => self.wait(now_ms, actions),
            State::Stopping | State::Emptying | State::Launching if self.next == Next::Stop => {
                self.next = Next::Start;
            }
            _ => {}
        }
    }

    fn on_unwant(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        self.unpark();
        match self.state {
            State::Stopped => {}
            State::Waiting | State::BackingOff | State::CrashLooping => {
                self.release(actions);
                self.forgive();
                self.enter(State::Stopped, now_ms);
            }
            // An agent that is being launched is stopped as soon as its process runs.
            State::Launching | State::Stopping | State::Emptying => self.next = Next::Stop,
            State::SettingUp
            | State::Starting
            | State::Repairing
            | State::Ready
            | State::Unready => {
                self.message.clear();
                self.stop_as_planned(Next::Stop, now_ms, actions);
            }
        }
    }

    fn on_restart(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        self.forgive();
        match self.state {
            State::Stopped | State::BackingOff | State::CrashLooping => self.wait(now_ms, actions),
            State::Waiting => {}
            State::Launching => (self.next, self.outdated) = (Next::Start, true),
            State::Stopping | State::Emptying => self.next = Next::Start,
            State::SettingUp
            | State::Starting
            | State::Repairing
            | State::Ready
            | State::Unready => {
                self.stop_as_planned(Next::Start, now_ms, actions);
            }
        }
    }

    fn on_launched(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        if self.state != State::Launching {
            return;
        }
        if self.next == Next::Stop || self.outdated {
            self.stop(self.next, now_ms, actions);
        } else {
            self.begin(now_ms);
        }
    }

    /// Enters the state in which the agent or its repair runs.
    fn begin(&mut self, now_ms: u64) {
        self.setup = None;
        (self.failures, self.liveness_failures, self.ended) = (0, 0, false);
        let (state, timeout_ms) = match self.repair {
            true => (State::Repairing, self.policy.repair_timeout_ms),
            false => (State::Starting, self.policy.start_timeout_ms),
        };
        self.enter(state, now_ms);
        self.deadline_ms = Some(now_ms + timeout_ms);
    }

    fn on_launch_failed(
        &mut self,
        why: String,
        fault: Fault,
        now_ms: u64,
        actions: &mut Vec<Action>,
    ) {
        if self.state != State::Launching {
            return;
        }
        let told = self.next == Next::Stop || self.outdated;
        // The repair did not run, so it is still due.
        self.repaired &= !self.repair;
        let next = match fault {
            _ if told => self.next,
            Fault::Agent => self.crashed(Cure::Restart, now_ms),
            Fault::Lasting => self.crashed(Cure::None, now_ms),
            Fault::Node => Next::Later,
        };
        self.message = why;
        self.empty(next, now_ms, actions);
    }

    fn on_probe_ok(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        self.failures = 0;
        match self.state {
            State::Starting => {
                self.release(actions);
                self.become_ready(now_ms);
            }
            // The healthy period starts again, because the agent has to be ready for all of it.
            State::Unready => self.become_ready(now_ms),
            _ => {}
        }
    }

    fn become_ready(&mut self, now_ms: u64) {
        self.message.clear();
        self.enter(State::Ready, now_ms);
        let is_held = self.tries > 0 || self.hindered > 0 || self.repaired;
        if self.retried.is_some() {
            self.deadline_ms = Some(now_ms + parking::PROOF_MS);
        } else if is_held || !self.crashes_ms.is_empty() {
            self.deadline_ms = Some(now_ms + self.policy.healthy_after_ms);
        }
    }

    fn on_probe_failed(&mut self, why: String) {
        match self.state {
            State::Starting | State::Unready => self.message = why,
            State::Ready => {
                self.failures += 1;
                if self.failures >= self.policy.probe_failures {
                    self.message = why;
                    self.state = State::Unready;
                }
            }
            _ => {}
        }
    }

    fn on_liveness_failed(&mut self, why: &str, now_ms: u64, actions: &mut Vec<Action>) {
        if !matches!(self.state, State::Ready | State::Unready) {
            return;
        }
        self.liveness_failures += 1;
        if self.liveness_failures >= self.policy.liveness_failures {
            self.message = format!("the agent runs but does not answer its liveness probe: {why}");
            self.stop_deaf(now_ms, actions);
        }
    }

    fn on_stuck(&mut self, why: &str, now_ms: u64, actions: &mut Vec<Action>) {
        if matches!(self.state, State::Ready | State::Unready) {
            self.message = format!("the agent cannot work until it is restarted: {why}");
            self.stop_deaf(now_ms, actions);
        }
    }

    fn on_start_deadline(&mut self, usage: ProcessorUsage, now_ms: u64, actions: &mut Vec<Action>) {
        let timeout_ms = match self.state {
            _ if self.deadline_ms.is_none_or(|deadline| now_ms < deadline) => return,
            State::Starting => self.policy.start_timeout_ms,
            State::Repairing => self.policy.repair_timeout_ms,
            _ => return,
        };
        let elapsed_ms = now_ms.saturating_sub(self.since_ms);
        match Timeout::check(timeout_ms, elapsed_ms, usage) {
            Timeout::Extended(more_ms) => {
                self.deadline_ms = Some(now_ms + more_ms);
                // The crash window leaves this time out, so that an agent that spins gets parked.
                self.crashes_ms.iter_mut().for_each(|at| *at += more_ms);
            }
            Timeout::Starved if self.state == State::Starting => {
                let seconds = elapsed_ms / 1_000;
                self.message = format!(
                    "not ready within {seconds} s, because it mostly waited for a processor"
                );
                self.stop(Next::Later, now_ms, actions);
            }
            Timeout::Starved | Timeout::Expired => self.on_time(now_ms, actions),
        }
    }

    fn on_over_limit(&mut self, why: String, now_ms: u64, actions: &mut Vec<Action>) {
        if self.probed() || self.state == State::SettingUp {
            self.message = why;
            self.is_curable = false;
            // Kill the agent without draining, because it would go on exceeding the limit while it
            // drains.
            self.empty(Next::Park, now_ms, actions);
        } else if self.state == State::Stopping {
            self.kill = Some(format!("it exceeded a limit during its stop: {why}"));
            self.empty(self.next, now_ms, actions);
        }
    }

    fn on_exited(&mut self, exit: Exit, now_ms: u64, actions: &mut Vec<Action>) {
        match self.state {
            State::Starting | State::Ready | State::Unready => {
                let cure = match exit {
                    Exit::Code(code) if self.policy.repair_exit_codes.contains(&code) => {
                        Cure::Repair
                    }
                    Exit::Code(code) if self.policy.fatal_exit_codes.contains(&code) => Cure::None,
                    _ => Cure::Restart,
                };
                self.message = format!("ended by itself with {exit}");
                self.ended = exit != Exit::Hindered;
                let next = match exit {
                    // The end does not count against the agent, because its cause is unknown.
                    Exit::Untold => Next::Start,
                    Exit::Hindered => {
                        self.message = HINDERED.into();
                        Next::Later
                    }
                    _ => self.crashed(cure, now_ms),
                };
                self.empty(next, now_ms, actions);
            }
            State::SettingUp => self.on_setup_exited(exit, now_ms, actions),
            // The repair did not run, so it is still due.
            State::Repairing if exit == Exit::Hindered => {
                self.repaired = false;
                self.message = HINDERED.into();
                self.empty(Next::Later, now_ms, actions);
            }
            // The exit status of a repair does not matter: the next start shows whether the repair
            // helped.
            State::Repairing => self.empty(Next::Start, now_ms, actions),
            State::Stopping => self.on_main_stopped(now_ms, actions),
            _ => {}
        }
    }

    fn on_emptied(&mut self, now_ms: u64, jitter: u32, actions: &mut Vec<Action>) {
        let awaits_leftovers: bool = self.stop_in_progress().is_some_and(Stop::awaits_leftovers);
        if self.state != State::Emptying && !awaits_leftovers {
            return;
        }
        match self.next {
            Next::Stop => {
                self.forgive();
                self.enter(State::Stopped, now_ms);
            }
            Next::Start => self.wait(now_ms, actions),
            Next::Repair => {
                self.wait(now_ms, actions);
                (self.repair, self.repaired) = (true, true);
            }
            Next::BackOff => {
                self.tries += 1;
                self.pause(self.policy.pause_ms(self.tries - 1, jitter), now_ms, actions);
            }
            Next::Later => {
                self.hindered = (self.hindered + 1).min(NODE_TRIES_MAX + 1);
                self.pause(self.policy.pause_ms(self.hindered - 1, jitter), now_ms, actions);
            }
            Next::Park => self.park(now_ms),
        }
        self.next = Next::Start;
    }

    fn on_time(&mut self, now_ms: u64, actions: &mut Vec<Action>) {
        if self.deadline_ms.is_none_or(|deadline| now_ms < deadline) {
            return;
        }
        self.deadline_ms = None;
        match self.state {
            State::Starting => {
                let why = core::mem::take(&mut self.message);
                let seconds = self.policy.start_timeout_ms / 1_000;
                let advice = self.policy.start_advice;
                self.message = format!("not ready within {seconds} s: {why}{advice}");
                self.ended = true;
                let next = self.crashed(Cure::Restart, now_ms);
                self.stop(next, now_ms, actions);
            }
            State::SettingUp => self.on_setup_timeout(now_ms, actions),
            State::Repairing => self.stop(Next::Start, now_ms, actions),
            State::CrashLooping => self.retry(now_ms, actions),
            State::Ready if self.retried.is_some() => {
                self.unpark();
                self.become_ready(self.since_ms);
            }
            // The agent has been ready for a whole healthy period.
            State::Ready => self.forget_crashes(),
            State::Stopping => self.on_stop_overdue(now_ms, actions),
            State::BackingOff => self.wait(now_ms, actions),
            _ => {}
        }
    }
}
