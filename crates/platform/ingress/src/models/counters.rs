//! Sums up the tokens of this node's agents until the leader has stored them.
//!
//! Each run of the daemon counts from 0 under a random number, see `fleet_core::model::Usage`. A
//! file has the sums, so that the next run reports what the leader may lack. The file is not
//! synced, because an older content only reports lower sums.

use std::{
    collections::BTreeMap,
    fs, io,
    path::PathBuf,
    sync::{Mutex, MutexGuard},
};

use fleet_client::private_file;
use fleet_core::model::{Tally, TokenCounts};
use fleet_proto::{
    convert::usage::lines,
    host::{Counter, ReadCountersResponse},
};
use fleet_runtime::clock;
use fleet_types::{AgentId, Day, Timestamp};
use prost::Message;

/// Number of past days whose sums a node keeps.
const DAYS_KEPT: u32 = 2;

#[derive(Default)]
struct Sums {
    /// The sums of this run, each with the version of its last change.
    own: BTreeMap<(Day, AgentId), (Tally, u64)>,
    /// The sums of earlier runs.
    earlier: Vec<Counter>,
    version: u64,
    /// Time by which the leader's clock is ahead of this node's, in milliseconds.
    leader_ahead_ms: i64,
}

/// The sums of this node.
pub(super) struct Counters {
    run: u64,
    sums: Mutex<Sums>,
    file: PathBuf,
    /// The version that the file has. The lock also lets only one writer work.
    saved: Mutex<u64>,
}

impl Sums {
    fn today(&self) -> Day {
        Day::of(Timestamp(clock::now().0.saturating_add_signed(self.leader_ahead_ms)))
    }
}

impl Counters {
    /// Begins a new run, with the sums that earlier runs have left in `file`.
    pub(super) fn open(file: PathBuf) -> Self {
        // A power cut may have damaged the file. The leader has all but the last sums anyway.
        let stored = fs::read(&file).ok().and_then(|it| ReadCountersResponse::decode(&*it).ok());
        let sums = Sums { earlier: stored.unwrap_or_default().counters, ..Sums::default() };
        Self {
            run: rand::random_range(1..=u64::MAX),
            sums: Mutex::new(sums),
            file,
            saved: Mutex::default(),
        }
    }

