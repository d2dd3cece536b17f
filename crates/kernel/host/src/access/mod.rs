//! Reaches the agents of this node for people and programs elsewhere.
//!
//! Read this file first, which finds the agent. `connect.rs` carries bytes to a port, `public.rs`
//! says which port answers a request from outside the cluster, `command.rs` runs a command beside
//! the agent, `conversation.rs` logs in and calls tools, `settings.rs` resets the agent's
//! own keys, and `key.rs` finds the agent that calls the node's entry. `logs.rs` reads logs, and
//! `masked_log.rs` masks them.
//! `attempts.rs` serves the leader's orders for tasks, which `delivery.rs` gives to the agents.
//! `attempt_log.rs` writes the output of tasks.
//! `halting.rs` ends an agent that ignores a cancel. `message.rs` sends messages, and
//! `attachments.rs` stores their files. `long_text.rs` shortens texts that a runtime would refuse.
//! `acknowledgement.rs` lets answers wait for a copy, and `held_response.rs` does so for webhooks.
//! `owners.rs` links accounts and admits persons, and `qr_image.rs` reads the codes to scan.
//! `history.rs` asks about stored conversations, and `history_readers.rs` limits the readers.
//! `open_calls.rs` limits the calls that outlast their callers, and `counted.rs` finds the calls
//! for which a stop waits. `tcp_route.rs` carries both ends of TCP routes, and `held_bytes.rs` lets
//! their answers wait for a copy. `sockets.rs` carries public WebSockets.
//! `test_guests.rs` knows the messages in which an operator speaks as a guest.
//!
//! This folder may import every folder before it.

mod acknowledgement;
mod attachments;
mod attempt_log;
pub(crate) mod attempts;
mod bots;
mod command;
mod connect;
pub(crate) mod conversation;
mod counted;
pub(crate) mod delivery;
mod halting;
mod held_bytes;
mod held_response;
mod history;
mod history_readers;
mod key;
pub(crate) mod logs;
mod long_text;
mod masked_log;
pub(crate) mod message;
mod open_calls;
mod owners;
pub(crate) mod public;
mod qr_image;
mod settings;
pub(crate) mod sockets;
mod tcp_route;
pub mod test_guests;

use std::{path::Path, pin::Pin, sync::Arc, time::Duration};

pub use acknowledgement::CopyBarrier;
pub use attempts::Attempts;
pub use command::Running;
pub use connect::Connection;
use fleet_definition::{
    definition::Definition, masking::without_setup_output, template::Variables,
};
use fleet_proto::{
    convert::api::home,
    error::{RETURNING, status},
    host::Assignment,
    v1::agent::State,
};
use fleet_types::AgentId;
use futures::Stream;
pub use key::KeyHolder;
pub use logs::Logs;
pub use tcp_route::{TcpClient, TcpLink};
use tonic::{Code, Status};

use crate::{
    host::Host,
    node::{calls::Calls, rest::Visit},
};

/// The answers of a call, as they arrive.
pub type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Longest time for which a call waits until its agent has woken.
const WAKE_WAIT: Duration = Duration::from_secs(fleet_types::limits::WAKE_SECONDS_MAX);

/// An agent that runs on this node.
struct Target {
    id: AgentId,
    assignment: Arc<Assignment>,
    /// Process id of the agent's main process.
    pid: u32,
    /// Keeps the agent awake.
    visit: Option<Visit>,
}

impl Target {
    fn calls(&self) -> Calls {
        self.visit.as_ref().map(Visit::calls).unwrap_or_default()
    }
}

/// Returns the refusal of a call that concerns an agent.
pub fn refused(code: Code, reason: &str, id: &AgentId, why: &str) -> Status {
    let subject = id.to_string();
    status(code, reason, format!("agent {id} {why}"), &[("subject", &subject)])
}

impl Host {
    /// Returns the status for an agent that this node cannot reach now.
    fn away(&self, id: &AgentId, why: &str) -> Status {
        let (node, why) = (&self.node().node_name, without_setup_output(why));
        refused(Code::Unavailable, "AGENT_AWAY", id, &format!("does not answer on {node}: {why}"))
    }

    /// Like [`Host::away`], for an agent that restarts, starts or moves. Its callers wait longer.
    fn returning(&self, id: &AgentId, why: &str) -> Status {
        let (away, subject) = (self.away(id, why), id.to_string());
        status(away.code(), "AGENT_AWAY", away.message(), &[("subject", &subject), RETURNING])
    }

