//! Lets only as many agents come back from swap at a time as the cores and the memory can serve.
//!
//! Problem: one event may rouse many dozers. With a small share of a core each, they run into their
//! own time limits and repeat their work. With too little memory, each evicts the pages that the
//! others have just read. In both cases none finishes.
//!
//! Choice: the agents that began first keep their turn until they are done, and the host freezes
//! the others for most of the time. Each freeze is short, so that a gateway keeps its connections.
//! A sleeper with work stands in the same queue, and sleeps until its turn.

use std::{
    collections::HashSet,
    sync::Arc,
    time::{Duration, Instant},
};

use fleet_process::FREEZE_MAX;

use crate::node::{
    memory::Memory,
    rest::{Paging, Phase, Rest, Rests, WAKE_BYTES_MAX},
    trimming::bytes_for_wakes,
};

/// Pause between two rounds.
const PAUSE: Duration = Duration::from_millis(500);
/// Time over which the host measures whether an agent works.
const WINDOW: Duration = Duration::from_secs(3);
/// Number of reads from swap in a second with which an agent counts as working.
const READS_PER_SECOND_MIN: u128 = 200;
/// Share of a core with which an agent counts as working, in percent.
const WORKING_PERCENT: u128 = 4;
/// Number of reads from swap that an agent may make without a turn, so that its timers need none.
const FREE_READS: u64 = 2_500;
/// Time for which an agent keeps its place and its pages without work, because it may wait for its
/// model.
const PAUSED_MAX: Duration = Duration::from_secs(20);
/// Time after which a waiting agent is as urgent as an agent for which a call waits.
const URGENT_AFTER: Duration = Duration::from_secs(120);
/// Processor time after which a turn ends, so that a long job or a leak blocks nobody.
///
/// A short limit on the clock would end turns just when the cores are full. More agents would then
/// share the cores, and their turns would take even longer.
const CPU_TIME_MAX: Duration = Duration::from_secs(60);
/// Time in turns and pauses after which a turn ends. Without this limit, an agent that always
/// computes a little would never be trimmed and never sleep again.
const SERVED_MAX: Duration = Duration::from_secs(600);
/// Time for which a waiting agent runs between two freezes, so that it keeps its connections.
const BREAK: Duration = fleet_process::BREAK_MAX;

/// State of an agent that reads much of its memory back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    /// The agent has just begun or resumed its work.
    Wanted,
    /// The agent has not worked since this time.
    Paused(Instant),
    /// The agent waits, and is frozen since this time.
    Frozen(Instant),
    /// The agent waits, and has a break since this time.
    Break(Instant),
    /// The agent has its turn.
    Taken,
}

/// An agent that reads much of its memory back.
#[derive(Clone, Copy, Debug)]
struct Worker {
    since: Instant,
    turn: Turn,
    /// True if a call through the cluster waits for the agent.
    is_called: bool,
    /// Time that the agent has spent in turns and pauses.
    served: Duration,
    /// Processor time that the agent has used in turns and pauses.
    cpu_time: Duration,
}

/// The counters of an agent at one moment.
#[derive(Clone, Copy)]
struct Counters {
    at: Instant,
    pages_read: u64,
    cpu_time_us: u64,
}

/// An agent that the node watches.
struct Member {
    rest: Arc<Rest>,
    /// The counters at the beginning of the present window.
    counters: Counters,
    /// Number of the agent's reads from swap since its last window without work.
    pages_read: u64,
    worker: Option<Worker>,
}

/// Gives turns to the agents of a node.
pub(crate) struct Crowd {
    pub(crate) memory: Arc<Memory>,
    pub(crate) rests: Arc<Rests>,
    /// Number of agents that may start at the same time, which stands for the cores.
    pub(crate) cores: usize,
}

impl Turn {
    fn waits(self) -> bool {
        matches!(self, Self::Frozen(_) | Self::Break(_))
    }
}

impl Worker {
    fn new(since: Instant, is_called: bool) -> Self {
        Self {
            since,
            turn: Turn::Wanted,
            is_called,
            served: Duration::ZERO,
            cpu_time: Duration::ZERO,
        }
    }

