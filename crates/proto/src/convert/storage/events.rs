//! Conversions of events to and from their stored form.

use fleet_core::{
    Event, EventKind,
    commands::{RecordNews, RecordOutage},
    model::{AgentOrder, NodeNews},
};
use fleet_types::{AgentId, Epoch, Generation, NodeId, Revision, Timestamp};

use super::{records::*, *};
use crate::storage as wire;

pub(super) fn put_outage(outage: &RecordOutage) -> wire::RecordOutage {
    let RecordOutage { ended, length_ms, lease_ms } = *outage;
    wire::RecordOutage { ended_ms: ended.0, length_ms, lease_ms }
}

pub(super) fn get_outage(outage: wire::RecordOutage) -> RecordOutage {
    let wire::RecordOutage { ended_ms, length_ms, lease_ms } = outage;
    RecordOutage { ended: Timestamp(ended_ms), length_ms, lease_ms }
}

fn put_news(news: NodeNews) -> wire::NodeNews {
    use wire::node_news::What as Wire;
    let what = match news {
        NodeNews::Elected { term } => Wire::Elected(term),
        NodeNews::DaemonStarted => Wire::DaemonStarted(true),
        NodeNews::Rebooted => Wire::Rebooted(true),
        NodeNews::ClockStepped { by_ms } => Wire::ClockStepped(by_ms),
    };
    wire::NodeNews { what: Some(what) }
}

fn get_news(news: wire::NodeNews) -> Result<NodeNews> {
    use wire::node_news::What as Wire;
    Ok(match need("news", news.what)? {
        Wire::Elected(term) => NodeNews::Elected { term },
        Wire::DaemonStarted(_) => NodeNews::DaemonStarted,
        Wire::Rebooted(_) => NodeNews::Rebooted,
        Wire::ClockStepped(by_ms) => NodeNews::ClockStepped { by_ms },
    })
}

pub(super) fn put_record_news(record: &RecordNews) -> wire::RecordNews {
    wire::RecordNews { node: record.node.0, news: Some(put_news(record.news)) }
}

pub(super) fn get_record_news(record: wire::RecordNews) -> Result<RecordNews> {
    Ok(RecordNews { node: NodeId(record.node), news: get_news(need("news", record.news)?)? })
}

