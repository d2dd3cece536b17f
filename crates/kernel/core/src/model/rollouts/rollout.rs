//! The numbered changes of a fleet, and which part of a definition belongs to which change.
//!
//! ADR 0026 gives the reasons for this form.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::String,
    sync::Arc,
    vec::Vec,
};

use fleet_types::{AgentName, Revision, Timestamp};

use crate::model::{AgentSpec, ChangeState, FleetDefinition, RESTART_PART, Settings, field_of};

/// The fields of fleets and agents that a node gets with its routes.
const MODEL_FIELDS: [&str; 7] = [
    "calls_per_minute",
    "cost_per_day",
    "cost_per_month",
    "models",
    "prices",
    "tokens_per_day",
    "tokens_per_month",
];

/// One change: the way of one edit to the agents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rollout {
    /// Number of the change within its fleet, from 1.
    pub number: u64,
    /// Revision of the edit.
    pub since: Revision,
    /// Time of the edit.
    pub begun: Timestamp,
    /// Time at which the change stopped or ended; 0 while the change runs.
    pub ended: Timestamp,
    /// Largest number of agents that may be down at the same time; 0 for a tenth of the fleet.
    pub at_once: u16,
    /// Time for which a changed agent must stay ready, in milliseconds; 0 for the leader's timer.
    pub trial_ms: u32,
    /// State of the change.
    pub state: ChangeState,
    /// Reason for the state, in words; empty if the change runs or has ended as planned.
    pub why: String,
    /// True if the leader has stopped the change, and not an operator.
    pub has_failed: bool,
    /// True if the change consists only of values of secrets, and comes from no form.
    pub is_secret: bool,
    /// Number of the change that this change takes back; 0 for none.
    pub undoes: u64,
    /// The first parts that the edit stated, for the history.
    pub parts: Vec<String>,
    /// The first agents whose own definitions the edit changed, for the history.
    pub agents: Vec<AgentName>,
    /// Number of agents that the edit concerned.
    pub agent_count: u32,
    /// The bot whose owner has made this change, or the change that this one undoes.
    pub form_of: Option<AgentName>,
}

impl Rollout {
    /// Most parts that the history names for one change.
    pub(crate) const PARTS_NAMED_MAX: usize = 12;
    /// Most agents that the history names for one change.
    pub(crate) const AGENTS_NAMED_MAX: usize = 3;

    /// Returns the agents whose routes, prices or budgets the change may have written. An empty
    /// list stands for the whole fleet, and none for no agent.
    pub fn budgeted_agents(&self) -> Option<&[AgentName]> {
        // A full list may leave out a budget, or an agent.
        let is_full: bool = self.parts.len() >= Self::PARTS_NAMED_MAX;
        let is_for_models = |part: &str| {
            field_of(part).split_once('.').is_some_and(|(_, field)| MODEL_FIELDS.contains(&field))
        };
        // The parts are sorted, so those of the fleet come first.
        let first: &String = self.parts.iter().find(|part| is_full || is_for_models(part))?;
        if first.starts_with("fleet.") || self.agents.len() >= Self::AGENTS_NAMED_MAX {
            return Some(&[]);
        }
        Some(&self.agents)
    }

    /// Returns whether the change may have added, changed or removed a route.
    pub fn may_change_routes(&self) -> bool {
        const ROUTES: &str = "fleet.models";
        // The parts are sorted, so a full list may end before the routes.
        self.parts.get(Self::PARTS_NAMED_MAX - 1).is_some_and(|last| last.as_str() < ROUTES)
            || self.parts.iter().any(|part| field_of(part) == ROUTES)
    }

    /// Returns whether the change waits for no idle moment, because it may end an outage or a leak.
    pub fn is_urgent(&self) -> bool {
        self.is_secret || self.undoes > 0
    }

    /// Returns whether the change runs or has stopped.
    pub fn is_unfinished(&self) -> bool {
        matches!(self.state, ChangeState::Running | ChangeState::Stopped)
    }
}

/// The changes of a fleet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rollouts {
    /// All unfinished changes and the latest finished ones, sorted by number.
    pub list: Vec<Rollout>,
    /// Number of the change that last wrote a part of the fleet, by the name of the part.
    pub owners: BTreeMap<String, u64>,
    /// Values that an undo gives the parts in `owners`.
    pub undo: FleetDefinition,
    /// All settings that are asked for or that agents have. `Fleet::config_revision` and
    /// `Agent::base` are keys of this map.
    pub settings: BTreeMap<Revision, Settings>,
}

impl Rollouts {
    /// Returns the change with this number.
    pub fn get(&self, number: u64) -> Option<&Rollout> {
        let position = self.list.binary_search_by_key(&number, |change| change.number).ok()?;
        self.list.get(position)
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut Rollout> {
        self.list.iter_mut().find(|change| change.number == number)
    }

    /// Returns the state of a change; a forgotten change is done.
    pub fn state_of(&self, number: u64) -> ChangeState {
        self.get(number).map_or(ChangeState::Done, |change| change.state)
    }

    /// Returns whether the change with this number runs or has stopped.
    pub fn is_unfinished(&self, number: u64) -> bool {
        self.get(number).is_some_and(Rollout::is_unfinished)
    }

    /// Returns the change that an undo without a number takes back: the newest unfinished change,
    /// or else the newest change that did more than restart agents.
    pub fn next_to_undo(&self) -> Option<&Rollout> {
        let mut newest_first = self.list.iter().rev();
        let unfinished = newest_first.clone().find(|change| change.is_unfinished());
        let is_edit = |it: &&Rollout| it.state == ChangeState::Done && it.parts != [RESTART_PART];
        unfinished.or_else(|| newest_first.find(is_edit))
    }
}

/// The share of one agent in the changes of its fleet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Edits {
    /// Number of the change that last wrote a part of the specification, by the name of the part.
    pub owners: BTreeMap<String, u64>,
    /// Values that an undo gives the parts in `owners`.
    pub undo: Option<Arc<AgentSpec>>,
    /// Parts that the running agent got from unfinished changes. `Agent::before` and
    /// `Agent::base_before` hold the values that the agent gets back if it fails.
    pub on_trial: BTreeSet<String>,
    /// Revision at which the present trial began. Exits with earlier definitions do not count.
    pub tried: Revision,
    /// Digests of the settings that the bot's owner has written, and of the operator's values that
    /// these have replaced. They outlast their changes, so that `apply` can keep such a setting.
    pub owner_digests: Vec<String>,
}
