//! Shortens a host's report on its HOMEs to the names that have changed.
//!
//! The host compares each report with the previous one, so no change can go unnoticed. A leader
//! that applies the changes has exactly the complete report. Each report has a version, and a
//! leader that does not name the previous version gets a complete report.

use std::hash::{BuildHasher, RandomState};

use crate::host::{HomeChanges, HomeReport, SyncHomesResponse};

/// Makes a report older by `passed_ms`. Host and leader both do so for an unchanged name.
pub fn add_age(report: &mut HomeReport, passed_ms: u64) {
    // Only a complete copy has an age.
    if report.is_copy && report.generation > 0 {
        report.age_ms = report.age_ms.saturating_add(passed_ms);
    }
}

/// The latest report of a daemon.
pub struct LastReport {
    version: u64,
    at_ms: u64,
    /// In the order of their names.
    homes: Vec<HomeReport>,
}

impl Default for LastReport {
    /// Begins at a random version, so that no version of an earlier daemon fits.
    fn default() -> Self {
        let version: u64 = (RandomState::new().hash_one(0_u8) >> 2) + (1 << 62);
        Self { version, at_ms: 0, homes: Vec::new() }
    }
}

fn name(report: &HomeReport) -> Option<(&str, &str)> {
    report.agent.as_ref().map(|key| (key.fleet.as_str(), key.agent.as_str()))
}

fn have_one_name(one: &HomeReport, other: &HomeReport) -> bool {
    one.agent == other.agent
}

impl LastReport {
    /// Stores all `homes`, whose ages are those at `now_ms` on a steady clock. Returns the response
    /// for a leader that has the version `known`.
    pub fn replace(
        &mut self,
        mut homes: Vec<HomeReport>,
        now_ms: u64,
        known: u64,
    ) -> SyncHomesResponse {
        homes.sort_by(|one, other| name(one).cmp(&name(other)));
        let next = Self { version: self.version + 1, at_ms: now_ms, homes };
        let mut last: Self = std::mem::replace(self, next);
        let mut response = SyncHomesResponse { homes_version: self.version, ..Default::default() };
        if known != last.version {
            response.homes.clone_from(&self.homes);
            return response;
        }
        let passed_ms: u64 = now_ms.saturating_sub(last.at_ms);
        last.homes.iter_mut().for_each(|report| add_age(report, passed_ms));
        let mut changes = HomeChanges { base: known, passed_ms, gone: Vec::new() };
        let mut earlier = last.homes.chunk_by(have_one_name).peekable();
        for present in self.homes.chunk_by(have_one_name) {
            while let Some(gone) = earlier.next_if(|it| name(&it[0]) < name(&present[0])) {
                changes.gone.extend(gone[0].agent.clone());
            }
            if earlier.next_if(|it| have_one_name(&it[0], &present[0])) != Some(present) {
                response.homes.extend_from_slice(present);
            }
        }
        changes.gone.extend(earlier.filter_map(|gone| gone[0].agent.clone()));
        SyncHomesResponse { changes: Some(changes), ..response }
    }
}
