//! The input of the condition, beyond the replicated state.

use alloc::vec::Vec;

use fleet_types::Timestamp;

use super::{Failing, Reason};

/// The step of its life at which an agent is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// There is no current report.
    #[default]
    Unknown,
    /// The agent has no node.
    Pending,
    /// No process runs.
    Stopped,
    /// The node prepares the start.
    Provisioning,
    /// The process runs, and is not ready yet.
    Starting,
    /// The process has passed its probe.
    Ready,
    /// The process fails its probe.
    Unready,
    /// The node pauses before the next start.
    BackingOff,
    /// The node no longer starts the agent.
    Parked,
    /// The node ends the process.
    Stopping,
}

/// The latest process of an agent's placement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Process {
    /// Number of the start.
    pub start: u32,
    /// Number of the latest start that has ended although nobody asked for that.
    pub last_exit: Option<u32>,
}

/// State of the connection to a chat service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Connection {
    /// Customers reach the agent.
    Connected,
    /// The agent is about to connect.
    Connecting,
    /// No account is linked.
    NotLinked,
    /// The channel does not work.
    Failing,
}

/// The messages of a channel on which a customer has waited for too long.
#[derive(Clone, Copy, Debug)]
pub struct Overdue<'a> {
    /// Number of all unanswered messages.
    pub count: u32,
    /// Time of the last progress of the oldest one.
    pub since: Timestamp,
    /// The step at which that message waits, in words.
    pub cause: &'a str,
    /// The gateway's words about that step.
    pub detail: &'a str,
}

/// One channel of an agent.
#[derive(Clone, Copy, Debug)]
pub struct Channel<'a> {
    /// Name of the channel, with its account.
    pub name: &'a str,
    /// None for a channel that is off or not watched.
    pub connection: Option<Connection>,
    /// The gateway's words about the connection.
    pub message: &'a str,
    /// None while all messages make progress.
    pub overdue: Option<Overdue<'a>>,
}

/// The leader's knowledge about one agent. The texts only go into messages.
#[derive(Clone, Debug, Default)]
pub struct Facts<'a> {
    /// The step of the agent's life.
    pub phase: Phase,
    /// The reason for that step, in words.
    pub message: &'a str,
    /// The latest process.
    pub process: Process,
    /// Description of the latest exit; none if the exit only asked for a repair.
    pub crash: Option<&'a str>,
    /// The connections to chat services.
    pub channels: Vec<Channel<'a>>,
    /// The messages that have failed in a row.
    pub failing: Option<Failing>,
    /// Says whether the host has seen a reply of this definition; none from an earlier release.
    pub has_replied: Option<bool>,
    /// True if the process has answered no probe for long.
    pub is_unresponsive: bool,
    /// Time at which the host's facts last changed; none without a report.
    pub changed: Option<Timestamp>,
    /// Time since the node last asked for its lease, in milliseconds.
    pub node_silent_ms: u64,
    /// Time for which work has waited for the resting agent, in milliseconds.
    pub wake_wait_ms: u64,
    /// True if a budget of the agent or of its fleet is spent.
    pub is_budget_spent: bool,
    /// True if the node reports that the agent's calls to its model keep failing.
    pub are_model_calls_failing: bool,
    /// The reason and the beginning of the condition at the previous look.
    pub previous: Option<(Reason, Timestamp)>,
}
