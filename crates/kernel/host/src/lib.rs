//! The agent host: runs the agents that the leader assigns to this node.
//!
//! The leader sends assignments to the [`service`], and the [`Host`] passes them to the tasks of
//! the agents. Agents may run only while the node holds a [`lease`]. If the daemon restarts within
//! the lease, it adopts the running agents. Otherwise the `fleet-guard` process has killed them,
//! and the node registers again and waits for new assignments.
//!
//! # Folders
//!
//! A file may import only from its own folder and from folders that stand before it in this list:
//!
//! - `node`: what all agents of the node share, such as disks and the queue for starts.
//! - [`lease`]: the right to run agents.
//! - `assignments`: the agents that the leader wants here.
//! - `homes`: copies of HOMEs, and the HOME with which an agent arrives here.
//! - `agent`: the task that runs one agent.
//! - `proxy`: the connections of agents with `allowed_hosts`.
//! - `host`: the coordinator of all tasks.
//! - `access`: connections, messages and commands from elsewhere.
//! - [`home_service`]: the gRPC interface with which other nodes copy HOMEs.
//! - [`backup`]: stores HOMEs in backups, and restores them.
//! - [`service`]: the gRPC interface for leaders.
//!
//! # Long-running tasks of a node
//!
//! [`Host::open`] starts these tasks:
//!
//! - One task for each agent, `agent::Task::run`.
//! - The port watcher, which finds quarantined ports that are free again.
//! - The disk watcher of `home_usage`, which finds out when to measure HOMEs.
//! - The trimmer, which measures the node's memory and moves that of resting agents to swap.
//! - The crowd, which lets roused agents take turns while memory is short.
//! - A daily cleanup of old logs.
//! - A check of the processor shares of each class, every five seconds.
//! - One task for each class that outlasts the node's lease. It restarts agents after their own
//!   lease has ended.
//!
//! Blocking or urgent work has threads of its own:
//!
//! - [`renewal`]: one thread for each class renews the lease.
//! - [`guard`]: one thread for each class waits for the end of the lease.
//! - [`disk`]: one thread for each disk writes test data.
//! - `file_events`: one thread reports changes of quiet logs and configurations.
//! - `foreign_files`: one thread for each disk finds out who has filled the disk.
//!
//! The daemon itself runs [`egress::keep_refusing`], which restores deleted routing rules.
#![forbid(unsafe_code)]

mod access;
mod agent;
mod assignments;
pub mod backup;
pub mod home_service;
mod homes;
mod host;
pub mod lease;
mod node;
mod proxy;
pub mod service;

pub use access::{
    Answers, Attempts, Connection, CopyBarrier, KeyHolder, Logs, Running, TcpClient, TcpLink,
    test_guests,
};
pub use agent::{
    bot_tests,
    context::{ClassContext, Observed},
    outcomes::OpenMessage,
    turns::ModelCall,
};
pub use assignments::freshness::AssignError;
pub use homes::demands::Outcome as CopyOutcome;
pub use host::{Host, HostOptions, readiness::Readiness};
pub use lease::{egress, guard, renewal};
pub use node::{
    disk, leader::ask_leader, log_cleanup::cut_logs, memory, reserved_ports, task_files,
};
pub use proxy::Outbound;

/// The host's decisions that need no process. The scripted host of the tests shares them, so that
/// both hosts refuse the same calls.
pub mod rules {
    pub use fleet_supervision::acknowledgements::Need;

    pub use crate::{
        access::{
            attempts::POLL as ATTEMPT_POLL, message::check_message, public::port as public_port,
            refused as refusal_for_caller, sockets::port as socket_port,
        },
        assignments::{
            Assignments,
            freshness::{Addressee, is_late},
        },
        homes::demands::{Demands, Outcome as CopyOutcome},
        lease::renewal::{Grant, LeaseListener},
        node::task_files::ended as attempt_ended,
        service::refused as refusal_for_leader,
    };
}
