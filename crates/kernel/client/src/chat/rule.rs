//! Decides whether an agent gets a chat's message again.
//!
//! # Problem
//! After a lost reply, nobody knows how far the turn has come. A repeat gives the customer an
//! answer, but may send a mail twice.
//!
//! # Choice
//! The request chooses, or else its fleet, or else the cluster.
//!
//! # Guarantees
//! No repeat follows a turn that has failed. No repeat follows text that the caller has seen,
//! because a second reply could contradict that text.

use fleet_proto::error::{is_outcome_unknown, metadata, reason};
use tonic::Status;

use crate::api::had_no_effect;

/// Most repeats after the connection to a node broke.
const REPEATS_FOR_NODES: u32 = 3;
/// Most repeats after the agent's process ended. A move or the end of a lease ends the process,
/// but the message itself may also crash the agent.
const REPEATS_FOR_PROCESS: u32 = 1;

/// The settings that apply to one message.
#[derive(Clone, Copy)]
pub struct Choices {
    /// Says whether the request allows repeats.
    pub request: Option<bool>,
    /// Says whether the fleet allows repeats.
    pub fleet: Option<bool>,
    /// True for a chat of the HTTP listener, which is repeated by default.
    pub is_http: bool,
}

impl Choices {
    /// Returns whether the turn may run a second time.
    pub fn allow_repeats(self) -> bool {
        self.request.or(self.fleet).unwrap_or(self.is_http)
    }
}

/// The reason why a delivered message has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The agent has not acted, and takes the message later.
    NotNow,
    /// The agent's process has ended.
    ProcessLost,
    /// The connection to the agent's node broke.
    NodeLost,
    /// The connection to the called node broke.
    CallLost,
    /// The turn has failed.
    Failed,
}

impl Ending {
    /// Reads the error in a stream of answers.
    pub fn of(error: &Status) -> Self {
        match reason(error).as_deref() {
            Some("AGENT_NOT_NOW") => Self::NotNow,
            Some("REPLY_LOST") if metadata(error, "node").is_some() => Self::NodeLost,
            Some("REPLY_LOST") => Self::ProcessLost,
            Some(_) => Self::Failed,
            None => Self::CallLost,
        }
    }
}

/// Returns whether the agent may have a message, although no node has confirmed the delivery.
pub(super) fn may_have_arrived(error: &Status) -> bool {
    match reason(error).as_deref() {
        None | Some("AGENT_AWAY") => !had_no_effect(error),
        Some(_) => is_outcome_unknown(error),
    }
}

/// The repeats of one message.
#[derive(Default)]
pub(super) struct Repeats {
    /// The decision of the node that has delivered the message last.
    pub(super) are_allowed: bool,
    pub(super) has_shown_text: bool,
    for_nodes: u32,
    for_process: u32,
}

impl Repeats {
    /// Returns whether a repeat follows an ending, and counts that repeat.
    pub(super) fn take(&mut self, ending: Ending) -> bool {
        let (count, most) = match ending {
            Ending::ProcessLost => (&mut self.for_process, REPEATS_FOR_PROCESS),
            Ending::NodeLost | Ending::CallLost => (&mut self.for_nodes, REPEATS_FOR_NODES),
            Ending::NotNow | Ending::Failed => return false,
        };
        *count += 1;
        self.are_allowed && !self.has_shown_text && *count <= most
    }
}
