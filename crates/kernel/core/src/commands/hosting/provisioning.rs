//! Holds a provisioner to the limits of its grant.
//!
//! # Problem
//! A back end must set the bounds, routes and keys that are otherwise reserved for admins. With an
//! admin's token, a break-in at the back end would reach all fleets and nodes.
//!
//! # Choice
//! The gate keeps a provisioner to the fleets with its prefix. Each of its commands states the id
//! of its grant first, so the state finds the limits, and checks them in the order of the log.
//!
//! # Guarantees
//! - A provisioner adds no fleet beyond its number, and no agent to a fleet without bounds.
//! - It widens no bound beyond its own, and points no route at an address that its grant lacks.
//! - It grants only the roles owner and caller, for its own fleets, and no right that it lacks.
//! - No command of a provisioner takes effect after the revocation of its grant.

use alloc::{format, string::String};

use fleet_types::{FleetName, limits::PROVISIONED_GRANTS_MAX};

use super::{authority::check_plain_routes, bounds::check_hosts};
use crate::{
    commands::{ChangeStep, CreateFleet, Operation},
    model::{Bounds, Grant, Models, Named, Provider, Provisioning, UniqueId},
    rejection::{FleetRejection, Rejection},
    state::State,
};

/// Returns each key of the bounds, and whether `bounds` allows more there than `most`.
fn wider_keys(bounds: &Bounds, most: &Bounds) -> [(&'static str, bool); 10] {
    let exceeds = |amount: u64, most: u64| most > 0 && (amount == 0 || amount > most);
    let of_hosts = check_hosts(most, bounds.allowed_hosts.as_ref(), |has, _| has);
    [
        ("agents", exceeds(bounds.agents.into(), most.agents.into())),
        ("memory_bytes", exceeds(bounds.memory_bytes, most.memory_bytes)),
        ("cpu_millis", exceeds(bounds.cpu_millis, most.cpu_millis)),
        ("disk_bytes", exceeds(bounds.disk_bytes, most.disk_bytes)),
        ("waiting_tasks", exceeds(bounds.waiting_tasks.into(), most.waiting_tasks.into())),
        ("priority", bounds.priority > most.priority),
        ("shares", bounds.shares > most.shares.max(1)),
        ("network", bounds.network.is_wider_than(most.network)),
        ("allowed_hosts", of_hosts.is_err()),
        ("host_names", bounds.host_names.iter().any(|it| !most.allows_host_name(it))),
    ]
}

fn refuse(fleet: &FleetName, action: String) -> Result<(), Rejection> {
    Err(FleetRejection::BeyondGrant(action).of(fleet))
}

fn refuse_unbounded(fleet: &FleetName) -> Result<(), Rejection> {
    refuse(fleet, format!("define fleet {fleet} without `bounds`"))
}

/// The grant behind a command, and the state before the command.
pub(super) struct Provisioner<'a> {
    state: &'a State,
    grant: &'a Grant,
    limits: &'a Provisioning,
}

impl<'a> Provisioner<'a> {
    /// Returns the provisioner whose grant has this id; none for any other id.
    pub(super) fn with_id(state: &'a State, id: &UniqueId) -> Option<Self> {
        let Named::Grant(name) = &id.name else { return None };
        let grant: &Grant = state.grants().get(name)?;
        Some(Self { state, grant, limits: grant.provisioning.as_deref()? })
    }

    /// Checks new settings of a fleet. Wider bounds and other routes of an admin may stay.
    fn check_models(&self, fleet: &FleetName, old: &Models, new: &Models) -> Result<(), Rejection> {
        check_plain_routes(fleet, old, new)?;
        let Some(bounds) = &new.bounds else { return refuse_unbounded(fleet) };
        let most: &Bounds = &self.limits.bounds;
        let than_present = wider_keys(bounds, old.bounds.as_ref().unwrap_or(most));
        let mut keys = wider_keys(bounds, most).into_iter().zip(than_present);
        if let Some(((key, _), _)) = keys.find(|(of_grant, present)| of_grant.1 && present.1) {
            return refuse(fleet, format!("give fleet {fleet} so wide a value of `bounds.{key}`"));
        }
        for (name, route) in new.routes.iter().filter(|it| old.routes.get(it.0) != Some(it.1)) {
            let url = if let Provider::Url(url) = &route.provider { url.as_str() } else { "" };
            let is_allowed = |url: &str| {
                let mut allowed = self.limits.provider_urls.iter();
                url.is_empty()
                    || allowed.any(|it| it.trim_end_matches('/') == url.trim_end_matches('/'))
            };
            if !is_allowed(url) || !is_allowed(&route.options.proxy) {
                return refuse(fleet, format!("use the address in route {name} of fleet {fleet}"));
            }
        }
        Ok(())
    }

