//! The states of a HOME on the disk of one machine.

use fleet_core::scheduler::homes::KnownHome;
use fleet_types::{Descent, Generation, NodeId, Owner, Standing, Start, Timestamp};

use super::promises::Writes;

/// A HOME or a copy, with its label.
#[derive(Clone, Debug, Default)]
pub(super) struct Held {
    pub(super) uid: u32,
    pub(super) generation: u64,
    pub(super) descent: Descent,
    /// Set for a state that was read after the agent had stopped.
    pub(super) is_final: bool,
    /// Time at which a copy was equal to its HOME, in milliseconds.
    pub(super) synced_ms: u64,
    pub(super) writes: Writes,
}

impl Held {
    fn standing(&self, present: u32) -> Standing {
        Standing { owner: Owner::of(present, self.uid, 0), generation: self.generation }
    }
}

#[derive(Default)]
pub(super) struct Disk {
    pub(super) home: Option<Held>,
    pub(super) copy: Option<Held>,
    /// Copies that were saved before another state replaced them.
    pub(super) saved: Vec<Writes>,
    /// Identifies the boot of the machine.
    pub(super) boot: u64,
}

impl Disk {
    /// Returns the ranks of the HOME and of the copy, for the agent with the uid `present`.
    pub(super) fn standings(&self, present: u32) -> [Option<Standing>; 2] {
        [&self.home, &self.copy].map(|held| held.as_ref().map(|held| held.standing(present)))
    }

    /// Returns the state that another node gets.
    pub(super) fn newest(&self, present: u32) -> Option<Held> {
        let [home, copy] = self.standings(present);
        if copy > home {
            // A copy belongs to no line, so that the reader saves its own copy.
            let descent = Descent { line: self.copy.as_ref()?.synced_ms, continues: 0 };
            return self.copy.clone().map(|copy| Held { descent, ..copy });
        }
        let home = self.home.clone()?;
        let descent = Descent { line: home.descent.line ^ self.boot, ..home.descent };
        Some(Held { descent, ..home })
    }

    /// Returns what the host reports to the leader.
    pub(super) fn reports(&self, node: NodeId, present: u32) -> Vec<KnownHome> {
        let report = |(held, is_copy): (&Held, bool)| KnownHome {
            round: (0, 0),
            acknowledged: (0, 0),
            is_behind: false,
            node,
            owner: held.standing(present).owner,
            generation: Generation(held.generation),
            is_copy,
            is_final: held.is_final,
            current: Timestamp(held.synced_ms),
        };
        let home = self.home.iter().map(|home| (home, false));
        home.chain(self.copy.iter().map(|copy| (copy, true))).map(report).collect()
    }

    /// Makes a state the HOME of the agent with this uid and generation, and returns its writes. A
    /// HOME that is new to the agent gets the number `line`.
    pub(super) fn install(
        &mut self,
        start: Start,
        (uid, generation): (u32, u64),
        line: u64,
    ) -> Writes {
        let new_line = Descent { line, continues: 0 };
        let home = match start {
            Start::Home => self.home.take().map(|home| match home.uid == uid {
                true => home,
                false => Held { descent: new_line, ..home },
            }),
            Start::Copy => self.copy.take().map(|copy| Held { descent: new_line, ..copy }),
            Start::Empty | Start::Lost => None,
        };
        let home = home.unwrap_or_else(|| Held { descent: new_line, ..Held::default() });
        self.home.insert(Held { uid, generation, ..home }).writes.clone()
    }
}
