//! Records in the state what a host reports about its agents.
//!
//! Most reports stay in the leader's memory. Only a report that changes a decision, or that
//! operators must be able to read later, becomes a command. A command may fail, for example
//! because a voter is slow, so [`Session::retry_records`] looks for missing records later.

use std::collections::BTreeSet;

use fleet_core::{
    Agent, ConfirmPurged, ConfirmStopped, InstalledRuntimes, Lifecycle, LostHome, Operation,
    Parked, QuarantinePorts, Rejection, ReleasePorts, ReportDoubleRun, ReportHomesLost,
    ReportParked, ReportRestarted, ReportVersions, Restarted, RunningVersion, State,
    are_ports_taken_anew, are_versions_new, is_parked_anew, is_restarted_anew, is_without_version,
};
use fleet_proto::{
    convert::{
        api::port_block,
        host::{agent_key, parse_agent, parse_state_number},
    },
    host::{self, Observation},
    v1::{PortBlock, agent::State as AgentState},
};
use fleet_types::{AgentId, ExactVersion, Generation, Revision, Timestamp, limits};

use super::{
    observations::{is_about, is_stopped},
    session::Session,
};
use crate::{
    leader::Copies,
    lease::table::lease_end,
    proposer::{Build, SMALL},
};

impl Session {
    /// Records everything in the reports that the state has to know, apart from kills.
    pub(super) async fn record_reports(&self, observations: &[Observation]) {
        self.confirm_stops(observations).await;
        self.quarantine_ports(observations).await;
        self.report_double_runs(observations).await;
        self.report_ends(observations, false).await;
        self.report_parked(observations).await;
        self.report_running(observations).await;
    }

    /// Records confirmed stops that the state waits for.
    async fn confirm_stops(&self, observations: &[Observation]) {
        let gone = observations.iter().filter(|observation| observation.gone);
        let stopped = gone.filter_map(|observation| {
            let id = parse_agent(&observation.fleet, &observation.agent).ok()?;
            let generation = self.leader.raft.read(|state| {
                let agent = state.agent(&id)?;
                let placement = agent.placement.as_ref().filter(|p| p.node == self.node)?;
                let stopping = placement.evicting || agent.is_ending();
                (stopping && is_stopped(observation, agent)).then_some(agent.generation)
            })?;
            Some((id, generation, observation))
        });
        let mut stopped: Vec<(AgentId, Generation, &Observation)> = stopped.collect();
        let names: Vec<AgentId> = stopped.iter().map(|(id, ..)| id.clone()).collect();
        let unchecked = self.leader.with_unchecked_homes(self.node, self.epoch, &names).await;
        stopped.retain(|(id, ..)| !unchecked.contains(id));
        let confirms = stopped.into_iter().map(|(id, generation, observation)| {
            let (node, epoch, said) = (self.node, self.epoch, observation.clone());
            let has_not_arrived: bool = said.has_not_arrived;
            let home_number = said.home_number.map(parse_state_number).unwrap_or_default();
            // If the HOME that the agent was to fetch has gone back, the leader chooses again.
            let must_choose = has_not_arrived
                && self.leader.raft.read(|state| {
                    let homes = self.leader.copies.known(state, [&id].into_iter());
                    homes.known.values().flatten().any(|home| home.is_behind)
                });
            let build: Build = Box::new(move |draft| {
                // The agent may have been ordered to run again since the report.
                let agent = draft.planner.state().agent(&id);
                let agent = agent.filter(|agent| is_stopped(&said, agent));
                let agent = agent.ok_or(Rejection::NotStopping(id))?;
                let moves = agent.lifecycle == Lifecycle::Live && !must_choose;
                let next = moves.then(|| draft.planner.arrive(agent)).flatten();
                let agent = agent.id.clone();
                let confirm = ConfirmStopped {
                    agent,
                    generation,
                    node,
                    epoch,
                    next,
                    has_not_arrived,
                    home_number,
                };
                Ok(Operation::ConfirmStopped(confirm))
            });
            self.leader.proposer.commit(None, SMALL, build)
        });
        // Propose all stops at once, so that they share a log entry if they fit.
        for result in futures::future::join_all(confirms).await {
            if let Err(status) = result {
                tracing::warn!(
                    status = fleet_client::cause(&status),
                    "could not record a confirmed stop; trying again"
                );
            }
        }
    }

