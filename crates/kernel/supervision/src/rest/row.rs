//! The states of one agent's rest, and the transitions that concern no other agent.

use super::{Rules, STEP_BYTES, Stopper, TICK_MS};

/// Share of a core with which an agent counts as working, in percent.
const WORKING_PERCENT: u64 = 10;
/// Reads from swap in a second with which an agent counts as waiting for the disk.
const READS_PER_SECOND_MIN: u64 = 200;
/// Pages that an agent may read from swap at a stretch without a permit, which covers its timers.
const FREE_READS: u64 = 5_000;
/// Pages read at a stretch from which on a trim could take the pages of a beginning answer.
const SETTLED_READS: u64 = 500;
/// Time without work after which an agent returns its permit, in milliseconds.
pub(super) const QUIET_MS: u64 = 2_000;
/// Time after [`Event::Probed`] in which a dozer's work does not count, in milliseconds.
const PROBE_MS: u64 = 3_000;
/// Time for which an agent is left alone after a trim has freed almost nothing, in milliseconds.
const EXHAUSTED_MS: u64 = 60_000;
/// Time after which a full node asks a busy agent again to end, in milliseconds. OpenClaw allows 30
/// questions in a minute.
const REFUSED_MS: u64 = 5_000;

/// State of an agent's rest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// The agent never rests, or its process starts or ends.
    #[default]
    Off,
    /// The agent works without a permit, or has worked a moment ago.
    Awake,
    /// The agent runs and has nothing to do.
    Dozing,
    /// The driver asks the agent to begin no new work.
    FallingAsleep,
    /// The agent is frozen.
    Asleep,
    /// The agent is frozen, and waits for a permit.
    Called,
    /// The agent has a permit. The driver thaws the agent and asks it to resume.
    Waking,
    /// The agent waits for a permit, and runs only in the breaks between short freezes.
    Held,
    /// The agent has a permit, reads its memory back, and works.
    Working,
    /// The driver asks the agent to begin no new work, and ends its process.
    Ending,
    /// The agent has no process, and nobody needs one.
    Stopped,
    /// The agent has no process, and waits for a place.
    Queued,
    /// The agent has a place, and the driver starts it.
    Starting,
}

impl State {
    /// Returns whether a call may reach the agent.
    pub fn takes_calls(self) -> bool {
        !self.is_suspended() && !matches!(self, Self::Stopped | Self::Queued | Self::Starting)
    }

    /// Returns whether the agent's process may be holding its work back.
    pub fn is_suspended(self) -> bool {
        matches!(
            self,
            Self::FallingAsleep | Self::Asleep | Self::Called | Self::Waking | Self::Ending
        )
    }

    /// Returns whether the agent waits for a permit.
    pub fn waits(self) -> bool {
        matches!(self, Self::Called | Self::Held)
    }
}

/// The facts about an agent that its runtime and its owner state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Profile {
    /// Agents with a higher priority get their permits first.
    pub priority: i32,
    /// Memory that the node leaves to the dozing agent, in bytes.
    pub floor_bytes: u64,
    /// Memory that the agent reads back for an answer, in bytes.
    pub wake_bytes: u64,
    /// Longest freeze while the agent waits, in milliseconds; 0 if the agent bears none.
    pub freeze_ms: u64,
    /// Set for an agent whose process ends when it is idle.
    pub stopper: Option<Stopper>,
}

