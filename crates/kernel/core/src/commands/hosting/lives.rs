//! Keeps the lives of a name apart.
//!
//! # Problem
//! HOMEs, secrets and tasks are stored under the name of their fleet, and calls address names. So
//! the next fleet of a name would get the data of the last one, and its late calls.
//!
//! # Choice
//! A deletion notes that the name has remains, and a creation refuses such a name. Secrets and
//! grants that await the first fleet of a name are no remains. A command can state unique ids,
//! which the state checks in the order of the log.
//!
//! # Guarantees
//! - A new fleet has nothing of a deleted fleet, unless its creation adopts the remains.
//! - No grant for a deleted fleet covers a later one, even after an adoption.
//! - A command that states an id changes nothing once that fleet, agent or grant is gone.
//! - A repeated deletion or purge finds its own result, also once the name has a new fleet.

use fleet_types::{FleetName, Revision};

use crate::{
    commands::{Command, Operation},
    model::{Ending, Grant, Named, Tenancy, UniqueId},
    rejection::{FleetRejection, Rejection},
    state::State,
};

/// Most results of deletions and purges that a name keeps.
const ENDINGS_MAX: usize = 4;

impl State {
    /// Returns the id of the fleet, agent or grant that has a name now.
    pub fn unique_id(&self, name: &Named) -> Option<UniqueId> {
        match name {
            Named::Fleet(fleet) => Some(self.fleets().get(fleet)?.unique_id()),
            Named::Agent(agent) => Some(self.agent(agent)?.unique_id()),
            Named::Grant(grant) => Some(self.grants().get(grant)?.unique_id()),
        }
    }

    /// Returns whether a name without a fleet has anything of a deleted fleet.
    fn has_remains(&self, fleet: &FleetName) -> bool {
        if self.tenancy(fleet).is_some_and(|it| it.left_by.is_some()) {
            return true;
        }
        // Rules before version 14 noted no remains, so each secret and grant of their time may be
        // of a deleted fleet.
        let is_prepared: bool = self.tenancy(fleet).is_some_and(|it| it.is_prepared);
        self.has_work_of(fleet)
            || !is_prepared && self.fleet_secrets(fleet).next().is_some()
            || self.grants_for(fleet).any(may_be_of_deleted_fleet)
    }

    /// Notes that a secret for a name without a fleet and without secrets awaits the next fleet.
    pub(crate) fn note_prepared(&mut self, fleet: &FleetName) {
        if !self.fleets().contains_key(fleet) && self.fleet_secrets(fleet).next().is_none() {
            self.put_tenancy(Tenancy { is_prepared: true, ..self.tenancy_or_new(fleet) });
        }
    }

    /// Returns the latest deletions and purges of a name, the oldest first.
    pub fn endings(&self, fleet: &FleetName) -> &[Ending] {
        self.tenancy(fleet).map_or(&[], |it| &it.endings)
    }

    /// Notes what a name has before its deletion, or before the purge with this number.
    pub(crate) fn note_ending(&mut self, fleet: &FleetName, purge: u64, revision: Revision) {
        let mut tenancy: Tenancy = self.tenancy_or_new(fleet);
        if tenancy.endings.len() >= ENDINGS_MAX {
            tenancy.endings.remove(0);
        }
        tenancy.endings.push(Ending {
            id: self.unique_id(&Named::Fleet(fleet.clone())).or(tenancy.left_by.clone()),
            revision,
            purge,
            grants: self.grants_for(fleet).map(|it| it.name.clone()).collect(),
            secrets: self.fleet_secrets(fleet).map(|it| it.name.clone()).collect(),
        });
        self.put_tenancy(tenancy);
        self.withdraw_readiness(fleet);
    }

    /// Notes the fleet whose remains a name has, or with none that the name has no remains.
    pub(crate) fn note_remains(&mut self, fleet: &FleetName, left_by: Option<UniqueId>) {
        if self.tenancy(fleet).and_then(|it| it.left_by.as_ref()) != left_by.as_ref() {
            self.put_tenancy(Tenancy { left_by, ..self.tenancy_or_new(fleet) });
        }
    }

    /// Gives a new fleet the remains of its name, except for grants.
    pub(crate) fn adopt_remains(&mut self, fleet: &FleetName) {
        self.end_grants_for(fleet, may_be_of_deleted_fleet);
        self.note_remains(fleet, None);
    }
}

/// Returns whether a grant is from the time when a deletion left its fleet in the grants.
fn may_be_of_deleted_fleet(grant: &Grant) -> bool {
    grant.space.is_none()
}

/// Refuses to create a fleet under a name with remains, unless the operation adopts them.
///
/// # Errors
/// Returns the [`Rejection`] that names both ways out.
pub fn check_no_remains(state: &State, operation: &Operation) -> Result<(), Rejection> {
    let new = match operation {
        Operation::CreateFleet(op) => core::slice::from_ref(op),
        Operation::CreateAll(op) => op.fleets.as_slice(),
        _ => &[],
    };
    let mut free = new.iter().filter(|it| !it.adopts && !state.fleets().contains_key(&it.fleet));
    match free.find(|it| state.has_remains(&it.fleet)) {
        Some(op) => Err(FleetRejection::HasRemains.of(&op.fleet)),
        None => Ok(()),
    }
}

/// Refuses a command that states the id of a fleet, agent or grant that is gone.
pub(in crate::commands) fn check_ids(state: &State, command: &Command) -> Result<(), Rejection> {
    // A purge also erases the remains of a fleet that is deleted already.
    let purged: Option<&UniqueId> = match &command.operation {
        Operation::PurgeFleet(op) => state.tenancy(&op.fleet).and_then(|it| it.left_by.as_ref()),
        _ => None,
    };
    let holds = |id: &UniqueId| state.unique_id(&id.name).as_ref().or(purged) == Some(id);
    match command.if_ids.iter().find(|id| !holds(id)) {
        Some(id) => Err(Rejection::IdMismatch(alloc::format!("{id}"))),
        None => check_ended_grant(state, command),
    }
}

/// Refuses to end a grant of other fleets than the stated ones, because its name has moved on.
fn check_ended_grant(state: &State, command: &Command) -> Result<(), Rejection> {
    let name = match &command.operation {
        Operation::RevokeGrant(op) => &op.name,
        Operation::CreateGrant(op) if op.renews => &op.grant.name,
        _ => return Ok(()),
    };
    let Some(grant) = state.grants().get(name) else { return Ok(()) };
    let is_own = |id: &UniqueId| match &id.name {
        Named::Fleet(fleet) => grant.fleets.contains(fleet),
        Named::Agent(agent) => grant.fleets.contains(&agent.fleet),
        Named::Grant(stated) => stated == name,
    };
    let mut of_fleets = command.if_ids.iter().filter(|id| !matches!(id.name, Named::Grant(_)));
    match of_fleets.next().filter(|_| !command.if_ids.iter().any(is_own)) {
        Some(id) => Err(Rejection::IdMismatch(alloc::format!("the grant {name} for {id}"))),
        None => Ok(()),
    }
}
