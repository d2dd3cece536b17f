//! Finds the bots whose guests wait for a person, and the owners whom no message would reach.

use std::collections::BTreeMap;

use fleet_api::status::{about, hears_calls, problem, takes_texts, waits_of};
use fleet_control::{
    auth::{caller::Caller, keyring::Keyring},
    leader::Observed,
};
use fleet_core::State;
use fleet_definition::bots::ChannelKind;
use fleet_proto::{problems::reasons, resource, v1::Problem};

/// Names the bots whose guests wait for a person, and those whose calls nobody would hear.
pub fn waiting_guests(
    state: &State,
    observed: &Observed,
    keys: &Keyring,
    caller: &Caller,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut heard_fleets = BTreeMap::new();
    for agent in state.agents().values() {
        let id = &agent.id;
        let Some(bot) = agent.spec.bot.as_ref().filter(|_| caller.sees(&id.fleet)) else {
            continue;
        };
        // In a takeover, the guest of any bot can wait.
        let waits = waits_of(observed, agent);
        if waits.is_none() && !bot.needs_owner() {
            continue;
        }
        if let Some((count, _)) = waits {
            let message = format!("guests who wait for a person at {id}: {count}");
            let action = format!("`fleet-cluster conversation list {id}` shows them first");
            problems.push(about(
                resource::agent(id),
                problem(reasons::GUESTS_WAITING, message, &action),
            ));
        }
        let has_chat = bot
            .channels
            .iter()
            .any(|(name, it)| ChannelKind::of(name).id_names_chat && !it.me.is_empty());
        let has_notifier = || {
            state
                .notifiers()
                .values()
                .any(|it| hears_calls(state, it, &id.fleet) && takes_texts(keys, it))
        };
        // A gateway counts its refused messages, and does not tell whose they are.
        let may_have_missed = observed.report_on(agent, |report| {
            let mut own =
                report.channels.iter().filter(|it| ChannelKind::of(&it.name).id_names_chat);
            own.any(|it| it.delivery.as_ref().is_some_and(|it| it.refused > 0))
        }) == Some(true)
            && waits.is_some();
        if (!has_chat || may_have_missed)
            && !*heard_fleets.entry(&id.fleet).or_insert_with(has_notifier)
        {
            let calls = bot.call_person || waits.is_some();
            let deed = if calls { "calls a person" } else { "needs an approval" };
            let (message, action) = if has_chat {
                (
                    format!(
                        "a chat service has refused messages of {id}, perhaps its calls for you"
                    ),
                    "write to the bot once from the account in `me`, or add a notifier",
                )
            } else {
                (
                    format!("nobody gets a message when {id} {deed}"),
                    "state your own id as `me` of its Telegram or WhatsApp, or add a notifier",
                )
            };
            problems.push(about(
                resource::agent(id),
                problem(reasons::OWNER_UNREACHABLE, message, action),
            ));
        }
    }
    problems
}
