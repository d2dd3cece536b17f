//! Finds an order of steps that keeps a fleet within its bounds.
//!
//! The cluster holds agents to the bounds at all times. It counts an agent with its previous limits
//! until its change is done, and with its place until it is pruned. So a valid end state may need
//! one of these, or both:
//!
//! - Smaller bounds come last. The other steps run under the wider of the present and the stated
//!   bounds, so a failed apply leaves no bound that an admin has not stated.
//! - If even those bounds lack the room, `apply/room.rs` first shrinks and prunes agents.

use fleet_client::{call, request_id};
use fleet_proto::{
    error::reason,
    later_fields::API_VERSION,
    v1::{
        Fleet, FleetBounds, HostList, Network, UpdateFleetRequest,
        change_service_client::ChangeServiceClient,
    },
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

/// Returns the network and the hosts that allow what the present or the stated bounds allow.
fn wider_reach(present: &FleetBounds, stated: &FleetBounds) -> (i32, Option<HostList>) {
    let width = |bounds: &FleetBounds| match (bounds.network(), &bounds.allowed_hosts) {
        (Network::Local, None) => 0,
        (_, Some(_)) => 1,
        (Network::Internet, None) => 2,
        (Network::All | Network::Unspecified, None) => 3,
    };
    let widest: &FleetBounds = if width(present) > width(stated) { present } else { stated };
    let mut hosts: Option<HostList> = widest.allowed_hosts.clone();
    if let Some((list, before)) = hosts.as_mut().zip(present.allowed_hosts.as_ref()) {
        let covered = list.parsed();
        let before = before.parsed();
        let lost = before.entries().iter().filter(|it| !covered.covers(it));
        list.hosts.extend(lost.map(ToString::to_string));
    }
    (widest.network, hosts)
}

/// Returns the bounds for the time of the steps; none unless the manifest narrows a bound.
fn meanwhile(compared: &Compared) -> Option<FleetBounds> {
    let stated: &FleetBounds = compared.fleet.bounds.as_ref()?;
    let unbounded = FleetBounds { priority: *PRIORITIES.end(), ..FleetBounds::default() };
    let present: &FleetBounds = compared.present_bounds.as_ref().unwrap_or(&unbounded);
    let (network, allowed_hosts) = wider_reach(present, stated);
    let mut host_names: Vec<String> = stated.host_names.clone();
    host_names
        .extend(present.host_names.iter().filter(|it| !stated.host_names.contains(it)).cloned());
    let bounds = FleetBounds {
        agents: wider(present.agents, stated.agents),
        memory_bytes: wider(present.memory_bytes, stated.memory_bytes),
        cpu_millis: wider(present.cpu_millis, stated.cpu_millis),
        disk_bytes: wider(present.disk_bytes, stated.disk_bytes),
        priority: present.priority.max(stated.priority),
        network,
        allowed_hosts,
        host_names,
        ..stated.clone()
    };
    (bounds != *stated).then_some(bounds)
}

/// Returns whether bounds allow the amounts in `peak`.
fn holds(bounds: Option<&FleetBounds>, peak: &FleetBounds) -> bool {
    let amounts =
        |it: &FleetBounds| [it.agents.into(), it.memory_bytes, it.cpu_millis, it.disk_bytes];
    let most: [u64; 4] = bounds.map(amounts).unwrap_or_default();
    most.into_iter().zip(amounts(peak)).all(|(most, needed)| most == 0 || needed <= most)
}

/// Lets the stated bounds wait, and gives the fleet the bounds `meanwhile`.
pub(crate) fn put_off(compared: &mut Compared, meanwhile: FleetBounds) {
    let reach = (meanwhile.network, meanwhile.allowed_hosts.clone());
    compared.final_bounds = compared.fleet.bounds.replace(meanwhile);
    let Compared { fleet, final_bounds: Some(last), existing, missing, .. } = compared else {
        return;
    };
    let is_open = matches!(fleet.network(), Network::Unspecified | Network::All);
    let narrows: bool = reach != (last.network, last.allowed_hosts.clone());
    if !narrows || !is_open || fleet.allowed_hosts.is_some() {
        return;
    }
    // An agent without a network of its own would get the wider one of `meanwhile`.
    let agents = existing.iter_mut().chain(missing.iter_mut().map(|(_, agent)| agent));
    for spec in agents.filter_map(|agent| agent.spec.as_mut()) {
        if spec.network == 0 && spec.allowed_hosts.is_none() {
            spec.network = last.network;
            spec.allowed_hosts.clone_from(&last.allowed_hosts);
        }
    }
}

/// Returns a fleet for the dry run of its new agents, which may have no room yet.
pub(super) fn for_new_agents(compared: &Compared) -> Fleet {
    let mut fleet: Fleet = compared.fleet.clone();
    if let Some(bounds) = fleet.bounds.as_mut().filter(|_| compared.lacks_room) {
        (bounds.agents, bounds.memory_bytes, bounds.cpu_millis, bounds.disk_bytes) = (0, 0, 0, 0);
    }
    fleet
}

/// Like [`update::rehearse`], but also finds a way if the steps need more room than the end state.
pub(super) async fn rehearse(
    session: &Session<'_>,
    compared: &mut Compared,
) -> Result<Update, Status> {
    let at_once = update::rehearse(session, compared).await;
    let may_lack_room: bool = match &at_once {
        Err(refusal) => reason(refusal).as_deref() == Some("BOUND_EXCEEDED"),
        Ok(_) => compared.fleet.bounds.is_some() && !compared.missing.is_empty(),
    };
    if !may_lack_room {
        return at_once;
    }
    let (mut update, peak) = match update::rehearse_end_state(session, compared).await {
        // The dry run of the new agents words their faults better.
        Err(_) if at_once.is_ok() => return at_once,
        rehearsed => rehearsed?,
    };
    if at_once.is_ok() && holds(compared.fleet.bounds.as_ref(), &peak) {
        return at_once;
    }
    if let Some(bounds) = meanwhile(compared) {
        put_off(compared, bounds);
    }
    compared.lacks_room = !holds(compared.fleet.bounds.as_ref(), &peak);
    if compared.lacks_room {
        session.note(format!(
            "the bounds of fleet {} have no room for all steps at once, so agents shrink first; if \
             that is not enough, --prune deletes before the other steps",
            compared.name
        ));
        return Ok(update);
    }
    update = update::rehearse(session, compared).await?;
    if compared.final_bounds.is_some() && !update.fleet_fields.iter().any(|it| it == FIELD) {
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
