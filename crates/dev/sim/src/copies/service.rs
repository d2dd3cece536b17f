//! Judges the promises about service: a sick node loses its agents, and all agents serve again once
//! the faults have healed.

use fleet_core::{AcceptHome, Operation, scheduler::pending};
use fleet_types::AgentClass;

use super::{
    CALM_MS, World,
    disk::{Files, Kept},
    node_id,
};

/// Time after the last fault in which all nodes return and report.
const RETURN_MS: u64 = 15_000;
/// Time after the last fault by which every agent must serve.
const RECOVERY_MAX_MS: u64 = 120_000;
/// Time by which a node that cannot be called must be fenced, if nothing else is wrong.
const FENCE_MAX_MS: u64 = 45_000;

impl World {
    /// Demands the fence of a node that cannot be called from now on, under however many leaders.
    pub(super) fn expect_fence(&mut self, node: usize) {
        let due_ms = self.now_ms + FENCE_MAX_MS;
        let agents: Vec<usize> =
            self.agents().filter(|it| self.place_of(*it) == Some(node)).collect();
        let is_sound = self.state.nodes().values().all(|it| it.health.conditions.is_empty());
        let is_mobile = |agent: &usize| {
            let list = self.agent(*agent).writes().list.as_ref();
            self.class(*agent) == AgentClass::Strict && list.is_some_and(|it| !it.nodes.is_empty())
        };
        let lasts = self.machines[node].uncallable_until_ms > due_ms;
        if !lasts || !is_sound || agents.is_empty() || !agents.iter().all(is_mobile) {
            return;
        }
        let troubles = self.weather.troubles;
        self.at(due_ms, move |world| {
            if world.weather.troubles != troubles {
                return;
            }
            world.tally.count("sick nodes that had to be fenced");
            if let Some(agent) = agents.iter().find(|it| world.place_of(**it) == Some(node)) {
                let seen = format!("a{agent} is still on n{}", node + 1);
                world.fail("a node that cannot be called loses its agents", seen);
            }
        });
    }

    /// Ends the world once all agents serve, and plays the operator until then.
    pub(super) fn inspect(&mut self) {
        let settled_ms = CALM_MS + RETURN_MS;
        let silent = self.accounts.iter().position(|it| it.served_ms < settled_ms);
        let unnamed = self.accounts.iter().position(|it| !it.unnamed.is_empty());
        match (silent, unnamed) {
            (None, None) => self.end = Some(Ok(())),
            _ if self.now_ms < CALM_MS + RECOVERY_MAX_MS => {}
            (Some(agent), _) => {
                let seen =
                    format!("a{agent} is silent, and waits for {:?}", self.agent(agent).pending);
                self.fail("every agent serves again", seen);
            }
            (None, Some(agent)) => {
                let seen = format!("a{agent} has lost {}", self.accounts[agent].unnamed);
                self.fail("a loss is named once a copy shows it", seen);
            }
        }
        for agent in self.agents() {
            if self.now_ms >= settled_ms + RETURN_MS && pending::waits_for_home(self.agent(agent)) {
                self.accept_home(agent);
            }
        }
        self.after(3_000..3_001, Self::inspect);
    }

    /// Accepts any copy, if the owner's rule or a possible loss keeps the agent from starting.
    fn accept_home(&mut self, agent: usize) {
        let record = self.agent(agent);
        if record.takes_any_home {
            return;
        }
        let account = &self.accounts[agent];
        let files = || self.machines.iter().map(|machine| &machine.disk[agent]);
        let mut homes = files().filter_map(|it| it.home.as_ref());
        let is_intact = homes.any(|home| home.generation == account.started && !home.went_back);
        let has_home =
            is_intact && record.former.is_some_and(|(_, last)| last.0 == account.started);
        let newest = files().flat_map(|it| it.standings()).flatten().map(|it| it.generation).max();
        let is_young = |copy: Kept| {
            Some(copy.number.generation) == newest
                && copy.current_ms.min(copy.believed_ms) + record.spec.wants.home.age_max_ms()
                    >= record.left.0
        };
        let list = record.writes().list.as_ref();
        let suffices = |(node, files): (usize, &Files)| {
            let is_listed = |copy: &Kept| {
                list.is_some_and(|it| {
                    it.nodes.contains(&node_id(node)) && it.generation.0 == copy.number.generation
                })
            };
            files.copy.filter(|it| self.is_loose(agent) || is_listed(it)).is_some_and(is_young)
        };
        if has_home || files().enumerate().any(suffices) {
            let state = if has_home { "its last HOME" } else { "a young copy" };
            let seen = format!("a{agent} waits for an operator, although a node has {state}");
            return self.fail("only the owner's rule makes an agent wait", seen);
        }
        if is_intact {
            self.tally
                .count("excused: a wait, because the log cannot know that the agent never ran");
        }
        self.tally.count("accepted HOMEs");
        self.accounts[agent].is_accepted = true;
        self.propose(Operation::AcceptHome(AcceptHome { agent: self.names[agent].clone() }));
    }
}
