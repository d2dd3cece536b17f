//! Imitates a host: it renews its lease, follows the leader's orders, and starts agents.

use fleet_core::scheduler::homes::generation_min;
use fleet_types::{Epoch, Fetch, LeaseTiming, Start};

use super::{
    TIMING, World,
    disk::{Home, Kept},
    index_of, lease_ms,
    machine::{Assignment, Source},
    node_id,
    rounds::Refusal,
};
use crate::founding;

impl World {
    pub(super) fn start_daemon(&mut self, node: usize) {
        if self.machines[node].is_off || self.machines[node].daemon.is_some() {
            return;
        }
        tell!(self, "the daemon of n{} starts", node + 1);
        let daemon = self.next_serial();
        let now_ms = self.now_ms;
        let machine = &mut self.machines[node];
        machine.daemon = Some(daemon);
        machine.called_ms = now_ms;
        let calendar_ms = machine.calendar_ms(now_ms);
        for copy in machine.disk.iter_mut().flat_map(|files| &mut files.copy) {
            copy.believed_ms = now_ms - calendar_ms.saturating_sub(copy.calendar_ms);
        }
        for agent in self.agents() {
            let machine = &self.machines[node];
            let home = machine.disk[agent].home.as_ref().map(|home| home.generation);
            if let Some(started) = machine.notes[agent].started.filter(|it| home != Some(*it)) {
                self.note_missing(node, agent, started);
            }
        }
        self.review();
        self.on(node, 1..300, move |world| world.tick(node));
    }

    fn tick(&mut self, node: usize) {
        self.end_leases(node);
        if self.leader.as_ref().is_some_and(|leader| self.can_call(node, leader.node)) {
            if self.machines[node].has_lapsed {
                self.register(node);
            } else if self.grant_lease(node) {
                self.machines[node].renewed_ms = self.now_ms;
            }
        }
        self.take_image(node);
        self.look(node);
        self.on(node, TIMING.renew_ms - 50..TIMING.renew_ms, move |world| world.tick(node));
    }

    fn register(&mut self, node: usize) {
        if !self.node(node).is_revoked && !self.log.has_call_of(node) {
            self.propose_for(node, founding::register(self.node(node)));
        }
    }

    /// Takes the answer to a registration that was proposed at `asked_ms`.
    pub(super) fn begin_epoch(&mut self, node: usize, epoch: Epoch, asked_ms: u64) {
        self.end_leases(node);
        let machine = &mut self.machines[node];
        machine.epoch = Some(epoch);
        machine.has_lapsed = false;
        machine.renewed_ms = asked_ms;
    }

    /// Stops the agents whose leases have ended. The kernel does so on time, so everything that
    /// depends on a running agent calls this first.
    pub(super) fn end_leases(&mut self, node: usize) {
        let silent_ms = self.now_ms - self.machines[node].renewed_ms;
        if silent_ms < TIMING.holder_ms() {
            return;
        }
        self.machines[node].has_lapsed = true;
        for agent in self.agents() {
            if silent_ms >= LeaseTiming::holder_ms_of(lease_ms(self.class(agent))) {
                self.machines[node].memory[agent].assignment = None;
                self.stop(node, agent);
            }
        }
    }

    pub(super) fn stop(&mut self, node: usize, agent: usize) {
        let machine = &mut self.machines[node];
        if machine.running[agent].take().is_none() {
            return;
        }
        let lease_end_ms = machine.renewed_ms + lease_ms(self.class(agent));
        let machine = &mut self.machines[node];
        machine.notes[agent].ran_ms = self.now_ms.min(lease_end_ms);
        if let Some(demand) = &mut machine.memory[agent].demand {
            demand.waiting.drain(..).for_each(|it| demand.acknowledgements.abandon(it.request));
        }
        tell!(self, "a{agent} stops on n{}", node + 1);
    }

    /// Returns the leader's permission for `reader` to fetch an agent's HOME from `node`.
    fn source(&self, agent: usize, node: usize, reader: usize, is_for_start: bool) -> Source {
        let agent = self.agent(agent);
        let generation_min = generation_min(agent, node_id(reader));
        let fetch = Fetch { generation: agent.generation.0, generation_min, is_for_start };
        let placement = agent.placement.as_ref().filter(|_| is_for_start);
        let number_min = placement.map(|it| it.home_number).unwrap_or_default();
        Source { node, fetch, given_up: agent.writes().given_up, number_min }
    }

