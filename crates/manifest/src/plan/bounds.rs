//! Lets smaller bounds wait until the agents of a fleet are within them.
//!
//! The cluster holds agents to the bounds at all times, so it refuses smaller bounds while an agent
//! still has its previous limits or awaits a prune. An apply then takes its other steps under the
//! wider of the present and the stated amounts, and sets the stated bounds last. So a failed apply
//! leaves no amount that an admin has not stated.

use fleet_client::{call, request_id};
use fleet_proto::{
    error::reason,
    later_fields::API_VERSION,
    v1::{Fleet, FleetBounds, UpdateFleetRequest, change_service_client::ChangeServiceClient},
};
use fleet_types::limits::PRIORITIES;
use prost_types::FieldMask;
use tonic::Status;

use super::{
    diff::Compared,
    update::{self, Update},
};
use crate::session::Session;

/// Name of the field in masks and in the answers of dry runs.
pub(super) const FIELD: &str = "bounds";

/// Returns the wider of two amounts, of which 0 stands for no bound.
fn wider<T: Ord + Default>(one: T, other: T) -> T {
    if one == T::default() || other == T::default() { T::default() } else { one.max(other) }
}

/// Returns the bounds for the time of the steps; none unless the manifest lowers an amount.
fn meanwhile(compared: &Compared) -> Option<FleetBounds> {
    let stated: &FleetBounds = compared.fleet.bounds.as_ref()?;
    let unbounded = FleetBounds { priority: *PRIORITIES.end(), ..FleetBounds::default() };
    let present: &FleetBounds = compared.present_bounds.as_ref().unwrap_or(&unbounded);
    let bounds = FleetBounds {
        agents: wider(present.agents, stated.agents),
        memory_bytes: wider(present.memory_bytes, stated.memory_bytes),
        cpu_millis: wider(present.cpu_millis, stated.cpu_millis),
        disk_bytes: wider(present.disk_bytes, stated.disk_bytes),
        priority: present.priority.max(stated.priority),
        ..stated.clone()
    };
    (bounds != *stated).then_some(bounds)
}

/// Like [`update::rehearse`], but puts smaller bounds off if the other steps need the room.
pub(super) async fn rehearse(
    session: &Session<'_>,
    compared: &mut Compared,
) -> Result<Update, Status> {
    let at_once = update::rehearse(session, compared).await;
    let needs_room = match &at_once {
        Err(refusal) => reason(refusal).as_deref() == Some("BOUND_EXCEEDED"),
        // New agents come before the prune that makes room for them.
        Ok(_) => !compared.missing.is_empty() && compared.pruned_agents().next().is_some(),
    };
    let Some(bounds) = meanwhile(compared).filter(|_| needs_room) else { return at_once };
    update::check_end_state(session, compared).await?;
    compared.final_bounds = compared.fleet.bounds.replace(bounds);
    let mut update: Update = update::rehearse(session, compared).await?;
    if !update.fleet_fields.iter().any(|it| it == FIELD) {
        update.fleet_fields.push(FIELD.into());
    }
    Ok(update)
}

/// Gives a fleet the bounds that have waited for the other steps, if there are any.
pub(crate) async fn set_final(session: &Session<'_>, compared: &Compared) -> Result<(), Status> {
    let Compared { name, final_bounds: Some(bounds), .. } = compared else { return Ok(()) };
    let bounds = Some(bounds.clone());
    let request = UpdateFleetRequest {
        fleet: Some(Fleet { name: format!("fleets/{name}"), bounds, ..Fleet::default() }),
        update_mask: Some(FieldMask { paths: vec![FIELD.into()] }),
        request_id: request_id(),
        api_version: API_VERSION,
        ..UpdateFleetRequest::default()
    };
    call!(session.client, ChangeServiceClient::update_fleet, request).await?;
    session.progress(format!("fleet {name} changed: bounds"));
    Ok(())
}
