//! Finds the agents whose model is about to end.

use fleet_api::status::{about, problem};
use fleet_control::{auth::caller::Caller, leader::Meters};
use fleet_core::{Agent, State};
use fleet_proto::{problems::reasons, providers, resource, v1::Problem};
use fleet_text::words::some_of;

/// Returns whether a bot sends its voice notes to `ROUTE/MODEL`.
fn transcribes_with(agent: &Agent, model: &str) -> bool {
    let Some(bot) = &agent.spec.bot else { return false };
    if !bot.transcription.is_empty() {
        return bot.transcription == model;
    }
    agent.spec.route().is_some_and(|it| model == format!("{it}/{}", providers::TRANSCRIBER))
}

/// Names the models of a caller's agents whose end the provider has announced.
pub fn ending_models(state: &State, meters: &Meters, caller: &Caller) -> Vec<Problem> {
    let describe = |(key, date): (String, String)| {
        let (fleet, model) = key.split_once('/')?;
        let fleet = fleet.parse().ok().filter(|it| caller.sees(it))?;
        let users = |uses: fn(&Agent, &str) -> bool| {
            let agents = state.fleet_agents(&fleet).filter(|it| uses(it, model));
            let names = Vec::from_iter(agents.map(|it| it.id.to_string()));
            (!names.is_empty()).then(|| some_of(&names))
        };
        let (role, action) = match users(|it, model| it.spec.model == model) {
            Some(names) => (
                format!("the model of {names}"),
                "change `model` before that day, because every call fails from then on",
            ),
            None => (
                format!("which transcribes for {}", users(transcribes_with)?),
                "state another `transcription` before that day, because the bot hears no voice \
                 note from then on",
            ),
        };
        let message = format!("on {date}, the provider shuts down {model}, {role}");
        Some(about(resource::fleet(&fleet), problem(reasons::MODEL_ENDS, message, action)))
    };
    meters.shutdown_dates().into_iter().filter_map(describe).collect()
}
