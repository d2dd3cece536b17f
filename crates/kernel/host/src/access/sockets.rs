//! Carries the agent's end of WebSockets from outside the cluster.
//!
//! A WebSocket keeps its agent awake. Only at a host name do its bytes wait for a copy of the HOME.

use std::sync::Arc;

use fleet_proto::{host::Assignment, resource::HOST_PREFIX};
use fleet_types::AgentId;
use tokio::{
    io::{copy, duplex, split},
    sync::watch,
};
use tonic::{Code, Status};

use super::{
    held_response::{FromAgent, ToAgent},
    public, refused,
};
use crate::{
    host::{Host, class_of},
    lease::guard::Guard,
    node::sockets::{SOCKETS_MAX, WEBSITE_SOCKETS_MAX},
};

/// Most bytes that wait for their reader, in each direction.
const BUFFER_BYTES: usize = 16 << 10;

/// Returns the number of the port that takes WebSockets at `path`; none if there is no such port.
/// The port of a host name takes other requests, too.
pub fn port(assignment: &Assignment, path: &str) -> Option<u32> {
    if let Some(name) = path.strip_prefix(HOST_PREFIX) {
        return assignment.spec.as_ref()?.host_names.get(name).copied();
    }
    let listed = assignment.spec.iter().flat_map(|spec| &spec.public_sockets);
    public::port(path, listed.map(|(path, port)| (path.as_str(), *port)))
}

/// A WebSocket that an agent may have.
pub(super) struct Socket {
    host: Host,
    id: Arc<AgentId>,
    assignment: Arc<Assignment>,
    path: String,
    /// Number of the port to which the WebSocket leads.
    port: u32,
}

impl Socket {
    /// Admits a WebSocket to one generation of an agent, unless the agent has too many.
    pub(super) fn admit(
        host: &Host,
        id: &AgentId,
        assignment: &Arc<Assignment>,
        path: &str,
        port: u32,
    ) -> Result<Self, Status> {
        let is_website: bool = assignment.spec.iter().any(|it| !it.host_names.is_empty());
        let most: usize = if is_website { WEBSITE_SOCKETS_MAX } else { SOCKETS_MAX };
        let Some(id) = host.sockets.count(id, most) else {
            let why: String = format!("has {most} WebSockets already; try again later");
            return Err(refused(Code::ResourceExhausted, "LIMIT_REACHED", id, &why));
        };
        Ok(Self { host: host.clone(), id, assignment: assignment.clone(), path: path.into(), port })
    }

    fn is_allowed(&self) -> bool {
        self.host.assigned(&self.id).is_some_and(|now| {
            now.generation == self.assignment.generation
                && port(&now, &self.path) == Some(self.port)
        })
    }

    /// Wraps a connection, so that it ends with either direction, with the lease, with the
    /// generation, and when the owner closes the path.
    pub(super) fn carry(
        self,
        mut from_agent: FromAgent,
        mut to_agent: ToAgent,
    ) -> (FromAgent, ToAgent) {
        let (near, far) = duplex(BUFFER_BYTES);
        // The task also ends the connection of a caller that reads nothing.
        fleet_runtime::spawn(async move {
            let (mut from_caller, mut to_caller) = split(far);
            let guard: Guard = self.host.class_context(class_of(&self.assignment)).guard.clone();
            let mut reassigned: watch::Receiver<()> = self.host.sockets.reviews();
            let revoked =
                async { while self.is_allowed() && reassigned.changed().await.is_ok() {} };
            tokio::select! {
                biased;
                // The kernel drops the last packets of an agent without a lease, so no read ends.
                () = guard.lease_ended() => {}
                () = revoked => {}
                _ = copy(&mut from_agent, &mut to_caller) => {}
                _ = copy(&mut from_caller, &mut to_agent) => {}
            }
        });
        let (from_agent, to_agent) = split(near);
        (Box::new(from_agent), Box::new(to_agent))
    }
}
