//! Describes sick nodes.

use fleet_client::OTHER_NODE;
use fleet_control::leader::Observed;
use fleet_core::{
    Node, NodeStatus, State,
    model::{ConditionKind, Phase},
    scheduler::healing::{Hindrance, Remedy},
};
use fleet_proto::{
    convert::health::{describe, lacks_files},
    problems::reasons,
    v1::Problem,
};

use super::{
    absent_nodes::Contact,
    problems::{about_node, problem},
};

/// Returns the way to repair a fault.
pub(super) fn repair(node: &Node, kind: ConditionKind) -> String {
    let name = &node.name;
    let detail: &str = node.health.condition(kind).map_or("", |it| &it.detail);
    match kind {
        _ if lacks_files(detail) => format!(
            "`systemctl restart fleet-cluster` on {name}; if that helps only for a time, raise \
             `LimitNOFILE` of that unit, or `fs.file-max`"
        ),
        ConditionKind::Unreachable if detail.contains(OTHER_NODE) => {
            format!("{name} has another address now: run `fleet-cluster set-address` there")
        }
        ConditionKind::DiskFailed => {
            format!(
                "free, remount or replace that disk; `journalctl -k` on {name} shows its errors"
            )
        }
        ConditionKind::Unreachable => format!(
            "allow TCP to {}, {} and {} in the firewalls; `fleet-cluster doctor` on {name} tries \
             the ports",
            node.address.api, node.address.peer, node.address.lease
        ),
        ConditionKind::PacketsLost => {
            format!("give {name} and its switch the same MTU; `ip link` on {name} shows the MTU")
        }
        ConditionKind::DiskFull => format!(
            "remove the foreign files from that disk; `du -xh -d 2` in its mount point on {name} \
             finds them"
        ),
        ConditionKind::ProviderUnreachable => format!(
            "repair the uplink, the DNS or the firewall of {name}; `curl` with the provider's URL \
             tries them there"
        ),
        ConditionKind::RuntimeMissing => {
            format!("install the runtime again; `fleet-cluster doctor` on {name} checks runtimes")
        }
        ConditionKind::DiskSlow => format!(
            "end other load on that disk, or replace the disk; `cat /proc/pressure/io` on {name} \
             shows the waits"
        ),
    }
}

fn explain(hindrance: &Hindrance) -> String {
    match hindrance {
        Hindrance::SwitchedOff => "healing is off".into(),
        Hindrance::FailoverPaused => "the failover policy lets no agents move".into(),
        Hindrance::NoMinority => "half of the nodes or more are sick".into(),
        Hindrance::Held => "the node is held".into(),
        Hindrance::Leads => "the node leads, and no other voter has taken over".into(),
        Hindrance::Unconfirmed => "the node may have acknowledged messages that no copy has".into(),
        Hindrance::Class(agent, class) => format!("{agent} is {class}"),
        Hindrance::LocalHome(agent) => format!("{agent} has a local HOME"),
        Hindrance::DirectChannel(agent) => {
            format!("{agent} has a channel that acknowledges messages without a copy")
        }
        Hindrance::NoCopy(agent) => format!("no copy of the HOME of {agent} is current enough"),
        Hindrance::NoRoom(agent) => format!("no sound node can take {agent}"),
    }
}

/// Returns the command with which an operator gets the agents off the node before the repair.
fn way_around(node: &Node, hindrance: &Hindrance) -> String {
    let name = &node.name;
    match hindrance {
        Hindrance::SwitchedOff => "`fleet-cluster failover --heal on` lets the agents move".into(),
        Hindrance::FailoverPaused => "`fleet-cluster failover always` lets the agents move".into(),
        Hindrance::Held => format!("`fleet-cluster node release {name}` lets the agents move"),
        Hindrance::NoRoom(agent) => {
            format!("`fleet-cluster agent explain {agent}` shows what other nodes lack")
        }
        _ if node.health.is_cut_off() => {
            format!("`fleet-cluster node plan-loss {name}` shows the cost of cutting its power")
        }
        Hindrance::LocalHome(agent) => {
            format!("`fleet-cluster agent move {agent}` moves that agent without its HOME")
        }
        _ => format!(
            "`fleet-cluster node drain {name} --now` moves all its agents, and \
             `fleet-cluster node uncordon {name}` opens the node again"
        ),
    }
}

/// Says what becomes of the agents of a sick node.
fn consequence(state: &State, node: &Node, remedy: Option<&Remedy>) -> String {
    let placements = state.placed_on(node.id).filter_map(|id| state.agent(id)?.placement.as_ref());
    let leaving = placements.filter(|placement| placement.evicting).count();
    match remedy {
        _ if node.status == NodeStatus::Fenced => "the node is fenced".into(),
        Some(Remedy { hindrance: Some(why), .. }) if node.health.is_cut_off() => {
            format!("agents stay there and their answers wait for copies, because {}", explain(why))
        }
        Some(Remedy { hindrance: Some(why), .. }) => {
            format!("agents stay there, because {}", explain(why))
        }
        Some(Remedy { fences: true, .. }) => "its agents move when its lease has ended".into(),
        Some(_) => "the affected agents move when their copies are current".into(),
        None if leaving > 0 => format!("agents are stopping there in order to move ({leaving})"),
        None => match state.placed_on(node.id).len() {
            0 => "it has no agents now".into(),
            count => format!("no further move is planned for the agents there ({count})"),
        },
    }
}

