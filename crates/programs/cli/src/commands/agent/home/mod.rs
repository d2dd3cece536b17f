//! The `agent home` commands, which list, replace and copy the HOME of an agent.

mod accept;
mod archive;
mod directory;
mod dismiss;
pub(super) mod export;
mod files;
pub(super) mod import;
pub mod replace;
mod restore;
mod states;

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;
use fleet_client::Client;
use fleet_proto::v1::HomeCopy;

use crate::{
    args::{Global, Wait},
    output::size,
};

/// The `agent home` commands.
#[derive(Subcommand)]
pub enum Home {
    /// List the HOME of an agent, its copies and its earlier states
    ///
    /// The state `home` is the HOME on a node, and `copy` is a copy that follows it. Only the
    /// current one changes.
    #[command(alias = "ls")]
    List {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT")]
        agent: String,
    },
    /// Let an agent that waits for its HOME start with the newest copy
    ///
    /// An agent waits when its node is lost and the copies of its HOME are too old. The agent loses
    /// the changes that the copy lacks. Without a copy, the agent starts with an empty HOME.
    ///
    /// Example: `fleet-cluster agent home accept --node n3`
    #[command(group = clap::ArgGroup::new("agents").required(true).multiple(true))]
    Accept {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT", group = "agents", conflicts_with_all = ["fleet", "node"])]
        agent: Option<String>,
        /// All agents of this fleet that wait for their HOMEs
        #[arg(long, value_name = "FLEET", group = "agents")]
        fleet: Option<String>,
        /// All agents that wait for their HOMEs on this node
        #[arg(long, value_name = "NODE", group = "agents")]
        node: Option<String>,
        /// Waiting for the result.
        #[command(flatten)]
        wait: Wait,
    },
    /// End the problem of an agent that may have lost messages
    ///
    /// The HOME with these messages then expires like other earlier states.
    Dismiss {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT", required_unless_present = "all")]
        agent: Option<String>,
        /// All agents with such a problem
        #[arg(long, conflicts_with = "agent")]
        all: bool,
    },
    /// Replace the HOME of an agent by an earlier state
    ///
    /// Stops the agent meanwhile, if it runs. The replaced HOME becomes an earlier state itself.
    ///
    /// Example: `fleet-cluster agent home restore demo/a1 hourly-1766534400`
    Restore {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT")]
        agent: String,
        /// The state, as `agent home list` shows it; NODE/STATE if several nodes have such a state
        #[arg(value_name = "STATE")]
        state: String,
        /// Name or number of the node that has the state
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// Waiting for the result.
        #[command(flatten)]
        wait: Wait,
    },
    /// Write the HOME of an agent to a tar archive
    ///
    /// Stop the agent first if its files must fit together. The archive has the agent's secrets, so
    /// only you can read the new file.
    ///
    /// Example: `fleet-cluster agent home export demo/a1 a1.tar`
    Export {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT")]
        agent: String,
        /// The new file; - for standard output
        file: PathBuf,
        /// Replace an existing file
        #[arg(long)]
        force: bool,
    },
    /// Replace the HOME of an agent by a tar archive or a directory
    ///
    /// Stops the agent meanwhile, if it runs. The replaced HOME becomes an earlier state. A
    /// directory named .openclaw becomes .openclaw in HOME; the content of any other directory
    /// becomes the whole HOME.
    ///
    /// Example: `fleet-cluster agent home import demo/a1 ~/.openclaw`
    Import {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT")]
        agent: String,
        /// The archive or directory; - for an archive on standard input
        #[arg(value_name = "FILE|DIRECTORY")]
        from: PathBuf,
        /// Waiting for the result.
        #[command(flatten)]
        wait: Wait,
    },
    /// List the files in the HOME of an agent, the largest first
    ///
    /// The size of a directory includes everything in it. The agent need not run.
    ///
    /// Example: `fleet-cluster agent home files demo/a1 downloads`
    Files {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT")]
        agent: String,
        /// A directory below HOME; without it, HOME itself
        directory: Option<String>,
    },
    /// Remove files from the HOME of a parked or stopped agent
    ///
    /// Works on a full disk, and saves no earlier state first. Afterwards, `agent restart` starts a
    /// parked agent again.
    ///
    /// Example: `fleet-cluster agent home remove demo/a1 'downloads/*.iso'`
    Remove {
        /// Name of the agent, like demo/a1
        #[arg(value_name = "FLEET/AGENT")]
        agent: String,
        /// Files or whole directories below HOME; the last part of a path may have one asterisk
        #[arg(value_name = "PATH", required_unless_present = "earlier_states")]
        paths: Vec<String>,
        /// Remove all earlier states of the HOME on all nodes; the agent may run
        #[arg(long)]
        earlier_states: bool,
    },
}