    /// Returns the worker after a window in which it has used `cpu_time`; none if its turn is over.
    fn aged(self, window: Duration, cpu_time: Duration) -> Option<Self> {
        if self.turn.waits() {
            return Some(self);
        }
        let aged =
            Self { served: self.served + window, cpu_time: self.cpu_time + cpu_time, ..self };
        (aged.served < SERVED_MAX && aged.cpu_time < CPU_TIME_MAX).then_some(aged)
    }

    /// Returns the worker after a window without work; none if the agent is done.
    fn paused(self, now: Instant) -> Option<Self> {
        match self.turn {
            Turn::Paused(at) => (now - at < PAUSED_MAX).then_some(self),
            _ => Some(Self { turn: Turn::Paused(now), ..self }),
        }
    }
}

/// Gives the free turns to the first workers, and lets the others wait.
fn give_turns(workers: &mut [&mut Worker], turns: usize, now: Instant) {
    let mut free = turns.saturating_sub(workers.iter().filter(|it| it.turn == Turn::Taken).count());
    // A call has a deadline, so it goes before all agents that have not waited for long.
    workers.sort_by_key(|it| (!it.is_called && now - it.since < URGENT_AFTER, it.since));
    // Breaks at the same moment would evict the pages of the agents that have the turns.
    let head_starts = (0..).map(|number| BREAK * number).take_while(|it| *it < FREEZE_MAX).cycle();
    for (worker, head_start) in workers.iter_mut().zip(head_starts) {
        worker.turn = match worker.turn {
            Turn::Taken | Turn::Paused(_) => continue,
            _ if free > 0 => {
                free -= 1;
                Turn::Taken
            }
            Turn::Wanted => Turn::Frozen(now.checked_sub(head_start).unwrap_or(now)),
            Turn::Frozen(at) if now - at >= FREEZE_MAX => Turn::Break(now),
            Turn::Break(at) if now - at >= BREAK => Turn::Frozen(now),
            unchanged => unchanged,
        };
    }
}

/// Returns whether an agent may rest and could need a turn. An agent that stops must not stay
/// frozen.
fn is_watched(rest: &Rest, takes_sleepers: bool) -> bool {
    let now = rest.now();
    let may_work = match now.phase {
        Phase::Awake | Phase::Dozing | Phase::Waking => true,
        Phase::Asleep => now.is_wanted && takes_sleepers,
        Phase::FallingAsleep => false,
    };
    now.floor_bytes.is_some() && now.may_freeze && may_work
}

impl Counters {
    fn read(rest: &Rest) -> Option<Self> {
        let pages_read = rest.memory.as_ref()?.pages_read()?;
        let cpu_time_us = rest.freezer.as_ref()?.group().cpu_time_us()?;
        Some(Self { at: Instant::now(), pages_read, cpu_time_us })
    }

    /// Returns whether the agent has worked since `before`.
    fn shows_work(self, before: Self) -> bool {
        let passed = self.at - before.at;
        let reads = u128::from(self.pages_read.saturating_sub(before.pages_read));
        let cpu_time_us = u128::from(self.cpu_time_us.saturating_sub(before.cpu_time_us));
        reads * 1_000 >= READS_PER_SECOND_MIN * passed.as_millis()
            || cpu_time_us * 100 >= WORKING_PERCENT * passed.as_micros()
    }
}

impl Member {
    fn new(rest: Arc<Rest>) -> Option<Self> {
        Some(Self { counters: Counters::read(&rest)?, rest, pages_read: 0, worker: None })
    }

    fn waits(&self) -> bool {
        self.worker.is_some_and(|worker| worker.turn.waits())
    }

