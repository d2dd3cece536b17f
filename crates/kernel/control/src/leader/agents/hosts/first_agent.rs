//! Decides which agent of a change must answer the owner's test message.

use fleet_core::{Agent, Desired, Fleet, State};
use fleet_definition::{config_merge, directives};

/// Returns whether one of the `configs` states a test message.
fn states_test<const N: usize>(configs: [&str; N]) -> bool {
    // Most configurations have no directives, and need not be parsed.
    configs.iter().any(|config| config.contains(directives::KEY))
        && config_merge::combine(configs).is_ok_and(|it| it[directives::KEY].get("test").is_some())
}

/// Returns whether an agent with a test message need not answer the message.
///
/// Each answer costs a call of the model, so only the first agent of a change answers the message of
/// its fleet. An agent with a message of its own answers with each change.
pub(super) fn skips_test(state: &State, fleet: &Fleet, fleet_config: &str, agent: &Agent) -> bool {
    if !states_test([fleet_config, &agent.spec.config]) {
        return false;
    }
    let draft = state.draft(fleet);
    let Some(agent) = draft.agents.iter().find(|it| it.id == agent.id) else { return true };
    let has_own = |agent: &Agent| states_test([agent.spec.config.as_str()]);
    let is_tried_earlier = |number: &u64| {
        draft.agents.iter().any(|other| {
            other.rolled < agent.rolled
                && other.desired == Desired::Running
                && draft.trials(other).contains(number)
                && !has_own(other)
        })
    };
    draft.trials(agent).iter().all(|number| !has_own(agent) && is_tried_earlier(number))
}
