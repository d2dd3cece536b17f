//! Drives the table with simulated agents, which share two cores and get more work than fits.
//!
//! A seed replays exactly. The checks use the agents' own state, and not the rows of the table.

mod places;

use super::{tests::MIB, *};

const AGENTS: u64 = 16;
const RUN_MS: u64 = 1_500_000;
/// Longest wait: an agent becomes overdue, and then each other agent uses up a permit alone.
const WAIT_MS_MAX: u64 = AGENTS * 61_000;

/// A linear congruential generator.
struct Dice(u64);

impl Dice {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) % end
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mistake {
    PermitsNeverExpire,
    NobodyBecomesOverdue,
    CallDuringSuspensionIsForgotten,
    FreezesIgnoreTheRuntime,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Process {
    #[default]
    Absent,
    Running,
    Suspending,
    Frozen,
    Resuming,
}

#[derive(Default)]
struct Agent {
    profile: Profile,
    sleeps: bool,
    /// Mean number of ticks between two messages.
    message_ticks: u64,
    process: Process,
    usage: Usage,
    work_us: u64,
    has_call: bool,
    /// Time since which the agent is needed and has not run freely.
    needed_ms: Option<u64>,
    frozen_ms: u64,
    was_frozen: bool,
    /// The state that the table has last published.
    told: State,
}

struct World {
    table: Table,
    agents: BTreeMap<Key, Agent>,
    dice: Dice,
    now_ms: u64,
    mistake: Option<Mistake>,
}

impl World {
    fn new(seed: u64, mistake: Option<Mistake>) -> Self {
        let mut dice = Dice(seed);
        let mut rules = Rules::new(10_000, 2);
        match mistake {
            Some(Mistake::PermitsNeverExpire) => rules.permit_ms_max = u64::MAX,
            Some(Mistake::NobodyBecomesOverdue) => rules.overdue_ms = u64::MAX,
            _ => {}
        }
        let mut table = Table::new(rules);
        let total_bytes = (1 + seed % 4) << 30;
        table.set_memory(Memory { total_bytes, free_swap_bytes: 9 << 30, ..Memory::default() });
        let agent = |_| {
            let profile = Profile {
                priority: i32::from(dice.below(4) > 0),
                floor_bytes: 100 * MIB,
                wake_bytes: (50 + dice.below(700)) * MIB,
                freeze_ms: dice.below(5) * 1_000,
                stopper: None,
            };
            let (sleeps, message_ticks) = (dice.below(2) == 0, 20 << dice.below(6));
            (table.add(0), Agent { profile, sleeps, message_ticks, ..Agent::default() })
        };
        let agents = (0..AGENTS).map(agent).collect();
        Self { table, agents, dice, now_ms: 0, mistake }
    }

    fn publish(&mut self, actions: Vec<Action>) {
        for action in actions {
            if let Action::Publish(key) = action {
                self.agents.get_mut(&key).unwrap().told = self.table.view(key, self.now_ms).state;
            }
        }
    }

    /// Does the work of the agent's task, and returns the resulting events.
    fn drive(&mut self, key: Key) -> Vec<Event> {
        let (agent, dice) = (self.agents.get_mut(&key).unwrap(), &mut self.dice);
        let mut profile = agent.profile;
        if self.mistake == Some(Mistake::FreezesIgnoreTheRuntime) {
            profile.freeze_ms = 4_000;
        }
        let charged = Event::Charged { memory_bytes: 200 * MIB, swap_bytes: 900 * MIB };
        let events;
        (agent.process, events) = match (agent.process, agent.told) {
            _ if dice.below(6_000) == 0 => {
                (agent.work_us, agent.needed_ms) = (0, None);
                (Process::Absent, vec![Event::Down])
            }
            (Process::Absent, _) if agent.sleeps && self.now_ms <= TICK_MS => {
                (Process::Frozen, vec![Event::Up(profile), Event::Slept, charged])
            }
            (Process::Absent, _) => (Process::Running, vec![Event::Up(profile), charged]),
            (Process::Running, State::FallingAsleep) => (Process::Suspending, vec![]),
            (Process::Running, _) if agent.sleeps => (Process::Running, vec![Event::MaySleep]),
            (Process::Frozen, State::Waking) => (Process::Resuming, vec![]),
            (slow, _) if dice.below(6) > 0 => (slow, vec![]),
            (Process::Suspending, _) if agent.work_us > 0 => {
                (Process::Running, vec![Event::Refused])
            }
            (Process::Suspending, _) => (Process::Frozen, vec![Event::Slept]),
            (Process::Resuming, _) => (Process::Running, vec![Event::Resumed]),
            (unchanged, _) => (unchanged, vec![]),
        };
        events
    }

    /// Sends messages, by call or over a dozer's own channel. Some callers give up.
    fn call(&mut self, key: Key, is_burst: bool) -> Option<Event> {
        let (agent, dice) = (self.agents.get_mut(&key).unwrap(), &mut self.dice);
        let is_done = agent.needed_ms.is_none() && agent.work_us == 0;
        if agent.has_call {
            agent.has_call = !is_done && dice.below(50) > 0;
            return (!agent.has_call).then_some(Event::CallEnded);
        }
        if !is_done || !is_burst && dice.below(agent.message_ticks) > 0 {
            return None;
        }
        agent.needed_ms = Some(self.now_ms);
        let is_forgotten = self.mistake == Some(Mistake::CallDuringSuspensionIsForgotten)
            && agent.process == Process::Suspending;
        agent.has_call = !is_forgotten && (agent.sleeps || dice.below(2) == 0);
        agent.has_call.then_some(Event::CallBegan)
    }

    /// Lets the agents compute for a tick, and checks each agent.
    fn compute(&mut self) -> Result<BTreeMap<Key, Usage>, &'static str> {
        let busy = self.agents.values().filter(|it| it.work_us > 0 && !it.was_frozen).count();
        let share_us = 2 * TICK_MS * 1_000 / busy.max(2) as u64;
        let trimmed = self.table.next_trim(self.now_ms).map(|trim| trim.key);
        let mut usages = BTreeMap::new();
        for (key, agent) in &mut self.agents {
            let view = self.table.view(*key, self.now_ms);
            let runs = agent.process == Process::Running && agent.told.takes_calls();
            if agent.told == State::Held {
                agent.needed_ms.get_or_insert(self.now_ms);
            } else if runs && agent.needed_ms.take().is_some() && agent.work_us == 0 {
                agent.work_us = match self.dice.below(60) {
                    0 => u64::MAX,
                    1..10 => 14_000_000,
                    _ => 2_500_000,
                };
            }
            if runs && !agent.was_frozen && agent.work_us > 0 {
                agent.work_us = agent.work_us.saturating_sub(share_us);
                agent.usage.used_us += share_us;
                agent.usage.pages_read += share_us / 50;
            }
            agent.frozen_ms = if agent.was_frozen { agent.frozen_ms + TICK_MS } else { 0 };
            usages.extend(view.needs_usage.then_some((*key, agent.usage)));
            let is_suspended = !matches!(agent.process, Process::Running | Process::Absent);
            let is_needed = agent.has_call || agent.told.waits() || agent.told == State::Working;
            let faults = [
                (agent.needed_ms.is_some_and(|at| self.now_ms - at > WAIT_MS_MAX), "never runs"),
                (agent.frozen_ms > agent.profile.freeze_ms, "frozen for too long"),
                (agent.told != view.state, "change not published"),
                (is_suspended && agent.told.takes_calls(), "called while suspended"),
                (trimmed == Some(*key) && is_needed, "trimmed while needed"),
            ];
            faults.iter().find(|it| it.0).map_or(Ok(()), |it| Err(it.1))?;
        }
        Ok(usages)
    }

    fn run(mut self) -> Result<(), &'static str> {
        let keys: Vec<Key> = self.agents.keys().copied().collect();
        while self.now_ms < RUN_MS {
            self.now_ms += TICK_MS;
            let is_burst = self.dice.below(600) == 0;
            for key in &keys {
                for event in self.drive(*key).into_iter().chain(self.call(*key, is_burst)) {
                    let actions = self.table.on(*key, event, self.now_ms);
                    self.publish(actions);
                }
            }
            let usages = self.compute()?;
            let actions = self.table.tick(&usages, self.now_ms);
            self.publish(actions);
            for (key, agent) in &mut self.agents {
                agent.was_frozen = self.table.view(*key, self.now_ms).is_frozen;
            }
            if self.agents.values().filter(|it| it.told == State::Working).count() > 3 {
                return Err("too many permits");
            }
        }
        Ok(())
    }
}

/// `REST_SEEDS` sets the number of runs.
#[test]
fn every_agent_that_is_called_runs_in_the_end() {
    for seed in 0..std::env::var("REST_SEEDS").map_or(24, |it| it.parse().unwrap()) {
        assert_eq!(World::new(seed, None).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_simulation_notices_each_planted_mistake() {
    for (mistake, fault) in [
        (Mistake::PermitsNeverExpire, "never runs"),
        (Mistake::NobodyBecomesOverdue, "never runs"),
        (Mistake::CallDuringSuspensionIsForgotten, "never runs"),
        (Mistake::FreezesIgnoreTheRuntime, "frozen for too long"),
    ] {
        let found = (0..24).find_map(|seed| World::new(seed, Some(mistake)).run().err());
        assert_eq!(found, Some(fault), "{mistake:?}");
    }
}
