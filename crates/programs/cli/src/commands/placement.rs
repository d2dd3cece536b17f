//! The `placement` commands, and the placement options of agents and fleets.

use std::{collections::BTreeMap, process::ExitCode};

use anyhow::Result;
use clap::{Parser, Subcommand, ValueEnum};
use fleet_proto::v1::{
    AgentSpec, ClusterStatus, Fleet, Headroom, HomePolicy, PlacementPolicy, Resources,
    SetPlacementPolicyRequest, cluster_service_client::ClusterServiceClient, home_policy::Mode,
};

use crate::{
    args::{Global, cores, pair, seconds, size, unique},
    client::{call, client, request_id},
    commands::change::Mask,
    lookup::cluster_status,
    output::{columns, duration, last, print, short},
};

/// Rules for the HOME of an agent that starts on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum HomeMode {
    /// Answers wait for a copy of the HOME, with which the agent continues after the loss of its
    /// node
    Follow,
    /// The agent waits for its newest HOME, even if its node is lost
    Exact,
    /// Like follow, but answers wait for at most 10 s, so a lost node can lose their writes
    Loose,
    /// Each node has its own HOME for the agent, and there are no copies
    Local,
}

impl From<HomeMode> for Mode {
    fn from(mode: HomeMode) -> Self {
        match mode {
            HomeMode::Follow => Self::Follow,
            HomeMode::Exact => Self::Exact,
            HomeMode::Loose => Self::Loose,
            HomeMode::Local => Self::Local,
        }
    }
}

/// Returns a rule for HOMEs in words. The text is empty if nothing is stated.
pub fn home_rule(policy: Option<HomePolicy>) -> String {
    let policy = policy.unwrap_or_default();
    let mode = Some(policy.mode()).filter(|mode| *mode != Mode::Unspecified);
    let age = Some(policy.copy_age_max_seconds).filter(|age| *age > 0);
    let mode = mode.map(|mode| short(mode.as_str_name()));
    let age = age.map(|age| format!("copies up to {} old", duration(age.into())));
    mode.into_iter().chain(age).collect::<Vec<_>>().join(", ")
}

/// Options that say where agents may be placed, and with which HOME they start there.
#[derive(Parser)]
pub struct Wants {
    /// Use only nodes with this label, like rack=r1; may be repeated
    #[arg(long = "node-label", value_parser = pair, value_name = "KEY=VALUE")]
    pub node_labels: Vec<(String, String)>,
    /// Memory that the node reserves for the agent, like 512M or 2G; 0 for the default
    #[arg(long, value_parser = size, value_name = "SIZE")]
    pub request_memory: Option<u64>,
    /// Part of that memory that a dozing or sleeping agent keeps, like 300M; the node may reserve the
    /// remainder in swap
    ///
    /// The default is the runtime's figure if no memory is requested, and otherwise all of it.
    #[arg(long, value_parser = size, value_name = "SIZE")]
    pub request_resting_memory: Option<u64>,
    /// Processor cores that the node reserves for the agent, like 0.5 or 2; 0 for the default
    #[arg(long, value_parser = cores, value_name = "CORES")]
    pub request_cpus: Option<u32>,
    /// Use only nodes whose runtime has this version or a newer one, like 2026.9.6
    #[arg(long = "min-version", value_name = "VERSION")]
    pub runtime_version: Option<String>,
    /// Share no node with other agents of the fleet that have this option [default: false]
    #[arg(
        long,
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        value_name = "BOOL"
    )]
    pub distinct_nodes: Option<bool>,
    /// Spread the agents of the fleet evenly over the values of this node label, like rack
    #[arg(long, value_name = "KEY")]
    pub spread_by: Option<String>,
    /// HOME with which the agent starts on another node [default: follow]
    #[arg(long, value_enum, value_name = "MODE")]
    pub home: Option<HomeMode>,
    /// Oldest copy of HOME with which the agent starts by itself after the loss of its node, like
    /// 30s or 5m; 0 for the default
    ///
    /// The agent waits if the newest copy lacks more than this time.
    #[arg(long, value_parser = seconds, value_name = "TIME")]
    pub home_copy_age: Option<u64>,
}

/// The fields of an agent or a fleet that [`Wants`] states.
pub struct Wanted<'a> {
    requests: &'a mut Option<Resources>,
    node_labels: &'a mut BTreeMap<String, String>,
    runtime_version: &'a mut String,
    apart: &'a mut bool,
    spread_by: &'a mut String,
    home: &'a mut Option<HomePolicy>,
}

