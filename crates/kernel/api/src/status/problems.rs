//! Finds the problems of the cluster, and says what to do about each of them.

use std::collections::BTreeMap;

use fleet_control::leader::driver::Trouble;
use fleet_control::{
    auth::caller::Caller,
    leader::{Observed, cluster::links::Findings, homes::copies::Lagging},
    lease::machines::Instability,
    network::ports,
};
use fleet_core::{
    Agent, ChangeState, Desired, MoveRule, Node, NodeStatus, PendingReason, Schedulable, State,
    model::{AgentSpec, Backups, Network, Rollout},
    scheduler::{
        condition::{Condition, Finding, Reason},
        pending::{waits_for, waits_for_its_node},
    },
};
use fleet_proto::{
    convert::api::pending,
    node_report::{LOW_DISK, WEBHOOK_CERTIFICATE_ENDS, WEBHOOKS_DOWN},
    problems::reasons,
    resource,
    v1::Problem,
};
use fleet_text::words::number_of;
use fleet_types::{AgentId, FleetName, NodeId, NotifierName, SecretName, Timestamp};

use super::remedies::remedy;

/// Returns a problem without a subject. `action` tells the operator what to do.
pub fn problem(reason: &str, message: String, action: &str) -> Problem {
    Problem { reason: reason.into(), message, action: action.into(), ..Problem::default() }
}

/// Gives a problem the name of the resource that it concerns.
pub fn about(subject: String, problem: Problem) -> Problem {
    Problem { subject, ..problem }
}

pub(crate) fn about_node(node: NodeId, problem: Problem) -> Problem {
    about(format!("nodes/{node}"), problem)
}

fn about_fleet(fleet: &FleetName, problem: Problem) -> Problem {
    about(resource::fleet(fleet), problem)
}

/// Gives a problem its severity, and the usual title and command unless it has its own.
pub(crate) fn complete(state: &State, problem: &mut Problem) {
    let node = problem
        .subject
        .strip_prefix("nodes/")
        .and_then(|id| state.nodes().get(&NodeId(id.parse().ok()?)));
    let ids: Vec<&str> = problem.subject.split('/').skip(1).step_by(2).collect();
    let name = node.map_or_else(|| ids.join("/"), |node| node.name.to_string());
    let own_title: String = std::mem::take(&mut problem.title);
    let own_command: String = std::mem::take(&mut problem.command);
    fleet_proto::problems::complete(problem, &name);
    if !own_command.is_empty() {
        problem.command = own_command;
    }
    if !own_title.is_empty() {
        problem.title = own_title;
    }
}

/// Hints at a rebalance that the leader does not make by itself.
pub(crate) fn of_balance() -> Problem {
    let message =
        "the nodes stay uneven, because the agents that would have to move are never idle";
    problem(
        reasons::NODES_UNEVEN,
        message.into(),
        "`fleet-cluster rebalance` moves them, which restarts them",
    )
}

/// Describes a notifier whose latest message has failed.
pub(crate) fn of_notifier(name: &NotifierName, why: &str) -> Problem {
    let message = format!("notifier {name} cannot send: {why}");
    let action =
        "the leader keeps trying; if the address is wrong, delete the notifier and add it again";
    about(format!("notifiers/{name}"), problem(reasons::NOTIFIER_FAILING, message, action))
}

/// Returns the problem of a leader whose loops hang or keep failing.
pub(crate) fn of_loops(
    state: &State,
    leader: NodeId,
    troubles: &[(&str, Trouble)],
) -> Option<Problem> {
    troubles.first()?;
    let describe = |(name, trouble): &(&str, Trouble)| match trouble {
        Trouble::Hangs => format!("the loop \"{name}\" hangs"),
        Trouble::Fails(error) => format!("the loop \"{name}\" keeps failing: {error}"),
    };
    let loops: Vec<String> = troubles.iter().map(describe).collect();
    let message =
        format!("on the leader {}, {}", state.nodes().get(&leader)?.name, loops.join("; "));
    let action = "read `journalctl -u fleet-cluster` on that node; `systemctl restart \
                  fleet-cluster` there starts the loops again";
    Some(about_node(leader, problem(reasons::LEADER_STUCK, message, action)))
}

