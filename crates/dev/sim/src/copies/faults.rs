//! Begins faults at random times, whatever other faults last, and heals them all by [`CALM_MS`].

use std::ops::Range;

use fleet_core::{Cause, EvictAgents, Eviction, Operation};
use rand::{RngExt, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use super::{CALM_MS, World, acknowledging::WRITES_IN_FAULTS, disk::Files, node_id};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Restart,
    Election,
    /// Elections for a minute, each soon after the previous one.
    Elections,
    PowerCut,
    /// A power cut of all machines.
    Blackout,
    /// A node neither calls nor can be called.
    Cut,
    Uncallable,
    /// A node cannot be called for long, while the leader changes again and again.
    Sickness,
    OneWayLink,
    SlowKeeper,
    /// The rounds of a node's HOMEs wait for those of other fleets.
    BusyNode,
    /// Entries and calls for lists take seconds, and answers get lost.
    SlowLog,
    NewKeeper,
    /// An agent has two keepers for long, both with troubles, and then loses its node.
    RivalKeepers,
    Move,
}

const FAULTS: [Fault; 14] = [
    Fault::Restart,
    Fault::Election,
    Fault::Elections,
    Fault::PowerCut,
    Fault::Blackout,
    Fault::Cut,
    Fault::Uncallable,
    Fault::OneWayLink,
    Fault::SlowKeeper,
    Fault::BusyNode,
    Fault::SlowLog,
    Fault::NewKeeper,
    Fault::RivalKeepers,
    Fault::Move,
];

/// The faults of one world. Each world has only some kinds, so that rare pairs meet often.
pub(super) struct Weather {
    faults: Vec<Fault>,
    pause_ms: Range<u64>,
    /// Chances at each boot, in thousandths.
    wrong_calendar: u32,
    old_image: u32,
    empty_disk: u32,
    pub(super) slow_log_until_ms: u64,
    /// Time at which the latest fault ends, apart from elections that leave a leader time to act.
    pub(super) troubled_until_ms: u64,
    /// Number of such faults.
    pub(super) troubles: u64,
    elected_ms: u64,
}

impl Weather {
    pub(super) fn draw(rng: &mut ChaCha8Rng) -> Self {
        let mut faults: Vec<Fault> = FAULTS.into_iter().filter(|_| rng.random()).collect();
        let mut pause_ms = 1..[5_000, 12_000, 30_000][rng.random_range(0..3)];
        faults.push(Fault::PowerCut);
        // Any other fault may excuse a sick node that stays unfenced.
        if rng.random_ratio(1, 15) {
            faults = vec![Fault::Sickness];
            pause_ms = 50_000..90_000;
        }
        let mut sometimes = |permille: u32| if rng.random() { permille } else { 0 };
        Self {
            faults,
            pause_ms,
            wrong_calendar: sometimes(500),
            old_image: sometimes(350),
            empty_disk: sometimes(150),
            slow_log_until_ms: 0,
            troubled_until_ms: 0,
            troubles: 0,
            elected_ms: 0,
        }
    }
}

/// Time in which a new leader can fence a node, with its election.
const TERM_MIN_MS: u64 = 10_000;

impl World {
    /// Returns whether the daemon of `from` gets an answer from the daemon of `to`.
    pub(super) fn can_call(&self, from: usize, to: usize) -> bool {
        let caller = &self.machines[from];
        let callee = &self.machines[to];
        let cut_until_ms = caller.cut_until_ms.max(callee.cut_until_ms);
        let until_ms =
            cut_until_ms.max(callee.uncallable_until_ms).max(caller.blocked_until_ms[to]);
        caller.daemon.is_some()
            && callee.daemon.is_some()
            && (from == to || until_ms <= self.now_ms)
    }

