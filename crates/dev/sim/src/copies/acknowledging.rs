//! Lets guests write, and drives the real [`Acknowledgements`] as a daemon does.

use fleet_core::commands::{NewList, SetCopyLists};
use fleet_supervision::acknowledgements::{Acknowledgements, Need, Release};
use fleet_types::{Generation, StateNumber};
use rand::RngExt;

use super::{
    CALM_MS, Mistake, NODES_MAX, TIMING, World,
    disk::Writes,
    machine::{Ask, Demand, Machine, Waiting},
    node_id,
};

/// Time before the end of a wait at which a node asks for a shorter list.
const LEAD_MS: u64 = 1_000;
/// Time after which a node asks a silent keeper again.
const ASK_AGAIN_MS: u64 = 900;
/// Most writes during the faults. The other numbers are left for the calm.
pub(super) const WRITES_IN_FAULTS: u32 = 100;

/// A node's call for lists.
pub(super) struct ListCall {
    pub(super) command: SetCopyLists,
    /// For each list, its agent and the time for which an acknowledgement has waited.
    pub(super) waits: Vec<(usize, u64)>,
}

impl World {
    /// Lets a guest write to an agent or read from it, wherever it runs, and plans the next guest.
    pub(super) fn visit(&mut self, agent: usize) {
        let is_calm = self.now_ms >= CALM_MS;
        if self.chance(200) {
            self.nodes().for_each(|node| self.read(node, agent));
        } else if is_calm || self.accounts[agent].written < WRITES_IN_FAULTS {
            self.nodes().for_each(|node| self.write(node, agent));
        }
        let pause_ms = match self.rng.random_range(0..1_000) {
            _ if is_calm => 5_000..9_000,
            0..200 => 1..100,
            200..960 => 100..4_000,
            _ => 4_000..30_000,
        };
        self.after(pause_ms, move |world| world.visit(agent));
    }

    /// Shows a guest the latest write, which acknowledges that write without a change of HOME.
    fn read(&mut self, node: usize, agent: usize) {
        self.end_leases(node);
        let latest = self.accounts[agent].written.checked_sub(1).and_then(Writes::only);
        let home: Writes = self.machines[node].disk[agent].in_home();
        if let Some(write) = latest.filter(|it| home.contains(*it)) {
            self.acknowledge(node, agent, write);
        }
    }

    pub(super) fn write(&mut self, node: usize, agent: usize) {
        self.end_leases(node);
        let next = Writes::only(self.accounts[agent].written);
        let Some(write) = next.filter(|_| self.machines[node].running[agent].is_some()) else {
            return;
        };
        self.accounts[agent].written += 1;
        self.machines[node].disk[agent].home.iter_mut().for_each(|home| home.writes |= write);
        self.acknowledge(node, agent, write);
    }

    fn acknowledge(&mut self, node: usize, agent: usize, write: Writes) {
        let now_ms = self.now_ms;
        let limit_ms = if self.chance(200) { 2_000 } else { 5_000 };
        let Some(demand) = self.demand(node, agent) else { return };
        let request = demand.acknowledgements.request(now_ms, limit_ms);
        demand.waiting.push(Waiting { request, write, deadline_ms: now_ms + limit_ms });
        self.look(node);
    }

    /// Returns the acknowledgements of an agent that runs under a daemon.
    fn demand(&mut self, node: usize, agent: usize) -> Option<&mut Demand> {
        let machine = &mut self.machines[node];
        let generation = machine.daemon.and(machine.running[agent])?;
        let demand = &mut machine.memory[agent].demand;
        if demand.as_ref().is_none_or(|it| it.generation != generation) {
            let acknowledgements = match machine.notes[agent].untold == Some(generation) {
                true => Acknowledgements::untold(),
                false => Acknowledgements::default(),
            };
            let asked_until_ms = [0; NODES_MAX];
            *demand =
                Some(Demand { generation, acknowledgements, waiting: Vec::new(), asked_until_ms });
            self.name_keepers(node, agent);
        }
        self.machines[node].memory[agent].demand.as_mut()
    }

    pub(super) fn name_keepers(&mut self, node: usize, agent: usize) {
        let memory = &mut self.machines[node].memory[agent];
        if let Some((demand, (keepers, are_available))) =
            memory.demand.as_mut().zip(memory.keepers.as_ref())
        {
            let named = keepers.iter().copied().map(node_id);
            demand.acknowledgements.set_keepers(named, *are_available);
        }
    }

    /// Releases the acknowledgements that may leave, and asks for rounds and lists for the rest.
    pub(super) fn look(&mut self, node: usize) {
        self.end_leases(node);
        let mut is_waiting = false;
        for agent in self.agents() {
            if self.demand(node, agent).is_some() {
                self.ask_keepers(node, agent);
                is_waiting |= self.release(node, agent);
            }
        }
        self.ask_for_lists(node);
        if is_waiting && !std::mem::replace(&mut self.machines[node].is_look_planned, true) {
            self.on(node, 200..500, move |world| {
                world.machines[node].is_look_planned = false;
                world.look(node);
            });
        }
    }

