//! Imitates `host/src/homes`. A step returns none if it is impossible now.

use fleet_core::commands::{NewList, SetCopyLists};
use fleet_sim::founding;
use fleet_supervision::acknowledgements::{Acknowledgements, Need};
use fleet_types::{Numbering, Owner, Standing, Start, StateNumber};

use super::{
    Mistake,
    steps::{Boot, Patience},
    world::{Daemon, Entry, Held, Home, KeptCopy, World},
};

/// Longest wait of an acknowledgement for its copy, in milliseconds.
const LIMIT_MS: u64 = 5_000;
/// Time before the end of that wait at which the node asks for a shorter list, in milliseconds.
const LEAD_MS: u64 = 1_000;

impl World {
    pub fn power_off(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        machine.has_power = false;
        machine.is_uncallable = false;
        machine.is_heard = false;
        self.daemon.take_if(|it| it.node == node);
    }

    /// Lets a node register, before or after its fence.
    pub fn boot(&mut self, node: usize, boot: Boot) -> Option<()> {
        (!self.remembers_fence || self.placed() != Some(node)).then_some(())?;
        self.commit(founding::register(self.record(node)))?;
        self.judge_lease(node);
        let machine = &mut self.machines[node];
        machine.has_power = true;
        match boot {
            Boot::Sound => {}
            Boot::WrongCalendar => machine.disk.copy.as_mut()?.is_misdated = true,
            Boot::OlderDisk => {
                let (_, mut image) =
                    self.image.take_if(|(of, image)| *of == node && *image != machine.disk)?;
                image.home.iter_mut().for_each(|it| it.went_back = true);
                self.judge_image(node, &image);
                self.has_used_image = true;
                self.machines[node].disk = image;
            }
        }
        Some(())
    }

    /// Imitates `NodeHomes::arrive`. Each live node has room, so no agent fetches its HOME.
    pub fn start(&mut self) -> Option<()> {
        let placement = self.agent().placement.as_ref().filter(|it| !it.evicting)?;
        let node = self.placed().filter(|it| self.machines[*it].is_heard)?;
        assert_eq!(placement.home, None);
        let generation = self.agent().generation.0;
        let new = |writes| Home {
            generation,
            writes,
            numbering: Numbering::new(generation),
            is_untold: false,
            went_back: false,
        };
        let start = match self.start_on(node).expecting(placement.expects_home) {
            _ if !self.has_chosen_state(node) => Start::Lost,
            start => start,
        };
        let disk = &mut self.machines[node].disk;
        disk.home = Some(match start {
            Start::Home => Home { generation, ..disk.home.take().unwrap() },
            Start::Copy => new(disk.copy.take().unwrap().writes),
            Start::Empty => new(0),
            Start::Lost => return self.record_lost_home(),
        });
        disk.last_run = Some(generation);
        self.start_daemon(node);
        Some(())
    }

    /// Returns whether the newest state on a node has the state that the leader has chosen.
    pub fn has_chosen_state(&self, node: usize) -> bool {
        let chosen = self.agent().placement.as_ref().unwrap().home_number;
        let disk = &self.machines[node].disk;
        let copy = disk.copy.map(|it| it.number).unwrap_or_default();
        match disk.home.as_ref().filter(|it| it.generation >= copy.generation) {
            Some(home) => {
                let number = home.numbering.last.max(StateNumber::start_of(home.generation, 0));
                number.includes(chosen, &self.gaps(node))
            }
            None => copy >= chosen,
        }
    }

    /// Returns the state with which the agent would start on a node.
    pub fn start_on(&self, node: usize) -> Start {
        let disk = &self.machines[node].disk;
        let generation = self.agent().generation.0;
        let standing = |generation| Standing { owner: Owner::Present, generation };
        let home = disk.home.as_ref().map(|it| standing(it.generation));
        let copy = disk.copy.map(|it| standing(it.number.generation));
        Start::with(home, copy, generation, disk.last_run == Some(generation))
    }

    /// Gives the agent a daemon that knows only the disk. The leader names both other nodes as
    /// keepers. Neither has to make a round, so each choice of keepers is covered.
    pub fn start_daemon(&mut self, node: usize) {
        let mut acknowledgements = match self.machines[node].disk.home.as_ref().unwrap().is_untold {
            true => Acknowledgements::untold(),
            false => Acknowledgements::default(),
        };
        // A node may lose its leader at any time.
        acknowledgements.set_need(match self.has(Mistake::TimerReleases) {
            true => Need::Nothing,
            false => Need::of(self.agent().spec.class, self.is_loose(), false),
        });
        self.daemon = Some(Daemon { node, acknowledgements, ..Daemon::default() });
        self.name_keepers(None);
    }

    /// Names all other nodes as keepers, except for the `dismissed` one.
    pub fn name_keepers(&mut self, dismissed: Option<usize>) {
        let daemon = self.daemon.as_mut().unwrap();
        let others = self.machines.iter().enumerate().filter(|(it, _)| *it != daemon.node);
        let keepers = others.filter(|(it, _)| Some(*it) != dismissed).map(|(_, it)| it.id);
        daemon.acknowledgements.set_keepers(keepers, true);
    }