#[expect(clippy::too_many_lines, reason = "one arm for each kind of event")]
fn put_kind(kind: &EventKind) -> wire::event_record::What {
    use wire::event_record::What as Wire;
    match kind {
        EventKind::AgentPlaced { generation, evidence } => Wire::AgentPlaced(wire::AgentPlaced {
            generation: generation.0,
            evidence: Some(put_evidence(evidence)),
        }),
        EventKind::AgentPending { reason } => Wire::AgentPending(put_pending(*reason)),
        EventKind::AgentEvicted { cause } => Wire::AgentEvicted(put_cause(*cause)),
        EventKind::AgentKept => Wire::AgentKept(true),
        EventKind::AgentOrdered(AgentOrder::Start) => Wire::StartOrdered(true),
        EventKind::AgentOrdered(AgentOrder::Stop) => Wire::StopOrdered(true),
        EventKind::AgentOrdered(AgentOrder::Restart) => Wire::RestartOrdered(true),
        EventKind::AgentDeleted => Wire::AgentDeleted(true),
        EventKind::HomeLeftBehind => Wire::HomeLeftBehind(true),
        EventKind::HomeCopyUsed { copy, former, behind_ms, is_whole } => {
            Wire::HomeCopyUsed(wire::HomeCopyUsed {
                copy_node: copy.0,
                former_node: former.0,
                behind_ms: *behind_ms,
                is_whole: *is_whole,
            })
        }
        EventKind::HomeAccepted => Wire::HomeAccepted(true),
        EventKind::HomeLost => Wire::HomeLost(true),
        EventKind::NewerStateFound => Wire::NewerStateFound(true),
        EventKind::AgentChanged { cost } => Wire::AgentChanged(put_cost(*cost)),
        EventKind::ChangeStopped { why } => Wire::ChangeStopped(why.clone()),
        EventKind::ChangeHeld { number, why } => {
            Wire::ChangeHeld(wire::ChangeHeld { number: *number, why: why.clone() })
        }
        EventKind::NodeAdmitted { role } => Wire::NodeAdmitted(put_role(*role)),
        EventKind::NodeRegistered { epoch } => Wire::NodeRegistered(epoch.0),
        EventKind::NodeNews(news) => Wire::NodeNews(put_news(*news)),
        EventKind::NodeFenced { evidence, agents } => Wire::NodeFenced(wire::NodeFenced {
            evidence: Some(put_evidence(evidence)),
            agents: *agents,
        }),
        EventKind::NodeScheduling { schedulable } => {
            Wire::NodeScheduling(put_schedulable(*schedulable))
        }
        EventKind::FleetPurged { fleet } => Wire::FleetPurged(fleet.to_string()),
        EventKind::SettingsMigrated { settings } => {
            Wire::SettingsMigrated(wire::SettingsMigrated { settings: settings.clone() })
        }
        EventKind::NodeRemoved { name } => Wire::NodeGone(name.clone()),
        EventKind::RoleChanged { role, cause } => Wire::RoleChanged(wire::RoleChanged {
            role: put_role(*role),
            cause: put_role_cause(*cause),
            automatic: *cause != fleet_core::RoleCause::Operator,
        }),
        EventKind::NodeHeld { lease_ms } => Wire::NodeHeld(*lease_ms),
        EventKind::Outage { length_ms, agents } => {
            Wire::Outage(wire::Outage { length_ms: *length_ms, agents: *agents })
        }
        EventKind::AgentEnded { outage_ms } => Wire::AgentEnded(*outage_ms),
        EventKind::AgentKilled { why } => Wire::AgentKilled(why.clone()),
        EventKind::HoldEnded => Wire::HoldEnded(true),
        EventKind::ConditionBegan(it) => Wire::ConditionBegan(health::put_condition(it)),
        EventKind::ConditionEnded { kind } => Wire::ConditionEnded(put_condition_kind(*kind)),
        EventKind::Probation { length_ms } => Wire::Probation(*length_ms),
        EventKind::AgentRunsTwice { generation, start, former, line } => {
            let (node, former) = former.map_or((0, 0), |(node, of)| (node.0, of.0));
            Wire::AgentRunsTwice(wire::AgentRunsTwice {
                generation: generation.0,
                start: *start,
                former_node: node,
                former_generation: former,
                line: line.clone(),
            })
        }
        EventKind::AgentRestarted { start, why } => {
            Wire::AgentRestarted(wire::AgentRestarted { start: *start, why: why.clone() })
        }
        EventKind::AgentParked { start, why } => {
            Wire::AgentParked(wire::AgentParked { start: *start, why: why.clone() })
        }
        EventKind::PortsQuarantined { block, by } => {
            Wire::PortsQuarantined(wire::PortsQuarantined {
                port_base: block.base.into(),
                port_size: block.size.into(),
                by: by.clone(),
            })
        }
        EventKind::PortsReleased { block } => Wire::PortsReleased(wire::PortBlock {
            base: block.base.into(),
            size: block.size.into(),
        }),
    }
}

pub(super) fn put_event(e: &Event) -> wire::EventRecord {
    let agent = e.agent.as_ref();
    wire::EventRecord {
        serial: e.serial,
        at_ms: e.at.0,
        revision: e.revision.0,
        node: e.node.map_or(0, |node| node.0),
        fleet: agent.map(|id| id.fleet.to_string()).unwrap_or_default(),
        agent: agent.map(|id| id.agent.to_string()).unwrap_or_default(),
        what: Some(put_kind(&e.what)),
    }
}