/// Something that has happened to an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The process is up and may rest. A repeat only replaces the profile.
    Up(Profile),
    /// The process must not rest any longer. The driver has ended its sleep.
    Down,
    /// A call needs the agent until [`Event::CallEnded`].
    CallBegan,
    /// A call has ended, or its caller has given up.
    CallEnded,
    /// A job needs the agent that has no process. The job waits for the start like a call.
    JobDue,
    /// The driver knows no obstacle to a sleep.
    MaySleep,
    /// The agent does not sleep or end after all, and can take calls.
    Refused,
    /// The process must not end within this many milliseconds.
    Kept(u64),
    /// The agent rests without a process.
    Ended(Stopper),
    /// The driver wants to start the agent. An agent that has a place keeps the place.
    NeedsPlace(Stopper),
    /// The driver has frozen the agent, or has adopted a sleeper.
    Slept,
    /// The woken agent can take calls.
    Resumed,
    /// The driver sends a rare probe, whose reads from swap would look like a message.
    Probed,
    /// The driver has measured the agent's memory.
    Charged {
        /// Resident memory, in bytes.
        memory_bytes: u64,
        /// Memory in swap, in bytes.
        swap_bytes: u64,
    },
    /// A trim has freed almost nothing.
    Exhausted,
}

/// Counters of an agent's processes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Time on a processor, in microseconds.
    pub used_us: u64,
    /// Time in the queue for a processor, in microseconds.
    pub waited_us: u64,
    /// Pages read from a disk.
    pub pages_read: u64,
}

/// The facts about an agent that the driver follows or reports.
#[derive(Clone, Copy, Debug, Default)]
pub struct View {
    /// State of the rest.
    pub state: State,
    /// Time in this state, in milliseconds.
    pub state_ms: u64,
    /// Number of open calls.
    pub calls: usize,
    /// True while the driver must keep the waiting dozer frozen.
    pub is_frozen: bool,
    /// True if the agent has completed its last answer, and nothing needs the agent.
    pub is_settled: bool,
    /// True if the next tick needs the agent's [`Usage`].
    pub needs_usage: bool,
    /// Time since the first call that has found the agent without a process, in milliseconds; none
    /// for a start that nobody waits for.
    pub called_for_ms: Option<u64>,
    /// Size of the agent's place, in bytes; 0 if the agent has none.
    pub place_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    at_ms: u64,
    usage: Usage,
}

impl Sample {
    /// Returns whether the agent has asked for [`WORKING_PERCENT`] of a core since `earlier`.
    ///
    /// Half of the waits count, because a working agent gets little time on a busy node. They at
    /// most double the agent's time, because the timers of an idle agent wait there, too.
    fn has_computed(self, earlier: Self) -> bool {
        let used_us: u64 = self.usage.used_us.saturating_sub(earlier.usage.used_us);
        let waited_us: u64 = self.usage.waited_us.saturating_sub(earlier.usage.waited_us);
        let passed_us: u64 = (self.at_ms - earlier.at_ms) * 1_000;
        (used_us + used_us.min(waited_us / 2)) * 100 > WORKING_PERCENT * passed_us
    }
}

/// One agent of the table. Times are in milliseconds.
#[derive(Debug, Default)]
pub(super) struct Row {
    pub(super) state: State,
    /// Beginning of the state.
    pub(super) since_ms: u64,
    pub(super) profile: Profile,
    pub(super) calls: usize,
    pub(super) memory_bytes: u64,
    pub(super) swap_bytes: u64,
    /// True if the agent would use a permit, but does not wait for one.
    pub(super) takes_free_permit: bool,
    /// Time of the agent's last permit.
    pub(super) permit_ms: u64,
    /// Time at which the agent last worked with a permit.
    pub(super) served_ms: u64,
    is_frozen: bool,
    /// End of the present freeze or break of a held agent.
    switch_ms: Option<u64>,
    /// True if a call has begun since the agent began to fall asleep.
    is_wanted: bool,
    /// End of the last window with work, or time of the last call.
    pub(super) busy_ms: u64,
    /// Time of the latest sample with work, which is known long before the window ends.
    pub(super) computed_ms: u64,
    /// Time of the first call that has found the agent without a process.
    pub(super) called_ms: Option<u64>,
    /// True while a job waits for the agent's start.
    has_due_job: bool,
    /// Time at which the agent got its place.
    pub(super) placed_ms: u64,
    /// Latest time at which a full node could have ended the agent.
    pub(super) idle_moment_ms: u64,
    /// Time at which the process last refused to end or to sleep.
    pub(super) refused_ms: Option<u64>,
    /// Time before which the agent does not end even on a full node.
    pub(super) kept_until_ms: u64,
    pub(super) no_sleep_until_ms: u64,
    probed_until_ms: u64,
    /// Time until which a trim is useless, unless the agent grows to this many bytes.
    exhausted: (u64, u64),
    /// The first sample of the present window, and the latest sample.
    samples: Option<(Sample, Sample)>,
    /// Pages that the agent has read from swap at a stretch, until `read_ms`.
    reads: u64,
    read_ms: u64,
}