    /// Quarantines ports on which another program listens, so that the agents there get other
    /// ports.
    async fn quarantine_ports(&self, observations: &[Observation]) {
        for observation in observations.iter().filter(|o| !o.ports_taken.is_empty()) {
            let Ok(id) = parse_agent(&observation.fleet, &observation.agent) else { continue };
            let current = self.leader.raft.read(|state| {
                let agent = state.agent(&id)?;
                let here = agent.placement.as_ref()?.node == self.node;
                let by = &observation.ports_taken;
                let is_news = here && are_ports_taken_anew(state, agent, by);
                (is_news && is_about(observation, agent)).then_some(agent.generation)
            });
            let Some(generation) = current else { continue };
            let (node, epoch, by) = (self.node, self.epoch, observation.ports_taken.clone());
            let quarantine = QuarantinePorts { agent: id, generation, node, epoch, by };
            let done = self.leader.proposer.submit(Operation::QuarantinePorts(quarantine)).await;
            if let Err(status) = done {
                tracing::warn!(
                    status = fleet_client::cause(&status),
                    "could not record taken ports; trying again"
                );
            }
        }
    }

    /// Records that agents report another live copy of their session.
    async fn report_double_runs(&self, observations: &[Observation]) {
        for observation in observations.iter().filter(|o| !o.double_run.is_empty()) {
            let Ok(id) = parse_agent(&observation.fleet, &observation.agent) else { continue };
            let start = observation.starts;
            let news = self.leader.raft.read(|state| {
                let agent = state.agent(&id)?;
                let here = agent.placement.as_ref()?.node == self.node;
                let current = here && is_about(observation, agent);
                let told = || state.told_of_double_run(&id, agent.generation, start);
                (current && !told()).then_some(agent.generation)
            });
            let Some(generation) = news else { continue };
            let (node, epoch, line) = (self.node, self.epoch, observation.double_run.clone());
            let report = ReportDoubleRun { agent: id, generation, start, node, epoch, line };
            let done = self.leader.proposer.submit(Operation::ReportDoubleRun(report)).await;
            if let Err(status) = done {
                tracing::warn!(
                    status = fleet_client::cause(&status),
                    "could not record that an agent runs twice; trying again"
                );
            }
        }
    }

    /// Commits a report of the host, which takes `bytes` bytes in the log. Returns whether the
    /// report is recorded.
    async fn record(&self, report: Operation, bytes: usize, what: &str) -> bool {
        let done = self.leader.proposer.commit(None, bytes, Box::new(|_| Ok(report))).await;
        done.inspect_err(|status| {
            tracing::warn!(
                status = fleet_client::cause(status),
                "could not record {what}; trying again"
            )
        })
        .is_ok()
    }

    /// Records that the host lacks the HOMEs of agents, so that the agents leave and get a copy.
    pub(super) async fn report_homes_lost(&self, missing: &[host::MissingHome]) {
        let news: Vec<LostHome> = self.leader.raft.read(|state| {
            let news = missing.iter().filter_map(|home| {
                let key = home.agent.as_ref()?;
                let agent = state.agent(&parse_agent(&key.fleet, &key.agent).ok()?)?;
                let generation = Generation(home.generation);
                let is_news = ReportHomesLost::is_news(agent, self.node, generation);
                let node = state.nodes().get(&self.node)?;
                let left = lease_end(home.idle_ms, node, agent.spec.class, &self.leader.timing);
                let lost = LostHome { agent: agent.id.clone(), generation, left };
                (is_news && agent.uid == home.uid).then_some(lost)
            });
            news.chain(self.leader.copies.stranded(state, self.node)).collect()
        });
        if !news.is_empty() {
            let others = self.leader.raft.read(|state| Copies::survivors(state, self.node));
            self.leader.copies.note_loss(&others);
        }
        for agents in news.chunks(limits::EVICTIONS_MAX) {
            let report =
                ReportHomesLost { node: self.node, epoch: self.epoch, agents: agents.to_vec() };
            let bytes = agents.len() * SMALL;
            if !self.record(Operation::ReportHomesLost(report), bytes, "lost HOMEs").await {
                return;
            }
        }
    }

