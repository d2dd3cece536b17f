//! Stores a new value of a secret.
//!
//! The value arrives encrypted, so that the log and the state never hold it in plain text.
//!
//! The agents of the fleet get the value one after the other, because it may be wrong. Until then
//! each agent keeps the value with which it runs.

use alloc::{collections::BTreeSet, vec::Vec};

use fleet_types::{FleetName, SecretName, limits::FLEET_SECRETS_BYTES_MAX};

use crate::{
    commands::{
        Apply, Context, Outcome, hosting::shares, replay::single_change, rollouts::edit::Edit,
    },
    model::Secret,
    rejection::Rejection,
    rules::{RULES_OF_AGENT_SECRETS, RULES_OF_LIVES},
    state::{State, fleet_draft::FleetDraft},
};

/// Number of bytes that the encryption adds to a value.
const TAG_BYTES: usize = 16;

/// Stores a new value of a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetSecret {
    /// Fleet of the secret. The fleet need not exist.
    pub fleet: FleetName,
    /// Name of the secret.
    pub name: SecretName,
    /// Number of the value: 1 more than that of the present value.
    pub version: u64,
    /// Random bytes from which the key of the value is derived.
    pub salt: Vec<u8>,
    /// The encrypted value.
    pub sealed: Vec<u8>,
    /// True if the secret goes back to the stored value with the number `version`. The command has
    /// no value of its own then. Agents that still run with that value need no restart.
    pub is_stored: bool,
    /// Time for which an agent must stay ready, in milliseconds; 0 for the leader's timer.
    pub trial_ms: u32,
    /// Largest number of agents that may be down at the same time; 0 for a tenth of the fleet.
    pub at_once: u16,
}

impl SetSecret {
    pub(in crate::commands) fn check(&self, state: &State, rules: u32) -> Result<(), Rejection> {
        if self.is_stored {
            let known = state.secret(&self.fleet, &self.name);
            let (fleet, name) = (self.fleet.clone(), self.name.clone());
            let stored = known.and_then(|known| known.with_version(self.version));
            return stored.map(drop).ok_or(Rejection::SecretChanged { fleet, name });
        }
        let (fleet, name) = (self.fleet.clone(), self.name.clone());
        let version = state.secret(&fleet, &name).map_or(0, |secret| secret.version);
        // The encryption covers the number, so the value was made for exactly this number.
        if self.version != version + 1 {
            return Err(Rejection::SecretChanged { fleet, name });
        }
        if version == 0 {
            let own = || state.fleet_secrets(&fleet).count() + 1;
            shares::SECRETS.check(state, rules, &fleet, state.secrets().len() + 1, own)?;
        }
        let others = state.fleet_secrets(&fleet).filter(|secret| secret.name != name);
        let added = if rules >= RULES_OF_AGENT_SECRETS { TAG_BYTES } else { 0 };
        let values = others.map(|secret| &secret.sealed).chain([&self.sealed]);
        let bytes: usize = values.map(|sealed| sealed.len().saturating_sub(added)).sum();
        if bytes > FLEET_SECRETS_BYTES_MAX {
            let (what, limit) = ("bytes of secrets in a fleet", FLEET_SECRETS_BYTES_MAX);
            return Err(Rejection::LimitReached { what, limit });
        }
        Ok(())
    }

    /// Returns the secret with its new value, and with the earlier values that `draft` still needs.
    pub(in crate::commands) fn secret(
        &self,
        state: &State,
        draft: Option<&FleetDraft<'_>>,
        context: Context,
    ) -> Secret {
        let settings = draft.iter().flat_map(|draft| draft.rollouts.settings.values());
        let used: BTreeSet<&u64> =
            settings.filter_map(|it| it.secret_values.get(&self.name)).collect();
        let known = state.secret(&self.fleet, &self.name).into_iter();
        let values = known.flat_map(|it| it.earlier.iter().cloned().chain([it.value()]));
        Secret {
            fleet: self.fleet.clone(),
            name: self.name.clone(),
            version: self.version,
            salt: self.salt.clone(),
            sealed: self.sealed.clone(),
            set: context.at,
            revision: context.revision,
            earlier: values.filter(|value| used.contains(&value.version)).collect(),
        }
    }
}

impl Apply for SetSecret {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        self.check(state, context.rules)?;
        if single_change::applies(state, &self.fleet, context) {
            return Ok(single_change::set_secret(self, state, context));
        }
        if context.rules >= RULES_OF_LIVES {
            state.note_prepared(&self.fleet);
        }
        let mut draft = state.fleets().get(&self.fleet).map(|fleet| state.draft(fleet));
        match &mut draft {
            Some(draft) if draft.is_secret_used(&self.name) => {
                let mut fleet = draft.asked();
                fleet.settings.secret_values.insert(self.name.clone(), self.version);
                let Self { trial_ms, at_once, .. } = *self;
                let edit = Edit { fleet: Some(fleet), trial_ms, at_once, ..Edit::default() };
                draft.edit(&edit, context.now())?;
            }
            Some(draft) => draft.set_unused_secret(&self.name, Some(self.version)),
            None => {}
        }
        let secret = (!self.is_stored).then(|| self.secret(state, draft.as_ref(), context));
        if let Some(drafted) = draft.map(FleetDraft::finish) {
            state.store(drafted, context.now());
        }
        if let Some(secret) = secret {
            state.put_secret(secret);
        }
        Ok(Outcome::Done(context.revision))
    }
}
