//! Recognizes a repeated create call, even if the caller writes out a default the second time.

use fleet_core::Request as Idempotency;
use fleet_proto::v1::{
    Agent, CreateAgentRequest, ResourceLimits, Resources, agent::DesiredState, agent_spec::Class,
};
use prost::Name;
use tonic::Status;

use crate::{Api, fleet::FleetDefaults, store::idempotency};

impl Api {
    /// Returns the key of a call. Calls with the same meaning have the same key.
    ///
    /// `plain` makes the request without the fields that state a default. A leader with an older
    /// build remembered the request as it was written, so that form counts where it is known.
    pub(super) fn key<T: Name>(
        &self,
        request_id: &str,
        written: &T,
        plain: impl FnOnce() -> T,
    ) -> Result<Option<Idempotency>, Status> {
        let Some(as_written) = idempotency(request_id, written)? else { return Ok(None) };
        let is_known = self.raft.read(|state| {
            let known = state.requests().get(&as_written.id);
            known.is_some_and(|known| known.fingerprint == as_written.fingerprint)
        });
        if is_known { Ok(Some(as_written)) } else { idempotency(request_id, &plain()) }
    }

    /// Clears the fields of a request that only state their default.
    pub(super) fn omit_defaults(&self, request: &mut CreateAgentRequest, fleet: &FleetDefaults) {
        let Some(Agent { spec, desired_state, .. }) = request.agent.as_deref_mut() else { return };
        omit(desired_state, DesiredState::Running.into());
        let Some(spec) = spec else { return };
        let runtime = spec.runtime.parse().ok();
        let runtime = runtime.and_then(|name| self.runtimes.get(&name));
        let ports = if fleet.ports > 0 { fleet.ports } else { runtime.map_or(0, |it| it.ports) };
        omit(&mut spec.ports, ports.into());
        omit(&mut spec.priority, fleet.priority);
        omit(&mut spec.class, Class::Strict.into());
        spec.limits.take_if(|limits| *limits == ResourceLimits::default());
        spec.requests.take_if(|requests| *requests == Resources::default());
    }
}

/// Clears a field that states its default.
fn omit<T: Default + PartialEq>(field: &mut T, default: T) {
    if *field == default {
        *field = T::default();
    }
}
