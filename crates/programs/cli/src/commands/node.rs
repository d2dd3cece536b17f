//! The `node` commands.

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::Subcommand;
use fleet_client::Client;
use fleet_proto::v1::{
    self, ConfirmNodeDeadRequest, CordonNodeRequest, DemoteNodeRequest, DrainNodeRequest,
    GetNodeRequest, GetNodeResponse, HoldNodeRequest, ListEventsRequest, PlanNodeLossRequest,
    PromoteNodeRequest, ReleaseNodeRequest, RemoveNodeRequest, UncordonNodeRequest,
    node_service_client::NodeServiceClient,
};

use crate::{
    args::{Global, Wait, seconds},
    client::{call, client, request_id, wait_for},
    commands::{
        agent::interrupt::{ready_agents, wait_moved},
        events::{self, Latest},
        idle, last_loss, port,
    },
    lookup::{display_agent, list_nodes, node_name},
    output::{age, columns, last, number_of, print, short},
};

/// The `node` commands.
#[derive(Subcommand)]
pub enum Node {
    /// List the nodes
    #[command(alias = "ls")]
    List,
    /// Show one node
    #[command(aliases = ["describe", "show", "status", "inspect"])]
    Get {
        /// Name or number of the node
        node: String,
    },
    /// Wait until the node on this machine is ready, as root
    ///
    /// Exits with 0 once the daemon runs the installed program, holds a lease of its cluster, and
    /// has all its agents ready. Agents that the previous daemon had parked do not count. The
    /// command works on every node, and needs no context file.
    ///
    /// Example: `systemctl restart fleet-cluster && fleet-cluster node wait-ready`
    #[cfg(feature = "server")]
    WaitReady(super::machine::wait_ready::WaitReady),
    /// Place no new agents on a node; its present agents stay
    Cordon {
        /// Name or number of the node
        node: String,
    },
    /// Allow agents on a node again, after `cordon` or `drain`
    Uncordon {
        /// Name or number of the node
        node: String,
    },
    /// Move all agents off a node and place no new ones there
    ///
    /// An agent moves only when another node has room for it. Use this before maintenance, and
    /// `node uncordon` afterwards.
    ///
    /// Example: `fleet-cluster node drain n2 --deadline 30m`
    Drain {
        /// Name or number of the node
        node: String,
        /// Number of agents that may move at the same time; 0 for all [default: 8, and more while
        /// the other nodes start them within seconds]
        #[arg(long, value_name = "COUNT")]
        at_once: Option<u32>,
        /// Stop the remaining agents after this time, even if no other node has room [default:
        /// never]
        ///
        /// Stopped agents wait until a node has room. The command waits for --timeout after the
        /// deadline.
        #[arg(long, value_parser = seconds, value_name = "TIME")]
        deadline: Option<u64>,
        /// Do not wait until agents are idle or have finished their tasks
        #[arg(long)]
        now: bool,
        /// Waiting for the result.
        #[command(flatten)]
        wait: Wait,
    },
    /// Another name of `port list NODE`
    #[command(hide = true)]
    Ports {
        /// Name or number of the node
        node: String,
    },
    /// Another name of `events --node NODE`
    #[command(hide = true, aliases = ["event", "history"])]
    Events {
        /// Name or number of the node
        node: String,
        /// Which events.
        #[command(flatten)]
        latest: Latest,
    },
    /// Show where the agents of a node would go if the node failed now
    PlanLoss {
        /// Name or number of the node
        node: String,
    },
    /// Show where the agents went when a node was last lost, and when they served again
    LastLoss {
        /// Name or number of the node
        node: String,
    },
    /// Check that a machine may shut down now; exits with 1 and the reasons if not
    ///
    /// Example: `fleet-cluster node may-stop n2 --wait 5m && ssh n2 reboot`
    MayStop {
        /// Name or number of the node
        node: String,
        /// Wait for at most this time until the machine may shut down
        #[arg(long, value_name = "DURATION", value_parser = seconds)]
        wait: Option<u64>,
    },
    /// Let the daemon of a node be away for longer than a lease, without moving its agents
    ///
    /// Use this before you stop a daemon for maintenance. If the node fails meanwhile, its agents
    /// are restarted elsewhere only after this time.
    ///
    /// Example: `fleet-cluster node hold n2 --for 10m`
    Hold {
        /// Name or number of the node
        node: String,
        /// Time for which the daemon may be away, from 10s to 1h
        #[arg(long = "for", default_value = "10m", value_parser = seconds, value_name = "TIME")]
        seconds: u64,
    },
    /// End a hold; leases have their usual length again once the last long lease is over
    Release {
        /// Name or number of the node
        node: String,
    },
    /// Allow a node to vote
    ///
    /// Voters decide by majority, so the cluster stops when more than half of them are lost. If
    /// enough nodes vote already, the node waits until a voter is lost or demoted.
    Promote {
        /// Name or number of the node
        node: String,
    },
    /// Take the vote from a node, until `node promote` allows it again
    Demote {
        /// Name or number of the node
        node: String,
    },
    /// Remove a node from the cluster for good; it must have no agents, and its daemon must be
    /// stopped
    #[command(aliases = ["rm", "delete"])]
    Remove {
        /// Name or number of the node
        node: String,
        /// Remove nothing; only name the agents whose newest HOME is on the node
        #[arg(long)]
        dry_run: bool,
    },
    /// Restart the agents of a machine elsewhere at once, because you have cut its power
    ///
    /// Without this statement, the cluster waits until the lease of the node is over.
    ConfirmDead {
        /// Name or number of the node
        node: String,
        /// Confirms that the machine has no power; otherwise agents would run twice
        #[arg(long, required = true)]
        i_have_powered_it_off: bool,
    },
}