fn get_kind(what: wire::event_record::What) -> Result<EventKind> {
    use wire::event_record::What as Wire;
    Ok(match what {
        Wire::AgentPlaced(w) => EventKind::AgentPlaced {
            generation: Generation(w.generation),
            evidence: get_evidence(w.evidence)?,
        },
        Wire::AgentPending(reason) => EventKind::AgentPending { reason: get_pending(reason)? },
        Wire::AgentEvicted(cause) => EventKind::AgentEvicted { cause: get_cause(cause)? },
        Wire::AgentKept(_) => EventKind::AgentKept,
        Wire::StartOrdered(_) => EventKind::AgentOrdered(AgentOrder::Start),
        Wire::StopOrdered(_) => EventKind::AgentOrdered(AgentOrder::Stop),
        Wire::RestartOrdered(_) => EventKind::AgentOrdered(AgentOrder::Restart),
        Wire::AgentDeleted(_) => EventKind::AgentDeleted,
        Wire::HomeLeftBehind(_) => EventKind::HomeLeftBehind,
        Wire::HomeCopyUsed(w) => EventKind::HomeCopyUsed {
            copy: NodeId(w.copy_node),
            former: NodeId(w.former_node),
            behind_ms: w.behind_ms,
            is_whole: w.is_whole,
        },
        Wire::HomeAccepted(_) => EventKind::HomeAccepted,
        Wire::HomeLost(_) => EventKind::HomeLost,
        Wire::NewerStateFound(_) => EventKind::NewerStateFound,
        Wire::AgentChanged(cost) => EventKind::AgentChanged { cost: get_cost(cost)? },
        Wire::ChangeStopped(why) => EventKind::ChangeStopped { why },
        Wire::ChangeHeld(w) => EventKind::ChangeHeld { number: w.number, why: w.why },
        Wire::NodeAdmitted(role) => EventKind::NodeAdmitted { role: get_role(role)? },
        Wire::NodeRegistered(epoch) => EventKind::NodeRegistered { epoch: Epoch(epoch) },
        Wire::NodeNews(news) => EventKind::NodeNews(get_news(news)?),
        Wire::NodeFenced(w) => {
            EventKind::NodeFenced { evidence: get_evidence(w.evidence)?, agents: w.agents }
        }
        Wire::NodeScheduling(s) => EventKind::NodeScheduling { schedulable: get_schedulable(s)? },
        Wire::FleetPurged(fleet) => EventKind::FleetPurged { fleet: parse("fleet", &fleet)? },
        Wire::SettingsMigrated(it) => EventKind::SettingsMigrated { settings: it.settings },
        Wire::NodeRemoved(_) => EventKind::NodeRemoved { name: String::new() },
        Wire::NodeGone(name) => EventKind::NodeRemoved { name },
        Wire::RoleChanged(w) => {
            let role = get_role(w.role)?;
            EventKind::RoleChanged { role, cause: role_cause(w.cause, role, w.automatic)? }
        }
        Wire::NodeHeld(lease_ms) => EventKind::NodeHeld { lease_ms },
        Wire::Outage(w) => EventKind::Outage { length_ms: w.length_ms, agents: w.agents },
        Wire::AgentKilled(why) => EventKind::AgentKilled { why },
        Wire::AgentEnded(outage_ms) => EventKind::AgentEnded { outage_ms },
        Wire::HoldEnded(_) => EventKind::HoldEnded,
        Wire::ConditionBegan(w) => EventKind::ConditionBegan(health::get_condition(w)?),
        Wire::ConditionEnded(kind) => EventKind::ConditionEnded { kind: get_condition_kind(kind)? },
        Wire::Probation(length_ms) => EventKind::Probation { length_ms },
        Wire::AgentRunsTwice(w) => EventKind::AgentRunsTwice {
            generation: Generation(w.generation),
            start: w.start,
            former: some_node(w.former_node).map(|node| (node, Generation(w.former_generation))),
            line: w.line,
        },
        Wire::AgentRestarted(w) => EventKind::AgentRestarted { start: w.start, why: w.why },
        Wire::AgentParked(w) => EventKind::AgentParked { start: w.start, why: w.why },
        Wire::PortsQuarantined(w) => {
            EventKind::PortsQuarantined { block: block(w.port_base, w.port_size)?, by: w.by }
        }
        Wire::PortsReleased(w) => EventKind::PortsReleased { block: block(w.base, w.size)? },
    })
}

pub(super) fn get_event(e: wire::EventRecord) -> Result<Event> {
    let what: EventKind = get_kind(need("event", e.what)?)?;
    let agent = (!e.agent.is_empty()).then(|| -> Result<AgentId> {
        Ok(AgentId { fleet: parse("fleet", &e.fleet)?, agent: parse("agent", &e.agent)? })
    });
    Ok(Event {
        serial: e.serial,
        at: Timestamp(e.at_ms),
        revision: Revision(e.revision),
        node: some_node(e.node),
        agent: agent.transpose()?,
        what,
    })
}
