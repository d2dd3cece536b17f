//! Imitates the rounds in which a keeper fetches a HOME.

use fleet_types::{Gap, StateNumber};

use super::{
    Mistake, World,
    disk::Kept,
    machine::{Ask, Source},
    node_id,
};

/// Reason why a reader gets no state.
pub(super) enum Refusal {
    Silent,
    Missing,
    /// The reader's copy has writes that the HOME lacks.
    Behind,
}

impl World {
    /// Returns the gaps of an agent's HOME on a node.
    pub(super) fn gaps(&self, node: usize, agent: usize) -> Vec<Gap> {
        let machine = &self.machines[node];
        let home = machine.disk[agent].home.as_ref().filter(|_| !self.has(Mistake::TrustsOldDisks));
        let Some((home, epoch)) = home.zip(machine.epoch) else { return Vec::new() };
        home.numbering.gaps_until(StateNumber::start_of(home.generation, epoch.0)).collect()
    }

    /// Returns whether the newest state of an agent on a node has the writes of the state `earlier`.
    pub(super) fn includes(&self, node: usize, agent: usize, earlier: StateNumber) -> bool {
        let files = &self.machines[node].disk[agent];
        let [home, copy] = files.standings();
        match files.home.as_ref().filter(|_| home >= copy) {
            _ if self.has(Mistake::TrustsOldDisks) => true,
            Some(home) => home.number().includes(earlier, &self.gaps(node, agent)),
            None => files.copy.map(|it| it.number).unwrap_or_default() >= earlier,
        }
    }

    /// Answers a reader's request for the newest state of an agent.
    pub(super) fn serve(
        &mut self,
        reader: usize,
        agent: usize,
        Source { node, fetch, given_up, number_min }: Source,
    ) -> Result<Kept, Refusal> {
        self.end_leases(node);
        let machine = &self.machines[node];
        let keepers = machine.memory[agent].keepers.as_ref();
        let is_named = fetch.is_for_start || keepers.is_some_and(|it| it.0.contains(&reader));
        let is_heard = is_named && self.can_call(reader, node);
        // A node that has no epoch since its boot can neither number a state nor tell its gaps.
        let (daemon, epoch) =
            machine.daemon.zip(machine.epoch).filter(|_| is_heard).ok_or(Refusal::Silent)?;
        let [home, copy] = machine.disk[agent].standings();
        if !fetch.is_met_by(home.max(copy), || machine.notes[agent].started)
            || !self.includes(node, agent, number_min)
        {
            return Err(Refusal::Missing);
        }
        if let Some(copy) = machine.disk[agent].copy.filter(|_| copy > home) {
            return Ok(Kept { served_by: 0, ..copy });
        }
        let held = self.machines[reader].disk[agent].copy;
        let number =
            held.map(|copy| copy.number).filter(|number| *number > given_up && !fetch.is_for_start);
        if number.is_some_and(|it| self.gaps(node, agent).iter().any(|gap| gap.contains(it))) {
            tell!(self, "n{} refuses the copy of a{agent} on n{}", node + 1, reader + 1);
            return Err(Refusal::Behind);
        }
        let now_ms = self.now_ms;
        let machine = &mut self.machines[node];
        let is_final = machine.running[agent].is_none();
        if is_final && fetch.is_for_start && home.is_none() {
            // The agent has never had a HOME.
            return Ok(Kept::empty(now_ms));
        }
        let home = machine.disk[agent].home.as_mut().ok_or(Refusal::Silent)?;
        let generation = home.generation;
        let base = held.filter(|it| it.served_by == daemon && it.number.generation == generation);
        let number = match base.filter(|base| base.writes == home.writes) {
            Some(unchanged) => unchanged.number,
            None => home.numbering.next(StateNumber::start_of(generation, epoch.0)),
        };
        home.synced = home.writes;
        let writes = home.writes;
        let acknowledged = home.numbering.acknowledged.min(number);
        self.note_sent(node, agent, reader, base.map(|it| it.number) != Some(number));
        if base.is_some() {
            self.confirm(Ask { node, daemon, generation, request: 0, until_ms: 0 }, agent, reader);
        }
        Ok(Kept {
            number,
            acknowledged,
            writes,
            is_final,
            served_by: daemon,
            ..Kept::empty(now_ms)
        })
    }

