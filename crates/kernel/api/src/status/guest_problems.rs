//! Finds the bots that fail some of their guests.
//!
//! Such a bot still counts as serving, because one guest must not be able to stop a change.

use fleet_control::leader::Observed;
use fleet_core::{Agent, Desired};
use fleet_proto::{
    problems::reasons,
    v1::{ChannelStatus, Problem},
};

use super::problems::problem;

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