impl Row {
    pub(super) fn new(now_ms: u64) -> Self {
        Self { since_ms: now_ms, busy_ms: now_ms, ..Self::default() }
    }

    pub(super) fn enter(&mut self, state: State, now_ms: u64) {
        if self.state != state {
            // A refused sleep does not end the doze that the owner sees.
            let dozes = |state: State| matches!(state, State::Dozing | State::FallingAsleep);
            if !dozes(self.state) || !dozes(state) {
                self.since_ms = now_ms;
            }
            if self.state == State::Working || !state.takes_calls() {
                self.reads = 0;
            }
            if state == State::Off {
                (self.called_ms, self.has_due_job) = (None, false);
            }
            if state == State::Starting {
                self.placed_ms = now_ms;
            }
            self.state = state;
            (self.is_frozen, self.switch_ms) = (false, None);
        }
        if !self.runs() {
            self.samples = None;
        }
    }

    /// Returns the node's rules with the agent's own idle time.
    fn own_rules(&self, rules: &Rules) -> Rules {
        let own_ms: Option<u64> = self.profile.stopper.map(|it| it.idle_after_ms);
        Rules { idle_after_ms: own_ms.unwrap_or(rules.idle_after_ms), ..*rules }
    }

    fn runs(&self) -> bool {
        matches!(self.state, State::Awake | State::Dozing | State::Working)
    }

    pub(super) fn is_settled(&self, rules: &Rules, now_ms: u64) -> bool {
        let settled_ms: u64 = self.own_rules(rules).settled_ms();
        let is_quiet: bool = now_ms - self.busy_ms.max(self.served_ms) >= settled_ms;
        match self.state {
            State::Asleep => true,
            State::Awake | State::Dozing => {
                self.calls == 0 && is_quiet && self.reads < SETTLED_READS
            }
            _ => false,
        }
    }

    pub(super) fn is_exhausted(&self, now_ms: u64) -> bool {
        now_ms < self.exhausted.0 && self.memory_bytes < self.exhausted.1
    }

    pub(super) fn has_permit(&self, rules: &Rules, now_ms: u64) -> bool {
        matches!(self.state, State::Waking | State::Working)
            && now_ms - self.permit_ms < rules.permit_ms_max
    }

    pub(super) fn view(&self, rules: &Rules, now_ms: u64) -> View {
        let rules: &Rules = &self.own_rules(rules);
        let is_due: bool = self.samples.is_none_or(|it| now_ms - it.0.at_ms >= rules.window_ms());
        let is_watched: bool =
            self.swap_bytes > 0 || self.state == State::Working || self.may_end();
        View {
            state: self.state,
            state_ms: now_ms - self.since_ms,
            calls: self.calls,
            is_frozen: self.is_frozen,
            is_settled: self.is_settled(rules, now_ms),
            needs_usage: self.runs() && (is_due || is_watched),
            called_for_ms: self.called_ms.map(|at_ms| now_ms - at_ms),
            place_bytes: self
                .profile
                .stopper
                .filter(|_| self.has_place())
                .map_or(0, |it| it.place_bytes),
        }
    }

