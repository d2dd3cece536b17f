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
//! # Guarantees
//! - A claim takes effect only if no apply has written the fleet since the comparison.
//! - A write is refused once another manifest has the claim, or the fleet was deleted or purged.
//! - Applies of equal manifests share one claim.

use alloc::{collections::BTreeSet, vec::Vec};

use fleet_types::{FleetName, Revision};

use crate::{
    commands::{Apply, Command, Context, Operation, Outcome},
    model::{Claim, Tenancy},
    rejection::{FleetRejection, Rejection},
    rules::RULES_OF_CLAIMS,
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
}

/// Claims those fleets whose comparisons still hold. The caller reads which ones these are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimFleets {
    /// The fleets of one manifest.
    pub claims: Vec<WantedClaim>,
}

impl State {
    /// Returns the claim on a name.
    pub fn claim(&self, fleet: &FleetName) -> Claim {
        self.tenancy(fleet).map(|it| it.claim).unwrap_or_default()
    }

    fn put_claim(&mut self, fleet: &FleetName, claim: Claim) {
        self.put_tenancy(Tenancy { claim, ..self.tenancy_or_new(fleet) });
    }
}

impl Apply for ClaimFleets {
    fn min_rules(&self) -> u32 {
        RULES_OF_CLAIMS
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let mut groups = self.claims.iter().map(|it| state.claim(&it.fleet).group);
        // The revision would not do, because the commands of one entry share it.
        let group = groups.find(|it| *it != 0).or(self.claims.first().map(|it| it.digest));
        for WantedClaim { fleet, digest, compared_at } in &self.claims {
            let old = state.claim(fleet);
            if old.digest != *digest && old.since.max(old.written) <= *compared_at {
                let group = group.unwrap_or_default();
                state.put_claim(
                    fleet,
                    Claim { digest: *digest, since: context.revision, group, ..old },
                );
            }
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
            state.put_claim(fleet, Claim { written: revision, ..state.claim(fleet) });
        }
    }
}
