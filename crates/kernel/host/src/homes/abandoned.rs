//! Finds out whether a HOME that a failover has left behind has writes that no other node got.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use fleet_home::Skip;
use fleet_proto::{convert::host::parse_agent, host::AbandonedHome};
use fleet_types::AgentId;

use crate::homes::table::NodeHomes;

/// Verdict on each HOME, by agent and generation; none while the host examines the HOME.
type Verdicts = BTreeMap<(AgentId, u64), Option<bool>>;

#[derive(Default)]
pub(super) struct AbandonedHomes(Mutex<Verdicts>);

impl NodeHomes {
    fn verdicts(&self) -> MutexGuard<'_, Verdicts> {
        self.abandoned.0.lock().expect("no holder panics")
    }

    /// Examines each HOME that the leader names once, and returns those with further writes.
    pub(crate) fn examine_abandoned(
        self: &Arc<Self>,
        named: Vec<AbandonedHome>,
        skipped: impl Fn(&str) -> Skip,
    ) -> Vec<AbandonedHome> {
        let mut verdicts = self.verdicts();
        let earlier: Verdicts = std::mem::take(&mut verdicts);
        let mut new: Vec<((AgentId, u64), Skip)> = Vec::new();
        let mut with_writes: Vec<AbandonedHome> = Vec::new();
        for home in named {
            let id = home.agent.as_ref().and_then(|key| parse_agent(&key.fleet, &key.agent).ok());
            let Some(key) = id.map(|id| (id, home.generation)) else { continue };
            let verdict: Option<Option<bool>> = earlier.get(&key).copied();
            match verdict {
                None => new.push((key.clone(), skipped(&home.runtime))),
                Some(Some(true)) => with_writes.push(home),
                Some(_) => {}
            }
            verdicts.insert(key, verdict.flatten());
        }
        if !new.is_empty() {
            let homes = self.clone();
            tokio::task::spawn_blocking(move || {
                for (key, skip) in new {
                    let has_writes = homes.of(&key.0).is_all_served(&skip).is_ok_and(|it| !it);
                    homes.verdicts().entry(key).and_modify(|it| *it = Some(has_writes));
                }
            });
        }
        with_writes
    }

    /// Returns whether no copy may replace the HOME of an agent yet, because the leader has still
    /// to learn the result of its examination.
    pub(crate) fn is_examined(&self, agent: &AgentId) -> bool {
        let verdicts = self.verdicts();
        let mut own = verdicts.range((agent.clone(), 0)..=(agent.clone(), u64::MAX));
        own.any(|(_, has_writes)| has_writes.is_none())
    }
}
