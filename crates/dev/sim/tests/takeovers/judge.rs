//! Judges each start by the writes on the disks, and reads no label.

use crate::world::{Machine, World};

/// The end of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// A newer state was reachable both at the leader's choice and at the start.
    OlderStart,
    EmptyStart,
    /// The exception of the manual: a young agent starts empty if no live node has any state.
    LeftBehind,
}

impl World {
    /// Returns the last write on those machines with power that `counts` accepts; 0 for none.
    fn last_write_ms(&self, counts: impl Fn(&Machine) -> bool) -> u64 {
        let live = self.machines.iter().filter(|it| it.has_power && counts(it));
        let files = live.flat_map(|it| [it.disk.home, it.disk.copy]).flatten();
        files.map(|it| it.written_ms).max().unwrap_or(0)
    }

    /// Notes what the next start must have, after the leader has placed the agent.
    pub fn judge_choice(&mut self, has_source: bool, is_reachable: impl Fn(&Machine) -> bool) {
        self.owed_ms = self.last_write_ms(is_reachable);
        if !has_source && self.last_write_ms(|_| true) == 0 {
            self.verdict = Some(Verdict::LeftBehind);
        }
    }

    pub fn judge_start(&mut self, written_ms: u64) {
        if written_ms == 0 {
            self.verdict = Some(Verdict::EmptyStart);
        } else if written_ms < self.owed_ms.min(self.last_write_ms(|_| true)) {
            self.verdict = Some(Verdict::OlderStart);
        }
        self.owed_ms = 0;
    }
}