/// Returns the problems of the cluster and its nodes, most urgent first.
///
/// `refused` says why nodes cannot register, `unreachable` why the leader cannot call nodes, and
/// `unstable` why nodes keep losing their leases. No node has room for the `stuck` agents of drains.
pub(crate) fn find(
    state: &State,
    moves: bool,
    refused: &BTreeMap<NodeId, String>,
    unreachable: &BTreeMap<NodeId, String>,
    unstable: &BTreeMap<NodeId, Instability>,
    stuck: &[AgentId],
) -> Vec<Problem> {
    let mut found: Vec<Problem> = awaited(state).into_iter().collect();
    if !moves {
        let held = state.unplaced().filter_map(|id| state.agent(id));
        let held = held.filter(|agent| waits_for_its_node(state, agent)).count();
        let policy = state.cluster().map(|cluster| cluster.moves).unwrap_or_default();
        let why = match policy.rule {
            MoveRule::Never => "the rule is `never`".to_owned(),
            _ => format!("more than {} % of the nodes are lost", policy.lost_percent()),
        };
        found.push(problem(
            reasons::MOVES_PAUSED,
            format!(
                "agents of lost nodes are not placed elsewhere, because {why}; {held} agents wait"
            ),
            "bring the nodes back, or `fleet-cluster failover always` to use the remaining nodes",
        ));
    }
    for (node, why) in refused.iter().filter_map(|(id, why)| Some((state.nodes().get(id)?, why))) {
        let message =
            format!("the cluster refuses to register node {} ({}): {why}", node.id, node.name);
        let action = "fix its configuration, then `systemctl restart fleet-cluster` there";
        found.push(about_node(node.id, problem(reasons::NODE_REFUSED, message, action)));
    }
    for (node, why) in
        unreachable.iter().filter_map(|(id, why)| Some((state.nodes().get(id)?, why)))
    {
        let message = format!(
            "node {} ({}) renews its lease, but the leader cannot call it at {}: {why}; no agent can \
             be started or stopped there",
            node.id, node.name, node.address.peer
        );
        let action = "open the node's three ports; `fleet-cluster doctor` on the node tries them";
        found.push(about_node(node.id, problem(reasons::NODE_UNREACHABLE, message, action)));
    }
    let unstable = unstable.iter().filter_map(|(id, why)| Some((state.nodes().get(id)?, why)));
    found.extend(unstable.map(|(node, why)| about_node(node.id, unstable_node(node, why))));
    nodes(state, stuck, &mut found);
    found
}

/// Names the nodes for which agents wait after a recovery.
fn awaited(state: &State) -> Option<Problem> {
    let recovery = &state.cluster()?.recovery;
    let waits = |agent: &Agent| waits_for(state, agent) == Some(PendingReason::NodesAwaited);
    let waiting = state.unplaced().filter_map(|id| state.agent(id)).filter(|it| waits(it)).count();
    let nodes = recovery.awaited.union(&recovery.lapsed).filter_map(|id| state.nodes().get(id));
    let names: Vec<String> = nodes.map(|it| format!("node {} ({})", it.id, it.name)).collect();
    (waiting > 0 && !names.is_empty()).then(|| {
        let message = format!(
            "the cluster was recovered, and earlier copies of agents may still run on {}; {waiting} \
             agents wait for that",
            names.join(", ")
        );
        let action = "start the daemon there; if the machine has no power, `fleet-cluster node \
                      confirm-dead` it; otherwise the agents start after an hour, except for pinned ones";
        problem(reasons::NODES_AWAITED, message, action)
    })
}

/// Time before the end of the certificates from which on `status` warns, in milliseconds. It is one
/// year.
const CERTIFICATES_MS: u64 = 365 * 24 * 3_600 * 1_000;

/// Warns of certificates that end soon. `ends` is the time at which they end.
pub(crate) fn of_certificates(ends: Timestamp, now: Timestamp) -> Option<Problem> {
    (ends <= now.plus_ms(CERTIFICATES_MS)).then(|| {
        let days = ends.0.saturating_sub(now.0) / (24 * 3_600 * 1_000);
        problem(
            reasons::CERTIFICATES_END,
            format!("the certificates of all nodes and operators expire in {days} days, and then the cluster stops"),
            "create a new cluster before that, as after the loss of a majority; if the date is wrong, \
             correct this node's clock",
        )
    })
}

/// Age from which on a cluster with copies needs a backup, too, in milliseconds. It is one week.
const BACKUP_MS: u64 = 7 * 24 * 3_600 * 1_000;

