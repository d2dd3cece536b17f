//! Names the disks and the HOMEs on which nodes have found damage.

use fleet_control::{auth::caller::Caller, leader::Copies};
use fleet_core::{Agent, Node, State};
use fleet_proto::{resource, v1::Problem};

use super::problems::{about, about_node, problem};

pub(crate) fn of_nodes(state: &State, copies: &Copies) -> Vec<Problem> {
    let of_node = |Node { id, name, .. }: &Node| {
        let damage = copies.room_of(*id).map(|it| it.damage).filter(|it| !it.is_empty())?;
        let action = "the cluster repairs the files from their sound side; check that disk with \
                      `smartctl -a` and `journalctl -k`; a restart of the daemon ends this problem";
        Some(about_node(
            *id,
            problem("NODE_DISK_DAMAGE", format!("node {id} ({name}) {damage}"), action),
        ))
    };
    state.nodes().values().filter_map(of_node).collect()
}

pub(crate) fn of_homes(state: &State, copies: &Copies, caller: &Caller) -> Vec<Problem> {
    let of_agent = |Agent { id, .. }: &Agent| {
        let message = format!("agent {id}: a file in its HOME has changed without a write");
        let action = "a move to its keeper brings the sound file back; if the agent stays, use \
                      `fleet-cluster agent move`, or `fleet-cluster agent home restore`";
        about(resource::agent(id), problem("HOME_DAMAGED", message, action))
    };
    copies
        .with_damaged_homes(state)
        .into_iter()
        .filter(|it| caller.sees(&it.id.fleet))
        .map(of_agent)
        .collect()
}
