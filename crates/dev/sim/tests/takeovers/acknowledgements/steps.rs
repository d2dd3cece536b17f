//! Lists the events that can happen in a world, and lets one of them happen.

use super::{
    Mishap, Mistake, Search,
    world::{Entry, World},
};
use crate::replica::NODES;

/// The way in which a machine returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Boot {
    Sound,
    /// The calendar is behind, so the machine's copy looks current.
    WrongCalendar,
    /// The disk has gone back to its image.
    OlderDisk,
}

/// Says whether the leader still waits for nodes that are out of reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    Lasts,
    IsOver,
}

/// An event. Numbers are the indexes of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Write,
    /// A keeper updates its copy, and confirms that.
    Round(usize),
    /// The held acknowledgements reach the end of their wait for a copy.
    Wait,
    /// The daemon proposes a list, and gets its answer.
    Call(Patience),
    /// The leader approves a list, which has yet to reach the log.
    SlowCall,
    /// That list reaches the log.
    Commit,
    /// The daemon stops waiting for its answer. The list may still reach the log.
    HangUp,
    /// The leader dismisses a keeper, and names it again.
    Rename(usize),
    RestartDaemon,
    Elect,
    Report(usize),
    /// A report shows a setback, and the slow list reaches the log before the leader's answer does.
    ReportBeforeCommit(usize),
    /// The agent's node stops answering calls, and still renews its lease.
    Block,
    Unblock,
    Revoke,
    TakeImage(usize),
    PowerOff(usize),
    Boot(usize, Boot),
    Fence(usize, Patience),
    Place(Patience),
    Start,
    Stop,
}

impl Step {
    fn mishap(self) -> Option<Mishap> {
        Some(match self {
            Self::SlowCall => Mishap::SlowCall,
            Self::Rename(_) => Mishap::Rename,
            Self::RestartDaemon => Mishap::RestartDaemon,
            Self::Elect => Mishap::Elect,
            Self::Block => Mishap::Block,
            Self::Boot(_, Boot::WrongCalendar) => Mishap::WrongCalendar,
            _ => return None,
        })
    }
}

impl World {
    /// Returns whether the agent runs in a sound HOME, and no fault is left that could end this.
    pub fn is_settled(&self, search: &Search) -> bool {
        let Some((node, home)) = self.running().zip(self.home()) else { return false };
        let may_block = self.mishaps < search.mishaps && search.kinds.contains(&Mishap::Block);
        let mut copies = self.machines.iter().filter_map(|it| it.disk.copy);
        self.power_cuts == search.power_cuts
            && !may_block
            && !self.machines[node].is_uncallable
            && !self.truth.is_condemned
            && self.truth.lacking(home.writes) == 0
            && self.image.is_none()
            && !copies.any(|copy| self.gaps(node).iter().any(|gap| gap.contains(copy.number)))
    }

    /// Adds the possible steps, and some that [`World::take`] finds impossible.
    pub fn list_steps(&self, search: &Search, steps: &mut Vec<Step>) {
        match self.agent().placement.as_ref() {
            None => steps.extend([Patience::Lasts, Patience::IsOver].map(Step::Place)),
            Some(placement) if placement.evicting => steps.push(Step::Stop),
            Some(_) => steps.extend(self.daemon.is_none().then_some(Step::Start)),
        }
        steps.push(Step::Elect);
        steps.extend(self.entry.as_ref().map(|_| Step::Commit));
        self.list_steps_of_daemon(search, steps);
        (0..NODES).for_each(|node| self.list_steps_of_node(search, node, steps));
        let is_allowed = |it| self.mishaps < search.mishaps && search.kinds.contains(&it);
        steps.retain(|step| step.mishap().is_none_or(is_allowed));
    }

    fn list_steps_of_daemon(&self, search: &Search, steps: &mut Vec<Step>) {
        let Some(daemon) = &self.daemon else { return };
        steps.push(Step::RestartDaemon);
        steps.extend((self.writes < search.writes).then_some(Step::Write));
        steps.extend(daemon.held.iter().any(|it| !it.is_late).then_some(Step::Wait));
        steps.extend(daemon.awaits_answer.then_some(Step::HangUp));
        if self.wants_list() {
            steps.push(Step::Call(Patience::Lasts));
            steps.extend(
                daemon.held.iter().any(|it| it.is_late).then_some(Step::Call(Patience::IsOver)),
            );
            steps.extend(self.entry.is_none().then_some(Step::SlowCall));
        }
        if self.machines[daemon.node].is_uncallable {
            steps.push(Step::Unblock);
            steps.extend((!self.is_revoked(daemon.node)).then_some(Step::Revoke));
            return;
        }
        steps.push(Step::Block);
        // The keepers are alike until something has happened to one, so the first one may go first.
        let are_alike = self.power_cuts == 0
            && self.image.as_ref().is_none_or(|(node, _)| *node == 0)
            && self.machines.iter().all(|it| it.disk.copy.is_none());
        let keepers = (0..NODES).filter(|it| *it != daemon.node && self.machines[*it].has_power);
        for keeper in keepers.take(if are_alike { 1 } else { NODES }) {
            let machine = &self.machines[keeper];
            let is_current = daemon.has_served[keeper]
                && machine
                    .disk
                    .copy
                    .is_some_and(|it| !it.is_misdated && it.writes == self.home().unwrap().writes)
                && !daemon.acknowledgements.needs_round(machine.id);
            steps.extend((!is_current).then_some(Step::Round(keeper)));
            steps.extend(daemon.has_served[keeper].then_some(Step::Rename(keeper)));
        }
    }