/// Time by which a stored time may be ahead of the leader's clock, in milliseconds. A later time
/// comes from a wrong clock, and would hide that backups are missing.
const AHEAD_MAX_MS: u64 = 3_600 * 1_000;

/// Warns of a cluster whose operator has neither set nor declined a target. An export of the state
/// does not count, because it has no HOMEs. `age_ms` returns the age of the cluster.
pub(crate) fn of_backups(state: &State, age_ms: impl FnOnce() -> u64) -> Option<Problem> {
    let message: &str = if !state.lacks_backup_decision() {
        return None;
    } else if state.nodes().len() == 1 && !state.agents().is_empty() {
        "no backup has the HOMEs, and no other node has a copy: one lost disk loses them all"
    } else if age_ms() >= BACKUP_MS {
        "nobody has stored a backup of this cluster with its HOMEs yet"
    } else {
        return None;
    };
    let action = "set a target with `fleet-cluster backup to LOCATION`, or state that you want \
                  none with `fleet-cluster backup off`";
    Some(problem(reasons::BACKUP_OLD, message.into(), action))
}

/// Time that a backup may take beyond two intervals before `status` warns, in milliseconds.
const BACKUP_GRACE_MS: u64 = 30 * 60_000;

/// Warns when the latest attempt to back up to the target failed, and when no attempt has succeeded
/// for long.
pub(crate) fn of_target(backups: &Backups, now: Timestamp) -> Vec<Problem> {
    if !backups.is_on {
        return Vec::new();
    }
    let location = &backups.target.location;
    let failing = backups.last.as_ref().filter(|run| !run.problem.is_empty()).map(|run| {
        let message = format!("the latest backup to {location} has a problem: {}", run.problem);
        let action = "mend the cause, then `fleet-cluster backup now`; `fleet-cluster backup to` \
                      sets other credentials or another target";
        problem(reasons::BACKUP_FAILING, message, action)
    });
    let allowed_ms = 2_000 * u64::from(backups.target.interval_s) + BACKUP_GRACE_MS;
    let times = [backups.complete, backups.since].into_iter();
    let latest = times.filter(|at| *at <= now.plus_ms(AHEAD_MAX_MS)).max().unwrap_or(now);
    let stale = (latest.plus_ms(allowed_ms) <= now).then(|| {
        let minutes = (now.0 - latest.0) / 60_000;
        let message =
            format!("no backup of all HOMEs has reached {location} for {minutes} minutes");
        let action =
            "`fleet-cluster backup now` says why; a first large backup may still be running";
        problem(reasons::BACKUP_STALE, message, action)
    });
    failing.into_iter().chain(stale).chain(of_damage(backups, now)).collect()
}

/// Warns of damaged backups, or hints at damage that the leader has repaired within a week.
fn of_damage(backups: &Backups, now: Timestamp) -> Option<Problem> {
    let fleet_core::model::BackupChecks { damaged, damage, repaired, .. } = &backups.checks;
    let location: &str = &backups.target.location;
    if backups.checks.has_unresolved_damage() {
        let message = format!("{location} has damage that may hurt any backup ({damage})");
        let action = "`fleet-cluster backup now` tries the repair again, and says why it fails";
        return Some(problem(reasons::BACKUP_DAMAGED, message, action));
    }
    if let Some(latest) = damaged.first() {
        let count: usize = damaged.len();
        let message: String =
            format!("damaged backups at {location}: {count}, the latest is {latest} ({damage})");
        let action: &str = "`fleet-cluster backup check --from LOCATION --backup ID` names the hurt \
                            HOMEs; the target only grows until `fleet-cluster backup delete --damaged`";
        return Some(problem(reasons::BACKUP_DAMAGED, message, action));
    }
    (repaired.0 > 0 && repaired.0.abs_diff(now.0) < BACKUP_MS).then(|| {
        let message: String = format!("the cluster has repaired damage at {location} ({damage})");
        problem(
            reasons::BACKUP_REPAIRED,
            message,
            "check the target's disks, and its rules for expiry",
        )
    })
}

