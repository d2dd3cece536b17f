//! Remembers where the HOMEs of deleted agents are, so that a new agent of the same name finds its
//! HOME again.
//!
//! A HOME stays on its node when its agent is deleted. People often change an agent, or a whole
//! fleet, by deleting and creating it again, so the locations must outlive both. Beyond a limit,
//! the state forgets the location of the agent that was deleted first.

use alloc::vec::Vec;

use fleet_types::{AgentId, NodeId, limits::HOMES_REMEMBERED_MAX};

use crate::{model::Home, state::State};

impl State {
    /// Stores the location of a HOME whose agent is being deleted, and replaces an older location
    /// of the same name.
    pub(super) fn keep_home(&mut self, home: Home) {
        self.take_home(&home.agent);
        self.homes_by_age.insert((home.revision, home.agent.clone()));
        self.homes_by_fleet.insert(&home.agent.fleet, (home.revision, home.agent.clone()));
        self.tables.homes.insert(home.agent.clone(), home);
        self.forget_old_homes();
    }

    /// Forgets the location of a deleted agent's HOME, and returns the location.
    pub(crate) fn take_home(&mut self, agent: &AgentId) -> Option<Home> {
        let home = self.tables.homes.remove(agent)?;
        let key = (home.revision, home.agent.clone());
        self.homes_by_age.remove(&key);
        self.homes_by_fleet.remove(&agent.fleet, &key);
        (!self.is_clearing_node(home.node)).then_some(home)
    }

    /// Returns the location of the HOME that a deleted agent of this name left.
    pub fn deleted_home(&self, agent: &AgentId) -> Option<&Home> {
        self.tables.homes.get(agent).filter(|home| !self.is_clearing_node(home.node))
    }

    /// Forgets the oldest locations beyond the limit, first those of fleets beyond their share.
    pub(super) fn forget_old_homes(&mut self) {
        while self.tables.homes.len() > HOMES_REMEMBERED_MAX {
            let surplus = self.homes_by_fleet.surplus().next().filter(|_| self.has_shares());
            let Some((_, oldest)) = surplus.or(self.homes_by_age.first()).cloned() else { break };
            self.take_home(&oldest);
        }
    }

    /// Forgets the locations of the HOMEs on a node, while the allowance lasts.
    pub(super) fn forget_homes_on(&mut self, node: NodeId) {
        let on_node = self.homes().filter(|home| home.node == node).take(self.allowance());
        let agents: Vec<AgentId> = on_node.map(|home| home.agent.clone()).collect();
        self.spend(agents.len());
        for agent in agents {
            self.take_home(&agent);
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::Revision;

    use super::*;
    use crate::model::Key;

    #[test]
    fn beyond_the_limit_the_oldest_home_is_forgotten() {
        let agent = |n: usize| format!("f/a{n}").parse::<AgentId>().unwrap();
        let home = |n, revision| Home::on(agent(n), NodeId(1), Revision(revision));
        let mut state = State::default();
        for n in 0..HOMES_REMEMBERED_MAX {
            state.keep_home(home(n, 10 + n as u64 / 3));
        }
        state.keep_home(home(0, 1 << 40));
        let most = HOMES_REMEMBERED_MAX;
        assert_eq!(state.homes().len(), most, "the location replaces its older record");
        state.take_changed();
        state.keep_home(home(most, 1 << 40));
        assert_eq!(state.take_changed(), [1, most].map(agent).map(Key::Home).into());
        assert_eq!((state.homes().len(), state.homes_by_age.len()), (most, most));
        assert_eq!(state.home_of(&agent(1)), None);
        assert_eq!(state.home_of(&agent(0)), Some(NodeId(1)));

        // With shares, the large fleet loses a location, although the small fleet's is older.
        let small: AgentId = "small/a".parse().unwrap();
        for (rules, expected) in [(10, None), (11, Some(NodeId(1)))] {
            state.begin_command(rules, Revision(1));
            state.keep_home(Home::on(small.clone(), NodeId(1), Revision(1)));
            assert_eq!((state.home_of(&small), state.homes().len()), (expected, most));
        }
    }
}