fn lease(node: &v1::Node) -> String {
    let Some(age) = &node.lease_age else { return "-".into() };
    let ms = age.seconds * 1_000 + i64::from(age.nanos / 1_000_000);
    format!("{}.{}s", ms / 1_000, ms % 1_000 / 100)
}

/// Returns the reserved and the largest reservable amount, like `512/2048M`.
fn of(promised: Option<u64>, most: Option<u64>, unit: &str) -> String {
    match (promised, most) {
        (Some(promised), Some(0)) => format!("{promised}{unit}"),
        (Some(promised), Some(most)) => format!("{promised}/{most}{unit}"),
        _ => "-".into(),
    }
}

/// Returns the runtimes of a node with all their versions, like `exec, openclaw 2026.10.1
/// 2026.9.6`.
fn runtimes(node: &v1::Node) -> String {
    let shown = node.installed_runtimes.iter().map(|runtime| {
        let versions = runtime.versions.iter().filter(|version| *version != "-");
        std::iter::once(&runtime.name).chain(versions).cloned().collect::<Vec<_>>().join(" ")
    });
    shown.collect::<Vec<_>>().join(", ")
}

/// Returns the first condition that keeps agents of a node from serving, in words.
fn sickness(node: &v1::Node) -> Option<&str> {
    let found = node.conditions.iter().find(|it| it.kind() != v1::node_condition::Kind::DiskSlow);
    found.map(|condition| condition.message.as_str())
}

/// Returns everything that `node get` shows.
fn sheet(node: &v1::Node) -> String {
    let shown = std::slice::from_ref(node);
    let mut text = table(shown, true) + &idle::memory_table(shown.iter());
    if !node.folders.is_empty() {
        let rows = node.folders.iter().map(|it| {
            vec![it.path.clone(), short(it.encryption().as_str_name()), it.reason.clone()]
        });
        text += &format!("\n\n{}", columns(&["FOLDER", "ENCRYPTION", "REASON"], rows));
    }
    if !node.conditions.is_empty() {
        let rows = node.conditions.iter().map(|it| {
            vec![short(it.kind().as_str_name()), age(it.start_time.as_ref()), it.message.clone()]
        });
        text += &format!("\n\n{}", columns(&["CONDITION", "AGE", "THE NODE"], rows));
    }
    if let Some(end) = node.probation_end_time {
        let end = prost_types::Timestamp { nanos: 0, ..end };
        text += &format!("\n\nagents return after {end}, or after `fleet-cluster node uncordon`");
    }
    text
}