/// Describes the running changes that make no progress.
pub(crate) fn of_stalled_changes(observed: &Observed, caller: &Caller) -> Vec<Problem> {
    let stalled = observed.stalled_changes().into_iter();
    let seen = stalled.filter(|((fleet, _), _)| caller.sees(fleet));
    let problems = seen.map(|((fleet, number), progress)| {
        let (seconds, why) = (progress.stalled_ms / 1_000, &progress.waits_for);
        let message =
            format!("change {number} of fleet {fleet} has made no progress for {seconds} s: {why}");
        let action = format!(
            "repair the cause, or `fleet-cluster change undo {fleet} {number}`; otherwise the \
             change stops by itself"
        );
        about_fleet(&fleet, problem(reasons::CHANGE_STALLED, message, &action))
    });
    problems.collect()
}

/// Describes the changes that have stopped.
pub(crate) fn of_changes(state: &State, caller: &Caller) -> Vec<Problem> {
    let has_stopped = |change: &Rollout| change.state == ChangeState::Stopped;
    let mut stopped = Vec::new();
    let fleets = state.fleets().values().filter(|fleet| caller.sees(&fleet.name));
    for fleet in fleets.filter(|fleet| state.has_change(fleet, has_stopped)) {
        let rollouts = state.rollouts(fleet);
        let changes = rollouts.list.iter().filter(|change| has_stopped(change));
        stopped.extend(changes.map(|change| stopped_change(&fleet.name, change)));
    }
    stopped
}

fn stopped_change(fleet: &FleetName, change: &Rollout) -> Problem {
    let Rollout { number, why, .. } = change;
    let message = format!("change {number} of fleet {fleet} has stopped: {why}");
    let action = &format!(
        "correct the definition, or go on with `fleet-cluster change resume {fleet} {number}`, or go \
         back with `fleet-cluster change undo {fleet} {number}`"
    );
    about_fleet(fleet, problem(reasons::CHANGE_STOPPED, message, action))
}

fn unstable_node(node: &Node, why: &Instability) -> Problem {
    let name = format!("node {} ({})", node.id, node.name);
    match why {
        Instability::Copied { holder, refused } => problem(
            reasons::NODE_COPIED,
            format!("two machines run as {name}: {holder} holds its lease, {refused} is refused"),
            "on the machine that is the copy, stop fleet-cluster and remove its data directory; then \
             `fleet-cluster join` it as a new node",
        ),
        Instability::Flapping(times) => problem(
            reasons::NODE_RESTLESS,
            format!(
                "{name} lost its lease and registered again {times} times within a minute; its agents \
                 are killed each time"
            ),
            "read its logs: `journalctl -u fleet-cluster -u 'fleet-guard@*'`",
        ),
    }
}

fn nodes(state: &State, stuck: &[AgentId], found: &mut Vec<Problem>) {
    for node in state.nodes().values() {
        let mut own = Vec::new();
        of_node(state, node, stuck, &mut own);
        found.extend(own.into_iter().map(|problem| about_node(node.id, problem)));
    }
}

fn drain_advice(state: &State, node: &Node, stuck: &[AgentId]) -> String {
    let is_here = |id: &&AgentId| {
        state.agent(id).and_then(|it| it.placement.as_ref()).is_some_and(|it| it.node == node.id)
    };
    match stuck.iter().find(is_here) {
        Some(agent) => format!(
            "no other node can take {agent}, and `fleet-cluster agent explain {agent}` says why: \
             make room, add a node, or `fleet-cluster node uncordon {}`",
            node.name
        ),
        None => "wait, or `fleet-cluster node uncordon` the node".into(),
    }
}

fn of_node(state: &State, node: &Node, stuck: &[AgentId], found: &mut Vec<Problem>) {
    let name = format!("node {} ({})", node.id, node.name);
    match (node.status, node.schedulable) {
            (NodeStatus::Fenced, _) => {}
            (NodeStatus::Joining, _) => found.push(problem(
                reasons::NODE_JOINING,
                format!("{name} was admitted, but has not registered yet"),
                "start its daemon: `systemctl start fleet-cluster`; if the daemon runs, open the ports between the nodes",
            )),
            (_, Schedulable::Draining) if state.placed_on(node.id).len() > 0 => {
                let left = number_of(state.placed_on(node.id).len(), "agent");
                found.push(problem(
                    reasons::NODE_DRAINING,
                    format!("{name} is being drained, and still has {left}"),
                    &drain_advice(state, node, stuck),
                ));
            }
            _ => {}
        }
    if let Some(hold) = node.hold {
        let (minutes, left) = (hold.lease_ms / 60_000, hold.lease_ms % 60_000 / 1_000);
        let ends = if hold.ending { ", until its last long lease has expired" } else { "" };
        let message = format!(
            "{name} is held: if it is lost, its agents wait for at least {minutes} min {left} s{ends}"
        );
        let action = if hold.ending {
            "wait, because the hold is already ending"
        } else {
            "`fleet-cluster node release` the node when it is up again"
        };
        found.push(problem(reasons::NODE_HELD, message, action));
    }
    let Some(report) = node.report.as_ref().filter(|_| node.status == NodeStatus::Active) else {
        return;
    };
    for why in &report.unfit {
        let message = format!("{name} gets no strict agents: {why}");
        found.push(problem(reasons::NODE_UNFIT, message, &remedy(why)));
    }
    for why in report.degraded.iter().filter(|why| *why != LOW_DISK) {
        if let Some(problem) = of_webhooks(&name, why) {
            found.push(problem);
            continue;
        }
        let message = format!("{name} cannot keep every promise: {why}");
        found.push(problem(reasons::NODE_DEGRADED, message, &remedy(why)));
    }
}