impl<'a> From<&'a mut AgentSpec> for Wanted<'a> {
    fn from(spec: &'a mut AgentSpec) -> Self {
        Self {
            requests: &mut spec.requests,
            node_labels: &mut spec.node_labels,
            runtime_version: &mut spec.runtime_version,
            apart: &mut spec.apart,
            spread_by: &mut spec.spread_by,
            home: &mut spec.home,
        }
    }
}

impl<'a> From<&'a mut Fleet> for Wanted<'a> {
    fn from(fleet: &'a mut Fleet) -> Self {
        Self {
            requests: &mut fleet.requests,
            node_labels: &mut fleet.node_labels,
            runtime_version: &mut fleet.runtime_version,
            apart: &mut fleet.apart,
            spread_by: &mut fleet.spread_by,
            home: &mut fleet.home,
        }
    }
}

impl Wants {
    /// Writes what the options state into an agent or a fleet.
    ///
    /// # Errors
    /// When a node label has two values.
    pub fn write(self, into: Wanted<'_>, mask: &mut Mask) -> Result<()> {
        let mut requests = into.requests.unwrap_or_default();
        mask.set("requests.memory_bytes", &mut requests.memory_bytes, self.request_memory);
        mask.set(
            "requests.resting_memory_bytes",
            &mut requests.resting_memory_bytes,
            self.request_resting_memory,
        );
        let cpu_millis = self.request_cpus.map(u64::from);
        mask.set("requests.cpu_millis", &mut requests.cpu_millis, cpu_millis);
        *into.requests = Some(requests).filter(|it| *it != Resources::default());

        mask.extend("node_labels", into.node_labels, unique("--node-label", self.node_labels)?);
        mask.set("runtime_version", into.runtime_version, self.runtime_version);
        mask.set("apart", into.apart, self.distinct_nodes);
        mask.set("spread_by", into.spread_by, self.spread_by);

        let mut home = into.home.unwrap_or_default();
        let mode = self.home.map(|mode| Mode::from(mode).into());
        mask.set("home.mode", &mut home.mode, mode);
        // The cluster refuses an age that is too large.
        let age = self.home_copy_age.map(|age| u32::try_from(age).unwrap_or(u32::MAX));
        mask.set("home.copy_age_max_seconds", &mut home.copy_age_max_seconds, age);
        *into.home = Some(home).filter(|it| *it != HomePolicy::default());
        Ok(())
    }
}

/// The `placement` commands.
#[derive(Subcommand)]
pub enum Placement {
    /// Show the placement policy and the room that is left
    Show,
    /// Change the placement policy
    ///
    /// Settings that the command does not name stay as they are.
    ///
    /// Example: `fleet-cluster placement set --memory-percent 150`
    Set(SetPlacement),
}

/// Arguments of `placement set`.
#[derive(Parser)]
pub struct SetPlacement {
    /// Percentage of a node's memory that may be reserved; more than 100 promises more than exists
    #[arg(long, value_name = "PERCENT")]
    pub memory_percent: Option<u32>,
    /// Percentage of a node's processor time that may be reserved
    #[arg(long, value_name = "PERCENT")]
    pub cpu_percent: Option<u32>,
    /// Let the leader move agents to nodes with more room: true or false
    #[arg(long, value_name = "BOOL")]
    pub rebalance: Option<bool>,
    /// Number of agents that may move at the same time for balance
    #[arg(long, value_name = "COUNT")]
    pub moves_at_once: Option<u32>,
    /// Number of voters: 3, 5 or 7; fewer vote while the cluster has fewer nodes
    #[arg(long, value_name = "COUNT")]
    pub voters: Option<u32>,
    /// Spread the voters over the values of this node label, like rack
    #[arg(long, value_name = "KEY")]
    pub voters_spread_by: Option<String>,
}

fn amount(what: &str, value: u64) -> String {
    match what {
        "memory_bytes" => format!("{} MiB of memory", value >> 20),
        "resting_memory_bytes" => format!("{} MiB of that memory outside of swap", value >> 20),
        "cpu_millis" => format!("{}.{} cores", value / 1_000, value % 1_000 / 100),
        _ => format!("{value} {what}"),
    }
}

