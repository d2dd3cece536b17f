//! Limits the work that follows from one log entry, and finishes that work in later entries.
//!
//! # Problem
//! A small command can concern 50,000 records, such as the tasks of deleted agents. A leader sends
//! no heartbeat while it applies an entry, so a long entry costs an election.
//!
//! # Choice
//! All commands of an entry share an allowance for records that the commands do not name. The
//! leader proposes sweeps until nothing is left over. The records themselves show the remaining
//! work, so the work survives a restart and a snapshot.
//!
//! # Guarantees
//! - A task that is left over never begins.
//! - No new agent gets a name whose tasks or webhooks are left over.

use alloc::{collections::BTreeSet, vec::Vec};

use fleet_types::{AgentId, NodeId, Revision, Timestamp, limits::ENTRY_ALLOWANCE};

use crate::{
    rules::{RULES_OF_ALLOWANCE, RULES_OF_SHARES, RULES_OF_SHRINKING},
    state::State,
};

/// The allowance of the current entry, and the places where a sweep may find work.
#[derive(Clone, Debug, Default, Eq)]
pub(super) struct Leftovers {
    /// The current entry; none under rules without an allowance.
    entry: Option<Revision>,
    /// Used part of the allowance, in records.
    spent: usize,
    /// True if the rules of the current entry give each fleet a share of the stores.
    has_shares: bool,
    /// True if the rules of the current entry give the sessions of deleted members to their groups.
    releases_sessions: bool,
    /// Deleted agents that may still have open tasks or webhooks.
    agents: BTreeSet<AgentId>,
    /// Removed nodes that the locations of HOMEs, or purges, may still name.
    nodes: BTreeSet<NodeId>,
}

/// All values are equal, because states with the same records apply the next entry alike.
impl PartialEq for Leftovers {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Leftovers {
    /// Finds the leftovers in a restored state.
    pub(super) fn of(state: &State) -> Self {
        let agents = state.agents_with_tasks().chain(state.agents_with_webhooks());
        let purging = state.purges().values().flat_map(|purge| purge.nodes.iter().copied());
        let nodes = state.homes().map(|home| home.node).chain(purging);
        Self {
            agents: agents.filter(|id| state.agent(id).is_none()).cloned().collect(),
            nodes: nodes.filter(|id| !state.nodes().contains_key(id)).collect(),
            ..Self::default()
        }
    }
}

impl State {
    /// Renews the allowance if a command is the first of its entry.
    pub(crate) fn begin_command(&mut self, rules: u32, revision: Revision) {
        let entry: Option<Revision> = (rules >= RULES_OF_ALLOWANCE).then_some(revision);
        self.leftovers.has_shares = rules >= RULES_OF_SHARES;
        self.leftovers.releases_sessions = rules >= RULES_OF_SHRINKING;
        if self.leftovers.entry != entry {
            self.leftovers.entry = entry;
            self.leftovers.spent = 0;
        }
    }

    /// Returns whether a full store first forgets the records of fleets beyond their share.
    pub(super) fn has_shares(&self) -> bool {
        self.leftovers.has_shares
    }

    /// Returns whether the tasks of a deleted member's sessions go to other members.
    pub(super) fn releases_sessions(&self) -> bool {
        self.leftovers.releases_sessions
    }

    /// Returns the remaining allowance of the current entry, in records.
    pub(crate) fn allowance(&self) -> usize {
        let Leftovers { entry, spent, .. } = self.leftovers;
        entry.map_or(usize::MAX, |_| ENTRY_ALLOWANCE.saturating_sub(spent))
    }

    pub(crate) fn spend(&mut self, records: usize) {
        self.leftovers.spent = self.leftovers.spent.saturating_add(records);
    }

    /// Calls `work` for each item while the allowance lasts. `work` spends the allowance.
    pub(crate) fn while_allowed<T>(&mut self, items: Vec<T>, mut work: impl FnMut(&mut Self, T)) {
        for item in items {
            if self.allowance() == 0 {
                return;
            }
            work(self, item);
        }
    }

    /// Returns whether a new agent of this name would get tasks or webhooks of deleted agents.
    pub(crate) fn has_leftovers(&self, id: &AgentId) -> bool {
        let has_own: bool = self.leftovers.agents.contains(id)
            && (self.open_tasks(id).next().is_some() || self.webhooks_of(id).next().is_some());
        has_own
            || self.groups_of(&id.fleet).any(|group| {
                group.contains(&id.agent)
                    && self.members_of(group).next().is_none()
                    && self.waiting_for_group(group).is_some_and(|it| !it.is_empty())
            })
    }

    /// Returns whether records may still name a removed node.
    pub(super) fn is_clearing_node(&self, id: NodeId) -> bool {
        self.leftovers.nodes.contains(&id)
    }

    /// Returns whether a sweep may find records of deleted agents or of removed nodes.
    pub(super) fn may_have_leftovers(&self) -> bool {
        !(self.leftovers.agents.is_empty() && self.leftovers.nodes.is_empty())
    }

    /// Ends the tasks and removes the webhooks of a deleted agent, while the allowance lasts.
    pub(super) fn clear_agent(&mut self, id: &AgentId, at: Timestamp) {
        self.release_tasks_of(id, at);
        self.cancel_tasks_of(id, at);
        self.forget_webhooks_of(id);
        if self.allowance() == 0 {
            self.leftovers.agents.insert(id.clone());
        }
    }

    /// Takes a removed node out of the records of deleted agents, while the allowance lasts.
    pub(super) fn clear_node(&mut self, id: NodeId) {
        self.forget_homes_on(id);
        self.forget_purges_on(id);
        if self.allowance() == 0 {
            self.leftovers.nodes.insert(id);
        }
    }

    /// Continues to clear deleted agents and removed nodes.
    pub(super) fn clear_leftovers(&mut self, at: Timestamp) {
        while self.allowance() > 0
            && let Some(id) = self.leftovers.agents.pop_first()
        {
            if self.agent(&id).is_none() {
                self.clear_agent(&id, at);
            }
        }
        while self.allowance() > 0
            && let Some(id) = self.leftovers.nodes.pop_first()
        {
            self.clear_node(id);
        }
    }
}