/// Returns the problem for something that a node lacks, if that concerns its entry for webhooks.
fn of_webhooks(node: &str, why: &str) -> Option<Problem> {
    let reasons = [
        (WEBHOOKS_DOWN, reasons::WEBHOOKS_DOWN),
        (WEBHOOK_CERTIFICATE_ENDS, reasons::WEBHOOK_CERTIFICATE_ENDS),
    ];
    let (_, reason) = reasons.into_iter().find(|(start, _)| why.starts_with(start))?;
    let action = "renew the files or free the address that [webhooks] names in config.toml there; the \
                  node notices that within seconds";
    Some(problem(reason, format!("{node}: {why}"), action))
}

/// Describes an agent that reports another live copy of its session, and where the two copies may
/// be.
fn runs_twice(state: &State, agent: &Agent, line: &str) -> String {
    let place = |node: Option<NodeId>, generation: u64| {
        let name = node.and_then(|id| state.nodes().get(&id)).map(|node| node.name.to_string());
        let name = name.unwrap_or_else(|| "a removed node".into());
        match generation {
            0 => format!("an earlier agent of this name on {name}"),
            _ => format!("generation {generation} on {name}"),
        }
    };
    let now = place(agent.placement.as_ref().map(|p| p.node), agent.generation.0);
    let before = agent.former.map(|(node, generation)| place(Some(node), generation.0));
    let before = before.map_or_else(String::new, |before| format!(", previously {before}"));
    format!("agent {} ({now}{before}) reports another live copy of its session: {line}", agent.id)
}

/// Time for which a node that is up may report nothing about an agent, in seconds.
const UNKNOWN_SECONDS: u64 = 30;

/// Describes an agent about which its node has reported nothing for long, although the node is up.
fn unknown(state: &State, observed: &Observed, agent: &Agent) -> Option<Problem> {
    let node = state.nodes().get(&agent.placement.as_ref()?.node)?;
    let for_seconds = observed.unknown_for(state, agent)?.as_secs();
    let is_wrong = node.status == NodeStatus::Active && for_seconds >= UNKNOWN_SECONDS;
    is_wrong.then(|| {
        let message = format!(
            "agent {}: node {} ({}) is up, but has not reported on the agent for {for_seconds} s",
            agent.id, node.id, node.name
        );
        let action =
            "read the log of fleet-cluster there, and `fleet-cluster events --node` for that node";
        problem(reasons::AGENT_UNKNOWN, message, action)
    })
}

/// Returns the reason and the action of the problem for a finding about a process or a channel.
fn of_fault(reason: Reason) -> Option<(&'static str, &'static str)> {
    Some(match reason {
        Reason::Parked => (
            reasons::AGENT_CRASH_LOOPING,
            "read `fleet-cluster agent logs`, fix the agent, then `fleet-cluster agent restart` it",
        ),
        Reason::Exited | Reason::StartHindered | Reason::Unready => {
            (reasons::AGENT_UNREADY, "read `fleet-cluster agent logs`")
        }
        Reason::ChannelFailing => (
            reasons::AGENT_CHANNEL_DOWN,
            "check the channel's token and its service; `fleet-cluster agent get` shows all channels",
        ),
        Reason::ChannelNotLinked => (
            reasons::AGENT_CHANNEL_DOWN,
            "link its account with `fleet-cluster agent login FLEET/AGENT CHANNEL`",
        ),
        _ => return None,
    })
}