    /// Records the states that have more than the HOMEs of their agents. `compares` says whether the
    /// report of this host may show such a copy.
    pub(super) async fn report_newer_states(&self, compares: bool, homes: &[host::AbandonedHome]) {
        let newer = self.leader.raft.read(|state| Copies::newer_states(state, self.node, homes));
        let mut recorded = self.leader.note_newer(&newer).await;
        if compares {
            recorded = recorded.and(self.leader.record_setbacks(self.node).await);
        }
        if let Err(status) = recorded {
            tracing::warn!(%status, "could not record a HOME that is behind; trying again");
        }
    }

    /// Returns the purges that the host must follow next.
    pub(super) fn purges(&self, state: &State) -> Vec<host::Purge> {
        let own = state.purges().values().filter(|purge| purge.nodes.contains(&self.node));
        let rules: u32 = self.leader.raft.rules();
        let due = own.filter(|purge| state.is_due(purge, self.node, rules)).take(limits::ENDED_MAX);
        due.map(|it| host::Purge { agent: Some(agent_key(&it.agent)), below_uid: it.below_uid })
            .collect()
    }

    /// Records that the host has erased the files of purged agents.
    pub(super) async fn confirm_purged(&self, purged: &[host::Purge]) {
        let parse = |purge: &host::Purge| {
            let key = purge.agent.as_ref()?;
            Some((parse_agent(&key.fleet, &key.agent).ok()?, purge.below_uid))
        };
        let purged: Vec<_> = purged.iter().take(limits::ENDED_MAX).filter_map(parse).collect();
        if !purged.is_empty() {
            let bytes = purged.len() * SMALL;
            let confirm = ConfirmPurged { node: self.node, epoch: self.epoch, purged };
            self.record(Operation::ConfirmPurged(confirm), bytes, "erased HOMEs").await;
        }
    }

    /// Returns the last exit or kill of an agent, if the state does not know of that end yet.
    fn new_end(&self, agent: &Agent, said: &Observation) -> Option<Restarted> {
        // The state remembers one end, and a host reports a kill only while it is the latest end.
        let (start, at_ms, why): (u32, u64, &str) = match (&said.killed, &said.restarted) {
            (Some(kill), _) => (said.starts, kill.at_ms, &kill.why),
            (None, Some(exit)) => (exit.start, exit.at_ms, &exit.why),
            (None, None) => return None,
        };
        let ended = Timestamp(at_ms);
        (is_about(said, agent) && is_restarted_anew(agent, self.node, ended)).then(|| Restarted {
            agent: agent.id.clone(),
            generation: agent.generation,
            start,
            ended,
            why: why.chars().take(limits::QUOTE_CHARS_MAX).collect(),
        })
    }

    /// Records that agents were `killed` in a stop, or else that they ended by themselves and are
    /// started again.
    pub(super) async fn report_ends(&self, observations: &[Observation], killed: bool) {
        let news: Vec<Restarted> = self.leader.raft.read(|state| {
            let news =
                observations.iter().filter(|o| o.killed.is_some() == killed).filter_map(|o| {
                    self.new_end(state.agent(&parse_agent(&o.fleet, &o.agent).ok()?)?, o)
                });
            news.collect()
        });
        for agents in news.chunks(limits::ENDED_MAX) {
            let bytes = agents.iter().map(|it| SMALL + it.why.len()).sum();
            let (node, epoch, agents) = (self.node, self.epoch, agents.to_vec());
            let report = ReportRestarted { node, epoch, agents, killed };
            if !self.record(Operation::ReportRestarted(report), bytes, "ends of agents").await {
                return;
            }
        }
    }

    /// Records that agents are parked, which means that their host no longer restarts them.
    async fn report_parked(&self, observations: &[Observation]) {
        let parked = observations.iter().filter(|o| o.state() == AgentState::CrashLooping);
        let parked = parked.filter_map(|o| {
            let agent = parse_agent(&o.fleet, &o.agent).ok()?;
            let why = o.message.chars().take(limits::QUOTE_CHARS_MAX).collect();
            Some(Parked { agent, revision: Revision(o.revision), start: o.starts, why })
        });
        let news: Vec<Parked> = self.leader.raft.read(|state| {
            let is_new = |it: &Parked| {
                let agent = state.agent(&it.agent);
                agent.is_some_and(|agent| is_parked_anew(state, agent, self.node, it.revision))
            };
            parked.filter(is_new).collect()
        });
        for agents in news.chunks(limits::ENDED_MAX) {
            let bytes = agents.iter().map(|it| SMALL + it.why.len()).sum();
            let (node, epoch, agents) = (self.node, self.epoch, agents.to_vec());
            let report = Operation::ReportParked(ReportParked { node, epoch, agents });
            if !self.record(report, bytes, "that agents are parked").await {
                return;
            }
        }
    }