    fn list_steps_of_node(&self, search: &Search, node: usize, steps: &mut Vec<Step>) {
        let machine = &self.machines[node];
        if machine.is_reachable() && !machine.is_heard {
            steps.push(Step::Report(node));
            steps.extend(
                self.has(Mistake::ReturnRacesList).then_some(Step::ReportBeforeCommit(node)),
            );
        }
        if machine.has_power && self.power_cuts < search.power_cuts {
            steps.push(Step::PowerOff(node));
            let may_go_back = search.older_disks.contains(&node) && !self.has_used_image;
            steps.extend((may_go_back && self.image.is_none()).then_some(Step::TakeImage(node)));
        }
        if !machine.has_power {
            steps.extend([Boot::Sound, Boot::WrongCalendar].map(|it| Step::Boot(node, it)));
            let has_image = self.image.as_ref().is_some_and(|(of, _)| *of == node);
            steps.extend(has_image.then_some(Step::Boot(node, Boot::OlderDisk)));
        }
        if self.is_active(node) && (!machine.has_power || self.is_revoked(node)) {
            steps.push(Step::Fence(node, Patience::IsOver));
            steps.extend(
                (self.placed() == Some(node)).then_some(Step::Fence(node, Patience::Lasts)),
            );
        }
    }

    /// Lets an event happen, with all that follows at once. Returns none if it is impossible now.
    pub fn take(&mut self, search: &Search, step: Step) -> Option<()> {
        self.truth.feat = None;
        self.mishaps += u8::from(step.mishap().is_some());
        self.happen(step)?;
        if !search.has_slow_reports {
            self.machines.iter_mut().for_each(|it| it.is_heard = it.is_reachable());
        }
        while let Some(setback) = self.setback() {
            self.record_setback(setback).unwrap();
        }
        self.release();
        self.judge_rest();
        // Worlds that differ only in an image or an entry without a future are alike.
        let may_boot =
            |node: usize| self.power_cuts < search.power_cuts || !self.machines[node].has_power;
        self.image.take_if(|(node, _)| !may_boot(*node));
        let agent = self.agent();
        if !self.daemon.as_ref().is_some_and(|it| it.awaits_answer) {
            self.entry.take_if(|Entry(command)| !command.accepts(agent, &command.lists[0]));
        }
        Some(())
    }

    fn happen(&mut self, step: Step) -> Option<()> {
        match step {
            Step::Write => self.write()?,
            Step::Round(keeper) => self.round(keeper)?,
            Step::Wait => self.wait()?,
            Step::Call(patience) => {
                let earlier = self.entry.take();
                self.call(patience, earlier.as_ref())?;
                self.commit_entry();
                self.entry = earlier;
            }
            Step::SlowCall => {
                self.call(Patience::Lasts, None)?;
                self.entry.as_ref()?;
            }
            Step::Commit => self.commit_entry()?,
            Step::HangUp => self.daemon.as_mut()?.awaits_answer = false,
            Step::Rename(keeper) => {
                self.name_keepers(Some(keeper));
                self.release();
                self.name_keepers(None);
            }
            Step::RestartDaemon => {
                let node = self.running()?;
                self.machines[node].is_heard = false;
                self.start_daemon(node);
            }
            Step::Elect => self.elect(),
            Step::Report(node) => self.machines[node].is_heard = true,
            Step::ReportBeforeCommit(node) => {
                self.machines[node].is_heard = true;
                let setback = self.setback()?;
                self.commit_entry()?;
                self.record_setback(setback)?;
            }
            Step::Block => {
                let machine = &mut self.machines[self.daemon.as_ref()?.node];
                machine.is_uncallable = true;
                machine.is_heard = false;
            }
            Step::Unblock => self.machines[self.daemon.as_ref()?.node].is_uncallable = false,
            Step::Revoke => self.revoke()?,
            Step::TakeImage(node) => self.image = Some((node, self.machines[node].disk.clone())),
            Step::PowerOff(node) => {
                self.power_cuts += 1;
                self.power_off(node);
            }
            Step::Boot(node, boot) => self.boot(node, boot)?,
            Step::Fence(node, patience) => self.fence(node, patience)?,
            Step::Place(patience) => self.place(patience)?,
            Step::Start => self.start()?,
            Step::Stop => self.stop()?,
        }
        Some(())
    }
}
