//! Compares the numbers of the reported HOMEs and copies.

use fleet_core::{
    Agent, State,
    commands::NewerState,
    scheduler::{
        homes::KnownHome,
        lists::{Setback, abandoned_home, find_setback, mark_behind},
    },
};
use fleet_proto::{
    convert::host::{agent_key, parse_agent, parse_gap},
    host::{AbandonedHome, HomeReport},
};
use fleet_runtime::clock;
use fleet_types::{AgentId, Epoch, Gap, Generation, NodeId, Owner, StateNumber, Timestamp};

use super::{Copies, Found, Inner};

impl Inner {
    /// Returns the gaps of the HOMEs of an agent, each with the node and the generation of its HOME.
    pub(super) fn gaps(&self, agent: &Agent) -> Vec<((NodeId, u64), Vec<Gap>)> {
        let homes = self.of(&agent.id, agent.uid).into_iter().filter(|it| !it.report.is_copy);
        let gaps = |report: &HomeReport| report.gaps.iter().map(parse_gap).collect();
        homes.map(|it| ((it.node, it.report.generation), gaps(&it.report))).collect()
    }

    /// Returns whether any state of a name lies in any gap. Only then can its HOME be behind.
    pub(super) fn has_state_in_gap(&self, id: &AgentId) -> bool {
        let reports: Vec<&HomeReport> = self.reports_on(id).map(|(_, report, _)| report).collect();
        let number = |it: &&HomeReport| StateNumber {
            generation: it.generation,
            epoch: it.epoch,
            round: it.round,
        };
        let mut gaps = reports.iter().flat_map(|it| &it.gaps).map(parse_gap);
        gaps.any(|gap| reports.iter().map(number).any(|state| gap.contains(state)))
    }

    /// Returns the states of a name as the scheduler sees them.
    pub(super) fn known_states(
        &self,
        state: &State,
        id: &AgentId,
        now: Timestamp,
    ) -> Vec<KnownHome> {
        let agent = state.agent(id);
        // No state belongs to an agent that does not exist yet.
        let uid = agent.map_or(u32::MAX, |agent| agent.uid);
        // A copy of generation 0 is not complete.
        let found = self.of_name(id).filter(|found| found.report.generation > 0);
        let found = found.filter(|found| !state.is_purged(id, found.report.uid));
        let known = found.flat_map(|Found { node, report, age_ms }| {
            let is_damaged_copy = report.is_copy && report.is_damaged;
            let home = KnownHome {
                node,
                owner: Owner::of(uid, report.uid, report.foreign_uid),
                generation: Generation(report.generation),
                is_copy: report.is_copy,
                is_final: report.r#final,
                current: Timestamp(if is_damaged_copy {
                    0
                } else {
                    now.0.saturating_sub(age_ms).max(1)
                }),
                round: (report.epoch, report.round),
                acknowledged: (report.acknowledged_epoch, report.acknowledged_round),
                is_behind: false,
            };
            agent.and_then(|agent| home.as_of_move(agent)).into_iter().chain([home])
        });
        let mut known: Vec<KnownHome> = known.collect();
        if let Some(agent) = agent {
            for ((node, _), gaps) in self.gaps(agent) {
                mark_behind(agent, &mut known, node, &gaps);
            }
        }
        known
    }
}

impl Copies {
    /// Returns the placed agents with files on `node` whose HOMEs are behind a copy, each with its
    /// own node.
    pub(in crate::leader) fn setbacks(
        &self,
        state: &State,
        node: NodeId,
    ) -> Vec<((NodeId, Epoch), Setback)> {
        let inner = self.inner();
        let now: Timestamp = clock::cluster_now();
        let find = |agent: &Agent| {
            let own = state.nodes().get(&agent.placement.as_ref()?.node)?;
            let mut homes = inner.gaps(agent).into_iter();
            let (_, gaps) = homes.find(|(home, _)| *home == (own.id, agent.generation.0))?;
            let setback = find_setback(agent, &inner.known_states(state, &agent.id, now), &gaps)?;
            Some(((own.id, own.epoch), setback))
        };
        let names = inner.hosts.get(&node).into_iter().flat_map(|host| &host.in_gap);
        let suspects = names.filter(|id| inner.has_state_in_gap(id));
        suspects.filter_map(|id| find(state.agent(id)?)).collect()
    }

    /// Returns the HOMEs on `node` that a failover has left behind, for the host to examine.
    pub(in crate::leader) fn abandoned_on(
        &self,
        state: &State,
        node: NodeId,
    ) -> Vec<AbandonedHome> {
        let inner = self.inner();
        let Some(host) = inner.hosts.get(&node) else { return Vec::new() };
        let abandoned = |id: &AgentId| {
            let home: &HomeReport = host.homes.get(id)?.iter().find(|it| !it.is_copy)?;
            // The agent must have a HOME on another node, too.
            inner.reports_on(id).find(|(other, report, _)| *other != node && !report.is_copy)?;
            let is_elsewhere =
                |it: &&Agent| it.placement.as_ref().is_some_and(|it| it.node != node);
            let agent: &Agent =
                state.agent(id).filter(is_elsewhere).filter(|it| it.uid == home.uid)?;
            // An agent that fetches this very HOME, or needs no copy, has lost nothing.
            let is_continued = agent.placement.as_ref()?.home == Some(node)
                || super::keepers::source(state, agent).is_none();
            abandoned_home(agent, node, home.generation).filter(|_| !is_continued)?;
            let runtime: String = agent.spec.runtime.to_string();
            Some(AbandonedHome { agent: Some(agent_key(id)), generation: home.generation, runtime })
        };
        host.scattered.iter().filter_map(abandoned).collect()
    }

    /// Returns the records for those of the abandoned HOMEs in which `node` has found further writes.
    pub(in crate::leader) fn newer_states(
        state: &State,
        node: NodeId,
        homes: &[AbandonedHome],
    ) -> Vec<NewerState> {
        let record = |home: &AbandonedHome| {
            let key = home.agent.as_ref()?;
            let agent: &Agent = state.agent(&parse_agent(&key.fleet, &key.agent).ok()?)?;
            abandoned_home(agent, node, home.generation)
        };
        homes.iter().filter_map(record).collect()
    }
}