/// Returns the amount of a resource that further agents can reserve, in words.
pub fn left(room: &Headroom) -> String {
    amount(&room.what, room.left)
}

fn table(policy: &PlacementPolicy, status: &ClusterStatus) -> String {
    let balance = if policy.rebalance {
        format!("on, {} agents at once", policy.moves_at_once)
    } else {
        "off".into()
    };
    let rows = status.headroom.iter().map(|room| {
        let of = |value| amount(&room.what, value);
        let largest = status.nodes.iter().find(|node| node.name == room.largest_node);
        let largest = largest.map_or(last(&room.largest_node), |node| &node.display_name);
        vec![of(room.asked), of(room.has), of(room.left), largest.to_owned()]
    });
    let room = if status.headroom.is_empty() {
        "nothing limits the resources of agents".into()
    } else {
        columns(&["RESERVED", "WITHOUT LARGEST NODE", "LEFT", "LARGEST NODE"], rows)
    };
    let spread = match policy.voters_spread_by.as_str() {
        "" => String::new(),
        key => format!(", spread over {key}"),
    };
    format!(
        "reserved at most: {} % of memory, {} % of cores\nrebalance: {balance}\n\
         voters: {}{spread}\nimbalance: {} %\n\n{room}",
        policy.memory_percent, policy.cpu_percent, policy.voters, status.imbalance_percent
    )
}

/// Carries out a `placement` command.
pub async fn run(global: &Global, command: Placement) -> Result<ExitCode> {
    let client = client(global)?;
    let status = cluster_status(&client).await?.status.unwrap_or_default();
    let policy = status.placement_policy.clone().unwrap_or_default();
    let Placement::Set(set) = command else {
        print(global.output, "PlacementPolicy", &policy, |_| table(&policy, &status))?;
        return Ok(ExitCode::SUCCESS);
    };
    let SetPlacement {
        memory_percent,
        cpu_percent,
        rebalance,
        moves_at_once,
        voters,
        voters_spread_by,
    } = set;
    let request = SetPlacementPolicyRequest {
        placement_policy: Some(PlacementPolicy {
            memory_percent: memory_percent.unwrap_or(policy.memory_percent),
            cpu_percent: cpu_percent.unwrap_or(policy.cpu_percent),
            rebalance: rebalance.unwrap_or(policy.rebalance),
            moves_at_once: moves_at_once.unwrap_or(policy.moves_at_once),
            voters: voters.unwrap_or(policy.voters),
            voters_spread_by: voters_spread_by.unwrap_or(policy.voters_spread_by),
        }),
        request_id: request_id(),
    };
    let answer = call!(client, ClusterServiceClient::set_placement_policy, request).await?;
    print(global.output, "SetPlacementPolicyResponse", &answer, |_| {
        table(&answer.placement_policy.clone().unwrap_or_default(), &status)
    })?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(options: &[&str]) -> (Fleet, Vec<String>) {
        let (mut fleet, mut mask) = (Fleet::default(), Mask::default());
        let wants = Wants::try_parse_from([&["test"], options].concat()).unwrap();
        wants.write((&mut fleet).into(), &mut mask).unwrap();
        (fleet, mask.paths(""))
    }

    #[test]
    fn a_rule_for_homes_has_a_mode_an_age_or_both() {
        assert_eq!((write(&[]).0, home_rule(None)), (Fleet::default(), String::new()));
        let table = [
            (&["--home", "exact"][..], "exact"),
            (&["--home-copy-age", "5m"], "copies up to 5m old"),
            (&["--home", "follow", "--home-copy-age", "90"], "follow, copies up to 90s old"),
        ];
        for (options, expected) in table {
            assert_eq!(home_rule(write(options).0.home), expected);
        }
    }

    #[test]
    fn only_typed_options_are_in_the_mask() {
        assert!(write(&[]).1.is_empty());
        let (fleet, paths) = write(&["--distinct-nodes", "--request-memory", "1G"]);
        assert!(fleet.apart && fleet.requests.unwrap().memory_bytes == 1 << 30);
        assert_eq!(paths, ["apart", "requests.memory_bytes"]);
        let (fleet, paths) = write(&["--distinct-nodes=false", "--request-cpus", "0"]);
        assert_eq!((fleet, paths.len()), (Fleet::default(), 2), "a default can be stated");
    }
}