/// Returns nodes as a table.
pub fn table(nodes: &[v1::Node], wide: bool) -> String {
    let mut header = vec!["NODE", "NAME", "ROLE", "STATE", "LEASE", "AGENTS", "LOAD", "ADDRESS"];
    if wide {
        header.extend(["EPOCH", "SCHEDULABLE", "FREE PORTS", "MEMORY", "CORES", "DISK", "LABELS"]);
        header.extend(["RUNTIMES", "VERSION", "AGE"]);
    }
    let rows = nodes.iter().map(|node| {
        let schedulable = match &node.drain {
            Some(drain) if drain.agents_left == 0 && drain.homes_left == 0 => "drained".into(),
            _ => short(node.schedulable().as_str_name()),
        };
        let mut state = short(node.state().as_str_name());
        if schedulable != "open" {
            state = format!("{state},{schedulable}");
        }
        if sickness(node).is_some() {
            state += ",sick";
        } else if node.probation_end_time.is_some() {
            state += ",probation";
        }
        let mut row = vec![
            last(&node.name).to_owned(),
            node.display_name.clone(),
            short(node.role().as_str_name()),
            state,
            lease(node),
            node.agents.to_string(),
            format!("{}%", node.load_percent),
            node.api_address.clone(),
        ];
        if wide {
            let runtimes = runtimes(node);
            let labels: Vec<_> = node.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
            let (promised, most) = (node.promised, node.promisable);
            row.extend([
                node.epoch.to_string(),
                schedulable,
                node.free_ports.to_string(),
                of(promised.map(|r| r.memory_bytes >> 20), most.map(|r| r.memory_bytes >> 20), "M"),
                of(promised.map(|r| r.cpu_millis), most.map(|r| r.cpu_millis), "m"),
                match node.disk_bytes >> 30 {
                    0 => "-".into(),
                    gib => format!("{gib}G"),
                },
                labels.join(","),
                runtimes,
                node.version.clone(),
                age(node.create_time.as_ref()),
            ]);
        }
        row
    });
    columns(&header, rows)
}

async fn get(client: &Client, node: &str) -> Result<GetNodeResponse> {
    let request = GetNodeRequest { name: node_name(node) };
    Ok(call!(client, NodeServiceClient::get_node, request).await?)
}

/// Number of agents with which a drain begins, unless the operator states a pace.
const DRAIN_PACE: u32 = 8;

async fn drain(
    client: &Client,
    node: &str,
    at_once: Option<u32>,
    deadline: Option<u64>,
    interrupt_now: bool,
    wait: Wait,
) -> Result<()> {
    let seconds = deadline.map(|seconds| i64::try_from(seconds).unwrap_or(i64::MAX));
    let request = DrainNodeRequest {
        name: node_name(node),
        request_id: request_id(),
        moves_at_once: at_once.unwrap_or(DRAIN_PACE),
        speed_up: at_once.is_none(),
        interrupt_now,
        deadline: seconds.map(|seconds| prost_types::Duration { seconds, nanos: 0 }),
    };
    let mut serving: Vec<v1::Agent> =
        if wait.no_wait { Vec::new() } else { ready_agents(client).await? };
    let before = call!(client, NodeServiceClient::drain_node, request).await?.node;
    serving.retain(|it| {
        it.placement.as_ref().map(|at| &at.node) == before.as_ref().map(|it| &it.name)
    });
    let was_up = before.is_some_and(|before| before.state() == v1::node::State::Active);
    if wait.no_wait {
        return Ok(());
    }
    let said = std::cell::Cell::new((u32::MAX, 0));
    let said = &said;
    let look = || async move {
        let shown = get(client, node).await?.node.unwrap_or_default();
        // A fence empties the node, too, but leaves the newest HOMEs behind.
        if was_up && shown.state() != v1::node::State::Active {
            let fate =
                sickness(&shown).map_or("was lost".into(), |it| format!("{it} and was fenced"));
            anyhow::bail!(
                "node {node} {fate} during the drain, so its last agents continue with copies of \
                 their HOMEs, or wait. Keep its disk, and see `fleet-cluster status` and \
                 `fleet-cluster events --node {node}`"
            );
        }
        let homes_left = shown.drain.as_ref().map_or(0, |drain| drain.homes_left);
        if shown.agents == 0 && homes_left == 0 {
            return Ok(Ok(()));
        }
        if shown.agents == 0 {
            let homes: String = number_of(homes_left as usize, "HOME");
            let hint: &str = "`fleet-cluster status` names a fetch that fails";
            return Ok(Err(format!("other nodes still fetch {homes}; {hint}")));
        }
        let ended = || format!("somebody ended the drain; {}", agents_left(shown.agents));
        let drain = shown.drain.with_context(ended)?;
        let now = (drain.agents_left, drain.agents_leaving);
        if said.replace(now) != now {
            eprintln!("node {node}: {}, {} moving", agents_left(now.0), now.1);
        }
        Ok(Err(describe_drain(&drain, interrupt_now)))
    };
    // The last agents are stopped at the deadline, and need the usual time for that.
    let seconds = wait.timeout + deadline.unwrap_or(0);
    let what = format!("node {node} is not drained yet (the drain continues)");
    wait_for(seconds, &what, look).await?;
    let moved = wait_moved(client, serving.into_iter().map(|it| it.name).collect(), wait);
    moved.await.with_context(|| format!("node {node} is empty, but not all its agents serve again"))
}

