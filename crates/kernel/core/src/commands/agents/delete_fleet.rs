//! Deletes a fleet that has no agents.

use alloc::vec::Vec;

use fleet_types::{FleetName, Revision};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Secret, SecretValue},
    rejection::Rejection,
    rules::RULES_OF_LIVES,
    state::State,
};

/// Deletes a fleet without agents, and takes it out of all grants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteFleet {
    /// The fleet.
    pub fleet: FleetName,
}

/// Notes in the secrets which of their values the fleet asked for, so that a value that was taken
/// back does not return with a fleet that adopts the secrets.
fn keep_asked_values(state: &mut State, name: &FleetName, revision: Revision) {
    let Some(fleet) = state.fleets().get(name).filter(|it| it.rollouts.is_some()) else { return };
    let asked = state.settings(fleet, fleet.config_revision);
    let noted = |secret: &Secret| {
        let version = *asked.secret_values.get(&secret.name)?;
        let value = secret.with_version(version).filter(|_| version != secret.latest_version())?;
        let earlier = [SecretValue { revision, ..value.value() }].into();
        Some(Secret { earlier, ..secret.clone() })
    };
    let secrets: Vec<Secret> = state.fleet_secrets(name).filter_map(noted).collect();
    secrets.into_iter().for_each(|secret| state.put_secret(secret));
}

impl Apply for DeleteFleet {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let id = state.require_fleet(&self.fleet)?.unique_id();
        if state.fleet_agents(&self.fleet).next().is_some() {
            return Err(Rejection::FleetNotEmpty(self.fleet.clone()));
        }
        if context.rules >= RULES_OF_LIVES {
            state.note_ending(&self.fleet, 0, context.revision);
        }
        keep_asked_values(state, &self.fleet, context.revision);
        state.remove_fleet(&self.fleet);
        state.remove_bundles(&self.fleet);
        if context.rules >= RULES_OF_LIVES {
            state.end_grants_for(&self.fleet, |_| true);
            let has_remains = state.has_records_of(&self.fleet) || state.is_linked(&self.fleet);
            state.note_remains(&self.fleet, has_remains.then_some(id));
        }
        Ok(Outcome::Done(context.revision))
    }
}
