//! Finds the agent that calls the entry of this node.

use std::net::SocketAddrV4;

use fleet_definition::models::{KEY_PREFIX, entry_key};
use fleet_proto::convert::host::parse_agent;
use fleet_types::{AgentId, HostPort};
use sha2::{Digest, Sha256};
use tonic::Status;

use super::CopyBarrier;
use crate::{
    agent::turns::ModelCall,
    host::{Host, class_of},
    lease::guard::Guard,
    node::rest::Visit,
    proxy::Outbound,
};

/// An agent of this node that has shown its key.
pub struct KeyHolder {
    /// Name of the agent.
    pub id: AgentId,
    guard: Guard,
    /// Keeps the agent awake while it waits for its model.
    _visit: Option<Visit>,
}

impl KeyHolder {
    /// Returns when the lease of the agent's class has ended.
    ///
    /// The agent's connections do not show that, because the kernel drops their last packets.
    pub async fn lease_ended(self) {
        self.guard.lease_ended().await;
    }
}

impl Host {
    /// Connects the agent that calls the entry from `client` to one of its allowed hosts.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` unless the host is allowed, `RESOURCE_EXHAUSTED` at a limit of
    /// connections, and `UNAVAILABLE` if the host cannot be reached.
    pub async fn open_outbound(
        &self,
        client: SocketAddrV4,
        host: &HostPort,
    ) -> Result<Outbound, Status> {
        let caller = self.proxy.caller(client)?;
        let guard = self.class_context(class_of(&caller.assignment)).guard.clone();
        self.proxy.connect(caller, guard, host).await
    }

    /// Begins a call of an agent to a model, whose usage belongs to the agent's present turn.
    pub fn begin_model_call(&self, id: &AgentId) -> ModelCall {
        self.observed().turns.begin_call(id)
    }

    /// Begins a bot's call of a tool. A planned stop of the bot waits while the result exists.
    pub fn begin_tool_call(&self, id: &AgentId) -> Option<Box<dyn Send>> {
        Some(Box::new(self.visit(id)?.calls().begin_own()))
    }

    /// Returns the user id and the key of an agent; none if the agent is not here.
    pub fn uid_and_key_of(&self, id: &AgentId) -> Option<(u32, String)> {
        self.assigned(id).map(|it| (it.uid, entry_key(&it)))
    }

    /// Returns the barrier for the acknowledgements of an agent; none if the agent is not here.
    pub fn copy_barrier(&self, id: &AgentId) -> Option<CopyBarrier> {
        Some(CopyBarrier::new(self, id, &self.assigned(id)?))
    }

    /// Returns the agent of this node that has a key; none if there is no such agent, or if the
    /// agent has no lease.
    pub fn holder_of(&self, key: &str) -> Option<KeyHolder> {
        let mut parts = key.strip_prefix(KEY_PREFIX)?.split('.');
        let id = parse_agent(parts.next()?, parts.next()?).ok()?;
        let assignment = self.assigned(&id)?;
        let guard = self.class_context(class_of(&assignment)).guard.clone();
        // The time that a comparison of hashes takes tells nothing about the right key.
        let is_right = Sha256::digest(key) == Sha256::digest(entry_key(&assignment));
        (is_right && guard.current().is_some()).then(|| KeyHolder {
            _visit: self.visit(&id),
            id,
            guard,
        })
    }
}