    /// Decides at the end of each window or break whether the agent is a worker. Returns false if
    /// the agent's group is gone. This blocks.
    fn measure(&mut self) -> bool {
        let resting = self.rest.now();
        let is_called = resting.visits > 0;
        if let Some(worker) = &mut self.worker {
            worker.is_called = is_called;
        } else if let Some(since) = resting.waits_since {
            self.worker = Some(Worker::new(since.into_std(), is_called));
        }
        let turn = self.worker.map(|worker| worker.turn);
        if matches!(turn, Some(Turn::Frozen(_))) || !resting.phase.takes_calls() {
            self.counters.at = Instant::now();
        }
        let length = if matches!(turn, Some(Turn::Break(_))) { BREAK } else { WINDOW };
        if self.counters.at.elapsed() < length {
            return true;
        }
        let Some(after) = Counters::read(&self.rest) else { return false };
        let before = std::mem::replace(&mut self.counters, after);
        if let Some(worker) = self.worker {
            let cpu_time_us = after.cpu_time_us.saturating_sub(before.cpu_time_us);
            self.worker = worker.aged(after.at - before.at, Duration::from_micros(cpu_time_us));
            self.pages_read = 0;
        }
        if !after.shows_work(before) {
            self.pages_read = 0;
            self.worker = self.worker.and_then(|worker| worker.paused(after.at));
            return true;
        }
        self.pages_read += after.pages_read.saturating_sub(before.pages_read);
        match &mut self.worker {
            Some(Worker { turn: turn @ Turn::Paused(_), .. }) => *turn = Turn::Wanted,
            None if self.pages_read >= FREE_READS => {
                self.worker = Some(Worker::new(after.at, is_called));
            }
            _ => {}
        }
        true
    }

    /// Freezes or thaws the agent as its turn says. This blocks.
    fn follow_turn(&self) {
        let turn = self.worker.map(|worker| worker.turn);
        if let Some(freezer) = &self.rest.freezer {
            // The end of a hold would also thaw a sleeper, so its own task alone freezes it.
            if !matches!(turn, Some(Turn::Frozen(_))) || !self.rest.phase().takes_calls() {
                freezer.thaw();
            } else if let Err(error) = freezer.hold() {
                tracing::debug!(%error, "cannot freeze an agent until its turn");
            }
        }
        let paging = match turn {
            None => Paging::Quiet,
            Some(turn) if turn.waits() => Paging::Held,
            Some(_) => Paging::Reading,
        };
        if self.rest.now().paging != paging {
            self.rest.change(|it| it.paging = paging);
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.worker = None;
        self.follow_turn();
    }
}

impl Crowd {
    /// Measures, freezes and thaws. Never returns.
    pub(crate) async fn run(self) {
        let crowd = Arc::new(self);
        let mut members: Vec<Member> = Vec::new();
        loop {
            tokio::time::sleep(PAUSE).await;
            let node = crowd.memory.report();
            if node.swap_bytes == 0 || node.swap_used_bytes == 0 {
                members.clear();
                continue;
            }
            // The trimmer keeps a quarter of the memory available for agents at work.
            let room_bytes = node.available_bytes.max(node.total_bytes / 4);
            let fitting = usize::try_from(room_bytes / WAKE_BYTES_MAX).unwrap_or(usize::MAX);
            // An agent waits for the disk during a third of its turn.
            let turns = fitting.clamp(1, crowd.cores + crowd.cores.div_ceil(2));
            let was_crowded = members.iter().any(Member::waits);
            // Without a crowd or without room, the queue of wakes decides about sleepers.
            let takes_sleepers = was_crowded && bytes_for_wakes(&node) >= WAKE_BYTES_MAX;
            let crowd = crowd.clone();
            let round = move || crowd.round(members, turns, takes_sleepers);
            members = tokio::task::spawn_blocking(round).await.unwrap_or_default();
            if !was_crowded && members.iter().any(Member::waits) {
                tracing::info!(turns, "many agents come back from swap; they take turns");
            }
        }
    }

