//! Gives the applies of a fleet an order.
//!
//! # Problem
//! An apply compares, writes, waits, and writes again. If another apply comes between, the second
//! write follows an outdated comparison, and may delete the other apply's agents.
//!
//! # Choice
//! An apply claims its fleets after the comparison, and each write states the revision at which
//! the apply held these claims. A lock would need a timeout, and would keep a correction waiting.
//!
//! Only one manifest has the claim at a time, because each write carries all settings of the fleet.
//! But the claim remembers the parts that the manifests state. So an apply that has lost the claim
//! can tell whether the other one contradicts it. If not, the apply compares and claims again.
//!
//! # Guarantees
//! - A claim takes effect only if no apply has written the fleet since the comparison.
//! - A write is refused once another manifest has the claim, or the fleet was deleted or purged.
//! - Applies of equal manifests share one claim.
//! - A claim without parts, as for a prune, contradicts every other manifest.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use fleet_types::{FleetName, Revision, limits::CLAIM_PARTS_MAX};

use crate::{
    commands::{Apply, Command, Context, Operation, Outcome},
    model::{Claim, ClaimedPart, Tenancy},
    rejection::{FleetRejection, Rejection},
    state::State,
};

/// The wish of a manifest for one fleet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedClaim {
    /// The fleet, which need not exist.
    pub fleet: FleetName,
    /// Digest of the fleet's part of the manifest.
    pub digest: u64,
    /// The revision before the comparison.
    pub compared_at: Revision,
    /// Digests of the stated values, by the digests of their names. Empty for the whole fleet.
    pub parts: BTreeMap<u64, u64>,
}

impl Claim {
    /// Returns whether `wanted` would leave this claim as it is, however fresh its comparison.
    pub fn satisfies(&self, wanted: &WantedClaim) -> bool {
        self.digest == wanted.digest && self.parts.is_empty() == wanted.parts.is_empty()
    }

    /// Returns the revision at which one of the wanted parts last got another value.
    pub fn parts_since(&self, wanted: &WantedClaim) -> Revision {
        self.latest(wanted, |part, _| Some(part.since))
    }

    /// Returns the revision of the latest claim or deletion that contradicts the wanted parts.
    pub fn rival_since(&self, wanted: &WantedClaim) -> Revision {
        self.latest(wanted, |part, value| (part.value != value).then_some(part.stated))
    }

    fn latest(
        &self,
        wanted: &WantedClaim,
        revision_of: fn(&ClaimedPart, u64) -> Option<Revision>,
    ) -> Revision {
        if self.parts.is_empty() || wanted.parts.is_empty() {
            return self.since;
        }
        let since = |(subject, value): (&u64, &u64)| match self.parts.get(subject) {
            Some(part) => revision_of(part, *value),
            None => Some(self.whole_since),
        };
        wanted.parts.iter().filter_map(since).max().unwrap_or_default()
    }

    /// Returns the claim after it has passed to `wanted`.
    fn passed_to(&self, wanted: &WantedClaim, group: u64, since: Revision) -> Self {
        let mut new =
            Self { digest: wanted.digest, since, written: self.written, group, ..Self::default() };
        if wanted.parts.is_empty() {
            return new;
        }
        new.parts.clone_from(&self.parts);
        new.whole_since = if self.parts.is_empty() { self.since } else { self.whole_since };
        for (&subject, &value) in &wanted.parts {
            let same = self.parts.get(&subject).filter(|it| it.value == value);
            let part =
                ClaimedPart { value, since: same.map_or(since, |it| it.since), stated: since };
            new.parts.insert(subject, part);
        }
        if new.parts.len() > CLAIM_PARTS_MAX {
            // A forgotten part may have had any value, so it must count as claimed just now.
            new.parts.retain(|subject, _| wanted.parts.contains_key(subject));
            new.whole_since = since;
        }
        new
    }
}

/// Claims those fleets whose comparisons still hold. The caller reads which ones these are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimFleets {
    /// The fleets of one manifest.
    pub claims: Vec<WantedClaim>,
}

impl State {
    /// Returns the claim on a name.
    pub fn claim(&self, fleet: &FleetName) -> &Claim {
        static NONE: Claim = Claim {
            digest: 0,
            since: Revision(0),
            written: Revision(0),
            group: 0,
            parts: BTreeMap::new(),
            whole_since: Revision(0),
        };
        self.tenancy(fleet).map_or(&NONE, |it| &it.claim)
    }

    fn put_claim(&mut self, fleet: &FleetName, claim: Claim) {
        self.put_tenancy(Tenancy { claim, ..self.tenancy_or_new(fleet) });
    }
}

