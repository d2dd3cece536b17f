//! Creates fleets and agents together: all of them, or none.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use fleet_types::{
    FleetName,
    limits::{AGENTS_PER_PLAN_MAX, FLEETS_MAX},
};

use crate::{
    commands::{
        Admission, AgentDraft, Apply, Context, CreateFleet, Outcome,
        agents::{admission, create_agents, create_fleet},
        hosting::bounds,
    },
    model::Models,
    rejection::Rejection,
    rules::OLDEST_PEER,
    state::State,
};

/// Creates all these fleets and agents, or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateAll {
    /// The new fleets.
    pub fleets: Vec<CreateFleet>,
    /// The new agents by fleet. Each fleet exists, or is one of the new fleets.
    pub agents: Vec<(FleetName, Vec<AgentDraft>)>,
    /// Room that must exist for all agents together.
    pub admission: Admission,
}

impl Apply for CreateAll {
    fn min_rules(&self) -> u32 {
        let of_agents = self.agents.iter().flat_map(|(_, its)| its).map(|it| it.spec.min_rules());
        self.fleets.iter().map(CreateFleet::min_rules).chain(of_agents).fold(OLDEST_PEER, u32::max)
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let Context { revision, .. } = context;
        check(state, self)?;
        if state.cluster().is_none() {
            return Err(Rejection::NoCluster);
        }
        for fleet in &self.fleets {
            create_fleet::make(state, context, fleet);
        }
        for (fleet, drafts) in &self.agents {
            create_agents::make(state, context, fleet, drafts)?;
        }
        Ok(Outcome::Done(revision))
    }
}

impl CreateAll {
    /// Checks the command as if existing fleets already had the `planned` bounds and routes.
    ///
    /// # Errors
    /// Returns the [`Rejection`] that the command would end in.
    pub fn check_with<'a>(
        &'a self,
        state: &'a State,
        mut planned: BTreeMap<&'a FleetName, &'a Models>,
    ) -> Result<(), Rejection> {
        check_definitions(state, self)?;
        planned.extend(self.fleets.iter().map(|it| (&it.fleet, &it.models)));
        // A command may name a fleet several times.
        let mut new: BTreeMap<&FleetName, Vec<&AgentDraft>> = BTreeMap::new();
        for (fleet, drafts) in &self.agents {
            new.entry(fleet).or_default().extend(drafts);
        }
        for (fleet, drafts) in new {
            let models: &Models = match planned.get(fleet) {
                Some(models) => models,
                None => &state.require_fleet(fleet)?.models,
            };
            bounds::check_new_agents(state, fleet, models, &drafts)?;
        }
        admission::check(state, self.agents.iter().flat_map(|(_, drafts)| drafts), self.admission)
    }
}

/// Returns the first reason why the fleets and agents cannot be made.
pub(crate) fn check(state: &State, op: &CreateAll) -> Result<(), Rejection> {
    op.check_with(state, BTreeMap::new())
}

fn check_definitions(state: &State, op: &CreateAll) -> Result<(), Rejection> {
    if op.fleets.is_empty() && op.agents.is_empty() {
        return Err(Rejection::NoAgents);
    }
    let count: usize = op.agents.iter().map(|(_, drafts)| drafts.len()).sum();
    if count > AGENTS_PER_PLAN_MAX {
        return Err(Rejection::LimitReached { what: "agents a call", limit: AGENTS_PER_PLAN_MAX });
    }
    if state.fleets().len() + op.fleets.len() > FLEETS_MAX {
        return Err(Rejection::LimitReached { what: "fleets", limit: FLEETS_MAX });
    }
    let mut new: BTreeSet<&FleetName> = BTreeSet::new();
    for fleet in &op.fleets {
        create_fleet::check(state, fleet)?;
        if !new.insert(&fleet.fleet) {
            return Err(Rejection::FleetExists(fleet.fleet.clone()));
        }
    }
    let mut fleets = op.agents.iter().map(|(fleet, _)| fleet);
    if let Some(unknown) =
        fleets.find(|fleet| !new.contains(fleet) && !state.fleets().contains_key(fleet))
    {
        return Err(Rejection::FleetUnknown(unknown.clone()));
    }
    let drafts = op.agents.iter().map(|(fleet, drafts)| (fleet, drafts.as_slice()));
    create_agents::check_drafts(state, drafts, Admission::Unchecked)
}
