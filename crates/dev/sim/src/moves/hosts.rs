//! Imitates the nodes: their agents start, get messages, fail and stop.

use fleet_core::{
    Agent, ConfirmStopped, Operation, ReleasePorts, ReportRestarted, Restarted,
    scheduler::{
        condition::{self, Facts, Failing, Phase, Reason},
        planner::Planner,
        relocation::Service,
    },
};
use fleet_types::{Generation, NodeId, StateNumber, Timestamp};
use rand::RngExt;

use super::{Mistake, World};

/// Number of failed messages in a row from which on a host reports them.
const FAILURES_MIN: u32 = 3;
/// Length of each run of an agent that crashes late, in milliseconds.
const LATE_MS: u64 = 60_000;
/// Pause after each such crash but the first, in milliseconds. It is long enough for a move.
const BACKOFF_MS: u64 = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Defect {
    Crashes,
    /// The agent serves for a while after each start.
    CrashesLate,
    FailsMessages,
}

/// An agent on its present node.
pub(super) struct Process {
    node: NodeId,
    generation: Generation,
    ready_ms: u64,
    /// Chance of a message in each step.
    traffic: f64,
    /// The daemon's memory of the messages.
    failed: u32,
    has_replied: bool,
    /// Time since which the agent is known to fail here.
    pub(super) failing_ms: Option<u64>,
    /// Time of the latest late crash.
    crashed_ms: Option<u64>,
}

impl World {
    pub(super) fn defect_of(&self, agent: &Agent, node: NodeId) -> Option<Defect> {
        let own = self.broken.as_ref().filter(|(id, _)| *id == agent.id).map(|(_, it)| *it);
        own.or_else(|| self.defects.get(&(node, agent.id.fleet.clone())).copied())
    }

    pub(super) fn restart_daemon(&mut self, node: NodeId) {
        self.tell(|| format!("FAULT the daemon of node {node} restarts"));
        for id in self.state.placed_on(node) {
            if let Some(process) = self.processes.get_mut(id) {
                process.failed = 0;
                process.has_replied = false;
            }
        }
    }

    pub(super) fn run_hosts(&mut self) {
        let leaving: Vec<Agent> = self.state.on_the_move().cloned().collect();
        for agent in leaving {
            if self.rng.random() {
                self.confirm_stop(&agent);
            }
        }
        for agent in self.state.agents().values() {
            let Some(placement) = &agent.placement else { continue };
            let defect: Option<Defect> = self.defect_of(agent, placement.node);
            if self.processes.get(&agent.id).is_none_or(|it| it.generation != agent.generation) {
                // An agent stays on its node if its next node has closed meanwhile.
                let earlier = self.processes.get(&agent.id).filter(|it| it.node == placement.node);
                let process = Process {
                    node: placement.node,
                    generation: agent.generation,
                    ready_ms: self.now_ms + self.rng.random_range(0..20_000),
                    traffic: [0.02, 0.5, 1.0][self.rng.random_range(0..3)],
                    failed: 0,
                    has_replied: false,
                    failing_ms: earlier.and_then(|it| it.failing_ms),
                    crashed_ms: None,
                };
                self.processes.insert(agent.id.clone(), process);
            }
            let process = self.processes.get_mut(&agent.id).filter(|it| it.ready_ms <= self.now_ms);
            let Some(process) = process else { continue };
            if self.rng.random_bool(process.traffic) {
                let replies: bool = defect.is_none_or(|it| it == Defect::CrashesLate);
                process.failed += u32::from(!replies);
                process.has_replied |= replies;
            }
            if defect == Some(Defect::CrashesLate) && self.now_ms >= process.ready_ms + LATE_MS {
                process.ready_ms = self.now_ms + process.crashed_ms.map_or(0, |_| BACKOFF_MS);
                process.crashed_ms = Some(self.now_ms);
                process.failing_ms.get_or_insert(self.now_ms);
                // A real host would be stopping the agent, and would report no crash.
                self.late_crashes += u32::from(!placement.evicting);
            }
            if defect == Some(Defect::Crashes) || process.failed >= FAILURES_MIN {
                process.failing_ms.get_or_insert(self.now_ms);
            }
        }
    }

    fn confirm_stop(&mut self, agent: &Agent) {
        let Some(placement) = &agent.placement else { return };
        // Two agents that swap nodes wait for each other's room.
        let Some(next) = Planner::beside_moves(&self.state).arrive(agent) else { return };
        let node: NodeId = placement.node;
        let epoch = self.state.nodes()[&node].epoch;
        self.tell(|| format!("{} arrives on node {next}", agent.id));
        self.commit(Operation::ConfirmStopped(ConfirmStopped {
            agent: agent.id.clone(),
            generation: agent.generation,
            node,
            epoch,
            next: Some(next),
            has_not_arrived: false,
            home_number: StateNumber::default(),
        }));
        let blocks = self.state.quarantined(node).map(|kept| kept.block).collect();
        self.commit(Operation::ReleasePorts(ReleasePorts { node, epoch, blocks }));
    }

    /// Stores the exit that has just happened, so that the next leader does not count it again.
    pub(super) fn record_exits(&mut self) {
        let broken = self.broken.as_ref().and_then(|(id, _)| self.state.agent(id));
        let ended = Timestamp(self.now_ms);
        let Some(agent) = broken.filter(|it| self.last_crash(it) == Some(ended)) else { return };
        let node: NodeId = self.processes[&agent.id].node;
        let epoch = self.state.nodes()[&node].epoch;
        let Agent { id, generation, .. } = agent.clone();
        let agents = vec![Restarted { agent: id, generation, start: 1, ended, why: String::new() }];
        self.commit(Operation::ReportRestarted(ReportRestarted {
            node,
            epoch,
            agents,
            killed: false,
        }));
    }

    /// Identifies the latest exit that the host reports.
    pub(super) fn last_crash(&self, agent: &Agent) -> Option<Timestamp> {
        let process = self.processes.get(&agent.id).filter(|it| it.generation == agent.generation);
        process?.crashed_ms.filter(|_| self.mistake != Some(Mistake::MissesExits)).map(Timestamp)
    }

    /// Returns what the leader concludes from the host's report on an agent.
    pub(super) fn service(&self, agent: &Agent) -> Service {
        let is_known = |it: &&Process| it.ready_ms <= self.now_ms || it.crashed_ms.is_some();
        let process = self.processes.get(&agent.id).filter(is_known);
        let Some((process, placement)) = process.zip(agent.placement.as_ref()) else {
            return Service::Unknown;
        };
        let crashes: bool = self.defect_of(agent, placement.node) == Some(Defect::Crashes)
            || process.ready_ms > self.now_ms;
        let failing =
            Failing { count: process.failed, at: self.calendar, reason: Reason::MessagesFailing };
        let facts = Facts {
            phase: if crashes { Phase::BackingOff } else { Phase::Ready },
            failing: (process.failed >= FAILURES_MIN).then_some(failing),
            has_replied: Some(process.has_replied || self.mistake == Some(Mistake::TrustsSilence)),
            ..Facts::default()
        };
        Service::of(&condition::condition(&self.state, agent, &facts, self.calendar), false)
    }
}