impl Apply for ClaimFleets {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let mut groups = self.claims.iter().map(|it| state.claim(&it.fleet).group);
        // The revision would not do, because the commands of one entry share it.
        let group = groups.find(|it| *it != 0).or(self.claims.first().map(|it| it.digest));
        for wanted in &self.claims {
            let old = state.claim(&wanted.fleet);
            let new = if old.satisfies(wanted) {
                continue;
            } else if old.digest == wanted.digest {
                // The same manifest comes with or without a prune, and keeps its right.
                old.passed_to(wanted, old.group, old.since)
            } else if old.since.max(old.written) <= wanted.compared_at {
                old.passed_to(wanted, group.unwrap_or_default(), context.revision)
            } else {
                continue;
            };
            state.put_claim(&wanted.fleet, new);
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// Returns the fleets that an operation writes, if the operation can be a step of an apply.
fn written_fleets(operation: &Operation) -> BTreeSet<&FleetName> {
    match operation {
        Operation::CreateAll(op) => {
            let new = op.fleets.iter().map(|it| &it.fleet);
            new.chain(op.agents.iter().map(|(fleet, _)| fleet)).collect()
        }
        Operation::DeleteAgents(op) => op.agents.iter().map(|it| &it.fleet).collect(),
        Operation::ChangeFleet(op) => [&op.fleet].into(),
        Operation::SteerChange(op) => [&op.fleet].into(),
        Operation::SetAgentDesired(op) => [&op.agent.fleet].into(),
        Operation::RestartAgent(op) => [&op.agent.fleet].into(),
        Operation::SetSchedule(op) => [&op.terms.recipient.fleet].into(),
        Operation::PauseSchedule(op) => [&op.schedule.0].into(),
        Operation::DeleteSchedule(op) => [&op.schedule.0].into(),
        _ => BTreeSet::new(),
    }
}

/// Refuses the write of an apply that has lost a claim.
pub(in crate::commands) fn check(state: &State, command: &Command) -> Result<(), Rejection> {
    let Some(planned_at) = command.planned_at else { return Ok(()) };
    let mut fleets = written_fleets(&command.operation).into_iter();
    match fleets.find(|fleet| state.claim(fleet).since > planned_at) {
        Some(fleet) => Err(FleetRejection::Overtaken.of(fleet)),
        None => Ok(()),
    }
}

/// Brings the claims in step with a command that has taken effect.
pub(in crate::commands) fn note(state: &mut State, command: &Command, revision: Revision) {
    let is_claimed = |fleet: &&FleetName| state.claim(fleet).digest != 0;
    let ended: Vec<&FleetName> = match &command.operation {
        Operation::DeleteFleet(op) => [&op.fleet].into(),
        Operation::PurgeFleet(op) => [&op.fleet].into(),
        Operation::CreateFleet(op) => [&op.fleet].into_iter().filter(is_claimed).collect(),
        Operation::CreateAll(op) if command.planned_at.is_none() => {
            op.fleets.iter().map(|it| &it.fleet).filter(is_claimed).collect()
        }
        _ => Vec::new(),
    };
    for fleet in ended {
        state.put_claim(fleet, Claim { since: revision, ..Claim::default() });
    }
    if command.planned_at.is_some() {
        for fleet in written_fleets(&command.operation) {
            state.put_claim(fleet, Claim { written: revision, ..state.claim(fleet).clone() });
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::Timestamp;

    use super::*;

    fn wanted(digest: u64, parts: impl IntoIterator<Item = (u64, u64)>) -> WantedClaim {
        let fleet = "f".parse().unwrap();
        WantedClaim { fleet, digest, compared_at: Revision(99), parts: parts.into_iter().collect() }
    }

    /// Lets the manifests claim at the revisions 1, 2 and so on. Returns the revision of the rival
    /// of the first manifest, and the revision of its parts.
    fn fate_of_first(manifests: &[&WantedClaim]) -> [u64; 2] {
        let mut state = State::default();
        for (revision, wanted) in (1..).map(Revision).zip(manifests) {
            let context = Context { rules: crate::RULES, revision, at: Timestamp(0) };
            let command = ClaimFleets { claims: [WantedClaim::clone(wanted)].into() };
            command.apply(&mut state, context).unwrap();
        }
        let claim = state.claim(&manifests[0].fleet);
        assert!(claim.parts.len() <= CLAIM_PARTS_MAX);
        [claim.rival_since(manifests[0]).0, claim.parts_since(manifests[0]).0]
    }

    #[test]
    fn only_another_value_or_a_whole_claim_contradicts_a_manifest() {
        let first = wanted(1, [(1, 1), (2, 1)]);
        let beside = wanted(2, [(1, 1), (3, 1)]);
        let other_value = wanted(3, [(2, 2)]);
        let pruning = wanted(2, []);
        let large = wanted(4, (10..).take(CLAIM_PARTS_MAX).map(|subject| (subject, 1)));
        assert_eq!(fate_of_first(&[&first, &beside]), [0, 1]);
        assert_eq!(fate_of_first(&[&first, &other_value, &beside]), [2, 2]);
        assert_eq!(fate_of_first(&[&first, &other_value, &first]), [0, 3]);
        assert_eq!(fate_of_first(&[&first, &pruning, &other_value]), [3, 3]);
        assert_eq!(fate_of_first(&[&first, &pruning, &wanted(5, [(9, 1)])]), [2, 2]);
        assert_eq!(fate_of_first(&[&first, &beside, &pruning]), [2, 2]);
        assert_eq!(fate_of_first(&[&pruning, &first]), [2, 2]);
        assert_eq!(fate_of_first(&[&first, &wanted(1, []), &first, &beside]), [0, 1]);
        assert_eq!(fate_of_first(&[&first, &large]), [2, 2]);
        // A manifest that states a value again contradicts as much as the one that brought it.
        let restating = wanted(5, [(2, 2), (3, 1)]);
        assert_eq!(fate_of_first(&[&first, &other_value, &restating]), [3, 2]);
    }
}
