//! Keeps the note in HOME that says that an agent rests without a process.
//!
//! The host writes the note after the agent's end, and removes it before any start. So each state
//! of a HOME that has the note is a state at rest, on every node that gets this state.

use std::{io, path::Path};

use fleet_proto::host::Assignment;
use serde::{Deserialize, Serialize};

use crate::node::home_files;

/// Name of the note in HOME.
const NOTE: &str = ".fleet-resting.json";
/// Largest note that is read, in bytes.
const NOTE_BYTES_MAX: usize = 4 << 10;
/// Period within which resting gateways start after a change that may give them jobs, in
/// milliseconds.
const NEW_JOBS_PERIOD_MS: u64 = 3_600_000;
/// Distance between the starts of agents with neighbouring uids, in milliseconds. It is a prime, so
/// that further agents fill the gaps.
const NEW_JOBS_STEP_MS: u64 = 35_999;

/// Returns a checksum of the settings from which a gateway derives jobs.
fn job_settings(assignment: &Assignment) -> u32 {
    let mut sum: crc32fast::Hasher = crc32fast::Hasher::new();
    assignment.file_sets.iter().for_each(|digest| sum.update(digest.as_bytes()));
    if let Some(spec) = &assignment.spec {
        sum.update(spec.config_json.as_bytes());
        if let Some(bot) = &spec.bot {
            sum.update(&bot.forget_after_s.to_le_bytes());
            sum.update(&bot.channels.get("web").map_or(0, |it| it.forget_after_s).to_le_bytes());
        }
    }
    sum.finalize()
}

/// Content of the note.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RestNote {
    /// Uid of the agent, because a new agent may inherit the HOME of an earlier one.
    uid: u32,
    /// The values of the assignment with which the agent counts as ready.
    definition: u64,
    restarts: u64,
    /// Time of the agent's next job, in milliseconds since 1970.
    pub(super) next_job_ms: Option<u64>,
    /// Checksum of the settings for which that time holds.
    job_settings: u32,
}

impl RestNote {
    pub(super) fn new(assignment: &Assignment, next_job_ms: Option<u64>) -> Self {
        let Assignment { uid, definition, restarts, .. } = *assignment;
        Self { uid, definition, restarts, next_job_ms, job_settings: job_settings(assignment) }
    }

    /// Returns the note of a gateway that gets an assignment without a start.
    ///
    /// Only a running gateway can name the jobs of new settings, so such settings plan a start.
    pub(super) fn after_change(&self, assignment: &Assignment, now_ms: u64) -> Self {
        let mut latest: Self = Self::new(assignment, self.next_job_ms);
        if latest.job_settings != self.job_settings {
            let start_ms: u64 =
                now_ms + u64::from(self.uid) * NEW_JOBS_STEP_MS % NEW_JOBS_PERIOD_MS;
            latest.next_job_ms = Some(self.next_job_ms.map_or(start_ms, |it| it.min(start_ms)));
        }
        latest
    }

    /// Returns whether the agent counts as ready with an assignment, although it does not start.
    pub(super) fn covers(&self, assignment: &Assignment) -> bool {
        let is_proven: bool = if self.definition == assignment.definition {
            self.restarts == assignment.restarts
        } else {
            assignment.may_stay_resting
        };
        self.uid == assignment.uid && is_proven
    }

    /// Reads the note; none if it is missing or unusable. This blocks.
    pub(super) fn read(home: &Path, uid: u32) -> Option<Self> {
        serde_json::from_slice(&home_files::read_record(home, uid, NOTE, NOTE_BYTES_MAX)?).ok()
    }

    /// Writes the note. This blocks.
    pub(super) fn write(&self, home: &Path) -> io::Result<()> {
        home_files::write_record(home, self.uid, NOTE, &serde_json::to_vec(self)?)
    }

    /// Removes the note, so that it stays away after a power cut. This blocks.
    pub(super) fn remove(home: &Path, uid: u32) -> io::Result<()> {
        home_files::remove_record(home, uid, NOTE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str =
        r#"{"uid":7,"definition":3,"restarts":1,"next_job_ms":1800000000000,"job_settings":0}"#;

    #[test]
    fn a_stored_note_keeps_its_format() {
        let read: RestNote = serde_json::from_str(STORED).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), STORED);
    }

    #[test]
    fn only_settings_that_may_bring_jobs_plan_a_start() {
        let with = |config: &str, description: &str| {
            let (config_json, description) = (config.into(), description.into());
            let spec =
                fleet_proto::v1::AgentSpec { config_json, description, ..Default::default() };
            Assignment { uid: 7, spec: Some(spec), ..Assignment::default() }
        };
        let note = RestNote::new(&with("{}", ""), None);
        assert_eq!(note.job_settings, 0xa3a6_bf43, "the checksum is stored");
        assert_eq!(note.after_change(&with("{}", "other"), 5).next_job_ms, None);
        let changed = with(r#"{"heartbeat": true}"#, "");
        let planned = note.after_change(&changed, 5);
        assert_eq!(planned.next_job_ms, Some(5 + 7 * NEW_JOBS_STEP_MS));
        assert_eq!(planned.after_change(&changed, 9), planned);
        let sooner = RestNote { next_job_ms: Some(6), ..note };
        assert_eq!(sooner.after_change(&changed, 5).next_job_ms, Some(6));
    }

    #[test]
    fn only_a_restart_a_trial_or_another_agent_needs_a_start() {
        let note: RestNote = serde_json::from_str(STORED).unwrap();
        for (uid, definition, restarts, may_stay_resting, is_covered) in [
            (7, 3, 1, false, true),
            (7, 3, 2, true, false),
            (7, 4, 2, true, true),
            (7, 4, 1, false, false),
            (8, 3, 1, true, false),
        ] {
            let moved = Assignment { generation: 9, ..Assignment::default() };
            let assignment = Assignment { uid, definition, restarts, may_stay_resting, ..moved };
            assert_eq!(note.covers(&assignment), is_covered, "{assignment:?}");
        }
    }
}
