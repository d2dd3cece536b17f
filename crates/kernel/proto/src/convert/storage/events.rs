//! Stored forms of events, and of the commands that only record an event.

use fleet_core::{
    commands::{RecordNews, RecordOutage},
    model::{AgentOrder, Event, EventKind, NodeNews},
};
use fleet_types::{AgentId, Epoch, Generation, NodeId};

use super::{
    Malformed, Result,
    agents::{get_id, put_id},
    cluster::{get_block, get_role, put_block, put_role},
    pair::{Stored, get},
};
use crate::storage::{self as wire, event_record::What};

pair!(RecordOutage => wire::RecordOutage { ended => ended_ms, length_ms, lease_ms });
pair!(RecordNews => wire::RecordNews { node, news });
required!(NodeNews => wire::NodeNews, "news");

impl Stored<wire::NodeNews> for NodeNews {
    fn put(&self) -> wire::NodeNews {
        use wire::node_news::What as Wire;
        let what: Wire = match *self {
            Self::Elected { term } => Wire::Elected(term),
            Self::DaemonStarted => Wire::DaemonStarted(true),
            Self::Rebooted => Wire::Rebooted(true),
            Self::ClockStepped { by_ms } => Wire::ClockStepped(by_ms),
        };
        wire::NodeNews { what: Some(what) }
    }

    fn get(stored: wire::NodeNews) -> Result<Self> {
        use wire::node_news::What as Wire;
        Ok(match stored.what.ok_or(Malformed::Field("news"))? {
            Wire::Elected(term) => Self::Elected { term },
            Wire::DaemonStarted(_) => Self::DaemonStarted,
            Wire::Rebooted(_) => Self::Rebooted,
            Wire::ClockStepped(by_ms) => Self::ClockStepped { by_ms },
        })
    }
}

pair!(Event => wire::EventRecord {
    serial,
    at => at_ms,
    revision,
    node,
    what,
    (agent) => (fleet, agent) by (put_agent, get_agent),
});
required!(EventKind => What, "event");

fn put_agent(agent: &Option<AgentId>) -> (String, String) {
    agent.as_ref().map(put_id).unwrap_or_default()
}

fn get_agent(fleet: String, agent: String) -> Result<Option<AgentId>> {
    (!agent.is_empty()).then(|| get_id(fleet, agent)).transpose()
}

impl Stored<What> for EventKind {
    #[expect(clippy::too_many_lines, reason = "one arm for each kind of event")]
    fn put(&self) -> What {
        match self {
            Self::AgentPlaced { generation, evidence } => What::AgentPlaced(wire::AgentPlaced {
                generation: generation.0,
                evidence: evidence.put(),
            }),
            Self::AgentPending { reason } => What::AgentPending(reason.put()),
            Self::AgentEvicted { cause } => What::AgentEvicted(cause.put()),
            Self::AgentKept => What::AgentKept(true),
            Self::AgentOrdered(AgentOrder::Start) => What::StartOrdered(true),
            Self::AgentOrdered(AgentOrder::Stop) => What::StopOrdered(true),
            Self::AgentOrdered(AgentOrder::Restart) => What::RestartOrdered(true),
            Self::AgentDeleted => What::AgentDeleted(true),
            Self::HomeLeftBehind => What::HomeLeftBehind(true),
            Self::HomeCopyUsed { copy, former, behind_ms, is_whole } => {
                What::HomeCopyUsed(wire::HomeCopyUsed {
                    copy_node: copy.0,
                    former_node: former.0,
                    behind_ms: *behind_ms,
                    is_whole: *is_whole,
                })
            }
            Self::HomeAccepted => What::HomeAccepted(true),
            Self::HomeLost => What::HomeLost(true),
            Self::NewerStateFound => What::NewerStateFound(true),
            Self::AgentChanged { cost } => What::AgentChanged(cost.put()),
            Self::ChangeStopped { why } => What::ChangeStopped(why.clone()),
            Self::ChangeHeld { number, why } => {
                What::ChangeHeld(wire::ChangeHeld { number: *number, why: why.clone() })
            }
            Self::NodeAdmitted { role } => What::NodeAdmitted(role.put()),
            Self::NodeRegistered { epoch } => What::NodeRegistered(epoch.0),
            Self::NodeNews(news) => What::NodeNews(news.put()),
            Self::NodeFenced { evidence, agents } => {
                What::NodeFenced(wire::NodeFenced { evidence: evidence.put(), agents: *agents })
            }
            Self::NodeScheduling { schedulable } => What::NodeScheduling(schedulable.put()),
            Self::FleetPurged { fleet } => What::FleetPurged(fleet.put()),
            Self::SettingsMigrated { settings } => {
                What::SettingsMigrated(wire::SettingsMigrated { settings: settings.clone() })
            }
            Self::NodeRemoved { name } => What::NodeGone(name.clone()),
            Self::RoleChanged { role, cause } => {
                let (role, cause, automatic) = put_role(role, cause);
                What::RoleChanged(wire::RoleChanged { role, cause, automatic })
            }
            Self::NodeHeld { lease_ms } => What::NodeHeld(*lease_ms),
            Self::Outage { length_ms, agents } => {
                What::Outage(wire::Outage { length_ms: *length_ms, agents: *agents })
            }
            Self::AgentEnded { outage_ms } => What::AgentEnded(*outage_ms),
            Self::AgentKilled { why } => What::AgentKilled(why.clone()),
            Self::HoldEnded => What::HoldEnded(true),
            Self::ConditionBegan(condition) => What::ConditionBegan(condition.put()),
            Self::ConditionEnded { kind } => What::ConditionEnded(kind.put()),
            Self::Probation { length_ms } => What::Probation(*length_ms),
            Self::AgentRunsTwice { generation, start, former, line } => {
                What::AgentRunsTwice(wire::AgentRunsTwice {
                    generation: generation.0,
                    start: *start,
                    former_node: former.map_or(0, |(node, _)| node.0),
                    former_generation: former.map_or(0, |(_, generation)| generation.0),
                    line: line.clone(),
                })
            }
            Self::AgentRestarted { start, why } => {
                What::AgentRestarted(wire::AgentRestarted { start: *start, why: why.clone() })
            }
            Self::AgentParked { start, why } => {
                What::AgentParked(wire::AgentParked { start: *start, why: why.clone() })
            }
            Self::PortsQuarantined { block, by } => {
                let ((port_base, port_size), by) = (put_block(block), by.clone());
                What::PortsQuarantined(wire::PortsQuarantined { port_base, port_size, by })
            }
            Self::PortsReleased { block } => What::PortsReleased(block.put()),
        }
    }