    fn check_new_fleets(&self, new: &[CreateFleet]) -> Result<(), Rejection> {
        let Provisioning { prefix, fleets: most, .. } = self.limits;
        let Some(first) = new.first() else { return Ok(()) };
        new.iter()
            .try_for_each(|it| self.check_models(&it.fleet, &Models::default(), &it.models))?;
        let present = self.state.fleets().keys().filter(|it| prefix.covers(it.as_str())).count();
        // A name that is taken has a refusal of its own.
        let added = new.iter().filter(|it| !self.state.fleets().contains_key(&it.fleet)).count();
        if added > 0 && present + added > *most as usize {
            return refuse(&first.fleet, format!("have more than {most} fleets"));
        }
        Ok(())
    }

    /// Refuses to define agents in a fleet that an admin has left without bounds.
    fn check_bounded(&self, fleet: &FleetName) -> Result<(), Rejection> {
        match self.state.fleets().get(fleet) {
            Some(it) if it.bounds().is_none() => refuse_unbounded(fleet),
            _ => Ok(()),
        }
    }

    fn check_managed(&self, grant: &Grant) -> Result<(), Rejection> {
        if self.limits.manages(grant) {
            return Ok(());
        }
        let prefix = &self.limits.prefix;
        let action: String = format!(
            "manage the grant {}, but only owners and callers without a login, whose names and \
             fleets begin with {prefix}",
            grant.name
        );
        refuse(prefix.account(), action)
    }

    fn check_new_grant(&self, new: &Grant) -> Result<(), Rejection> {
        self.check_managed(new)?;
        self.state.grants().get(&new.name).map_or(Ok(()), |it| self.check_managed(it))?;
        for fleet in &new.fleets {
            self.state.require_fleet(fleet)?;
            if let Some(right) = new.may.iter().find(|it| !self.grant.may.contains(it)) {
                return refuse(fleet, format!("pass on `--may {}`", right.as_str()));
            }
            let others = self.state.grants_for(fleet).filter(|it| it.name != new.name);
            if others.count() >= PROVISIONED_GRANTS_MAX {
                let action = format!("give fleet {fleet} over {PROVISIONED_GRANTS_MAX} grants");
                return refuse(fleet, action);
            }
        }
        Ok(())
    }

    /// Checks an operation on fleets that the gate has found to be the provisioner's.
    pub(super) fn check(&self, operation: &Operation) -> Result<(), Rejection> {
        let state: &State = self.state;
        match operation {
            Operation::CreateFleet(op) => self.check_new_fleets(core::slice::from_ref(op)),
            Operation::CreateAll(op) => {
                self.check_new_fleets(&op.fleets)?;
                op.agents.iter().try_for_each(|(fleet, _)| self.check_bounded(fleet))
            }
            Operation::CreateAgents(op) => self.check_bounded(&op.fleet),
            Operation::ChangeFleet(op) if op.agents_only => self.check_bounded(&op.fleet),
            Operation::ChangeFleet(op) => {
                self.check_models(&op.fleet, &state.require_fleet(&op.fleet)?.models, &op.models)
            }
            Operation::SteerChange(op) if op.step == ChangeStep::Undo => {
                let new: Models = op.rehearse_undo(state)?.draft.asked().models;
                self.check_models(&op.fleet, &state.require_fleet(&op.fleet)?.models, &new)
            }
            // Secrets under ever new names would escape the number of fleets.
            Operation::SetSecret(op) => state.require_fleet(&op.fleet).map(drop),
            Operation::CreateGrant(op) => self.check_new_grant(&op.grant),
            Operation::RevokeGrant(op) => {
                state.grants().get(&op.name).map_or(Ok(()), |it| self.check_managed(it))
            }
            _ => Ok(()),
        }
    }
}