    /// Begins a fault, and plans the next one.
    pub(super) fn go_wrong(&mut self) {
        if self.now_ms + 2_000 > CALM_MS {
            return;
        }
        let fault: Fault = *self.weather.faults.choose(&mut self.rng).expect("a world has faults");
        let node = self.any_node();
        match fault {
            Fault::Restart => self.restart_daemon(node),
            Fault::Election => self.force_election(),
            Fault::Elections => self.hold_elections(6),
            Fault::PowerCut => self.cut_power(node, 2_000..70_000),
            Fault::Blackout => self.nodes().for_each(|node| self.cut_power(node, 8_000..20_000)),
            Fault::NewKeeper => self.change_keeper(node),
            Fault::RivalKeepers => self.add_rival(node),
            Fault::Move => self.plan_move(node),
            _ => self.hinder(fault, node),
        }
        self.review();
        self.after(self.weather.pause_ms.clone(), Self::go_wrong);
    }

    /// Returns the time at which a fault ends that begins now. Short faults are more frequent.
    fn trouble(&mut self, lasts_ms: Range<u64>) -> u64 {
        let longest_ms = self.rng.random_range(lasts_ms.clone());
        let short_ms = self.rng.random_range(lasts_ms.start..=longest_ms);
        let end_ms = self.now_ms + if self.chance(500) { short_ms } else { longest_ms };
        let end_ms = end_ms.min(CALM_MS);
        self.weather.troubled_until_ms = self.weather.troubled_until_ms.max(end_ms);
        self.weather.troubles += 1;
        end_ms
    }

    /// Lets the leader and the judge notice that a fault has begun or ended.
    pub(super) fn review(&mut self) {
        self.check_quorum();
        self.note_reach();
    }

    fn hinder(&mut self, fault: Fault, node: usize) {
        let was_quiet = self.weather.troubled_until_ms + 10_000 < self.now_ms;
        let end_ms = self.trouble(match fault {
            Fault::SlowLog => 2_000..20_000,
            Fault::Sickness => 50_000..70_000,
            _ => 1_000..90_000,
        });
        let other = (node + self.rng.random_range(1..self.machines.len())) % self.machines.len();
        let machine = &mut self.machines[node];
        let until_ms = match fault {
            Fault::Cut => &mut machine.cut_until_ms,
            Fault::Uncallable | Fault::Sickness => &mut machine.uncallable_until_ms,
            Fault::OneWayLink => &mut machine.blocked_until_ms[other],
            Fault::SlowKeeper => &mut machine.slow_until_ms,
            Fault::BusyNode => &mut machine.busy_until_ms,
            _ => &mut self.weather.slow_log_until_ms,
        };
        *until_ms = end_ms.max(*until_ms);
        let to =
            if fault == Fault::OneWayLink { format!(" to n{}", other + 1) } else { String::new() };
        tell!(self, "FAULT {fault:?} n{}{to} for {} ms", node + 1, end_ms - self.now_ms);
        self.at(end_ms, Self::review);
        if fault == Fault::Sickness {
            self.after(1..14_000, |world| world.hold_elections(4));
        }
        if matches!(fault, Fault::Uncallable | Fault::Sickness) && was_quiet {
            self.expect_fence(node);
        }
    }

    fn restart_daemon(&mut self, node: usize) {
        if self.machines[node].daemon.is_none() {
            return;
        }
        tell!(self, "FAULT the daemon of n{} ends", node + 1);
        self.machines[node].end_daemon();
        let end_ms = self.trouble(200..8_000);
        self.at(end_ms, move |world| world.start_daemon(node));
    }

    fn force_election(&mut self) {
        if self.now_ms < self.weather.elected_ms + TERM_MIN_MS {
            self.trouble(1_000..1_001);
        }
        self.weather.elected_ms = self.now_ms;
        self.depose();
    }

    fn hold_elections(&mut self, count: u32) {
        if count > 0 && self.now_ms < CALM_MS {
            self.force_election();
            self.after(TERM_MIN_MS..14_000, move |world| world.hold_elections(count - 1));
        }
    }

    fn cut_power(&mut self, node: usize, lasts_ms: Range<u64>) {
        if self.machines[node].is_off {
            return;
        }
        tell!(self, "FAULT n{} loses power", node + 1);
        self.agents().for_each(|agent| self.stop(node, agent));
        let machine = &mut self.machines[node];
        machine.end_daemon();
        machine.is_off = true;
        machine.epoch = None;
        machine.has_lapsed = true;
        machine.disk.iter_mut().for_each(Files::lose_unsynced);
        let end_ms = self.trouble(lasts_ms);
        self.at(end_ms, move |world| world.boot(node));
    }