fn of_sickness(state: &State, observed: &Observed, node: &Node) -> Option<Problem> {
    let conditions = node.health.conditions.iter().filter(|it| it.kind.is_sickness());
    let mut action = repair(node, conditions.clone().next()?.kind);
    let remedy = observed.remedies.of(node.id);
    if let Some(hindrance) = remedy.as_ref().and_then(|remedy| remedy.hindrance.as_ref()) {
        action += &format!("; until then, {}", way_around(node, hindrance));
    }
    let faults = conditions.map(describe).collect::<Vec<_>>().join(", and ");
    let consequence = consequence(state, node, remedy.as_ref());
    let message = format!("node {} ({}) {faults}; {consequence}", node.id, node.name);
    Some(problem(reasons::NODE_SICK, message, &action))
}

/// Describes a node whose ports were closed, unless they are known to be closed still. The condition
/// outlasts the fault, because only a registered node is probed.
fn of_past_blockade(node: &Node, contact: Contact<'_>) -> Option<Problem> {
    let Node { id, name, health, .. } = node;
    let mut sicknesses = health.conditions.iter().filter(|it| it.kind.is_sickness());
    if !health.is_sick() || !sicknesses.all(|it| it.kind == ConditionKind::Unreachable) {
        return None;
    }
    let (now, action) = if contact.links.reopened.contains(id) {
        ("its ports are open again", "wait: the condition ends soon after the node has a lease")
    } else if contact.is_gone(node) {
        let action = "start its machine and daemon; `fleet-cluster doctor` there shows whether \
                      its ports are open again";
        ("now it does not call the leader either", action)
    } else {
        return None;
    };
    let message = format!("node {id} ({name}) took no calls from other nodes; {now}");
    Some(problem(reasons::NODE_SICK, message, action))
}

fn of_slow_disk(node: &Node) -> Option<Problem> {
    let slow = node.health.condition(ConditionKind::DiskSlow)?;
    let message = format!("node {} ({}) {}", node.id, node.name, describe(slow));
    Some(problem(reasons::NODE_DISK_SLOW, message, &repair(node, slow.kind)))
}

fn of_relapses(node: &Node) -> Option<Problem> {
    let Node { id, name, health, .. } = node;
    (health.phase == Phase::Probation && health.failures > 1).then(|| {
        let message = format!(
            "node {id} ({name}) has failed {} times in a row, so it must stay well for {} s before \
             agents return",
            health.failures,
            health.probation_ms / 1_000
        );
        let action = format!("after a repair, `fleet-cluster node uncordon {name}` ends the wait");
        problem(reasons::NODE_FLAPPING, message, &action)
    })
}

fn of_bans(state: &State, node: &Node) -> Option<Problem> {
    let Node { id, name, health, .. } = node;
    let until = health.bans.iter().map(|ban| ban.until).max()?;
    let minutes = until.0.saturating_sub(fleet_runtime::clock::cluster_now().0).div_ceil(60_000);
    let kinds = health.bans.iter().map(|ban| match &ban.kind.fleet {
        Some(fleet) => format!("{} in fleet {fleet}", ban.kind.runtime),
        None => ban.kind.runtime.to_string(),
    });
    let is_witness = |uid: u32| health.bans.iter().any(|ban| ban.witness == Some(uid));
    let witnesses = state.agents().values().filter(|agent| is_witness(agent.uid));
    let witnesses: Vec<String> = witnesses.map(|agent| agent.id.to_string()).collect();
    // A ban of an earlier release has no witness.
    let who: String = if witnesses.is_empty() { "agents".into() } else { witnesses.join(", ") };
    let message = format!(
        "{who} failed on node {id} ({name}), and then served on another node; {name} is the last \
         choice for such agents ({}) for {minutes} min",
        Vec::from_iter(kinds).join(", ")
    );
    let action = format!(
        "compare its runtimes and its network with the other nodes; after a repair, \
         `fleet-cluster node uncordon {name}` ends the wait"
    );
    Some(problem(reasons::NODE_FAILS_AGENTS, message, &action))
}

/// Returns the problems that follow from the health of the nodes.
pub(crate) fn find(state: &State, observed: &Observed, contact: Contact<'_>) -> Vec<Problem> {
    let of_node = |node: &Node| {
        let all = [
            of_past_blockade(node, contact).or_else(|| of_sickness(state, observed, node)),
            of_slow_disk(node),
            of_relapses(node),
            of_bans(state, node),
        ];
        all.map(|problem| problem.map(|problem| about_node(node.id, problem)))
    };
    state.nodes().values().flat_map(of_node).flatten().collect()
}

/// Says why a drain cannot move the agents of a node that the leader cannot call.
pub(crate) fn drain_obstacle(state: &State, observed: &Observed, node: &Node) -> Option<String> {
    if node.health.is_cut_off() {
        return of_sickness(state, observed, node).map(|problem| problem.message);
    }
    let why = observed.unreachable().remove(&node.id)?;
    Some(format!("the leader cannot call the node at {} ({why})", node.address.peer))
}