    pub(super) fn on(&mut self, event: Event, rules: &Rules, now_ms: u64) {
        let rules: &Rules = &self.own_rules(rules);
        self.record(event, rules, now_ms);
        let may_sleep: bool = self.is_settled(rules, now_ms) && now_ms >= self.no_sleep_until_ms;
        let next: State = match (self.state, event) {
            (_, Event::Down) => State::Off,
            (State::Off | State::Starting, Event::Up(_)) | (State::Dozing, Event::CallBegan) => {
                State::Awake
            }
            (State::Held, Event::Up(Profile { freeze_ms: 0, .. })) => State::Awake,
            (State::Dozing, Event::MaySleep) if may_sleep => {
                self.is_wanted = false;
                State::FallingAsleep
            }
            (State::FallingAsleep | State::Ending, Event::Refused) => {
                self.awake_or_dozing(rules, now_ms)
            }
            (State::FallingAsleep | State::Awake, Event::Slept) if self.is_wanted => State::Called,
            (State::FallingAsleep | State::Awake, Event::Slept) => State::Asleep,
            (State::Asleep, Event::CallBegan) => State::Called,
            (State::Waking, Event::Resumed) => State::Working,
            (State::Off | State::Ending, Event::Ended(_)) if self.calls == 0 => State::Stopped,
            (State::Off | State::Ending, Event::Ended(_))
            | (State::Off | State::Stopped, Event::NeedsPlace(_))
            | (State::Stopped, Event::CallBegan | Event::JobDue) => State::Queued,
            (unchanged, _) => unchanged,
        };
        self.enter(next, now_ms);
        let is_awaited: bool = self.calls > 0 || self.has_due_job;
        if is_awaited && matches!(next, State::Queued | State::Starting) {
            self.called_ms.get_or_insert(now_ms);
        } else if next == State::Queued {
            // All callers have given up, so the start loses its rank and its claim.
            self.called_ms = None;
        }
    }

    /// Stores the facts of an event.
    fn record(&mut self, event: Event, rules: &Rules, now_ms: u64) {
        match event {
            Event::Up(profile) if matches!(self.state, State::Off | State::Starting) => {
                let calls: usize = self.calls;
                let placed_ms: u64 = if self.has_place() { self.placed_ms } else { now_ms };
                let is_wanted: bool = calls > 0;
                *self = Self { profile, calls, is_wanted, placed_ms, ..Self::new(now_ms) };
            }
            Event::Up(profile) => self.profile = profile,
            Event::CallBegan => {
                // The call may be cheap, so only its reads can make the agent wait.
                self.takes_free_permit =
                    self.runs() && self.swap_bytes > 0 && self.is_settled(rules, now_ms);
                (self.calls, self.is_wanted, self.busy_ms) = (self.calls + 1, true, now_ms);
            }
            Event::CallEnded => (self.calls, self.busy_ms) = (self.calls.saturating_sub(1), now_ms),
            Event::JobDue => {
                self.has_due_job = matches!(self.state, State::Stopped | State::Queued)
            }
            Event::Refused => {
                self.refused_ms = Some(now_ms);
                self.no_sleep_until_ms = now_ms.saturating_add(rules.idle_after_ms / 2);
                self.keep(REFUSED_MS.min(rules.idle_after_ms / 2), now_ms);
            }
            Event::Kept(ms) => self.keep(ms, now_ms),
            Event::Ended(stopper) => {
                self.profile.stopper = Some(stopper);
                (self.memory_bytes, self.swap_bytes) = (0, 0);
            }
            Event::NeedsPlace(stopper) => self.profile.stopper = Some(stopper),
            Event::Resumed => (self.busy_ms, self.served_ms) = (now_ms, now_ms),
            Event::Probed => self.probed_until_ms = now_ms + PROBE_MS,
            Event::Charged { memory_bytes, swap_bytes } => {
                (self.memory_bytes, self.swap_bytes) = (memory_bytes, swap_bytes);
            }
            Event::Exhausted => {
                self.exhausted = (now_ms + EXHAUSTED_MS, self.memory_bytes + STEP_BYTES);
            }
            Event::Down | Event::MaySleep | Event::Slept => {}
        }
    }