    /// Now and then takes the image to which a disk may go back.
    pub(super) fn take_image(&mut self, node: usize) {
        if self.weather.old_image > 0 && self.chance(60) {
            let mut image = self.machines[node].disk.clone();
            image.iter_mut().for_each(Files::lose_unsynced);
            self.machines[node].image = Some(image);
        }
    }

    fn boot(&mut self, node: usize) {
        let error_max_ms = if self.chance(500) { 60_000 } else { 7_200_000 };
        let error_ms = self.rng.random_range(-error_max_ms..error_max_ms);
        let error_ms = if self.chance(self.weather.wrong_calendar) { error_ms } else { 0 };
        tell!(self, "n{} boots, and its calendar is {error_ms} ms ahead", node + 1);
        self.machines[node].calendar_error_ms = error_ms;
        self.machines[node].is_off = false;
        let image = self.machines[node].image.clone();
        if let Some(mut image) = image.filter(|_| self.chance(self.weather.old_image)) {
            tell!(self, "FAULT n{} has an old image of its disk", node + 1);
            image.iter_mut().flat_map(|it| &mut it.home).for_each(|home| home.went_back = true);
            let former = std::mem::replace(&mut self.machines[node].disk, image);
            self.note_disk_fault(node, &former);
        } else if self.chance(self.weather.empty_disk) {
            tell!(self, "FAULT n{} has an empty disk", node + 1);
            let empty = vec![Files::default(); self.names.len()];
            let former = std::mem::replace(&mut self.machines[node].disk, empty);
            self.note_disk_fault(node, &former);
        }
        self.start_daemon(node);
    }

    /// Names `to` as a further keeper of an agent, and soon drops the others.
    fn change_keeper(&mut self, to: usize) {
        let agent = self.rng.random_range(self.agents());
        self.trouble(5_000..5_001);
        self.add_keeper(agent, to);
        self.lead_after(0..3_000, move |world| world.keep_only(agent, to));
    }

    /// Gives an agent a second keeper. Soon that `rival` is slow, the leader's news of the first
    /// keeper is old, and the agent's node loses power.
    fn add_rival(&mut self, rival: usize) {
        let agent = self.rng.random_range(self.agents());
        self.trouble(12_000..12_001);
        self.add_keeper(agent, rival);
        self.lead_after(1_000..8_000, move |world| {
            let first = world.keepers_of(agent).iter().copied().find(|it| *it != rival);
            let Some((first, node)) = first.zip(world.place_of(agent)) else { return };
            if world.now_ms + 5_000 > CALM_MS || world.accounts[agent].written >= WRITES_IN_FAULTS {
                return;
            }
            let (end_ms, leader) = (world.trouble(15_000..40_000), world.leader().node);
            tell!(world, "FAULT n{} is slow, and news of n{} is old", rival + 1, first + 1);
            world.machines[rival].slow_until_ms = end_ms;
            match world.chance(500) {
                true => world.machines[first].applying_until_ms = end_ms,
                false => world.machines[leader].blocked_until_ms[first] = end_ms,
            }
            world.review();
            world.at(end_ms, Self::review);
            world.after(1..1_000, move |world| world.write(node, agent));
            world.after(1_000..3_000, move |world| {
                world.cut_power(node, 2_000..70_000);
                world.review();
            });
        });
    }

    /// Moves an agent to `to`, which gets a moment to make a copy first.
    fn plan_move(&mut self, to: usize) {
        let agent = self.rng.random_range(self.agents());
        self.trouble(5_000..5_001);
        self.add_keeper(agent, to);
        self.lead_after(0..2_000, move |world| {
            if world.place_of(agent).is_none_or(|node| node == to) {
                return;
            }
            let generation = world.agent(agent).generation;
            let agent = world.names[agent].clone();
            let agents = vec![Eviction { agent, generation, to: Some(node_id(to)) }];
            world.propose(Operation::EvictAgents(EvictAgents { agents, cause: Cause::Operator }));
        });
    }
}
