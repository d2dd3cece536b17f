//! Finds the problems about the room on disks, about large HOMEs, and about damage.

use fleet_control::{
    auth::caller::Caller,
    leader::homes::copies::{Copies, Lagging},
};
use fleet_core::{Agent, Node, NodeReport, NodeStatus, State};
use fleet_proto::{host::DiskRoom, problems::reasons, resource, v1::Problem};
use fleet_types::{AgentId, units::rounded_size};

use super::{
    problems::{about, about_node, problem},
    remedies::remedy,
};

/// Says how much is free, and whose files take the room.
fn describe(room: &DiskRoom) -> String {
    let mut text: String = format!(
        "; {} are free, and the reserve is {}",
        rounded_size(room.free_bytes),
        rounded_size(room.reserve_bytes)
    );
    let users: Vec<String> =
        room.users.iter().map(|it| format!("{} {}", it.files, rounded_size(it.bytes))).collect();
    if !users.is_empty() {
        text += &format!("; the largest: {}", users.join(", "));
    }
    text
}

/// Describes the nodes that are short of room.
///
/// A shortage has its own reason, because it is temporary. Operators who accept a node's lasting
/// problems still want to hear of the disk.
pub(crate) fn of_nodes(state: &State, copies: &Copies) -> Vec<Problem> {
    let is_short = |node: &&Node| {
        node.status == NodeStatus::Active
            && node.report.as_ref().is_some_and(NodeReport::is_short_of_disk)
    };
    let of_node = |node: &Node| {
        let details: String = copies.room_of(node.id).as_ref().map(describe).unwrap_or_default();
        let message: String =
            format!("node {} ({}): {}{details}", node.id, node.name, NodeReport::LOW_DISK);
        about_node(node.id, problem(reasons::NODE_DISK_LOW, message, &remedy(NodeReport::LOW_DISK)))
    };
    state.nodes().values().filter(is_short).map(of_node).collect()
}

/// Describes the agents for whose HOMEs no other node has room.
pub(crate) fn of_homes(copies: &Copies, caller: &Caller) -> Vec<Problem> {
    let of_agent = |(agent, bytes): (AgentId, u64)| {
        let message: String = format!(
            "agent {agent}: no other node has room for a current copy of its HOME of {}",
            rounded_size(bytes)
        );
        let action: &str = "remove files of the agent, or make room on another node";
        Problem {
            subject: resource::agent(&agent),
            ..problem(reasons::HOME_NO_ROOM, message, action)
        }
    };
    copies.too_large().into_iter().filter(|(id, _)| caller.sees(&id.fleet)).map(of_agent).collect()
}

/// Describes the HOMEs that no keeper could copy, or only slowly, and the builds that keepers lack.
pub(crate) fn of_large_homes(lagging: &Lagging, caller: &Caller) -> Vec<Problem> {
    let uncopyable: &str = "no other keeper would help; unless the HOME is loose, answers wait \
                            until it has a copy";
    let slow: &str = "a changed file is read whole, so keep busy files small; or move the data \
                      to a server outside that has the database's own replication";
    let unbuilt: &str = "give that node the tools and the network that the build needs; until \
                         then, a failover waits for the build";
    let kinds = [
        (reasons::HOME_NOT_COPYABLE, &lagging.uncopyable, "gets no current copy", uncopyable),
        (reasons::HOME_SLOW, &lagging.slow, "answers slowly", slow),
        (reasons::BUILD_UNKEPT, &lagging.unbuilt, "has no build on its keeper", unbuilt),
    ];
    let mut problems: Vec<Problem> = Vec::new();
    for (reason, agents, effect, action) in kinds {
        for (agent, why) in agents.iter().filter(|(id, _)| caller.sees(&id.fleet)) {
            let message: String = format!("agent {agent} {effect}, because {why}");
            let subject: String = resource::agent(agent);
            problems.push(Problem { subject, ..problem(reason, message, action) });
        }
    }
    problems
}

/// Names the disks on which nodes have found damage.
pub(crate) fn of_damaged_disks(state: &State, copies: &Copies) -> Vec<Problem> {
    let of_node = |Node { id, name, .. }: &Node| {
        let damage = copies.room_of(*id).map(|it| it.damage).filter(|it| !it.is_empty())?;
        let action = "the cluster repairs the files from their sound side; check that disk with \
                      `smartctl -a` and `journalctl -k`; then delete the file `disk-damage` in \
                      that node's data directory";
        Some(about_node(
            *id,
            problem(reasons::NODE_DISK_DAMAGE, format!("node {id} ({name}) {damage}"), action),
        ))
    };
    state.nodes().values().filter_map(of_node).collect()
}

/// Names the HOMEs that have damaged files.
pub(crate) fn of_damaged_homes(state: &State, copies: &Copies, caller: &Caller) -> Vec<Problem> {
    let of_agent = |Agent { id, .. }: &Agent| {
        let message = format!("agent {id}: a file in its HOME has changed without a write");
        let action = "a move to its keeper brings the sound file back; if the agent stays, use \
                      `fleet-cluster agent move`, or `fleet-cluster agent home restore`";
        about(resource::agent(id), problem(reasons::HOME_DAMAGED, message, action))
    };
    copies
        .with_damaged_homes(state)
        .into_iter()
        .filter(|it| caller.sees(&it.id.fleet))
        .map(of_agent)
        .collect()
}