fn agents_left(count: u32) -> String {
    format!("{} left", number_of(count as usize, "agent"))
}

/// Says why a drain is not complete.
fn describe_drain(drain: &v1::Drain, interrupt_now: bool) -> String {
    let left: String = agents_left(drain.agents_left);
    match drain.waits_for.first() {
        _ if !drain.obstacle.is_empty() => format!("{left}; {}", drain.obstacle),
        // `--now` skips no wait for a copy or a build.
        Some(wait) if interrupt_now || wait.contains(" stays until ") => format!("{left}; {wait}"),
        Some(wait) => format!("{left}; {wait}; `--now` skips waits for work"),
        None if drain.agents_leaving > 0 => left,
        None => format!("{left}; none is moving now, and `fleet-cluster status` says what waits"),
    }
}

async fn plan_loss(global: &Global, client: &Client, node: &str) -> Result<()> {
    let request = PlanNodeLossRequest { name: node_name(node) };
    let call = call!(client, NodeServiceClient::plan_node_loss, request);
    let answer = call.await?;
    print(global.output, "PlanNodeLossResponse", &answer, |_| {
        let rows = answer.losses.iter().map(|loss| {
            let agent = loss.agent.trim_start_matches("fleets/").replace("/agents/", "/");
            let tenths = |after: prost_types::Duration| {
                format!("{:.1} s", after.seconds as f64 + f64::from(after.nanos) / 1e9)
            };
            let after = loss.after.map_or_else(|| "-".into(), tenths);
            let ready = loss.ready_after.map(|ready| format!("about {}", tenths(ready)));
            let ready = ready.unwrap_or_else(|| "-".into());
            vec![agent, loss.node_display_name.clone(), after, ready, loss.message.clone()]
        });
        let losses = columns(&["AGENT", "GOES TO", "AFTER", "READY AFTER", "WHY NOT"], rows);
        let none_moves = match (answer.majority_lost, answer.moves_paused) {
            (true, _) => {
                "no agent moves, because the remaining voters are no majority: the cluster stops until \
                 a voter is back, and strict agents on all nodes end. Promote another node first"
            }
            (_, true) => {
                "no agent moves, because too many nodes are lost or the failover rule is `never`"
            }
            _ => return losses,
        };
        format!("{losses}\n\n{none_moves}")
    })
}

async fn hold(client: &Client, node: &str, seconds: u64, request_id: String) -> Result<()> {
    let lease = i64::try_from(seconds).unwrap_or(i64::MAX);
    let lease = Some(prost_types::Duration { seconds: lease, nanos: 0 });
    let request = HoldNodeRequest { name: node_name(node), lease, request_id };
    call!(client, NodeServiceClient::hold_node, request).await?;
    eprintln!(
        "node {node} is held: its daemon may be away for 90 % of {seconds} s. Without the daemon, \
         its agents reach no model through a route. End the hold with \
         `fleet-cluster node release {node}`"
    );
    Ok(())
}

async fn release(client: &Client, node: &str, request_id: String) -> Result<()> {
    let request = ReleaseNodeRequest { name: node_name(node), request_id };
    call!(client, NodeServiceClient::release_node, request).await?;
    eprintln!("node {node} gets leases of the usual length again");
    Ok(())
}

async fn promote(client: &Client, node: &str) -> Result<()> {
    let request = PromoteNodeRequest { name: node_name(node), request_id: request_id() };
    let call = call!(client, NodeServiceClient::promote_node, request);
    match call.await?.node.unwrap_or_default().role() {
        v1::Role::Voter => eprintln!("node {node} will vote as soon as it has the latest state"),
        _ => eprintln!("node {node} may vote, and will do so when a voter is lost or demoted"),
    }
    Ok(())
}

