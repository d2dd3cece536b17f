//! Finds the bots that fail some of their guests.
//!
//! Such a bot still counts as serving, because one guest must not be able to stop a change.

use std::collections::BTreeMap;

use fleet_control::{auth::caller::Caller, leader::Observed};
use fleet_core::{Agent, Desired, State};
use fleet_definition::bots::ChannelKind;
use fleet_proto::{
    problems::reasons,
    resource,
    v1::{ChannelStatus, Problem},
};

use super::{
    notifier::{hears_calls, takes_texts, waits_of},
    problems::{about, problem},
};
use crate::Api;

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
    } else if counts.turned_away_chats > 0 && counts.apology_chats == 0 {
        (
            counts.turned_away_chats,
            "the bot has turned a visitor away at a limit that visitors share",
            "`fleet-cluster agent logs` names the limit; an answer there or an hour ends this",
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

fn damaged_file(channel: &ChannelStatus) -> Option<(String, &'static str)> {
    let file = &channel.delivery.as_ref().filter(|it| !it.damaged_file.is_empty())?.damaged_file;
    Some((
        format!(
            "it cannot read ~/{file}; if that file has blocks, takeovers or opt-outs, all \
             messages wait"
        ),
        "read the file with `fleet-cluster agent exec`, and repair it; or repeat its blocks, \
         takeovers or answers with `fleet-cluster conversation`, and then delete it",
    ))
}

fn account_fault(channel: &ChannelStatus) -> Option<(String, &'static str)> {
    let fault = &channel.delivery.as_ref().filter(|it| !it.account_fault.is_empty())?.account_fault;
    Some((
        format!("on {}, {fault}", channel.name),
        "correct the account at the service; a delivered answer or an hour ends this",
    ))
}

pub(super) fn of_agent(observed: &Observed, agent: &Agent) -> [Option<Problem>; 3] {
    let find = |reason, look: fn(&ChannelStatus) -> Option<(String, &'static str)>| {
        let found = || observed.report_on(agent, |it| it.channels.iter().find_map(look))?;
        let (finding, action) = (agent.desired == Desired::Running).then(found)??;
        Some(problem(reason, format!("agent {}: {finding}", agent.id), action))
    };
    [
        agent.spec.bot.as_ref().and_then(|_| find(reasons::GUESTS_UNANSWERED, judge)),
        find(reasons::INBOX_DAMAGED, damaged_file),
        find(reasons::CHANNEL_ACCOUNT_FAULT, account_fault),
    ]
}

impl Api {
    /// Names the bots whose guests wait for a person, and those whose calls nobody would hear.
    pub(crate) fn waiting_problems(&self, state: &State, caller: &Caller) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut heard_fleets = BTreeMap::new();
        for agent in state.agents().values() {
            let id = &agent.id;
            let Some(bot) = agent.spec.bot.as_ref().filter(|_| caller.sees(&id.fleet)) else {
                continue;
            };
            // In a takeover, the guest of any bot can wait.
            let waits = waits_of(self, agent);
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
                state.notifiers().values().any(|it| {
                    hears_calls(state, it, &id.fleet) && takes_texts(&self.secrets.sealing, it)
                })
            };
            // A gateway counts its refused messages, and does not tell whose they are.
            let may_have_missed = self.observed.report_on(agent, |report| {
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
}
