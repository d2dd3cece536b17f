//! Reserves the bounds of a fleet, and its routes, keys, prices and budgets, for admins and for
//! provisioners, whose limits `provisioning.rs` checks.
//!
//! The gate checks a caller's role by the method. The checks here depend on the state, so they run
//! in the order of the log, where no other command can come between a check and its effect.

use alloc::{format, string::String};

use fleet_types::{FleetName, SecretName};

use super::provisioning::Provisioner;
use crate::{
    commands::{ChangeStep, CreateFleet, Operation},
    model::{FleetSpec, Models, Parts, UniqueId, secret_value_part},
    rejection::{FleetRejection, Rejection},
    state::State,
};

fn refuse(fleet: &FleetName, action: impl Into<String>) -> Result<(), Rejection> {
    Err(FleetRejection::NeedsAdmin(action.into()).of(fleet))
}

pub(in crate::commands) fn is_bounded(state: &State, fleet: &FleetName) -> bool {
    state.tenancy(fleet).is_some_and(|it| it.is_bounded)
}

/// A plain route sends any request from the daemon, which reaches the listeners of all fleets.
pub(super) fn check_plain_routes(
    fleet: &FleetName,
    old: &Models,
    new: &Models,
) -> Result<(), Rejection> {
    match new.plain_routes().find(|(name, route)| old.routes.get(*name) != Some(*route)) {
        Some((name, _)) => Err(FleetRejection::PlainRoute(name.as_str().into()).of(fleet)),
        None => Ok(()),
    }
}

fn check_create(state: &State, op: &CreateFleet) -> Result<(), Rejection> {
    check_plain_routes(&op.fleet, &Models::default(), &op.models)?;
    if op.models.bounds.is_some() {
        return refuse(&op.fleet, "state `bounds`");
    }
    if is_bounded(state, &op.fleet) && !state.fleets().contains_key(&op.fleet) {
        return refuse(&op.fleet, "create the deleted fleet again");
    }
    Ok(())
}

fn check_models(fleet: &FleetName, old: &Models, new: &Models) -> Result<(), Rejection> {
    check_plain_routes(fleet, old, new)?;
    if old.bounds.is_none() && new.bounds.is_none() {
        return Ok(());
    }
    // Name the fields that deployers keep, so that any later field is reserved.
    let new: Models = Models {
        callers: old.callers.clone(),
        defaults: old.defaults.clone(),
        repeats_chats: old.repeats_chats,
        trials_ignore_chats: old.trials_ignore_chats,
        ..new.clone()
    };
    let spec = |models: Models| FleetSpec { models, ..FleetSpec::default() };
    match spec(old.clone()).differing(&spec(new)).first() {
        Some(part) => refuse(fleet, format!("change `{}`", part.trim_start_matches("fleet."))),
        None => Ok(()),
    }
}

/// Checks whether a caller who is no admin may set or delete a secret.
///
/// # Errors
/// Returns the [`Rejection`] for the key of a route in a fleet with bounds.
pub fn check_secret_authority(
    state: &State,
    fleet: &FleetName,
    name: &SecretName,
) -> Result<(), Rejection> {
    if state.tenancy(fleet).is_some_and(|it| it.keys.contains(name)) {
        return refuse(fleet, format!("change the secret {name}, which is the key of a route"));
    }
    Ok(())
}

/// Checks whether a caller who is no admin may carry out an operation. `first_id` is the first id
/// that the command states, which for a provisioner is that of its grant.
///
/// # Errors
/// Returns the [`Rejection`] that names the setting or the action that needs an admin.
pub fn check_authority(
    state: &State,
    operation: &Operation,
    first_id: Option<&UniqueId>,
) -> Result<(), Rejection> {
    if let Some(provisioner) = first_id.and_then(|id| Provisioner::with_id(state, id)) {
        return provisioner.check(operation);
    }
    match operation {
        Operation::CreateFleet(op) => check_create(state, op),
        Operation::CreateAll(op) => op.fleets.iter().try_for_each(|it| check_create(state, it)),
        Operation::ChangeFleet(op) if !op.agents_only => {
            check_models(&op.fleet, &state.require_fleet(&op.fleet)?.models, &op.models)
        }
        Operation::SteerChange(op) if op.step == ChangeStep::Undo => {
            let Some(tenancy) = state.tenancy(&op.fleet) else { return Ok(()) };
            let old: FleetSpec = state.fleet_spec(state.require_fleet(&op.fleet)?);
            let new: FleetSpec = op.rehearse_undo(state)?.draft.asked();
            check_models(&op.fleet, &old.models, &new.models)?;
            let changed = |key: &&SecretName| old.differing(&new).contains(&secret_value_part(key));
            let mut keys = tenancy.keys.iter().filter(changed);
            keys.try_for_each(|key| check_secret_authority(state, &op.fleet, key))
        }
        Operation::SetSecret(op) => check_secret_authority(state, &op.fleet, &op.name),
        Operation::DeleteSecret(op) => check_secret_authority(state, &op.fleet, &op.name),
        Operation::DeleteFleet(op) if is_bounded(state, &op.fleet) => {
            refuse(&op.fleet, "delete the fleet")
        }
        Operation::PurgeFleet(op) if is_bounded(state, &op.fleet) => {
            refuse(&op.fleet, "purge the fleet")
        }
        _ => Ok(()),
    }
}
