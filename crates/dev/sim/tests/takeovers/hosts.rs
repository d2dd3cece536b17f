//! Imitates `host/src/homes`. A step returns none if it is impossible now.

use fleet_core::scheduler::homes::generation_min;
use fleet_sim::founding;
use fleet_types::{Fetch, Owner, Standing, Start};

use crate::{
    Mistake,
    world::{Disk, Files, World},
};

fn standing(files: Option<Files>) -> Option<Standing> {
    files.map(|it| Standing { owner: Owner::Present, generation: it.generation })
}

impl World {
    pub fn power_off(&mut self, node: usize) {
        self.faults += 1;
        self.machines[node].has_power = false;
        self.running.take_if(|it| *it == node);
    }

    /// Lets a node register, before or after its fence. The new epoch ends the node's report.
    pub fn power_on(&mut self, node: usize) {
        if self.is_active(node) && self.agent().placement.as_ref().is_none_or(|it| it.evicting) {
            self.note_loss();
        }
        self.machines[node].has_power = true;
        self.machines[node].report = None;
        self.commit(founding::register(self.record(node)));
    }

    /// Returns the request that the leader's present order causes on `reader`.
    fn request(&self, reader: usize) -> Fetch {
        let generation_min = generation_min(self.agent(), self.machines[reader].id);
        Fetch {
            generation: self.agent().generation.0,
            generation_min: match self.mistake {
                Some(Mistake::ServesAnything) => None,
                Some(Mistake::CopiesCopy) if self.placed().is_some() => generation_min.map(|_| 0),
                _ => generation_min,
            },
            is_for_start: self.placed() == Some(reader),
        }
    }

    /// Imitates `NodeHomes::served`. Returns the caller's new copy, or none for a missing HOME.
    fn serve(&self, source: usize, fetch: Fetch) -> Option<Files> {
        let Disk { home, copy } = self.machines[source].disk;
        let newest = if standing(copy) > standing(home) { copy } else { home };
        fetch.is_met_by(standing(newest), || self.machines[source].last_run).then(|| Files {
            is_final: self.running != Some(source),
            synced_ms: self.now_ms,
            ..newest.unwrap_or(Files { generation: fetch.generation, ..Files::default() })
        })
    }

    /// Imitates `NodeHomes::update`. An older HOME on the keeper becomes an earlier state.
    fn update(&mut self, keeper: usize, source: usize, fetch: Fetch) -> Option<()> {
        if keeper == source || self.placed() == Some(keeper) || !self.machines[source].has_power {
            return None;
        }
        let copy = self.serve(source, fetch)?;
        let disk = &mut self.machines[keeper].disk;
        disk.home.is_none_or(|home| home.generation < copy.generation).then_some(())?;
        *disk = Disk { home: None, copy: Some(copy) };
        Some(())
    }

    pub fn copy(&mut self, keeper: usize) -> Option<()> {
        let source = self.placed().or_else(|| Some(self.index_of(self.agent().former?.0)))?;
        // The leader orders no copies while the agent's node has yet to fetch the HOME.
        let has_source = self.agent().placement.as_ref().is_some_and(|it| it.home.is_some());
        if has_source && self.machines[source].last_run != Some(self.agent().generation.0) {
            return None;
        }
        self.update(keeper, source, self.request(keeper))
    }

    pub fn copy_from_previous(&mut self, keeper: usize) -> Option<()> {
        // A node that has registered again serves only the readers that the leader names then.
        let source = self.agent().placement.as_ref()?.home?;
        let (_, generation) = self.agent().former.filter(|(node, _)| *node == source)?;
        self.machines[keeper].disk.copy.filter(|it| it.generation == generation.0)?;
        let fetch = Fetch { generation: generation.0, generation_min: None, is_for_start: false };
        self.update(keeper, self.index_of(source), fetch)
    }

    /// Returns the agent's node, if the node has an order to start or to stop. The leader's session
    /// with a host begins with a report.
    fn host_with_order(&self, is_stop: bool) -> Option<usize> {
        self.agent().placement.as_ref().filter(|it| it.evicting == is_stop)?;
        let node = self.placed()?;
        let machine = &self.machines[node];
        (machine.has_power && (!is_stop || machine.report.is_some())).then_some(node)
    }

    /// Imitates `NodeHomes::arrive`, and `Copies::stranded` for a source that is fenced.
    pub fn start(&mut self) -> Option<()> {
        let node = self.host_with_order(false).filter(|_| self.running.is_none())?;
        let placement = self.agent().placement.as_ref()?;
        let generation = self.agent().generation.0;
        let has_run = self.machines[node].last_run == Some(generation);
        let is_expected = placement.expects_home && !self.has(Mistake::ExpectsNothing);
        let Disk { home, mut copy } = self.machines[node].disk;
        let start = match placement.home.filter(|_| !has_run).map(|it| self.index_of(it)) {
            None => Start::with(standing(home), standing(copy), generation, has_run)
                .expecting(is_expected),
            Some(source) if self.machines[source].has_power => {
                copy = self.serve(source, self.request(node));
                copy.map_or(Start::Lost, |_| Start::Copy)
            }
            Some(source) if !self.is_active(source) => Start::Lost,
            Some(_) if self.has(Mistake::SkipsSilentSource) && copy.is_some() => Start::Copy,
            Some(_) => return None,
        };
        let written_ms = match start {
            Start::Home => home.unwrap().written_ms,
            Start::Copy => copy.unwrap().written_ms,
            Start::Empty => 0,
            Start::Lost => {
                self.record_lost_home(node);
                return Some(());
            }
        };
        self.judge_start(written_ms);
        self.machines[node].disk.copy.take_if(|_| start == Start::Copy);
        self.run(node, written_ms);
        Some(())
    }

    /// Labels the HOME, and runs the agent.
    pub fn run(&mut self, node: usize, written_ms: u64) {
        let generation = self.agent().generation.0;
        self.machines[node].disk.home = Some(Files { generation, written_ms, ..Files::default() });
        self.machines[node].last_run = Some(generation);
        self.running = Some(node);
    }

    pub fn stop(&mut self) -> Option<()> {
        let node = self.host_with_order(true)?;
        let placement = self.agent().placement.as_ref()?;
        let has_run = self.machines[node].last_run == Some(self.agent().generation.0);
        let has_not_arrived = !has_run && (placement.home.is_some() || placement.expects_home);
        // The leader learns of a missing HOME before it confirms any stop.
        if has_run && self.machines[node].disk.home.is_none() && placement.home_lost.0 == 0 {
            self.record_lost_home(node);
        } else {
            self.running = None;
            self.record_stop(node, has_not_arrived);
        }
        Some(())
    }
}
