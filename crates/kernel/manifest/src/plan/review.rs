//! Binds an apply to the plan that somebody has reviewed.
//!
//! A reviewed plan is a set of digests: of the manifest, of each fleet's claim, and of each step
//! with the version of its subject. An apply may take only steps of that set. So the repeat of an
//! interrupted apply passes, which one digest of the whole plan would not allow.

use std::{collections::BTreeSet, fmt, str::FromStr};

use fleet_proto::v1::manifest_step::Kind;
use tonic::Code;

use super::{
    Line, Options, Rehearsal,
    claims::{Claims, Digests, digest},
    diff::Compared,
};
use crate::refusal::Refusal;

const BEGINNING: &str = "fleet-cluster-plan-1";

/// The steps that an apply may take.
#[derive(Clone)]
pub struct ReviewedPlan(BTreeSet<u64>);

fn of_manifest(digests: &Digests, options: Options) -> u64 {
    let Options { prune, retry, .. } = options;
    let chosen = [prune.map_or(0, |count| count as u64 + 1), retry.into()];
    digest(digests.by_fleet.values().chain(&chosen).map(|it| it.to_be_bytes()))
}

fn of_claim(fleet: &str, since_revision: u64) -> u64 {
    digest([fleet, &since_revision.to_string()])
}

/// Returns the steps that write something, each with its digest.
fn steps(fleet: &Compared, is_pruned: bool) -> impl Iterator<Item = (Line, u64)> {
    let line = |kind, name| Line::new(kind, name, String::new());
    let new_fleet = (!fleet.exists).then(|| line(Kind::CreateFleet, fleet.name.clone()));
    let new_agents = fleet
        .missing
        .iter()
        .map(move |(id, _)| line(Kind::CreateAgent, format!("{}/{id}", fleet.name)));
    let all = new_agents
        .chain(new_fleet)
        .chain(fleet.updates())
        .chain(fleet.schedules.lines())
        .chain(fleet.unstated(is_pruned, 0));
    all.filter(Line::is_write).map(|line| {
        let (uid, etag) = fleet.versions.get(&line.name).cloned().unwrap_or_default();
        let version = match line.kind {
            Kind::UpdateFleet => fleet.fleet.etag.clone(),
            Kind::UpdateAgent => format!("{uid} {etag}"),
            Kind::DeleteAgent => uid.to_string(),
            _ => String::new(),
        };
        let mark = digest([line.kind.as_str_name(), &line.name, &version]);
        (line, mark)
    })
}

impl ReviewedPlan {
    pub(super) fn of(rehearsal: &Rehearsal, digests: &Digests, claims: &Claims) -> Self {
        let is_pruned = rehearsal.options.prune.is_some();
        let of_steps = rehearsal.compared.iter().flat_map(|it| steps(it, is_pruned)).map(|it| it.1);
        let of_claims = claims.by_fleet.iter().map(|(name, it)| of_claim(name, it.since_revision));
        Self(of_steps.chain(of_claims).chain([of_manifest(digests, rehearsal.options)]).collect())
    }

    /// Fails unless the plan covers all that the apply would do.
    pub(crate) fn check(
        &self,
        rehearsal: &Rehearsal,
        digests: &Digests,
        claims: &Claims,
    ) -> Result<(), Refusal> {
        let is_pruned = rehearsal.options.prune.is_some();
        let mut taken = claims
            .by_fleet
            .iter()
            .filter(|(name, it)| !it.held && !self.0.contains(&of_claim(name, it.since_revision)));
        let mut needed = rehearsal.compared.iter().flat_map(|it| steps(it, is_pruned));
        let why = if !self.0.contains(&of_manifest(digests, rehearsal.options)) {
            "it is for another manifest, or for other values of --prune, --reset or --retry".into()
        } else if let Some((fleet, _)) = taken.next() {
            format!("fleet {fleet} has got another manifest since, or was deleted")
        } else if let Some((line, _)) = needed.find(|(_, mark)| !self.0.contains(mark)) {
            format!("the step \"{} {}\" is new, or its subject has changed", line.what(), line.name)
        } else {
            return Ok(());
        };
        let text = format!("the reviewed plan does not hold: {why}; plan again [PLAN_OUTDATED]");
        Err(Refusal::new(Code::FailedPrecondition, "PLAN_OUTDATED", text))
    }
}

impl fmt::Display for ReviewedPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The count shows whether the text is complete.
        writeln!(f, "{BEGINNING} {}", self.0.len())?;
        self.0.iter().try_for_each(|mark| writeln!(f, "{mark:016x}"))
    }
}

impl FromStr for ReviewedPlan {
    type Err = Refusal;

    fn from_str(text: &str) -> Result<Self, Refusal> {
        let read = |rest: &str| {
            let mut words = rest.split_whitespace();
            let count: usize = words.next()?.parse().ok()?;
            let marks: BTreeSet<u64> = words
                .filter(|it| it.len() == 16)
                .filter_map(|it| u64::from_str_radix(it, 16).ok())
                .collect();
            (marks.len() == count).then_some(marks)
        };
        text.trim_start().strip_prefix(BEGINNING).and_then(read).map(Self).ok_or_else(|| {
            let why =
                "the reviewed plan is damaged: make it again with `plan --save` or PlanManifest";
            Refusal::invalid(why.into()).with("field", "reviewed_plan".into())
        })
    }
}