    /// Measures the agents, gives up to `turns` turns, and returns the agents to watch further.
    /// This blocks.
    fn round(&self, mut members: Vec<Member>, turns: usize, takes_sleepers: bool) -> Vec<Member> {
        members.retain_mut(|member| is_watched(&member.rest, takes_sleepers) && member.measure());
        let known: HashSet<*const Rest> = members.iter().map(|it| Arc::as_ptr(&it.rest)).collect();
        let mut new = self.rests.all();
        new.retain(|rest| !known.contains(&Arc::as_ptr(rest)) && is_watched(rest, takes_sleepers));
        members.extend(new.into_iter().filter_map(Member::new));
        let workers = members.iter_mut().filter_map(|member| member.worker.as_mut());
        give_turns(&mut workers.collect::<Vec<_>>(), turns, Instant::now());
        members.iter().for_each(Member::follow_turn);
        members
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workers(count: u64, start: Instant) -> Vec<Worker> {
        (0..count).map(|number| Worker::new(start + Duration::from_millis(number), false)).collect()
    }

    /// Gives two turns, and returns for each worker whether it waits.
    fn round(workers: &mut [Worker], now: Instant) -> Vec<bool> {
        give_turns(&mut workers.iter_mut().collect::<Vec<_>>(), 2, now);
        workers.iter().map(|worker| worker.turn.waits()).collect()
    }

    #[test]
    fn a_dozer_that_must_not_be_frozen_takes_no_turns() {
        let rest = Rests::default().add(&"f/a".parse().unwrap(), None, None);
        for may_freeze in [true, false] {
            rest.change(|it| (it.floor_bytes, it.may_freeze) = (Some(1), may_freeze));
            assert_eq!(is_watched(&rest, true), may_freeze);
        }
    }

    #[test]
    fn a_turn_stays_with_its_agent_and_the_next_goes_to_a_called_agent() {
        let start = Instant::now();
        let mut workers = workers(5, start);
        assert_eq!(round(&mut workers, start), [false, false, true, true, true]);
        workers[4].is_called = true;
        assert_eq!(round(&mut workers, start), [false, false, true, true, true]);
        workers.remove(0);
        assert_eq!(round(&mut workers, start), [false, true, true, false]);
        let later = start + SERVED_MAX / 2;
        assert_eq!(
            round(&mut workers, later),
            [false, true, true, false],
            "slow turns still count"
        );
    }

    #[test]
    fn no_freeze_lasts_long_enough_to_break_a_channel() {
        let start = Instant::now();
        let mut workers = workers(3, start);
        let mut ran_at = start;
        let mut frozen_rounds = 0;
        for now in (0..200).map(|number| start + PAUSE * number) {
            assert_eq!(round(&mut workers, now), [false, false, true]);
            if matches!(workers[2].turn, Turn::Frozen(_)) {
                frozen_rounds += 1;
            } else {
                ran_at = now;
            }
            assert!(now - ran_at <= FREEZE_MAX);
        }
        assert!(frozen_rounds > 170, "{frozen_rounds}");
    }

    #[test]
    fn endless_work_ends_a_turn_and_endless_waiting_does_not() {
        let start = Instant::now();
        let mut workers = workers(3, start);
        round(&mut workers, start);
        let after_an_hour =
            |worker: Worker| (0..1_200).try_fold(worker, |it, _| it.aged(WINDOW, Duration::ZERO));
        assert!(workers[0].aged(SERVED_MAX / 2, CPU_TIME_MAX / 2).is_some());
        assert!(workers[0].aged(CPU_TIME_MAX, CPU_TIME_MAX).is_none());
        assert!(after_an_hour(workers[0]).is_none());
        assert!(after_an_hour(workers[1].paused(start).unwrap()).is_none());
        assert!(after_an_hour(workers[2]).is_some());
    }

    #[test]
    fn the_breaks_of_a_burst_do_not_coincide() {
        let start = Instant::now();
        let mut workers = workers(18, start);
        for now in (0..100).map(|number| start + PAUSE * number) {
            round(&mut workers, now);
            assert!(workers.iter().filter(|it| matches!(it.turn, Turn::Break(_))).count() <= 2);
        }
    }

    #[test]
    fn an_agent_that_waits_for_its_model_frees_its_turn_and_keeps_its_place() {
        let start = Instant::now();
        let mut workers = workers(4, start);
        round(&mut workers, start);
        workers[0] = workers[0].paused(start).unwrap();
        assert_eq!(round(&mut workers, start), [false, false, false, true]);
        assert!(workers[0].paused(start + PAUSED_MAX).is_none());

        workers[0].turn = Turn::Wanted;
        workers.remove(1);
        assert_eq!(round(&mut workers, start), [false, false, true]);
    }
}