    fn get(stored: What) -> Result<Self> {
        Ok(match stored {
            What::AgentPlaced(it) => Self::AgentPlaced {
                generation: Generation(it.generation),
                evidence: get(it.evidence)?,
            },
            What::AgentPending(reason) => Self::AgentPending { reason: get(reason)? },
            What::AgentEvicted(cause) => Self::AgentEvicted { cause: get(cause)? },
            What::AgentKept(_) => Self::AgentKept,
            What::StartOrdered(_) => Self::AgentOrdered(AgentOrder::Start),
            What::StopOrdered(_) => Self::AgentOrdered(AgentOrder::Stop),
            What::RestartOrdered(_) => Self::AgentOrdered(AgentOrder::Restart),
            What::AgentDeleted(_) => Self::AgentDeleted,
            What::HomeLeftBehind(_) => Self::HomeLeftBehind,
            What::HomeCopyUsed(it) => Self::HomeCopyUsed {
                copy: NodeId(it.copy_node),
                former: NodeId(it.former_node),
                behind_ms: it.behind_ms,
                is_whole: it.is_whole,
            },
            What::HomeAccepted(_) => Self::HomeAccepted,
            What::HomeLost(_) => Self::HomeLost,
            What::NewerStateFound(_) => Self::NewerStateFound,
            What::AgentChanged(cost) => Self::AgentChanged { cost: get(cost)? },
            What::ChangeStopped(why) => Self::ChangeStopped { why },
            What::ChangeHeld(it) => Self::ChangeHeld { number: it.number, why: it.why },
            What::NodeAdmitted(role) => Self::NodeAdmitted { role: get(role)? },
            What::NodeRegistered(epoch) => Self::NodeRegistered { epoch: Epoch(epoch) },
            What::NodeNews(news) => Self::NodeNews(get(news)?),
            What::NodeFenced(it) => {
                Self::NodeFenced { evidence: get(it.evidence)?, agents: it.agents }
            }
            What::NodeScheduling(code) => Self::NodeScheduling { schedulable: get(code)? },
            What::FleetPurged(fleet) => Self::FleetPurged { fleet: get(fleet)? },
            What::SettingsMigrated(it) => Self::SettingsMigrated { settings: it.settings },
            What::NodeRemoved(_) => Self::NodeRemoved { name: String::new() },
            What::NodeGone(name) => Self::NodeRemoved { name },
            What::RoleChanged(it) => {
                let (role, cause) = get_role(it.role, it.cause, it.automatic)?;
                Self::RoleChanged { role, cause }
            }
            What::NodeHeld(lease_ms) => Self::NodeHeld { lease_ms },
            What::Outage(it) => Self::Outage { length_ms: it.length_ms, agents: it.agents },
            What::AgentKilled(why) => Self::AgentKilled { why },
            What::AgentEnded(outage_ms) => Self::AgentEnded { outage_ms },
            What::HoldEnded(_) => Self::HoldEnded,
            What::ConditionBegan(condition) => Self::ConditionBegan(get(condition)?),
            What::ConditionEnded(kind) => Self::ConditionEnded { kind: get(kind)? },
            What::Probation(length_ms) => Self::Probation { length_ms },
            What::AgentRunsTwice(it) => Self::AgentRunsTwice {
                generation: Generation(it.generation),
                start: it.start,
                former: (it.former_node != 0)
                    .then_some((NodeId(it.former_node), Generation(it.former_generation))),
                line: it.line,
            },
            What::AgentRestarted(it) => Self::AgentRestarted { start: it.start, why: it.why },
            What::AgentParked(it) => Self::AgentParked { start: it.start, why: it.why },
            What::PortsQuarantined(it) => {
                Self::PortsQuarantined { block: get_block(it.port_base, it.port_size)?, by: it.by }
            }
            What::PortsReleased(block) => Self::PortsReleased { block: get(block)? },
        })
    }
}
