//! Chooses the state of a HOME that another node gets.

use fleet_proto::{convert::host::parse_state_number, error::status, home::SyncStart};
use fleet_types::{AgentId, Descent, Fetch, Owner};
use tonic::{Code, Status};

use crate::homes::{copying::HOME_MISSING, table::NodeHomes};

/// A state for another node.
pub(crate) struct Served<'a> {
    /// `home`, `copy` or the name of an earlier state.
    pub(crate) state: &'a str,
    /// Generation under which the present agent last used its newest state here; 0 for none.
    pub(crate) generation: u64,
    pub(crate) descent: Descent,
    /// Set for an agent that never ran. The agent has no HOME yet, and its copy is empty.
    pub(crate) is_new: bool,
}

impl NodeHomes {
    /// Returns the state that answers a request. This blocks.
    ///
    /// # Errors
    /// If the node lacks the agent's HOME. An empty answer would empty the caller's copy.
    pub(crate) fn served<'a>(
        &self,
        agent: &AgentId,
        start: &'a SyncStart,
    ) -> Result<Served<'a>, Status> {
        let [home, copy] = self.standings(agent, start.uid);
        let own = home.max(copy).filter(|newest| newest.owner == Owner::Present);
        let generation = own.map_or(0, |own| own.generation);
        // Only a HOME belongs to a line, so the caller saves its copy before any other state.
        let descent = Descent { line: rand::random_range(1..=u64::MAX), continues: 0 };
        if !start.point.is_empty() {
            return Ok(Served { state: &start.point, generation, descent, is_new: false });
        }
        let last = || self.starts.last(agent).filter(|last| last.uid == start.uid);
        let fetch = Fetch {
            generation: start.generation,
            generation_min: start.generation_min,
            is_for_start: start.inherits,
        };
        if !fetch.is_met_by(home.max(copy), || last().map(|last| last.generation))
            || !self.has_chosen_state(agent, start.uid, start.number_min)
        {
            let why = format!("node {} does not have the HOME of agent {agent}", self.node);
            return Err(status(Code::FailedPrecondition, HOME_MISSING, why, &[]));
        }
        if copy > home {
            return Ok(Served { state: "copy", generation, descent, is_new: false });
        }
        let is_new = home.is_none();
        if let Some(theirs) = start.copy_number.map(parse_state_number)
            && self.numbers.gaps(agent, generation).iter().any(|gap| gap.contains(theirs))
        {
            let why = format!(
                "the HOME on node {} has gone back, and lacks writes of this copy",
                self.node
            );
            return Err(status(Code::FailedPrecondition, "HOME_BEHIND", why, &[]));
        }
        let generation = if is_new { start.generation } else { generation };
        Ok(Served { state: "home", generation, descent: self.descent(agent), is_new })
    }
}
