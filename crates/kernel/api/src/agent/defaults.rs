//! Chooses the ports and the requests of an agent whose owner states none.

use fleet_core::{AgentSpec, Wants, model::Network};
use fleet_definition::{config_merge, definition::Definition, idle::IdleMode};
use fleet_proto::{
    convert::placement::{idle, resources},
    error::invalid_field,
    v1,
};
use fleet_types::{Resources, units::rounded_size};
use tonic::Status;

use crate::{Api, fleet::FleetDefaults};

fn mode_of(runtime: &Definition, spec: &AgentSpec) -> IdleMode {
    runtime.idle.mode(idle(spec.idle))
}

/// Returns the requests of an agent: its own, then its fleet's, then those of its runtime for `mode`.
///
/// The runtime's figures for rest belong to its own request, so they do not apply to another one.
fn requests(own: Resources, fleet: &Wants, runtime: &Definition, mode: IdleMode) -> Resources {
    let stated = Wants { requests: own, ..Wants::default() }.or(fleet);
    let mode = if stated.requests.memory_bytes == 0 { mode } else { IdleMode::Stay };
    stated.or(&Wants { requests: runtime.requests_for(mode), ..Wants::default() }).requests
}

impl Api {
    /// Completes the requests of an agent.
    pub(super) fn choose_requests(
        &self,
        spec: &mut AgentSpec,
        fleet: &FleetDefaults,
    ) -> Result<(), Status> {
        let Some(runtime) = self.runtimes.get(&spec.runtime) else { return Ok(()) };
        let mode = mode_of(runtime, spec);
        let mut chosen = requests(spec.wants.requests, &fleet.wants, runtime, mode);
        if mode == IdleMode::Stay {
            chosen.resting_memory_bytes = 0;
        }
        if chosen.resting_memory_bytes > chosen.memory_bytes {
            let why = format!(
                "the resting memory is a part of the requested memory, which is {}: request more memory, or less at rest",
                rounded_size(chosen.memory_bytes)
            );
            let field = "agent.spec.requests.resting_memory_bytes";
            return Err(invalid_field(
                "REQUESTS_INVALID",
                field,
                &chosen.resting_memory_bytes.to_string(),
                why,
            ));
        }
        spec.wants.requests = chosen;
        Ok(())
    }

    /// Gives an agent that states no ports a block in which all its listeners fit. Refuses a stated
    /// block in which they do not fit.
    pub(super) fn choose_ports(
        &self,
        spec: &mut AgentSpec,
        is_stated: bool,
        fleet: &FleetDefaults,
    ) -> Result<(), Status> {
        let file = self.runtimes.get(&spec.runtime).and_then(|it| it.config.as_ref());
        let Some(file) =
            file.filter(|it| it.has_small_ports() && spec.ports < it.full_block_size())
        else {
            return Ok(());
        };
        // A later check refuses a text that is no JSON.
        let config =
            config_merge::combine([fleet.config.as_str(), &spec.config]).unwrap_or_default();
        match file.listener_without_port(&config, spec.ports) {
            Some(key) if is_stated => {
                return Err(too_few_ports(&key, spec.ports, file.full_block_size()));
            }
            Some(_) => spec.ports = file.full_block_size(),
            None => {}
        }
        Ok(())
    }

    /// Completes the new specification of an agent that has the specification `present`.
    ///
    /// The agent keeps its ports, and the network `all` unless its fleet has another one. It also
    /// keeps requests that are its runtime's defaults in an earlier release, and gets the new
    /// defaults when its owner changes `idle`.
    pub(crate) fn continue_spec(
        &self,
        new: &mut v1::AgentSpec,
        present: &AgentSpec,
        fleet: &FleetDefaults,
    ) {
        if new.ports == 0 {
            new.ports = present.ports.into();
        }
        let stays_open: bool =
            [present.network, fleet.models.default_network()] == [Network::All; 2];
        if stays_open && new.network == 0 && new.allowed_hosts.is_none() {
            new.set_network(v1::agent_spec::Network::All);
        }
        let Some(runtime) = self.runtimes.get(&present.runtime) else { return };
        let mut updated = present.wants.requests;
        let is_earlier = runtime.earlier_request_bytes > 0
            && updated.memory_bytes == runtime.earlier_request_bytes
            && fleet.wants.requests.memory_bytes == 0;
        if is_earlier {
            updated.memory_bytes = runtime.requests.memory_bytes;
        }
        let mode = mode_of(runtime, present);
        let has_defaults =
            |mode| requests(Resources::default(), &fleet.wants, runtime, mode) == updated;
        let present_requests = resources(present.wants.requests);
        if new.idle() != idle(present.idle) {
            if has_defaults(mode) || has_defaults(IdleMode::Stay) {
                new.requests.take_if(|stated| *stated == present_requests);
            }
            return;
        }
        let states_memory = |it: v1::Resources| it.memory_bytes > 0 || it.resting_memory_bytes > 0;
        let whole_bytes = runtime.requests.memory_bytes;
        let is_whole = (updated.memory_bytes, updated.resting_memory_bytes) == (whole_bytes, 0);
        let rests_as_earlier = is_earlier
            && updated.resting_memory_bytes == runtime.requests_for(mode).resting_memory_bytes;
        if (is_whole || rests_as_earlier)
            && !new.requests.is_some_and(states_memory)
            && !states_memory(resources(fleet.wants.requests))
        {
            let kept = new.requests.get_or_insert_default();
            kept.memory_bytes = present_requests.memory_bytes;
            kept.resting_memory_bytes = present_requests.resting_memory_bytes;
            // Beside stated memory, the agent would get the processor time of one that never rests.
            if kept.cpu_millis == 0 && has_defaults(mode) {
                kept.cpu_millis = present_requests.cpu_millis;
            }
        }
    }
}

/// Returns the refusal of a listener for which an agent's block of `size` ports has no port.
pub(super) fn too_few_ports(key: &str, size: u16, full: u16) -> Status {
    let why = format!(
        "{key} needs a port, and a block of {size} has none left for it: state `ports: {full}`. An agent that \
         exists keeps its ports, so delete it and create it again, which keeps its HOME"
    );
    invalid_field("PORT_BLOCK_SIZE_INVALID", "agent.spec.ports", &size.to_string(), why)
}
