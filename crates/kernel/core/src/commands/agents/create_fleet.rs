//! Creates a fleet.

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use fleet_types::{
    FleetName, Labels, Revision, SecretName,
    limits::{CONFIG_BYTES_MAX, FLEET_SECRETS_MAX, FLEETS_MAX},
};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Fleet, LifeStep, Models, Shared, Wants},
    rejection::Rejection,
    rules::{RULES_OF_CLAIMS, RULES_OF_LIVES, RULES_OF_SEPARATE_CHANGES, needed_if},
    state::State,
};

/// Creates a fleet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateFleet {
    /// Its name.
    pub fleet: FleetName,
    /// Configuration overlay for its agents: a JSON object, or empty.
    pub config: String,
    /// Its labels.
    pub labels: Labels,
    /// Placement wishes for agents that do not state their own.
    pub wants: Wants,
    /// Block size for agents that do not state one, in ports; 0 for the default of the runtime.
    pub ports: u16,
    /// Priority for agents that do not state one, or state 0.
    pub priority: i32,
    /// Secrets that its agents get, sorted by name.
    pub secrets: Vec<SecretName>,
    /// Files and variables that the fleet gives all its agents.
    pub shared: Shared,
    /// Model routes and the budget of the fleet.
    pub models: Models,
    /// True if the fleet takes over the remains of a deleted fleet of its name.
    pub adopts: bool,
}

impl Apply for CreateFleet {
    fn min_rules(&self) -> u32 {
        let of_settings: u32 = self.models.min_rules().max(self.wants.home.min_rules());
        of_settings.max(needed_if(self.adopts, RULES_OF_LIVES))
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        check(state, self)?;
        make(state, context, self);
        Ok(Outcome::Done(context.revision))
    }
}

/// Returns the first reason why the fleet cannot be created.
pub(crate) fn check(state: &State, op: &CreateFleet) -> Result<(), Rejection> {
    if state.fleets().contains_key(&op.fleet) {
        return Err(Rejection::FleetExists(op.fleet.clone()));
    }
    if state.fleets().len() >= FLEETS_MAX {
        return Err(Rejection::LimitReached { what: "fleets", limit: FLEETS_MAX });
    }
    if op.config.len() > CONFIG_BYTES_MAX {
        return Err(Rejection::LimitReached { what: "bytes of config", limit: CONFIG_BYTES_MAX });
    }
    check_secrets(&op.secrets)?;
    super::create_agents::check_wants(&op.wants)?;
    if op.ports > 0 {
        super::create_agents::check_block(op.ports)?;
    }
    crate::commands::hosting::bounds::check_defaults(
        state,
        &op.fleet,
        &op.models,
        op.priority,
        &op.secrets,
    )
}

/// Refuses a fleet that names too many secrets.
pub(crate) fn check_secrets(names: &[SecretName]) -> Result<(), Rejection> {
    let (what, limit) = ("secrets of a fleet", FLEET_SECRETS_MAX);
    if names.len() > limit { Err(Rejection::LimitReached { what, limit }) } else { Ok(()) }
}

/// Creates a checked fleet.
pub(crate) fn make(state: &mut State, context: Context, op: &CreateFleet) {
    let Context { rules, revision, at } = context;
    let mut fleet = Fleet {
        name: op.fleet.clone(),
        config: op.config.clone(),
        labels: op.labels.clone(),
        wants: op.wants.clone(),
        ports: op.ports,
        priority: op.priority,
        config_revision: Revision(0),
        old_configs: BTreeMap::new(),
        old_secrets: BTreeMap::new(),
        change: None,
        rollouts: None,
        secrets: op.secrets.clone(),
        shared: op.shared.clone(),
        models: op.models.clone(),
        created: at,
        born: if rules >= RULES_OF_LIVES { revision } else { Revision(0) },
        revision,
    };
    if rules >= RULES_OF_SEPARATE_CHANGES {
        let mut rollouts = state.rollouts(&fleet).into_owned();
        let values =
            state.fleet_secrets(&op.fleet).map(|it| (it.name.clone(), it.latest_version()));
        let settings = rollouts.settings.entry(fleet.config_revision).or_default();
        settings.secret_values = values.filter(|(_, version)| *version > 0).collect();
        fleet.rollouts = Some(rollouts.into());
    }
    if rules >= RULES_OF_CLAIMS {
        state.note_absent_nodes(&op.fleet);
    }
    if op.adopts {
        state.adopt_remains(&op.fleet);
    }
    state.put_fleet(fleet);
    state.announce(&op.fleet, LifeStep::Ready, at);
}
