//! Stores a new value of a secret.
//!
//! The value arrives encrypted, so that the log and the state never hold it in plain text.
//!
//! The agents of the fleet get the value one after the other, because it may be wrong. Until then
//! each agent keeps the value with which it runs.

use alloc::{collections::BTreeSet, vec::Vec};

use fleet_types::{
    FleetName, Revision, SecretName,
    limits::{FLEET_SECRETS_BYTES_MAX, SECRETS_MAX},
};

use crate::{
    commands::{
        Apply, Context, Outcome,
        change_fleet::{begin, definition, renew_settings},
    },
    model::{ChangeState, Fleet, Secret, SecretValue},
    rejection::Rejection,
    rules::{RULES_OF_AGENT_SECRETS, RULES_OF_SECRET_CHANGES, RULES_OF_SECRETS},
    state::State,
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
}

/// Returns the values of a secret with which agents still run.
fn earlier(state: &State, fleet: &Fleet, known: Option<&Secret>) -> Vec<SecretValue> {
    let nothing =
        SecretValue { version: 0, salt: Vec::new(), sealed: Vec::new(), revision: Revision(0) };
    let mut values = known.map_or_else(Vec::new, |known| known.earlier.clone());
    values.push(known.map_or(nothing, Secret::value));
    let used = state.fleet_agents(&fleet.name).map(|agent| agent.base);
    // An undo goes back to the settings from before an unfinished change.
    let unfinished = fleet.change.as_ref().filter(|it| it.state != ChangeState::Done);
    let back = unfinished.map(|it| it.before.config_revision);
    let used = used.chain([fleet.config_revision]).chain(back);
    let version = |settings| known.map_or(0, |known| known.version_at(settings));
    let used: BTreeSet<u64> = used.map(version).collect();
    values.retain(|value| used.contains(&value.version));
    values
}

impl Apply for SetSecret {
    fn min_rules(&self) -> u32 {
        RULES_OF_SECRETS
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let Context { rules, revision, at } = context;
        let (fleet, name) = (self.fleet.clone(), self.name.clone());
        let version = state.secret(&fleet, &name).map_or(0, |secret| secret.version);
        // The encryption covers the number, so the value was made for exactly this number.
        if self.version != version + 1 {
            return Err(Rejection::SecretChanged { fleet, name });
        }
        if version == 0 && state.secrets().len() >= SECRETS_MAX {
            return Err(Rejection::LimitReached { what: "secrets", limit: SECRETS_MAX });
        }
        let others = state.fleet_secrets(&fleet).filter(|secret| secret.name != name);
        let added = if rules >= RULES_OF_AGENT_SECRETS { TAG_BYTES } else { 0 };
        let values = others.map(|secret| &secret.sealed).chain([&self.sealed]);
        let bytes: usize = values.map(|sealed| sealed.len().saturating_sub(added)).sum();
        if bytes > FLEET_SECRETS_BYTES_MAX {
            let (what, limit) = ("bytes of secrets in a fleet", FLEET_SECRETS_BYTES_MAX);
            return Err(Rejection::LimitReached { what, limit });
        }
        let of = state.fleets().get(&fleet).filter(|of| state.is_secret_named(of, &name)).cloned();
        let of = of.filter(|_| rules >= RULES_OF_SECRET_CHANGES);
        let known = state.secret(&fleet, &name);
        let earlier = of.as_ref().map_or_else(Vec::new, |of| self::earlier(state, of, known));
        let (version, salt, sealed) = (self.version, self.salt.clone(), self.sealed.clone());
        state.put_secret(Secret { fleet, name, version, salt, sealed, set: at, revision, earlier });
        if let Some(mut of) = of {
            let (before, config) = (definition(&of), of.config.clone());
            renew_settings(rules, &mut of, revision, &config);
            begin(rules, state, &mut of, revision, at, 0, before);
            state.put_fleet(of);
        }
        Ok(Outcome::Done(revision))
    }
}
