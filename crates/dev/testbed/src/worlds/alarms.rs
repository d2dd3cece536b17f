//! Demands a ground in the world for each problem that `status` names after the world has calmed.

use std::time::Duration;

use fleet_control::data_dir::NodeFile;
use fleet_proto::{
    resource,
    v1::{Problem, problem::Severity},
};
use tokio::time::sleep;

use super::{
    plot::{Event, FLEETS, PORTS, agents_with},
    stage::Stage,
};
use crate::script::Defect;

/// Time for which a problem may outlast its ground, because some agent may just have recovered.
const GRACE: Duration = Duration::from_secs(30);

impl Stage {
    /// Returns whether a node is off, or lacks a way to or from another node that is on.
    fn is_cut(&self, node: &NodeFile) -> bool {
        let is_on = |it: &&NodeFile| self.world.switch.is_on(it.node);
        !is_on(&node) || !self.nodes.iter().filter(is_on).all(|it| self.are_linked(node, it, PORTS))
    }

    fn has_happened(&self, fits: impl Fn(&Event) -> bool) -> bool {
        self.notes().events.iter().any(fits)
    }

    fn has_had_outage(&self) -> bool {
        self.has_happened(|event| {
            use Event::{DaemonRestarts, LinkBreaks, PortsClose, PowerCut, Reboot};
            matches!(event, LinkBreaks { .. } | PortsClose { .. } | DaemonRestarts { .. })
                || matches!(event, PowerCut { .. } | Reboot { .. })
        })
    }

    /// Returns whether a problem of a node is true; none if no such problem can be.
    fn is_true_of_node(&self, reason: &str, number: usize, node: &NodeFile) -> Option<bool> {
        let fails_agents = || agents_with("").any(|id| !self.suits(&id, node.node));
        Some(match reason {
            "NODE_FENCED" | "NODE_REFUSED" | "NODE_UNREACHABLE" | "PORT_BLOCKED"
            | "VOTER_STALLED" => self.is_cut(node),
            "NODE_SICK" => self.is_cut(node) || fails_agents(),
            "NODE_FAILS_AGENTS" => fails_agents(),
            "NODE_FLAPPING" | "NODE_RESTLESS" => self.has_had_outage(),
            "NODE_DRAINING" => self.notes().drained.contains(&node.node),
            "NODE_DISK_DAMAGE" => {
                self.has_happened(|it| matches!(it, Event::CopiesRot { node } if *node == number))
            }
            _ => return None,
        })
    }

    /// Returns whether the world has a ground for a problem. An unknown reason has none.
    fn is_true(&self, problem: &Problem) -> bool {
        let Problem { reason, subject, .. } = problem;
        let mut nodes = (1..).zip(&self.nodes);
        let node = nodes.find(|(_, it)| *subject == format!("nodes/{}", it.node));
        if let Some(is_true) = node.and_then(|(at, it)| self.is_true_of_node(reason, at, it)) {
            return is_true;
        }
        let agent = agents_with("").find(|id| resource::agent(id) == *subject);
        match (reason.as_str(), agent) {
            ("AGENT_RUNS_TWICE", _) => false,
            // The leader cannot know what an agent does on a node that it cannot call.
            ("AGENT_UNKNOWN", Some(id)) => {
                self.world.node_of(&id).is_none_or(|node| self.is_cut(self.node(node)))
            }
            // The problem outlasts the last crash by minutes.
            ("AGENT_CRASHING", _) => self
                .has_happened(|it| matches!(it, Event::AgentsFail { defect: Defect::Crash, .. })),
            (reason, Some(id)) if reason.starts_with("AGENT_") => !self.serves(&id),
            ("ANSWERS_UNCOPIED", Some(_)) if problem.is_loss => self.has_had_outage(),
            ("HOME_BEHIND" | "HOME_UNKEPT" | "ANSWERS_UNCOPIED", Some(id)) => {
                !self.is_copied(&id) || !self.world.homes().round_ms.is_empty()
            }
            ("NO_SPARE_VOTER", _) => self.nodes.iter().any(|it| it.voter && self.is_cut(it)),
            ("MOVES_PAUSED", _) => self.nodes.iter().any(|it| self.is_cut(it)),
            ("ROUTE_BROKEN", _) => FLEETS
                .iter()
                .filter(|fleet| *subject == format!("fleets/{fleet}"))
                .flat_map(|fleet| agents_with(fleet))
                .any(|id| !self.serves(&id)),
            ("CHANGE_STOPPED" | "CHANGE_STALLED", _) => {
                self.has_happened(|it| matches!(it, Event::Change { .. }))
            }
            // No world makes backups.
            ("BACKUP_OLD", _) => true,
            _ => false,
        }
    }

    async fn false_alarms(&self) -> Vec<Problem> {
        let mut problems = self.status().await.map(|it| it.problems).unwrap_or_default();
        problems.retain(|it| it.severity() != Severity::Hint && !self.is_true(it));
        problems
    }

    /// Returns the first problem that lacks a ground for longer than [`GRACE`].
    pub(super) async fn check_alarms(&self) -> Result<(), String> {
        let first: Vec<Problem> = self.false_alarms().await;
        if first.is_empty() {
            return Ok(());
        }
        sleep(GRACE).await;
        let lasts = |it: &Problem| {
            first.iter().any(|old| (&old.reason, &old.subject) == (&it.reason, &it.subject))
        };
        let alarm: Option<Problem> = self.false_alarms().await.into_iter().find(lasts);
        alarm.map_or(Ok(()), |it| Err(format!("false alarm {}: {}", it.reason, it.message)))
    }
}