async fn demote(client: &Client, node: &str) -> Result<()> {
    let request = DemoteNodeRequest { name: node_name(node), request_id: request_id() };
    call!(client, NodeServiceClient::demote_node, request).await?;
    Ok(())
}

async fn remove(client: &Client, node: &str, validate_only: bool) -> Result<()> {
    let request =
        RemoveNodeRequest { name: node_name(node), request_id: request_id(), validate_only };
    let removed = call!(client, NodeServiceClient::remove_node, request).await?;
    if !validate_only {
        eprintln!("node {node} was removed from the cluster");
    }
    match removed.home_count {
        0 if validate_only => {
            eprintln!("no waiting or deleted agent has its newest HOME on {node}")
        }
        0 => {}
        count => eprintln!(
            "only {node} has the newest HOMEs of {count} waiting or deleted agents. Keep its \
             /var/lib/fleets, or first save each with `fleet-cluster agent home export`:"
        ),
    }
    removed.homes.iter().for_each(|name| println!("{}", display_agent(name)));
    match removed.earlier_state_count {
        None if validate_only => {
            eprintln!("{node} has not told the present leader which earlier states of HOMEs it has")
        }
        None | Some(0) => {}
        Some(count) => eprintln!(
            "only {node} has some earlier states of the HOMEs of {count} agents. Keep its \
             /var/lib/fleets if you need these states; a drain moves those of agents that have a node:"
        ),
    }
    let others = removed.earlier_states.iter().filter(|name| !removed.homes.contains(name));
    others.for_each(|name| println!("{}", display_agent(name)));
    Ok(())
}

/// Returns the person who runs this command as `user@machine`, for the record of the cluster.
fn who() -> String {
    let user = nix::unistd::User::from_uid(nix::unistd::getuid()).ok().flatten();
    let user = std::env::var("SUDO_USER").ok().or(user.map(|user| user.name));
    let host = nix::unistd::gethostname().unwrap_or_default();
    format!("{}@{}", user.unwrap_or_default(), host.to_string_lossy()).chars().take(128).collect()
}

async fn confirm_dead(client: &Client, node: &str, powered_off: bool) -> Result<()> {
    let (request_id, stated_by) = (request_id(), who());
    let request =
        ConfirmNodeDeadRequest { name: node_name(node), powered_off, request_id, stated_by };
    call!(client, NodeServiceClient::confirm_node_dead, request).await?;
    Ok(())
}

/// Prints how many nodes vote, and how many of them the cluster can lose.
async fn show_votes(client: &Client) -> Result<()> {
    let nodes = list_nodes(client).await?.nodes;
    let voters = nodes.iter().filter(|node| node.role() == v1::Role::Voter).count();
    let losses = voters.saturating_sub(1) / 2;
    let nodes = if voters == 1 { "1 node votes".into() } else { format!("{voters} nodes vote") };
    match losses {
        0 => eprintln!("warning: {nodes}: the cluster stops when any of them is lost"),
        _ => eprintln!("{nodes}: the cluster continues when {losses} of them are lost"),
    }
    Ok(())
}

/// Carries out a `node` command.
pub async fn run(global: &Global, command: Node) -> Result<ExitCode> {
    #[cfg(feature = "server")]
    if let Node::WaitReady(args) = &command {
        return super::machine::wait_ready::run(global, args).await;
    }
    ask_cluster(global, command).await
}