/// Returns the action for a failing channel whose service the agent's own network may forbid.
fn network_advice(spec: &AgentSpec) -> Option<&'static str> {
    let mut channels = spec.bot.iter().flat_map(|it| &it.channels);
    match spec.network {
        _ if spec.allowed_hosts.is_some() => None,
        Network::Local => Some(
            "its network `local` reaches no chat service: state `allowed_hosts` or `network: internet`",
        ),
        Network::Internet if channels.any(|(_, it)| !it.server.is_empty()) => Some(
            "its network `internet` reaches no private `server`: state `allowed_hosts` for such a \
             server, or else check the channel's token and its service",
        ),
        Network::Internet | Network::All => None,
    }
}

fn of_finding(agent: &Agent, finding: &Finding, reason: &str, action: &str) -> Problem {
    problem(reason, format!("agent {}: {}", agent.id, finding.message), action)
}

/// Describes the messages that a ready agent fails or leaves unanswered.
///
/// Failing tasks, routes and budgets have problems of their own.
fn of_messages(agent: &Agent, condition: &Condition) -> [Option<Problem>; 2] {
    let failing = condition.find(&[Reason::MessagesFailing]).or(condition
        .find(&[Reason::ProgramFailing])
        .filter(|_| !condition.has(Reason::TasksFailing)));
    let failing = failing.map(|it| {
        let action = "`fleet-cluster agent send` shows the error; a reply, a change or a restart \
                      ends this, and `fleet-cluster change undo` takes a bad change back";
        of_finding(agent, it, reasons::AGENT_MESSAGES_FAILING, action)
    });
    let waiting = condition.find(&[Reason::Unresponsive, Reason::MessageUnanswered]).map(|it| {
        let action = if it.reason == Reason::Unresponsive {
            "`fleet-cluster top` shows the load; raise the agent's limits, or add cores or nodes"
        } else {
            "read `fleet-cluster agent logs`, and check the chat service and the model's provider"
        };
        of_finding(agent, it, reasons::AGENT_MESSAGE_UNANSWERED, action)
    });
    [failing, waiting]
}

/// Returns the most urgent problem of an agent, and those of its messages. `absence` says why the
/// agent has not served for long.
pub(crate) fn of_agent(
    state: &State,
    observed: &Observed,
    agent: &Agent,
    condition: &Condition,
    absence: Option<String>,
) -> Vec<Problem> {
    let not_serving = |why: String| {
        let message: String = format!("agent {} is out of service: {why}", agent.id);
        let action: &str = "`fleet-cluster agent get` and `fleet-cluster agent logs` show its \
                            progress; if many agents wait, add cores or nodes";
        problem(reasons::AGENT_NOT_SERVING, message, action)
    };
    let urgent =
        agent_problem(state, observed, agent, condition).or_else(|| absence.map(not_serving));
    let of_memory =
        if urgent.is_none() { super::memory_problems::of_agent(observed, agent) } else { None };
    let [failing, waiting] = of_messages(agent, condition);
    let of_guests = super::guest_problems::of_agent(observed, agent);
    let crashing = super::crashes::of_agent(observed, agent, condition);
    let all = [urgent, failing, waiting, crashing]
        .into_iter()
        .chain(of_guests)
        .chain([of_memory])
        .flatten();
    all.map(|found| about(resource::agent(&agent.id), found)).collect()
}

fn agent_problem(
    state: &State,
    observed: &Observed,
    agent: &Agent,
    condition: &Condition,
) -> Option<Problem> {
    if agent.desired == Desired::Running
        && let Some(reason) = waits_for(state, agent)
    {
        let message = format!("agent {} waits: {}", agent.id, pending(reason, &agent.spec));
        let action = "`fleet-cluster agent explain` shows what would help";
        return Some(problem(reasons::AGENT_PENDING, message, action));
    }
    let line = observed.report_on(agent, |it| it.double_run.clone()).unwrap_or_default();
    if !line.is_empty() {
        let action = "end the other copy, then `fleet-cluster agent restart` this one";
        return Some(problem(reasons::AGENT_RUNS_TWICE, runs_twice(state, agent, &line), action));
    }
    let mut fault = condition.findings.iter().find_map(|it| {
        let (reason, action) = of_fault(it.reason)?;
        let of_network =
            network_advice(&agent.spec).filter(|_| it.reason == Reason::ChannelFailing);
        Some(of_finding(agent, it, reason, of_network.unwrap_or(action)))
    });
    if let Some(fault) = &mut fault
        && observed.report_on(agent, |it| it.is_curable) == Some(true)
    {
        fault.action += match state.retries_parked() {
            true => "; the cluster also tries it again every few minutes",
            false => {
                "; with `fleet-cluster failover --retry-parked on`, the cluster tries it again"
            }
        };
    }
    fault.or_else(|| unknown(state, observed, agent)).or_else(|| {
        let node = &state.node_without_provider(agent).filter(|_| condition.is_ready())?.name;
        let message =
            format!("agent {}: its node {node} cannot reach the provider of a route", agent.id);
        Some(problem(
            reasons::AGENT_NOT_SERVING,
            message,
            "repair that node's network, or `fleet-cluster agent move` the agent",
        ))
    })
}