    /// Notes the moment at which a round for `reader` has read an agent's HOME.
    fn note_sent(&mut self, node: usize, agent: usize, reader: usize, has_changes: bool) {
        let serial = self.next_serial();
        let machine = &mut self.machines[node];
        let memory = &mut machine.memory[agent];
        if has_changes {
            memory.sent[reader] = Some((serial, machine.disk[agent].in_home()));
        }
        if let Some(demand) = &mut memory.demand {
            demand.acknowledgements.note_moment(node_id(reader), serial);
        }
    }

    /// Delivers a node's call for a round.
    pub(super) fn take_ask(&mut self, keeper: usize, agent: usize, ask: Ask) {
        let is_heard = self.can_call(ask.node, keeper);
        let memory = &mut self.machines[keeper].memory[agent];
        let order = memory.keeps.map(|it| (it.node, it.fetch.generation));
        if is_heard && order == Some((ask.node, ask.generation)) {
            memory.ask = Some(ask);
            self.begin_round(keeper, agent);
        }
    }

    /// Begins a round, unless the keeper has no order or is in a round.
    pub(super) fn begin_round(&mut self, keeper: usize, agent: usize) {
        let memory = &mut self.machines[keeper].memory[agent];
        let ask = if memory.is_in_round { return } else { memory.ask.take() };
        let Some(source) = memory.keeps else { return };
        let ask =
            ask.filter(|it| (it.node, it.generation) == (source.node, source.fetch.generation));
        memory.is_in_round = true;
        let awaits_turn = self.now_ms < self.machines[source.node].busy_until_ms;
        self.on(keeper, if awaits_turn { 500..14_000 } else { 1..20 }, move |world| {
            let state = world.serve(keeper, agent, source).ok();
            let is_slow = world.now_ms < world.machines[keeper].slow_until_ms;
            world.on(keeper, if is_slow { 500..14_000 } else { 2..60 }, move |world| {
                let former = world.machines[keeper].disk[agent].copy;
                let is_stored = state.is_some_and(|it| world.store(keeper, agent, source, it));
                if let Some(ask) = ask.filter(|_| is_stored) {
                    world.after(1..20, move |world| world.confirm(ask, agent, keeper));
                }
                if world.has(Mistake::ConfirmsBeforeReport) {
                    world.machines[keeper].memory[agent].reported_copy = former;
                }
                let is_slow =
                    ask.is_some() && world.now_ms < world.machines[keeper].applying_until_ms;
                let applying_ms = if is_slow { 5_000..14_000 } else { 0..1 };
                world.on(keeper, applying_ms, move |world| world.end_round(keeper, agent));
            });
        });
    }

    fn end_round(&mut self, keeper: usize, agent: usize) {
        let memory = &mut self.machines[keeper].memory[agent];
        memory.is_in_round = false;
        memory.reported_copy = None;
        if memory.ask.is_some() {
            self.begin_round(keeper, agent);
        }
    }

    /// Replaces a keeper's copy, unless its order has changed during the round.
    fn store(&mut self, keeper: usize, agent: usize, source: Source, state: Kept) -> bool {
        let machine = &mut self.machines[keeper];
        let order = |it: Source| (it.node, it.fetch.generation);
        let own = machine.disk[agent].home.as_ref();
        if machine.memory[agent].keeps.map(order) != Some(order(source))
            || own.is_some_and(|own| own.generation >= state.number.generation)
        {
            return false;
        }
        let calendar_ms = machine.calendar_ms(state.believed_ms);
        let former = machine.disk[agent].copy.replace(Kept { calendar_ms, ..state });
        if former.is_none_or(|former| former.number != state.number) {
            let StateNumber { generation, epoch, round } = state.number;
            let writes = state.writes;
            tell!(self, "n{} keeps a{agent} {generation}.{epoch}.{round} {writes}", keeper + 1);
        }
        self.note_copy(keeper, agent, former.map(|it| it.writes).unwrap_or_default());
        true
    }

    fn confirm(&mut self, ask: Ask, agent: usize, keeper: usize) {
        let machine = &mut self.machines[ask.node];
        let is_same = machine.daemon == Some(ask.daemon);
        let demand = machine.memory[agent].demand.as_mut();
        let Some(demand) = demand.filter(|it| is_same && it.generation == ask.generation) else {
            return;
        };
        // The moment belongs to the latest call.
        let is_latest = ask.request > 0 && demand.asked_until_ms[keeper] == ask.until_ms;
        let covered = if is_latest { demand.acknowledgements.end_call(node_id(keeper)) } else { 0 };
        demand.acknowledgements.confirm(node_id(keeper), ask.request.max(covered), self.now_ms);
        if ask.request > 0 {
            demand.asked_until_ms[keeper] = 0;
            self.look(ask.node);
        }
    }
}
