//! Finds the bots that fail some of their guests, and the bots whose model is about to end.
//!
//! Such a bot still counts as serving, because one guest must not be able to stop a change.

use fleet_control::{
    auth::caller::Caller,
    leader::{Meters, Observed},
};
use fleet_core::{Agent, Desired, State};
use fleet_proto::{
    resource,
    v1::{ChannelStatus, Problem},
};
use fleet_text::words::some_of;

use super::problems::{about, problem};

/// Fewer refusals in a row may come from guests who have blocked the bot.
const REFUSED_CHATS_MIN: u32 = 3;

/// Returns the worst finding on a channel, and the remedy.
fn judge(channel: &ChannelStatus) -> Option<(String, &'static str)> {
    let counts = channel.delivery.as_ref()?.counts.as_ref()?;
    let (chats, finding, action) = if counts.refused_chats >= REFUSED_CHATS_MIN {
        (
            counts.refused_chats,
            "the service has refused the last answer",
            "check whether the service has restricted the account; an accepted answer ends this",
        )
    } else if counts.unexplained_chats > 0 {
        (
            counts.unexplained_chats,
            "the gateway has dropped the last message",
            "`fleet-cluster agent logs` names the chats; an answer there or an hour ends this",
        )
    } else {
        (
            counts.apology_chats,
            "the bot has sent three or more apologies in a row",
            "`fleet-cluster agent logs` has the cause; an answer there or an hour ends this",
        )
    };
    let noun = if chats == 1 { "chat" } else { "chats" };
    (chats > 0).then(|| (format!("in {chats} {noun} on {}, {finding}", channel.name), action))
}

pub(super) fn of_agent(observed: &Observed, agent: &Agent) -> Option<Problem> {
    agent.spec.bot.as_ref().filter(|_| agent.desired == Desired::Running)?;
    let (finding, action) =
        observed.report_on(agent, |it| it.channels.iter().find_map(judge))??;
    Some(problem("GUESTS_UNANSWERED", format!("agent {}: {finding}", agent.id), action))
}

pub(crate) fn of_models(state: &State, meters: &Meters, caller: &Caller) -> Vec<Problem> {
    let describe = |(key, date): (String, String)| {
        let (fleet, model) = key.split_once('/')?;
        let fleet = fleet.parse().ok().filter(|it| caller.sees(it))?;
        let users = state.fleet_agents(&fleet).filter(|it| it.spec.model == model);
        let names = Vec::from_iter(users.map(|it| it.id.to_string()));
        names.first()?;
        let message =
            format!("on {date}, the provider shuts down {model}, the model of {}", some_of(&names));
        let action = "change `model` before that day, because every call fails from then on";
        Some(about(resource::fleet(&fleet), problem("MODEL_ENDS", message, action)))
    };
    meters.shutdown_dates().into_iter().filter_map(describe).collect()
}