/// Returns a problem if the leader, `own`, cannot call itself at its address.
///
/// Other nodes that hold a lease show that they reach the leader anyway, for example through NAT.
/// In that case there is no problem.
pub(crate) fn of_own_address(state: &State, own: NodeId, why: &str) -> Option<Problem> {
    let is_alone = |node: &Node| node.id == own || node.status != NodeStatus::Active;
    let node = state.nodes().get(&own).filter(|_| state.nodes().values().all(is_alone))?;
    let message = format!(
        "node {} ({}) runs, but cannot be called at its address {} ({why}): no machine can join, and \
         commands work only on the machine itself",
        node.id, node.name, node.address.peer
    );
    let action = "open the port, give the machine that address again, or run `fleet-cluster \
                  set-address` there with its new one";
    Some(about_node(node.id, problem(reasons::NODE_UNREACHABLE, message, action)))
}

/// Returns a node as messages name it; none if the node was removed.
pub(super) fn called(state: &State, id: NodeId) -> Option<String> {
    state.nodes().get(&id).map(|node| format!("node {id} ({})", node.name))
}

/// Describes the blocked ports: one problem for each pair of nodes, or for a node that several
/// others cannot reach.
pub(crate) fn of_ports(state: &State, found: &Findings) -> Vec<Problem> {
    let links: Vec<_> = found.blocked.iter().collect();
    let by_port = links.chunk_by(|(one, _), (other, _)| one.address == other.address);
    let sentences = by_port.filter_map(|links| {
        let (link, why) = links.first()?;
        let purposes = ports::purposes(&state.nodes().get(&link.to)?.address);
        let (address, purpose) = purposes.into_iter().find(|(at, _)| *at == link.address)?;
        let from: Vec<_> = links.iter().filter_map(|(it, _)| called(state, it.from)).collect();
        let from = match from.as_slice() {
            [] => return None,
            [first, rest @ ..] if rest.len() > 2 => format!("{first} and {} more", rest.len()),
            few => few.join(" and "),
        };
        let to = called(state, link.to)?;
        let other = if links.len() == 1 { link.from } else { link.to };
        let pair = (link.to.min(other), link.to.max(other));
        Some((
            pair,
            link.to,
            format!("{from} cannot reach {to}"),
            format!("at {address}, the port for {purpose}: {why}"),
        ))
    });
    let action = "allow TCP to that port in the firewalls of the nodes and between them";
    let mut problems: BTreeMap<(NodeId, NodeId), Problem> = BTreeMap::new();
    for (pair, to, nodes, port) in sentences {
        let new = || about_node(to, problem(reasons::PORT_BLOCKED, String::new(), action));
        let message = &mut problems.entry(pair).or_insert_with(new).message;
        let separator = if message.is_empty() { "" } else { "; " };
        let subject = if message.contains(&nodes) { "nor" } else { &nodes };
        *message = format!("{message}{separator}{subject} {port}");
    }
    problems.into_values().collect()
}

/// Describes agents that would lose more than some seconds of work with their nodes.
pub(crate) fn of_copies(lagging: &Lagging) -> Vec<Problem> {
    let action = "`fleet-cluster agent get` shows the keeper and its error; the leader replaces \
                  the keeper only if another node can take the copy";
    let describe = |agent: &AgentId, reason: &str, what: &str| {
        about(resource::agent(agent), problem(reason, format!("agent {agent}: {what}"), action))
    };
    let old: &str = "the copy of HOME is more than 30 s old, so a lost node costs more";
    let none: &str = "no other node that is up has a current copy of HOME";
    let behind = lagging.behind.iter().map(|agent| describe(agent, reasons::HOME_BEHIND, old));
    behind
        .chain(lagging.without.iter().map(|agent| describe(agent, reasons::HOME_UNKEPT, none)))
        .collect()
}

