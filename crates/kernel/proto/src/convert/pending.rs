//! Puts the reason why an agent waits for a node into words.

use fleet_core as core;

use super::{
    api::{cores, exact_version, memory, node_labels},
    placement,
};

/// Describes in words why an agent has no node.
pub fn pending(reason: core::PendingReason, spec: &core::AgentSpec) -> String {
    match reason {
        core::PendingReason::NoNode => "no node is up and open for placements".into(),
        core::PendingReason::NoRuntime => format!("no open node has runtime {}", spec.runtime),
        core::PendingReason::NoPorts => {
            format!("no open node that suits it has {} free ports in one block", spec.ports)
        }
        core::PendingReason::NoLabels => format!("no open node has {}", node_labels(spec)),
        core::PendingReason::NoMemory => {
            let asked = memory(spec.wants.requests.memory_bytes);
            format!("no open node that suits it has room: the least full has not {asked} left")
        }
        core::PendingReason::NoCpu => {
            let asked = cores(spec.wants.requests.cpu_millis);
            format!("no open node that suits it has room: the least full has not {asked} left")
        }
        core::PendingReason::OldRuntime => {
            let version = placement::version(&spec.wants);
            format!("no open node has runtime {} {version} or newer", spec.runtime)
        }
        core::PendingReason::NoVersion => {
            let version = exact_version(spec);
            format!("no open node has version {version} of runtime {}", spec.runtime)
        }
        core::PendingReason::NotApart => {
            "every open node has another agent of its fleet, and the two must not share a node"
                .into()
        }
        core::PendingReason::NoFitNode => {
            "no open node keeps strict agents; `fleet-cluster status` says why".into()
        }
        core::PendingReason::NoSandbox => {
            "no open node can confine its sandbox, which needs Linux 6.12 with Landlock".into()
        }
        core::PendingReason::RoomKept => {
            "it is placed in a moment, unless what room there is, is kept for agents on their way"
                .into()
        }
        core::PendingReason::MovesPaused => {
            "its node was lost, and agents are not moved now".into()
        }
        core::PendingReason::HomeOld => {
            "its newest HOME is on a node that is down or has lost it, and the copies are older \
             than it allows, are damaged, or may lack acknowledged messages"
                .into()
        }
        core::PendingReason::HomeAway => {
            "its HOME is on a node that is down or has lost it, or was not restored, and no other node has a copy".into()
        }
        core::PendingReason::NodesAwaited => {
            "the cluster was recovered, and an earlier copy may still run on a node that has not come \
             back; `fleet-cluster status` names the node"
                .into()
        }
    }
}
