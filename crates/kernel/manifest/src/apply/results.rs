//! The verdict for each fleet of an apply, and the error that sums the failures up.

use std::collections::BTreeMap;

use fleet_client::is_unanswered;
use fleet_core::{FleetRejection, Rejection};
use fleet_proto::{
    error::from_rejection,
    v1::{FleetResult, fleet_result::Verdict},
};
use tonic::Status;

use crate::{plan::Line, refusal::Refusal};

const OVERTAKEN: &str = "APPLY_OVERTAKEN";

/// Most failures that the error describes.
const DESCRIBED_MAX: usize = 20;

/// The result of `apply`.
#[derive(Default)]
pub struct Applied {
    /// A line for each thing that was done.
    pub lines: Vec<Line>,
    pub(super) fleets: BTreeMap<String, Result<Verdict, Refusal>>,
    /// The ids of the fleets that have got the manifest, by name.
    pub(super) unique_ids: BTreeMap<String, String>,
    /// Says what `--prune` has left, after a line break.
    pub(super) unpruned: String,
}

/// Returns whether a step has failed because somebody else wrote after the comparison.
pub(super) fn is_conflict(failure: &Refusal) -> bool {
    ["AGENT_EXISTS", "FLEET_EXISTS", "ETAG_OUTDATED", OVERTAKEN].contains(&failure.reason.as_str())
}

pub(super) fn is_unfinished(failure: &Refusal) -> bool {
    is_unanswered(&Status::new(failure.code, ""))
}

fn verdict_of(failure: &Refusal) -> Verdict {
    match failure.reason.as_str() {
        OVERTAKEN => Verdict::Overtaken,
        _ if is_unfinished(failure) => Verdict::Unfinished,
        _ => Verdict::Failed,
    }
}

impl Applied {
    pub(super) fn is_empty(&self) -> bool {
        self.fleets.is_empty()
    }

    pub(super) fn note_overtaken(&mut self, fleet: String) {
        let name = fleet.parse().expect("only valid names have claims");
        let status = from_rejection(&Rejection::Fleet(name, FleetRejection::Overtaken));
        self.fleets.insert(fleet, Err(status.into()));
    }

    /// Gives the fleets without a failure of their own the `cause` for which the run has ended.
    pub(super) fn note_end(&mut self, fleets: impl Iterator<Item = String>, cause: &Refusal) {
        for fleet in fleets {
            if !matches!(self.fleets.get(&fleet), Some(Err(own)) if !is_conflict(own)) {
                self.fleets.insert(fleet, Err(cause.clone()));
            }
        }
    }

    /// Returns the result for each fleet.
    pub fn results(&self) -> Vec<FleetResult> {
        let result = |(name, outcome): (&String, &Result<Verdict, Refusal>)| {
            let fleet = format!("fleets/{name}");
            let unique_id = self.unique_ids.get(name).cloned().unwrap_or_default();
            match outcome.clone() {
                Ok(verdict) => {
                    FleetResult { fleet, unique_id, verdict: verdict.into(), ..Default::default() }
                }
                Err(it) => FleetResult {
                    fleet,
                    unique_id,
                    verdict: verdict_of(&it).into(),
                    reason: it.reason,
                    message: it.text,
                    metadata: it.metadata.into_iter().map(|(key, it)| (key.into(), it)).collect(),
                },
            }
        };
        self.fleets.iter().map(result).collect()
    }

    /// Returns all failures as one error, with the code, the reason and the details of the first.
    pub fn failure(&self) -> Option<Refusal> {
        let (names, failures): (Vec<&str>, Vec<&Refusal>) = self
            .fleets
            .iter()
            .filter_map(|(name, it)| Some((name.as_str(), it.as_ref().err()?)))
            .unzip();
        let first = Refusal::clone(failures.first()?);
        let mut texts: Vec<&str> = failures.iter().map(|it| it.text.as_str()).collect();
        texts.dedup();
        let mut text = texts[..texts.len().min(DESCRIBED_MAX)].join("\n") + &self.unpruned;
        if self.fleets.len() > 1 {
            text += &format!("\n{} of {} fleets have failed", names.len(), self.fleets.len());
        }
        Some(
            Refusal { text, ..first }
                .with("fleet", format!("fleets/{}", names[0]))
                .with("failed_fleets", names.join(",")),
        )
    }
}