async fn ask_cluster(global: &Global, command: Node) -> Result<ExitCode> {
    let client = client(global)?;
    let request_id = request_id();
    match command {
        #[cfg(feature = "server")]
        Node::WaitReady(_) => unreachable!("`run` carries this command out"),
        Node::List => {
            let all = list_nodes(&client).await?;
            print(global.output, "ListNodesResponse", &all, |wide| table(&all.nodes, wide))?;
        }
        Node::Get { node } => {
            let answer = get(&client, &node).await?;
            print(global.output, "GetNodeResponse", &answer, |_| {
                answer.node.as_ref().map(sheet).unwrap_or_default()
            })?;
        }
        Node::Cordon { node } => {
            let request = CordonNodeRequest { name: node_name(&node), request_id };
            call!(client, NodeServiceClient::cordon_node, request).await?;
            eprintln!("node {node} takes no new agents");
        }
        Node::Uncordon { node } => {
            let request = UncordonNodeRequest { name: node_name(&node), request_id };
            let answer = call!(client, NodeServiceClient::uncordon_node, request).await?;
            match answer.node.as_ref().and_then(sickness) {
                Some(fault) => eprintln!("node {node} is open, but it {fault}"),
                None => eprintln!("node {node} takes agents again"),
            }
        }
        Node::Ports { node } => port::of_node(global, &client, &node).await?,
        Node::Events { node, latest } => {
            let request =
                ListEventsRequest { node: node_name(&node), ..ListEventsRequest::default() };
            events::show(global, &client, request, latest).await?;
        }
        Node::Drain { node, at_once, deadline, now, wait } => {
            drain(&client, &node, at_once, deadline, now, wait).await?;
            let done = if wait.no_wait { "is being drained" } else { "is drained" };
            eprintln!("node {node} {done}");
            warn_of_majority(&client, &node).await;
        }
        Node::Promote { node } => {
            promote(&client, &node).await?;
            show_votes(&client).await?;
        }
        Node::Demote { node } => {
            demote(&client, &node).await?;
            eprintln!("node {node} no longer votes");
            show_votes(&client).await?;
        }
        Node::Remove { node, dry_run } => remove(&client, &node, dry_run).await?,
        Node::MayStop { node, wait } => may_stop(&client, &node, wait).await?,
        Node::PlanLoss { node } => plan_loss(global, &client, &node).await?,
        Node::LastLoss { node } => last_loss::run(global, &client, &node).await?,
        Node::Hold { node, seconds } => hold(&client, &node, seconds, request_id).await?,
        Node::Release { node } => release(&client, &node, request_id).await?,
        Node::ConfirmDead { node, i_have_powered_it_off } => {
            confirm_dead(&client, &node, i_have_powered_it_off).await?;
            eprintln!("node {node} is fenced; its agents restart on other nodes");
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Fails unless a machine may shut down now, or within `wait` seconds.
async fn may_stop(client: &Client, node: &str, wait: Option<u64>) -> Result<()> {
    let look = || async move {
        let request = PlanNodeLossRequest { name: node_name(node) };
        let check = call!(client, NodeServiceClient::plan_node_loss, request).await?.shutdown;
        let obstacles = check.context("the answer lacks the check of a shutdown")?.obstacles;
        Ok(if obstacles.is_empty() { Ok(()) } else { Err(obstacles.join("; ")) })
    };
    let what = format!("node {node} must stay on");
    match wait {
        Some(seconds) => wait_for(seconds, &what, look).await?,
        None => look().await?.map_err(|why| anyhow::anyhow!("{what}: {why}"))?,
    }
    eprintln!("node {node} may shut down now");
    Ok(())
}

/// Warns if the cluster needs the vote of a drained node. The drain has succeeded in any case.
async fn warn_of_majority(client: &Client, node: &str) {
    let request = PlanNodeLossRequest { name: node_name(node) };
    if call!(client, NodeServiceClient::plan_node_loss, request)
        .await
        .is_ok_and(|it| it.majority_lost)
    {
        eprintln!(
            "warning: keep the machine on, because all agents would stop without its vote; \
             `fleet-cluster node may-stop {node}` says when it may go"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(waits: &[&str], interrupt_now: bool) -> String {
        let waits_for: Vec<String> = waits.iter().map(ToString::to_string).collect();
        let drain = v1::Drain { agents_left: 1, waits_for, ..Default::default() };
        describe_drain(&drain, interrupt_now)
    }

    #[test]
    fn a_drain_advises_now_only_where_it_helps() {
        let work: &str = "agent f/a first finishes its work (1 turn), for at most 120 s";
        assert!(described(&[work], false).ends_with("`--now` skips waits for work"));
        assert_eq!(described(&[work], true), format!("1 agent left; {work}"));
        let copy: &str = "agent f/a stays until n1 has a current copy of its HOME";
        assert_eq!(described(&[copy], false), format!("1 agent left; {copy}"));
    }

    #[test]
    fn a_drain_guesses_no_reason() {
        let text: String = described(&[], false);
        assert!(text.contains("`fleet-cluster status`") && !text.contains("room"), "{text}");
    }
}
