//! Conversions of the commands and records about HOMEs that are lost, purged or handed over.

use fleet_core::{self as core, commands::ShutDownNode};
use fleet_types::{AgentId, Epoch, Generation, NodeId, Revision, Timestamp};

use super::{
    Result,
    commands::{get_agent_ref, get_eviction, put_agent_ref, put_eviction},
    need, parse,
};
use crate::storage as wire;

pub(super) fn put_lost(report: &core::ReportHomesLost) -> wire::ReportHomesLost {
    let put = |lost: &core::LostHome| wire::LostHome {
        agent: Some(put_agent_ref(&lost.agent)),
        generation: lost.generation.0,
        left_ms: lost.left.0,
    };
    let agents = report.agents.iter().map(put).collect();
    wire::ReportHomesLost { node: report.node.0, epoch: report.epoch.0, agents }
}

pub(super) fn get_lost(report: wire::ReportHomesLost) -> Result<core::ReportHomesLost> {
    let get = |lost: wire::LostHome| {
        Ok(core::LostHome {
            agent: get_agent_ref(need("agent", lost.agent)?)?,
            generation: Generation(lost.generation),
            left: Timestamp(lost.left_ms),
        })
    };
    let agents = report.agents.into_iter().map(get).collect::<Result<_>>()?;
    Ok(core::ReportHomesLost { node: NodeId(report.node), epoch: Epoch(report.epoch), agents })
}

pub(super) fn put_purged(confirm: &core::ConfirmPurged) -> wire::ConfirmPurged {
    let put = |(agent, below_uid): &(AgentId, u32)| wire::PurgedName {
        agent: Some(put_agent_ref(agent)),
        below_uid: *below_uid,
    };
    let purged = confirm.purged.iter().map(put).collect();
    wire::ConfirmPurged { node: confirm.node.0, epoch: confirm.epoch.0, purged }
}

pub(super) fn get_purged(confirm: wire::ConfirmPurged) -> Result<core::ConfirmPurged> {
    let get = |it: wire::PurgedName| Ok((get_agent_ref(need("agent", it.agent)?)?, it.below_uid));
    let purged = confirm.purged.into_iter().map(get).collect::<Result<_>>()?;
    Ok(core::ConfirmPurged { node: NodeId(confirm.node), epoch: Epoch(confirm.epoch), purged })
}

pub(super) fn put_purge(purge: &core::model::Purge) -> wire::PurgeRecord {
    wire::PurgeRecord {
        fleet: purge.agent.fleet.to_string(),
        agent: purge.agent.agent.to_string(),
        below_uid: purge.below_uid,
        nodes: purge.nodes.iter().map(|node| node.0).collect(),
        revision: purge.revision.0,
    }
}

pub(super) fn get_purge(purge: wire::PurgeRecord) -> Result<core::model::Purge> {
    let fleet = parse("fleet", &purge.fleet)?;
    Ok(core::model::Purge {
        agent: AgentId { fleet, agent: parse("agent", &purge.agent)? },
        below_uid: purge.below_uid,
        nodes: purge.nodes.into_iter().map(NodeId).collect(),
        revision: Revision(purge.revision),
    })
}

pub(super) fn put_predecessor(last: core::model::Predecessor) -> wire::Predecessor {
    wire::Predecessor { uid: last.uid, generation: last.generation.0 }
}

pub(super) fn get_predecessor(last: wire::Predecessor) -> core::model::Predecessor {
    core::model::Predecessor { uid: last.uid, generation: Generation(last.generation) }
}

pub(super) fn put_shutdown(shutdown: &ShutDownNode) -> wire::ShutDownNode {
    let agents = shutdown.agents.iter().map(put_eviction).collect();
    wire::ShutDownNode { node: shutdown.node.0, epoch: shutdown.epoch.0, agents }
}

pub(super) fn get_shutdown(shutdown: wire::ShutDownNode) -> Result<ShutDownNode> {
    let agents = shutdown.agents.into_iter().map(get_eviction).collect::<Result<_>>()?;
    Ok(ShutDownNode { node: NodeId(shutdown.node), epoch: Epoch(shutdown.epoch), agents })
}
