//! The events that the state machine takes, and the actions that it returns.

use alloc::string::String;

use super::{HINDERED, SetupRun, Stop};
use crate::starts::ProcessorUsage;

/// Reason for the end of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The process returned this code.
    Code(i32),
    /// This signal ended the process.
    Signal(i32),
    /// The kernel killed the process because its own memory limit was reached.
    MemoryLimit,
    /// The kernel killed the process because the machine had no memory left. The process had not
    /// reached a limit of its own.
    OutOfMemory,
    /// The exit status is unknown, most likely because the guard that waits for it ended as well.
    Untold,
    /// The node or a passing condition prevented the start. See [`Fault::Node`].
    Hindered,
}

impl core::fmt::Display for Exit {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exit code {code}"),
            Self::Signal(signal) => write!(f, "signal {signal}"),
            Self::Untold => f.write_str("an unknown exit status"),
            Self::Hindered => f.write_str(HINDERED),
            Self::MemoryLimit => f.write_str("a kill by the kernel: its memory limit is reached"),
            Self::OutOfMemory => f.write_str("a kill by the kernel: the machine is out of memory"),
        }
    }
}

/// Party that is responsible for a failed launch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The agent caused the failure, but another try may succeed.
    Agent,
    /// The agent caused the failure, and another try is pointless until somebody changes something.
    Lasting,
    /// The node caused the failure. The failure does not count against the agent, and the node
    /// keeps trying.
    Node,
}

/// Something that happened to the agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The agent should run.
    Want,
    /// The agent should not run.
    Unwant,
    /// The agent should be restarted, or started if it does not run.
    Restart,
    /// The start queue lets the agent start.
    Permit,
    /// The agent's process runs.
    Launched,
    /// The launch has started the agent's setup, because the setup was due.
    SetupLaunched(SetupRun),
    /// The setup ended with an error. The adapter sends this event in place of [`Event::Exited`].
    SetupFailed {
        /// The exit status and the last output, in words.
        why: String,
    },
    /// The daemon found a process that an earlier daemon had started. The process may have ended
    /// since.
    Adopted,
    /// An earlier daemon had begun to stop the adopted process. The adapter sends this event after
    /// [`Event::Adopted`].
    StopAdopted(Stop),
    /// No call to the agent is open any more.
    CallsEnded,
    /// The agent's process could not be created.
    LaunchFailed {
        /// Cause of the failure, in words.
        why: String,
        /// Party that is responsible for the failure.
        fault: Fault,
    },
    /// A readiness probe succeeded.
    ProbeOk,
    /// A readiness probe failed.
    ProbeFailed {
        /// Cause of the failure, in words.
        why: String,
    },
    /// A liveness probe succeeded.
    LivenessOk,
    /// A liveness probe failed.
    LivenessFailed {
        /// Cause of the failure, in words.
        why: String,
    },
    /// The agent runs, but has said that it cannot work until it is restarted.
    Stuck {
        /// The agent's own words.
        why: String,
    },
    /// The deadline of a start or a repair has come, with this usage since the launch. The adapter
    /// sends this event in place of [`Event::Time`].
    StartDeadline(ProcessorUsage),
    /// The agent exceeds a limit that only a kill can enforce, such as the size of its HOME.
    OverLimit {
        /// Exceeded limit, in words.
        why: String,
    },
    /// The main process or the repair ended.
    Exited(Exit),
    /// The control group is empty.
    Emptied,
    /// Time passed. [`Life::deadline`](super::Life::deadline) returns when to send this event.
    Time,
}

/// Something that the adapter must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Ask the start queue for a permit. The adapter answers with [`Event::Permit`].
    AskPermit,
    /// Return the permit, or leave the start queue.
    ReleasePermit,
    /// Prepare and start the agent. The adapter answers with [`Event::Launched`],
    /// [`Event::SetupLaunched`] or [`Event::LaunchFailed`].
    Launch,
    /// Prepare and start the agent's repair. The adapter answers as for [`Action::Launch`].
    Repair,
    /// Let no new call reach the agent. The adapter answers with [`Event::CallsEnded`].
    FinishCalls,
    /// Send the stop signal to the main process.
    Terminate,
    /// Send the stop signal to the processes that have outlived the main one. The adapter answers
    /// with [`Event::Emptied`] once the control group is empty.
    TerminateLeftovers,
    /// Kill the control group. The adapter answers with [`Event::Emptied`] once the group is empty.
    Kill,
}