    fn assignment(&self, node: usize, agent: usize) -> Option<Assignment> {
        let record = self.agent(agent);
        let placement = record.placement.as_ref().filter(|it| it.node == node_id(node))?;
        Some(Assignment {
            generation: record.generation.0,
            source: placement.home.map(|from| self.source(agent, index_of(from), node, true)),
            expects_home: placement.expects_home,
            home_number: placement.home_number,
            is_evicting: placement.evicting,
        })
    }

    /// Lets a host follow the leader's present orders.
    pub(super) fn follow_orders(&mut self, node: usize) {
        self.machines[node].called_ms = self.now_ms;
        let are_available = self.nodes().any(|other| other != node && self.is_active(other));
        for agent in self.agents() {
            let assignment = self.assignment(node, agent);
            let home = self.home_node(agent);
            let keepers = self.keepers_of(agent);
            let keeps = home.filter(|home| *home != node && keepers.contains(&node));
            let keeps = keeps.map(|home| self.source(agent, home, node, false));
            let keepers = (home == Some(node)).then(|| (keepers.to_vec(), are_available));
            let wanted = assignment.filter(|it| !it.is_evicting).map(|it| it.generation);
            if self.machines[node].running[agent] != wanted {
                self.stop(node, agent);
            }
            let memory = &mut self.machines[node].memory[agent];
            memory.assignment = assignment;
            memory.keeps = keeps;
            memory.keepers = keepers;
            self.arrive(node, agent, None);
            self.name_keepers(node, agent);
            self.begin_round(node, agent);
        }
        self.look(node);
    }

    /// Returns the assignment of an agent that the host should start now.
    fn due(&mut self, node: usize, agent: usize) -> Option<Assignment> {
        self.end_leases(node);
        let machine = &self.machines[node];
        let memory = &machine.memory[agent];
        let is_idle = machine.running[agent].is_none() && !memory.is_fetching;
        let may_start = |it: &Assignment| !it.is_evicting && memory.missing != Some(it.generation);
        memory.assignment.filter(|it| is_idle && !machine.has_lapsed && may_start(it))
    }

    /// Prepares the HOME and starts the agent, or notes that the HOME is missing.
    fn arrive(&mut self, node: usize, agent: usize, fetched: Option<Kept>) {
        let Some(assignment) = self.due(node, agent) else { return };
        let generation = assignment.generation;
        let has_run = self.machines[node].notes[agent].started == Some(generation);
        if let Some(source) = assignment.source.filter(|_| !has_run && fetched.is_none()) {
            return self.fetch(node, agent, source);
        }
        let has_chosen = self.includes(node, agent, assignment.home_number);
        let machine = &mut self.machines[node];
        let files = &mut machine.disk[agent];
        let [home, copy] = files.standings();
        let start = match fetched {
            Some(_) => Start::Copy,
            None if !has_chosen && !has_run => Start::Lost,
            None => Start::with(home, copy, generation, has_run).expecting(assignment.expects_home),
        };
        match start {
            Start::Lost => return self.note_missing(node, agent, generation),
            Start::Home => files.home.iter_mut().for_each(|home| home.generation = generation),
            Start::Copy | Start::Empty => {
                let copy = fetched.or(files.copy.take());
                let writes = copy.map(|copy| copy.writes).unwrap_or_default();
                files.home = Some(Home::new(generation, writes));
            }
        }
        machine.notes[agent].started = Some(generation);
        machine.running[agent] = Some(generation);
        let writes = files.in_home();
        tell!(self, "a{agent} starts on n{} as g{generation} with {start:?} {writes}", node + 1);
        self.note_start(node, agent);
    }

    fn note_missing(&mut self, node: usize, agent: usize, generation: u64) {
        tell!(self, "n{} misses the HOME of a{agent}", node + 1);
        self.machines[node].memory[agent].missing = Some(generation);
    }

    /// Fetches the HOME for a start. After a failed call, the next order tries again.
    fn fetch(&mut self, node: usize, agent: usize, source: Source) {
        self.machines[node].memory[agent].is_fetching = true;
        self.on(node, 10..1_500, move |world| {
            world.machines[node].memory[agent].is_fetching = false;
            let generation = source.fetch.generation;
            if world.due(node, agent).is_none_or(|it| it.generation != generation) {
                return;
            }
            match world.serve(node, agent, source) {
                Ok(state) => world.arrive(node, agent, Some(state)),
                Err(Refusal::Missing) => world.note_missing(node, agent, generation),
                Err(Refusal::Silent | Refusal::Behind) => {}
            }
        });
    }
}