    pub fn stop(&mut self) -> Option<()> {
        self.agent().placement.as_ref().filter(|it| it.evicting)?;
        let node = self.placed().filter(|it| self.machines[*it].is_heard)?;
        self.daemon = None;
        self.record_stop(node)
    }

    /// Lets the agent store a message, and hands its acknowledgement to the daemon.
    pub fn write(&mut self) -> Option<()> {
        let daemon = self.daemon.as_mut()?;
        let write = 1 << self.writes;
        self.writes += 1;
        self.machines[daemon.node].disk.home.as_mut()?.writes |= write;
        let request = daemon.acknowledgements.request(daemon.now_ms, LIMIT_MS);
        daemon.held.push(Held { request, write, is_late: false });
        Some(())
    }

    /// Lets the longest wait of all held acknowledgements pass.
    pub fn wait(&mut self) -> Option<()> {
        let daemon = self.daemon.as_mut()?;
        daemon.now_ms += LIMIT_MS;
        daemon.held.iter_mut().for_each(|it| it.is_late = true);
        Some(())
    }

    /// Updates a keeper's copy. An older HOME on the keeper becomes an earlier state.
    pub fn round(&mut self, keeper: usize) -> Option<()> {
        let node = self.running()?;
        let id = self.machines[keeper].id;
        let copy = self.machines[keeper].disk.copy;
        let sent = copy.map(|it| it.number).filter(|it| *it > self.agent().writes().given_up);
        if sent.is_some_and(|number| self.gaps(node).iter().any(|gap| gap.contains(number))) {
            return None;
        }
        let present = StateNumber::start_of(self.agent().generation.0, self.record(node).epoch.0);
        self.judge_round(keeper);
        let daemon = self.daemon.as_mut()?;
        let home = self.machines[node].disk.home.as_mut()?;
        let is_first = !std::mem::replace(&mut daemon.has_served[keeper], true);
        let number = match copy.filter(|it| !is_first && it.writes == home.writes) {
            Some(unchanged) => unchanged.number,
            None => home.numbering.next(present),
        };
        let acknowledged = home.numbering.acknowledged.min(number);
        let copy = KeptCopy { number, acknowledged, writes: home.writes, is_misdated: false };
        self.machines[keeper].disk.home = None;
        self.machines[keeper].disk.copy = Some(copy);
        let acknowledgements = &mut daemon.acknowledgements;
        let request =
            if acknowledgements.needs_round(id) { acknowledgements.begin_round() } else { 0 };
        acknowledgements.confirm(id, request, daemon.now_ms);
        Some(())
    }

    /// Returns whether the daemon has a reason to call the leader.
    pub fn wants_list(&self) -> bool {
        let daemon = self.daemon.as_ref().filter(|it| !it.awaits_answer);
        daemon.is_some_and(|it| it.acknowledgements.wanted_list(it.now_ms, LEAD_MS).is_some())
    }

    /// Proposes a list. If the leader approves, the list becomes [`World::entry`]. An `earlier` list
    /// may still be on its way to the log.
    pub fn call(&mut self, patience: Patience, earlier: Option<&Entry>) -> Option<()> {
        let daemon = self.daemon.as_mut()?;
        let node = daemon.node;
        let wanted = daemon.acknowledgements.wanted_list(daemon.now_ms, LEAD_MS)?;
        (patience == Patience::Lasts || wanted.waited_ms >= Some(LIMIT_MS)).then_some(())?;
        daemon.acknowledgements.propose(&wanted.nodes);
        let stamp = self.list().stamp.max(earlier.map_or(0, |it| it.0.stamp)) + 1;
        let command = SetCopyLists {
            node: self.record(node).id,
            epoch: self.record(node).epoch,
            stamp,
            lists: vec![NewList {
                agent: self.agent().id.clone(),
                generation: self.agent().generation,
                nodes: wanted.nodes.into_iter().collect(),
            }],
        };
        if self.approves(&command, patience)? {
            self.judge_list(&command, patience);
            self.entry = Some(Entry(command));
            self.daemon.as_mut()?.awaits_answer = true;
        }
        Some(())
    }

    /// Lets each acknowledgement leave that may.
    pub fn release(&mut self) {
        let Some(daemon) = self.daemon.as_mut() else { return };
        let mut released = Vec::new();
        daemon.held.retain(|held| {
            let release = daemon.acknowledgements.release(held.request, daemon.now_ms);
            released.extend(release.map(|how| (held.write, how)));
            release.is_none()
        });
        let id = self.machines[daemon.node].id;
        let home = self.machines[daemon.node].disk.home.as_mut().unwrap();
        if !released.is_empty() {
            let epoch = self.state.nodes()[&id].epoch;
            home.numbering.acknowledge(StateNumber::start_of(home.generation, epoch.0));
        }
        home.is_untold = daemon.acknowledgements.is_untold();
        // The daemon remembers no time now, so worlds that differ only in its clock are alike.
        if !daemon.acknowledgements.awaits_copy() {
            daemon.now_ms = 0;
        }
        released.into_iter().for_each(|(write, how)| self.judge_release(write, how));
    }
}
