//! Deletes a secret that no fleet names.

use fleet_types::{FleetName, SecretName};

use crate::{
    commands::{Apply, Context, Outcome, replay::single_change},
    rejection::Rejection,
    state::State,
};

/// Deletes a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteSecret {
    /// Fleet of the secret.
    pub fleet: FleetName,
    /// Name of the secret.
    pub name: SecretName,
}

impl Apply for DeleteSecret {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let (fleet, name) = (self.fleet.clone(), self.name.clone());
        if state.secret(&fleet, &name).is_none() {
            return Err(Rejection::SecretUnknown { fleet, name });
        }
        if state.fleets().get(&fleet).is_some_and(|of| state.is_secret_named(of, &name)) {
            return Err(Rejection::SecretInUse { fleet, name });
        }
        let of = state.fleets().get(&fleet);
        if let Some(of) = of.filter(|_| !single_change::applies(state, &fleet, context)) {
            let mut draft = state.draft(of);
            if draft.is_secret_used(&name) {
                return Err(Rejection::SecretStillHeld { fleet, name });
            }
            draft.set_unused_secret(&name, None);
            let drafted = draft.finish();
            state.store(drafted, context.now());
        }
        state.remove_secret(&fleet, &name);
        Ok(Outcome::Done(context.revision))
    }
}