    fn sums(&self) -> MutexGuard<'_, Sums> {
        self.sums.lock().expect("no holder panics")
    }

    /// Returns the present day by the leader's clock, so that a budget is new on all nodes at once.
    pub(super) fn today(&self) -> Day {
        self.sums().today()
    }

    /// Notes the time on the leader's clock, and forgets the sums of old days.
    pub(super) fn follow_clock(&self, of_leader: Timestamp) {
        let mut sums = self.sums();
        sums.leader_ahead_ms = of_leader.0.checked_signed_diff(clock::now().0).unwrap_or(0);
        let oldest = Day::of(of_leader).0.saturating_sub(DAYS_KEPT);
        sums.own.retain(|(day, _), _| day.0 >= oldest);
        sums.earlier.retain(|counter| counter.day >= oldest);
    }

    /// Adds the counts of one call.
    pub(super) fn add(&self, agent: &AgentId, route: &str, model: &str, counts: TokenCounts) {
        let mut sums = self.sums();
        sums.version += 1;
        let (key, version) = ((sums.today(), agent.clone()), sums.version);
        let known = sums.own.entry(key).or_default();
        known.0.add(route, model, counts);
        known.1 = version;
    }

    /// Returns the sums of this run for some agents, from the day `first` on.
    pub(super) fn sum(&self, first: Day, is_counted: impl Fn(&AgentId) -> bool) -> TokenCounts {
        let sums = self.sums();
        let counted = sums.own.iter().filter(|((on, agent), _)| *on >= first && is_counted(agent));
        counted.map(|(_, (tally, _))| tally.total).fold(TokenCounts::default(), TokenCounts::plus)
    }

    /// Returns the sums that have changed since a version of a run; all sums for another run.
    pub(super) fn since(&self, run: u64, version: u64) -> ReadCountersResponse {
        let sums = self.sums();
        let is_known = run == self.run;
        let changed = sums.own.iter().filter(|(_, (_, changed))| !is_known || *changed > version);
        let own = changed.map(|((day, agent), (tally, _))| Counter {
            agent: agent.to_string(),
            day: day.0,
            run: self.run,
            counts: Some(tally.total.into()),
            lines: lines(tally),
        });
        let earlier = sums.earlier.iter().filter(|_| !is_known).cloned();
        let counters = earlier.chain(own).collect();
        ReadCountersResponse {
            run: self.run,
            version: sums.version,
            counters,
            ..ReadCountersResponse::default()
        }
    }

    /// Forgets the sums of purged fleets, also on disk. This blocks.
    pub(super) fn forget(&self, fleets: &[String]) -> io::Result<()> {
        let is_kept = |fleet: &str| fleets.iter().all(|it| it != fleet);
        {
            let mut sums: MutexGuard<'_, Sums> = self.sums();
            sums.own.retain(|(_, agent), _| is_kept(agent.fleet.as_str()));
            sums.earlier.retain(|it| it.agent.split('/').next().is_some_and(is_kept));
            sums.version += 1;
        }
        self.save()?;
        self.file.ancestors().take(2).try_for_each(|path| fs::File::open(path)?.sync_all())
    }

    /// Returns whether the file lacks a change.
    pub(super) fn is_unsaved(&self) -> bool {
        let version = self.sums().version;
        self.saved.try_lock().is_ok_and(|saved| *saved != version)
    }

    /// Writes the file if it lacks a change. This blocks.
    pub(super) fn save(&self) -> io::Result<()> {
        let mut saved = self.saved.lock().expect("no holder panics");
        let all = self.since(0, 0);
        if all.version != *saved {
            private_file::write_unsynced(&self.file, &all.encode_to_vec())?;
            *saved = all.version;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file with the sums of run 7 for `f/a` on day 20,000: 3 input and 5 output tokens, 1 call.
    const STORED: &[u8] = b"\x1a\x1a\x0a\x03f/a\x10\xa0\x9c\x01\x19\x07\0\0\0\0\0\0\0\x22\x06\x08\x03\x18\x05\x28\x01";

    /// A file with 5 output tokens of the same run, agent and day, for the model `m` of route `r`.
    const STORED_LINES: &[u8] = b"\x1a\x22\x0a\x03f/a\x10\xa0\x9c\x01\x19\x07\0\0\0\0\0\0\0\
        \x22\x02\x18\x05\x2a\x0a\x0a\x01r\x12\x01m\x1a\x02\x18\x05";

    #[test]
    fn the_stored_sums_of_models_are_reported() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, STORED_LINES).unwrap();
        let line = &Counters::open(file.path().into()).since(0, 0).counters[0].lines[0];
        assert_eq!((&*line.route, &*line.model, line.counts.unwrap().output_tokens), ("r", "m", 5));
    }

    #[test]
    fn the_next_run_reports_the_stored_sums_and_its_own_changes() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("usage");
        fs::write(&file, STORED).unwrap();
        let counters = Counters::open(file.clone());
        let first = counters.since(0, 0);
        assert_eq!(
            (first.counters[0].run, TokenCounts::from(first.counters[0].counts.unwrap()).tokens()),
            (7, 8)
        );
        counters.add(
            &"f/b".parse().unwrap(),
            "r",
            "m",
            TokenCounts { output: 2, ..TokenCounts::default() },
        );
        let second = counters.since(first.run, first.version);
        assert_eq!(second.counters.iter().map(|it| &it.agent).collect::<Vec<_>>(), ["f/b"]);
        assert!(counters.since(second.run, second.version).counters.is_empty());
        counters.save().unwrap();
        assert_eq!(Counters::open(file).since(second.run, second.version).counters.len(), 2);
    }
}