    fn keep(&mut self, ms: u64, now_ms: u64) {
        self.kept_until_ms = self.kept_until_ms.max(now_ms.saturating_add(ms));
    }

    fn awake_or_dozing(&self, rules: &Rules, now_ms: u64) -> State {
        let is_idle: bool = self.calls == 0 && now_ms - self.busy_ms >= rules.idle_after_ms;
        if is_idle { State::Dozing } else { State::Awake }
    }

    /// Decides from new counters whether the agent works, dozes or needs a permit.
    pub(super) fn measure(&mut self, usage: Usage, rules: &Rules, now_ms: u64) {
        if !self.runs() {
            return;
        }
        let rules: &Rules = &self.own_rules(rules);
        let sample: Sample = Sample { at_ms: now_ms, usage };
        let Some((first, latest)) = self.samples.replace((sample, sample)) else { return };
        if self.state == State::Dozing && now_ms < self.probed_until_ms {
            return;
        }
        let ends_window: bool = now_ms - first.at_ms >= rules.window_ms();
        if !ends_window {
            self.samples = Some((first, sample));
        } else if sample.has_computed(first) {
            self.busy_ms = now_ms;
        }
        let reads: u64 = usage.pages_read.saturating_sub(latest.usage.pages_read);
        let is_reading: bool = reads * 1_000 > READS_PER_SECOND_MIN * (now_ms - latest.at_ms);
        let works: bool = is_reading || sample.has_computed(latest);
        if works {
            self.computed_ms = now_ms;
        }
        if is_reading && self.swap_bytes > 0 {
            (self.reads, self.read_ms) = (self.reads + reads, now_ms);
        } else if now_ms - self.read_ms >= QUIET_MS {
            // A shorter gap ends no stretch, because a busy node may skip an agent for a tick.
            self.reads = 0;
        }
        match self.state {
            State::Working if works => self.served_ms = now_ms,
            State::Working => {}
            _ if self.reads >= FREE_READS && self.profile.freeze_ms > 0 => {
                self.enter(State::Held, now_ms);
            }
            _ if self.reads >= FREE_READS => {
                (self.takes_free_permit, self.served_ms) = (true, now_ms);
            }
            _ if ends_window => self.enter(self.awake_or_dozing(rules, now_ms), now_ms),
            _ => {}
        }
    }

    /// Returns the planned length of a freeze, which ends up to a tick late.
    fn freeze_ms(&self) -> u64 {
        self.profile.freeze_ms.saturating_sub(TICK_MS).max(1)
    }

    /// Begins the first freeze of a held agent. Its length depends on the `place` in the queue,
    /// because agents whose breaks coincide have too little of a core for their connections.
    pub(super) fn hold(&mut self, place: u64, now_ms: u64) {
        if self.switch_ms.is_none() {
            self.is_frozen = true;
            self.switch_ms = Some(now_ms + self.freeze_ms() - place * TICK_MS % self.freeze_ms());
        }
    }

    /// Alternates freezes and breaks, and ends a permit that is unused or has expired.
    pub(super) fn pass_time(&mut self, rules: &Rules, now_ms: u64) {
        let rules: &Rules = &self.own_rules(rules);
        if self.switch_ms.is_some_and(|at_ms| now_ms >= at_ms) {
            self.is_frozen = !self.is_frozen;
            self.switch_ms = Some(now_ms + if self.is_frozen { self.freeze_ms() } else { TICK_MS });
        }
        let is_quiet: bool = now_ms - self.served_ms >= QUIET_MS.min(rules.idle_after_ms);
        if self.state == State::Working && (is_quiet || !self.has_permit(rules, now_ms)) {
            self.enter(self.awake_or_dozing(rules, now_ms), now_ms);
        }
    }
}
