//! Reads the copies and HOMEs on this node back, and remembers the results for the leader.

use std::{
    collections::BTreeMap,
    fs,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant, SystemTime},
};

use fleet_home::{Digests, Pace, Skip, StoreError};
use fleet_proto::host::HomeReport;
use fleet_types::AgentId;

use crate::homes::table::NodeHomes;

/// Time for which a check before a planned move spares the arrival from reading the same files.
const AHEAD_KEPT: Duration = Duration::from_secs(600);
/// Time for which damage is a problem of the disk.
const DAMAGE_SHOWN: Duration = Duration::from_secs(7 * 24 * 3_600);

pub(super) struct Checks {
    results: Mutex<Results>,
    /// The file that describes the latest damage for the next daemon. An operator may delete it.
    damage_file: PathBuf,
}

impl Checks {
    pub(super) fn new(damage_file: PathBuf) -> Self {
        Self { results: Mutex::default(), damage_file }
    }
}

#[derive(Default)]
struct Results {
    /// The checks for planned moves, with their ends and digests; none while a check runs.
    ahead: BTreeMap<AgentId, Option<(Instant, Digests)>>,
    /// Generation of each copy at its last good check, by uid.
    sound_copies: BTreeMap<u32, u64>,
    /// The lines of the damaged HOMEs.
    damaged_homes: BTreeMap<AgentId, u64>,
    /// The latest damage, with its time, if the disk has refused the file.
    damage: Option<(Instant, String)>,
}

impl NodeHomes {
    fn results(&self) -> MutexGuard<'_, Results> {
        self.checks.results.lock().expect("no holder panics")
    }

    fn note_damage(&self, agent: &AgentId, state: &str) {
        let path = self.of(agent).state_path(state);
        tracing::error!(%agent, path = %path.display(), "files differ from their stored digests");
        let text: String = format!("has found damaged files on the disk of {}", path.display());
        let is_stored: bool = fs::write(&self.checks.damage_file, &text).is_ok();
        self.results().damage = (!is_stored).then(|| (Instant::now(), text));
    }

    /// Describes the latest damage on this disk; an empty text if there is none.
    pub(super) fn damage(&self) -> String {
        let damage = self.results().damage.clone();
        let stored = || {
            let file: &PathBuf = &self.checks.damage_file;
            // A time in the future is from a wrong clock, and must not keep the problem for good.
            let age = fs::metadata(file).ok()?.modified().ok()?.elapsed();
            let is_recent: bool = age.unwrap_or_else(|ahead| ahead.duration()) < DAMAGE_SHOWN;
            fs::read_to_string(file).ok().filter(|_| is_recent)
        };
        let remembered = damage.filter(|(at, _)| at.elapsed() < DAMAGE_SHOWN).map(|it| it.1);
        remembered.or_else(stored).unwrap_or_default()
    }

    fn check_copy(&self, agent: &AgentId, known: &mut Digests) -> Result<bool, StoreError> {
        let is_sound = self.of(agent).check_copy(known)?;
        if is_sound == Some(false) {
            self.note_damage(agent, "copy");
            self.reread(agent);
        } else if let Some(copy) = is_sound.and(self.copy(agent)) {
            self.results().sound_copies.insert(copy.label.uid, copy.label.generation);
        }
        Ok(is_sound == Some(false))
    }

    /// Reads a copy back while its updates go on, and returns whether it is damaged. This blocks.
    pub(crate) fn finds_damage(&self, agent: &AgentId, pace: Pace) -> Result<bool, StoreError> {
        self.check_copy(agent, &mut self.of(agent).read_ahead(pace))
    }

    /// Does the same for a copy with which its agent is about to start. This blocks.
    pub(super) fn finds_damage_at_start(&self, agent: &AgentId) -> Result<bool, StoreError> {
        let ahead = self.results().ahead.remove(agent).flatten();
        let ahead = ahead.filter(|(at, _)| at.elapsed() < AHEAD_KEPT);
        self.check_copy(agent, &mut ahead.map(|it| it.1).unwrap_or_default())
    }

    /// Begins to read a copy back for a planned move, while the agent still serves.
    pub(super) fn check_ahead(self: &Arc<Self>, agent: AgentId) {
        if self.copy(&agent).is_none() {
            return;
        }
        let ahead = &mut self.results().ahead;
        let is_recent = |check: &Option<(Instant, Digests)>| {
            check.as_ref().is_none_or(|(at, _)| at.elapsed() < AHEAD_KEPT)
        };
        // Each call of the leader names all moves again, so this case must not visit all checks.
        if ahead.get(&agent).is_some_and(is_recent) {
            return;
        }
        ahead.retain(|_, check| is_recent(check));
        ahead.insert(agent.clone(), None);
        let (homes, party) = (self.clone(), (agent.fleet.clone(), self.node));
        let check = move || {
            let mut known = homes.of(&agent).read_ahead(Pace::Full);
            // The arrival checks again, and reports an error.
            let _ = homes.check_copy(&agent, &mut known);
            homes.results().ahead.insert(agent, Some((Instant::now(), known)));
        };
        let homes = self.clone();
        fleet_runtime::spawn(async move {
            homes.first_copies.run(party, std::future::pending(), check).await
        });
    }

    /// Reads the HOME of an agent that is placed here back. This blocks.
    pub(crate) fn check_home(&self, agent: &AgentId, skip: &Skip) -> Result<(), StoreError> {
        let line = self.descent(agent).line;
        if let Some(file) = self.of(agent).check_home(skip, line, SystemTime::now())? {
            tracing::error!(%agent, file, "a file has changed without a write");
            self.note_damaged_home(agent);
        } else {
            self.results().damaged_homes.remove(agent);
        }
        Ok(())
    }

    pub(crate) fn note_damaged_home(&self, agent: &AgentId) {
        let line = self.descent(agent).line;
        let earlier = self.results().damaged_homes.insert(agent.clone(), line);
        if earlier != Some(line) {
            self.note_damage(agent, "home");
        }
    }

    pub(crate) fn is_home_damaged(&self, agent: &AgentId) -> bool {
        let line = self.results().damaged_homes.get(agent).copied();
        line.is_some_and(|line| line == self.descent(agent).line)
    }

    /// Adds the results of the checks to the report on a copy.
    pub(super) fn with_checks(&self, agent: &AgentId, report: HomeReport) -> HomeReport {
        let results = self.results();
        HomeReport {
            is_checked: results.sound_copies.get(&report.uid) == Some(&report.generation),
            is_being_checked: matches!(results.ahead.get(agent), Some(None)),
            ..report
        }
    }
}