/// Describes a secret without a value that running agents are to get.
pub(crate) fn of_secret((fleet, name): &(FleetName, SecretName)) -> Problem {
    let message = format!("agents are to get the secret {fleet}/{name}, which has no value");
    let action =
        format!("`fleet-cluster secret set {fleet}/{name}`, or remove the name from `secrets`");
    about_fleet(fleet, problem(reasons::SECRET_MISSING, message, &action))
}

/// Time before the end of a grant from which on `status` warns, in milliseconds. It is one week.
const GRANT_WARNING_MS: u64 = 7 * 24 * 3_600 * 1_000;

/// Warns of grants that expire soon. A grant for less than four weeks is meant to expire.
pub(crate) fn of_grants(state: &State, now: Timestamp) -> Vec<Problem> {
    let ending = state.grants().values().filter_map(|grant| {
        let expires =
            grant.expires.filter(|at| *at > grant.created.plus_ms(4 * GRANT_WARNING_MS))?;
        (now < expires && expires <= now.plus_ms(GRANT_WARNING_MS))
            .then_some((&grant.name, expires))
    });
    let problems = ending.map(|(name, expires)| {
        let hours = (expires.0 - now.0) / 3_600_000;
        let message = format!("the grant {name} expires in {hours} hours");
        let action =
            format!("give its holder a new grant, then `fleet-cluster access revoke {name}`");
        about(format!("grants/{name}"), problem(reasons::GRANT_EXPIRES, message, &action))
    });
    problems.chain(of_unconfirmed_grants(state, now)).collect()
}

fn of_unconfirmed_grants(state: &State, now: Timestamp) -> Option<Problem> {
    let grants = state.grants().values();
    let count: usize = grants.filter(|it| it.is_unconfirmed && !it.has_expired(now)).count();
    let message = format!("grants are off since the restore of the cluster ({count})");
    let action = "find them in `fleet-cluster access list`, and run `access confirm` or `access \
                  revoke` for each";
    (count > 0).then(|| problem(reasons::GRANTS_UNCONFIRMED, message, action))
}

/// Describes the nodes whose agents cannot call their model routes.
pub(crate) fn of_entries(state: &State, down: &BTreeMap<NodeId, String>) -> Vec<Problem> {
    let messages = down.iter().filter_map(|(node, why)| {
        Some((*node, format!("agents on {} cannot call models: {why}", called(state, *node)?)))
    });
    let action = "end the program that listens on that port; the node notices that within seconds";
    messages
        .map(|(node, message)| {
            about_node(node, problem(reasons::MODEL_ENTRY_DOWN, message, action))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_are_stale_after_two_intervals_and_half_an_hour() {
        let mut backups = Backups { is_on: true, complete: Timestamp(1), ..Backups::default() };
        backups.target.interval_s = 3_600;
        assert!(of_target(&backups, Timestamp(150 * 60_000)).is_empty());
        let late = Timestamp(150 * 60_000 + 1);
        assert!(of_target(&backups, late)[0].message.contains("for 150 minutes"));
        assert!(of_target(&Backups { is_on: false, ..backups }, late).is_empty());
    }

    #[test]
    fn a_time_in_the_future_hides_no_missing_backup() {
        let (now, ahead) = (Timestamp(2 * BACKUP_MS), Timestamp(50 * BACKUP_MS));
        let backups = Backups { is_on: true, complete: ahead, ..Backups::default() };
        assert_eq!(of_target(&backups, now)[0].reason, "BACKUP_STALE");
    }

    #[test]
    fn certificates_are_a_problem_for_their_last_year() {
        let ends = Timestamp(2 * CERTIFICATES_MS);
        assert!(of_certificates(ends, Timestamp(CERTIFICATES_MS - 1)).is_none());
        let last = of_certificates(ends, Timestamp(CERTIFICATES_MS)).expect("a problem");
        assert!(last.message.contains("365 days"), "{}", last.message);
        assert!(of_certificates(ends, Timestamp(3 * CERTIFICATES_MS)).is_some(), "a clock ahead");
    }
}