    /// Returns the status for an agent that takes no new calls, because it is being stopped.
    fn ending(&self, id: &AgentId) -> Status {
        self.returning(id, "its process is being stopped; try again in a moment")
    }

    /// Returns the status for an agent that this node no longer starts.
    fn parked(&self, id: &AgentId, why: &str) -> Status {
        let text = format!(
            "agent {id} is parked on {} ({why}): find the cause with `fleet-cluster agent logs \
             {id}`, and then run `fleet-cluster agent restart {id}`",
            self.node().node_name
        );
        let subject = id.to_string();
        status(Code::Unavailable, "AGENT_AWAY", text, &[("subject", &subject), ("parked", "true")])
    }

    /// Returns the status for an agent that will take the call later.
    fn waking(&self, id: &AgentId) -> Status {
        let why = format!(
            "has not woken yet, because {} wakes other agents first or lacks memory; try again",
            self.node().node_name
        );
        refused(Code::Unavailable, "AGENT_WAKING", id, &why)
    }

    /// Returns the status for an agent that this node does not have.
    fn moved(&self, id: &AgentId) -> Status {
        let why = format!("is not on {} any more", self.node().node_name);
        refused(Code::Unavailable, "AGENT_MOVED", id, &why)
    }

    /// Finds an agent that runs on this node, and wakes the agent if it sleeps or rests.
    async fn reach(&self, id: &AgentId) -> Result<Target, Status> {
        self.reach_within(id, WAKE_WAIT).await
    }

    /// Like [`Host::reach`], but waits for at most `wait`. The agent wakes in any case.
    async fn reach_within(&self, id: &AgentId, wait: Duration) -> Result<Target, Status> {
        let visit = self.visit(id);
        // The visit waits for the whole start of an agent that stops when it is idle.
        self.assigned(id).inspect(|assignment| self.prefer_start(assignment));
        if let Some(visit) = &visit
            && tokio::time::timeout(wait, visit.admitted()).await.is_err()
        {
            return Err(self.waking(id));
        }
        let assignment = self.assigned(id).ok_or_else(|| self.moved(id))?;
        if assignment.is_moving {
            return Err(self.returning(id, "it is moving to another node; try again in a moment"));
        }
        if !assignment.run {
            let why = "is stopped: start it with `agent start`";
            return Err(refused(Code::FailedPrecondition, "AGENT_STOPPED", id, why));
        }
        let seen = self.observed().of(id).filter(|seen| seen.generation == assignment.generation);
        // A report about earlier orders does not count, because a restart ends the parking.
        if let Some(seen) = seen.as_ref().filter(|it| it.revision == assignment.revision)
            && seen.state() == State::CrashLooping
        {
            return Err(self.parked(id, without_setup_output(&seen.message)));
        }
        let has_failed: bool = seen.as_ref().is_some_and(|it| it.state() == State::BackingOff);
        let (pid, message) =
            seen.map_or((0, String::new()), |seen| (seen.pid, seen.message.clone()));
        if pid == 0 {
            let why = if message.is_empty() { "it is starting" } else { &message };
            return Err(if has_failed { self.away(id, why) } else { self.returning(id, why) });
        }
        Ok(Target { id: id.clone(), assignment, pid, visit })
    }

    /// Returns what has ended the process of an agent that ran with the assignment `was`; none if
    /// the process still runs.
    fn interruption(&self, id: &AgentId, was: &Assignment, pid: u32) -> Option<String> {
        let node = &self.node().node_name;
        let now = self.assigned(id).filter(|now| now.generation == was.generation);
        let what = match now {
            None => format!("has left {node}"),
            Some(now) if now.is_moving => format!("is moving from {node} to another node"),
            Some(now) if !now.run => "was stopped or deleted".into(),
            Some(now) if now.restarts != was.restarts => "was restarted".into(),
            Some(_) if self.observed().of(id).is_some_and(|seen| seen.pid == pid) => return None,
            Some(_) => "has ended".into(),
        };
        Some(format!("agent {id} {what}"))
    }

    /// Returns the definition of an agent's runtime, and the values for its variables.
    fn definition(&self, target: &Target) -> Result<(&Definition, Variables), Status> {
        let node = self.node();
        let definition = node.definition(&target.assignment);
        let definition = definition.map_err(|refusal| self.away(&target.id, &refusal.why))?;
        let home = home(&target.id);
        Ok((definition, node.variables(&target.id, &target.assignment, Path::new(&home), None)))
    }
}