/// Returns age and node of a copy, like `3 s on n2`.
fn place(copy: &HomeCopy) -> String {
    let age = match copy.age_ms / 1_000 {
        _ if copy.problem == fleet_proto::problems::DAMAGED_COPY => "unusable".into(),
        s @ 0..120 => format!("{s} s"),
        s @ 120..7_200 => format!("{} min", s / 60),
        s @ 7_200..172_800 => format!("{} h", s / 3_600),
        s => format!("{} d", s / 86_400),
    };
    format!("{age} on {}", copy.node_display_name)
}

/// Returns the newest complete copy of an agent's HOME.
fn newest(copies: &[HomeCopy]) -> Option<&HomeCopy> {
    // A copy that was never completed has no size and a problem.
    let is_complete = |copy: &&HomeCopy| copy.bytes > 0 || copy.problem.is_empty();
    copies.iter().filter(is_complete).min_by_key(|copy| copy.age_ms)
}

/// Returns age and node of the newest copy, or `-` without a copy.
pub fn newest_copy(copies: &[HomeCopy]) -> String {
    newest(copies).map_or_else(|| "-".into(), place)
}

/// Returns all copies with their sizes and problems.
pub fn all_copies(copies: &[HomeCopy]) -> String {
    let shown = copies.iter().map(|copy| match (copy.bytes, copy.problem.as_str()) {
        (0, problem) if !problem.is_empty() => {
            format!("none yet on {}: {problem}", copy.node_display_name)
        }
        (bytes, "") => format!("{}, {}", place(copy), size(bytes)),
        (bytes, problem) => format!("{}, {}, not updated: {problem}", place(copy), size(bytes)),
    });
    shown.collect::<Vec<_>>().join("; ")
}

/// Returns the paths that the newest copy lacks, with the reasons.
pub fn left_out(copies: &[HomeCopy]) -> String {
    newest(copies).map_or_else(String::new, |copy| copy.left_out.join("; "))
}

/// Carries out an `agent home` command.
pub async fn run(global: &Global, client: &Client, command: Home) -> Result<()> {
    match command {
        Home::List { agent } => states::list(global, client, &agent).await,
        Home::Accept { agent: Some(agent), wait, .. } => accept::run(client, &agent, wait).await,
        Home::Accept { fleet, node, wait, .. } => {
            accept::run_for_all(client, fleet.as_deref(), node.as_deref(), wait).await
        }
        Home::Dismiss { agent: Some(agent), .. } => dismiss::run(client, &agent).await,
        Home::Dismiss { .. } => dismiss::run_for_all(client).await,
        Home::Restore { agent, state, node, wait } => {
            restore::run(client, &agent, &state, node.as_deref(), wait).await
        }
        Home::Files { agent, directory } => {
            files::list(global, client, &agent, directory.unwrap_or_default()).await
        }
        Home::Remove { agent, paths, earlier_states } => {
            files::remove(global, client, &agent, paths, earlier_states).await
        }
        Home::Export { agent, file, force } => export::run(client, &agent, &file, force).await,
        Home::Import { agent, from, wait } => import::run(client, &agent, &from, wait).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_its_age_and_its_node() {
        let copy = |age_s: u64, node: &str, bytes, problem: &str| HomeCopy {
            node_display_name: node.into(),
            age_ms: age_s * 1_000,
            bytes,
            problem: problem.into(),
            ..HomeCopy::default()
        };
        let copies = [
            copy(0, "n4", 0, "the disk is full"),
            copy(300, "n3", 1_536, "no answer"),
            copy(9_000, "n2", 9 << 20, ""),
        ];
        assert_eq!(newest_copy(&copies), "5 min on n3");
        assert_eq!(newest_copy(&copies[..1]), "-");
        assert_eq!(newest_copy(&[copy(3, "n2", 0, "")]), "3 s on n2");
        assert_eq!(
            all_copies(&copies),
            "none yet on n4: the disk is full; 5 min on n3, 1.5K, not updated: no answer; \
             2 h on n2, 9.0M"
        );
    }
}
