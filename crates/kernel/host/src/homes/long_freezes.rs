//! Remembers the agents that have stood still for long, because an answer waited for a copy.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use fleet_home::FrozenFiles;
use fleet_types::AgentId;

/// Time from which on a freeze is long.
const LONG: Duration = Duration::from_secs(1);
/// Size of the files from which on they explain a long freeze, in bytes. A busy node or a slow disk
/// can make any freeze long.
const LARGE_BYTES: u64 = 64 << 20;
/// Time for which a long freeze is reported. The leader replaces no silent keeper meanwhile.
const SHOWN: Duration = Duration::from_secs(60);

struct LongFreeze {
    /// Time at which the freeze was last known to go on.
    at: Instant,
    length: Duration,
    read: FrozenFiles,
}

/// The latest long freeze of each agent.
#[derive(Default)]
pub(crate) struct LongFreezes(Mutex<BTreeMap<AgentId, LongFreeze>>);

impl LongFreezes {
    fn all(&self) -> MutexGuard<'_, BTreeMap<AgentId, LongFreeze>> {
        self.0.lock().expect("no holder panics")
    }

    /// Notes a freeze that has lasted for `length` so far, if that is long.
    pub(crate) fn note(&self, agent: &AgentId, length: Duration, read: &FrozenFiles) {
        if length >= LONG {
            let mut all = self.all();
            all.retain(|_, freeze| freeze.at.elapsed() < SHOWN);
            let freeze = LongFreeze { at: Instant::now(), length, read: read.clone() };
            all.insert(agent.clone(), freeze);
        }
    }

    /// Returns whether an agent was in a long freeze at some moment after `time`.
    pub(crate) fn has_one_since(&self, agent: &AgentId, time: Instant) -> bool {
        self.all().get(agent).is_some_and(|freeze| freeze.at >= time)
    }

    /// Names the files that make the answers of an agent slow; an empty text if there are none.
    pub(super) fn slowness(&self, agent: &AgentId) -> String {
        match self.all().get(agent) {
            Some(LongFreeze { at, length, read })
                if at.elapsed() < SHOWN && read.bytes >= LARGE_BYTES =>
            {
                format!("it stood still for {} s while its node read {read}", length.as_secs())
            }
            _ => String::new(),
        }
    }
}