    /// Returns whether acknowledgements still wait.
    fn release(&mut self, node: usize, agent: usize) -> bool {
        let now_ms = self.now_ms;
        let has_timer = self.has(Mistake::TimerReleases);
        let is_loose = self.is_loose(agent) || self.has(Mistake::TimerEndsWait);
        let need = Need::of(self.class(agent), is_loose, !self.machines[node].has_lapsed);
        let syncs = !self.has(Mistake::SkipsSync);
        let machine = &mut self.machines[node];
        let Some(demand) = &mut machine.memory[agent].demand else { return false };
        demand.acknowledgements.set_need(need);
        let mut released = Vec::new();
        demand.waiting.retain(|it| {
            let by_timer = (has_timer && now_ms >= it.deadline_ms).then_some(Release::Late);
            let release = demand.acknowledgements.release(it.request, now_ms).or(by_timer);
            released.extend(release.map(|release| (it.write, release)));
            release.is_none()
        });
        machine.notes[agent].untold =
            demand.acknowledgements.is_untold().then_some(demand.generation);
        let is_waiting = !demand.waiting.is_empty();
        for (write, release) in released {
            let Machine { disk, epoch, .. } = &mut self.machines[node];
            if let Some((home, epoch)) = disk[agent].home.as_mut().zip(*epoch) {
                if release != Release::Copied && syncs {
                    home.synced = home.writes;
                }
                home.numbering.acknowledge(StateNumber::start_of(home.generation, epoch.0));
            }
            tell!(self, "a{agent} acknowledges {write} on n{}: {release:?}", node + 1);
            self.note_acknowledged(node, agent, write, release);
        }
        is_waiting
    }

    fn ask_keepers(&mut self, node: usize, agent: usize) {
        let trusts_sent_rounds = self.has(Mistake::TrustsSentRounds);
        for keeper in self.nodes() {
            let machine = &mut self.machines[node];
            let memory = &mut machine.memory[agent];
            let is_named = memory.keepers.as_ref().is_some_and(|it| it.0.contains(&keeper));
            let Some((demand, daemon)) = memory.demand.as_mut().zip(machine.daemon) else { return };
            let Demand { generation, acknowledgements, asked_until_ms, .. } = demand;
            let id = node_id(keeper);
            if !is_named
                || asked_until_ms[keeper] > self.now_ms
                || !acknowledgements.needs_round(id)
            {
                continue;
            }
            let request = acknowledgements.begin_round();
            let lacks_nothing = memory.sent[keeper].is_some_and(|(changed_in, writes)| {
                writes == machine.disk[agent].in_home()
                    && (trusts_sent_rounds || acknowledgements.safe_round(id) >= Some(changed_in))
            });
            if lacks_nothing {
                acknowledgements.confirm(id, request, self.now_ms);
                self.tally.count("confirmations without a round");
                continue;
            }
            let until_ms = self.now_ms + ASK_AGAIN_MS;
            asked_until_ms[keeper] = until_ms;
            acknowledgements.begin_call(id);
            let ask = Ask { node, daemon, generation: *generation, request, until_ms };
            self.after(1..20, move |world| world.take_ask(keeper, agent, ask));
        }
    }

    /// Sends the wanted lists to the leader, one call at a time.
    fn ask_for_lists(&mut self, node: usize) {
        let stamp = self.now_ms;
        let machine = &mut self.machines[node];
        let is_free = machine.list_call.is_none() && machine.next_list_call_ms <= stamp;
        let Some(epoch) = machine.epoch.filter(|_| is_free && !machine.has_lapsed) else { return };
        let command = SetCopyLists { node: node_id(node), epoch, stamp, lists: Vec::new() };
        let mut call = ListCall { command, waits: Vec::new() };
        for (agent, memory) in machine.memory.iter_mut().enumerate() {
            let demand = memory.demand.as_mut().filter(|_| machine.running[agent].is_some());
            let Some(Demand { generation, acknowledgements, .. }) = demand else { continue };
            let Some(wanted) = acknowledgements.wanted_list(stamp, LEAD_MS) else { continue };
            acknowledgements.propose(&wanted.nodes);
            call.waits.push((agent, wanted.waited_ms.unwrap_or(0)));
            call.command.lists.push(NewList {
                agent: self.names[agent].clone(),
                generation: Generation(*generation),
                nodes: wanted.nodes.into_iter().collect(),
            });
        }
        if call.waits.is_empty() {
            return;
        }
        machine.list_call = Some(stamp);
        machine.next_list_call_ms = stamp + 300;
        let timeout_ms = TIMING.call_timeout_ms;
        self.on(node, timeout_ms..timeout_ms + 1, move |it| it.end_list_call(node, stamp, &[]));
        // A slow call arrives after its timeout, and perhaps after the next call.
        let is_late = self.now_ms < self.weather.slow_log_until_ms && self.chance(400);
        self.after(if is_late { 500..7_000 } else { 1..20 }, move |it| it.judge_lists(node, call));
    }

    /// Takes the answer to a call: the agents and generations whose lists the log has `stored`.
    pub(super) fn end_list_call(&mut self, node: usize, stamp: u64, stored: &[(usize, u64)]) {
        let machine = &mut self.machines[node];
        if machine.list_call.take_if(|awaited| *awaited == stamp).is_none() {
            return;
        }
        for (agent, generation) in stored {
            let demand = machine.memory[*agent].demand.as_mut();
            if let Some(demand) = demand.filter(|it| it.generation == *generation) {
                demand.acknowledgements.commit();
            }
        }
        self.look(node);
    }
}