    /// Returns the version that an agent runs, if the state has no version for the agent yet.
    fn new_version(&self, agent: &Agent, said: &Observation) -> Option<ExactVersion> {
        let here = agent.placement.as_ref().is_some_and(|placement| placement.node == self.node);
        let is_new = here && is_about(said, agent) && is_without_version(agent);
        said.version.parse().ok().filter(|_| is_new)
    }

    /// Records the versions of agents that have none yet, once every voter can read such entries.
    async fn report_running(&self, observations: &[Observation]) {
        let news: Vec<RunningVersion> = self.leader.raft.read(|state| {
            let news = observations.iter().filter_map(|o| {
                let agent = state.agent(&parse_agent(&o.fleet, &o.agent).ok()?)?;
                let version = self.new_version(agent, o)?;
                let (agent, generation) = (agent.id.clone(), agent.generation);
                Some(RunningVersion { agent, generation, version })
            });
            news.collect()
        });
        for running in news.chunks(limits::ENDED_MAX) {
            let (node, epoch, running) = (self.node, self.epoch, running.to_vec());
            let (bytes, installed) = (SMALL * running.len(), InstalledRuntimes::new());
            let report = ReportVersions { node, epoch, installed, running };
            let report = Operation::ReportVersions(report);
            if !self.record(report, bytes, "which versions agents run").await {
                return;
            }
        }
    }

    /// Records which versions of runtimes the node has, once every voter can read such entries.
    /// Returns whether the state still lacks them.
    pub(super) async fn record_installed(&self, installed: &InstalledRuntimes) -> bool {
        let is_new = |state: &State| {
            let node = state.nodes().get(&self.node);
            node.is_some_and(|node| are_versions_new(node, installed))
        };
        if !self.leader.raft.read(is_new) {
            return false;
        }
        let (node, epoch, installed) = (self.node, self.epoch, installed.clone());
        let report = ReportVersions { node, epoch, installed, running: Vec::new() };
        !self.record(Operation::ReportVersions(report), SMALL, "the versions of runtimes").await
    }

    /// Releases quarantined ports that no program uses any more.
    pub(super) async fn release_ports(&self, unused: &[PortBlock]) {
        let kept: Vec<fleet_types::PortBlock> = self.leader.raft.read(|state| {
            let kept = state.quarantined(self.node).map(|kept| kept.block);
            kept.filter(|block| unused.contains(&port_block(*block))).collect()
        });
        if kept.is_empty() {
            return;
        }
        let release = ReleasePorts { node: self.node, epoch: self.epoch, blocks: kept };
        if let Err(status) = self.leader.proposer.submit(Operation::ReleasePorts(release)).await {
            tracing::warn!(
                status = fleet_client::cause(&status),
                "could not release unused ports; trying again"
            );
        }
    }

    /// Tries again to record reports that are not in the state yet. Returns whether there were any.
    pub(super) async fn retry_records(
        &self,
        sent: &BTreeSet<AgentId>,
        unused: &[PortBlock],
        installed: &InstalledRuntimes,
    ) -> bool {
        let overdue: Vec<Observation> = self.leader.raft.read(|state| {
            let look = |agent: &Agent| {
                let must_stop =
                    agent.is_ending() || agent.placement.as_ref().is_some_and(|it| it.evicting);
                let is_parked = |o: &Observation| {
                    o.state() == AgentState::CrashLooping
                        && is_parked_anew(state, agent, self.node, Revision(o.revision))
                };
                let is_overdue = |o: &Observation| {
                    let told = !o.ports_taken.is_empty() || !o.double_run.is_empty();
                    let is_new = self.new_version(agent, o).is_some();
                    is_new
                        || (o.gone && must_stop)
                        || told
                        || is_parked(o)
                        || self.new_end(agent, o).is_some()
                };
                self.leader
                    .observed
                    .report_on(agent, |o| is_overdue(o).then(|| o.clone()))
                    .flatten()
            };
            sent.iter().filter_map(|id| look(state.agent(id)?)).collect()
        });
        self.report_ends(&overdue, true).await;
        self.record_reports(&overdue).await;
        self.release_ports(unused).await;
        self.record_installed(installed).await || !overdue.is_empty() || !unused.is_empty()
    }
}
