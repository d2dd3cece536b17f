//! Deletes a fleet that has no agents.

use fleet_types::FleetName;

use crate::{
    commands::{Apply, Context, Outcome},
    rejection::Rejection,
    rules::RULES_OF_FIRST_RELEASE,
    state::State,
};

/// Deletes a fleet without agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteFleet {
    /// The fleet.
    pub fleet: FleetName,
}

impl Apply for DeleteFleet {
    fn min_rules(&self) -> u32 {
        RULES_OF_FIRST_RELEASE
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if !state.fleets().contains_key(&self.fleet) {
            return Err(Rejection::FleetUnknown(self.fleet.clone()));
        }
        if state.fleet_agents(&self.fleet).next().is_some() {
            return Err(Rejection::FleetNotEmpty(self.fleet.clone()));
        }
        state.remove_fleet(&self.fleet);
        state.remove_bundles(&self.fleet);
        Ok(Outcome::Done(context.revision))
    }
}
