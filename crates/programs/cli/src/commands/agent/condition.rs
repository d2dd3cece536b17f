//! Puts the condition of an agent, and the answers that it owes, into words.

use fleet_proto::{
    convert::condition::cause_words,
    v1::{Agent, ChannelStatus, agent::State, agent_condition::Reason, channel_status},
};

use crate::{
    lookup::display_agent,
    output::{age, some_of},
};

/// Returns the host's message about an agent. A message about a first start begins with "not ready
/// yet", because it is no fault yet.
pub fn message(agent: &Agent) -> String {
    let text = &agent.state_message;
    let has_exited = agent.condition.as_ref().is_some_and(|it| it.reason() == Reason::Restarting);
    if agent.state() == State::Starting && !text.is_empty() && !has_exited {
        return format!("not ready yet: {text}");
    }
    text.clone()
}

/// Warns of the agents whose state `ready` would mislead the reader of a list.
pub fn warn_of_unserved(agents: &[Agent]) {
    let misleads = |agent: &&Agent| {
        agent.state() == State::Ready && agent.condition.as_ref().is_some_and(|it| !it.serving)
    };
    let names: Vec<String> =
        agents.iter().filter(misleads).map(|it| display_agent(&it.name)).collect();
    if !names.is_empty() {
        eprintln!("warning: ready, but not serving (`agent get` says why): {}", some_of(&names));
    }
}

fn serving(agent: &Agent) -> Option<String> {
    let condition = agent.condition.as_ref()?;
    let mut line = String::from(if condition.serving { "yes" } else { "no" });
    if let Some(since) = &condition.since {
        line += &format!(", for {}", age(Some(since)));
    }
    // In other states, the line `message` has the cause.
    if agent.state() == State::Ready && !condition.message.is_empty() {
        line += &format!(": {}", condition.message);
    }
    Some(line)
}

fn unanswered(channel: &ChannelStatus) -> Option<String> {
    let delivery = channel.delivery.as_ref().filter(|it| it.unanswered > 0)?;
    Some(format!(
        "{} on {}, last progress {} ago: {}",
        delivery.unanswered,
        channel.name,
        age(delivery.progress_time.as_ref()),
        cause_words(delivery.cause())
    ))
}

fn received(channel: &ChannelStatus) -> Option<String> {
    let counts = channel.delivery.as_ref()?.counts.as_ref().filter(|it| it.received > 0)?;
    let left: String = counts.left.iter().map(|(why, count)| format!(", {count} {why}")).collect();
    Some(format!("{} on {}: {} answered{left}", counts.received, channel.name, counts.answered))
}

fn refused(channel: &ChannelStatus) -> Option<String> {
    let count = channel.delivery.as_ref().filter(|it| it.refused > 0)?.refused;
    let noun = if count == 1 { "answer" } else { "answers" };
    Some(format!("{count} {noun} on {}, given up for good", channel.name))
}

fn faults(channel: &ChannelStatus) -> Option<String> {
    let delivery = channel.delivery.as_ref()?;
    let all = [
        (format!("on {}, ", channel.name), &delivery.account_fault),
        ("cannot read ~/".into(), &delivery.damaged_file),
    ];
    let found = all.into_iter().filter(|it| !it.1.is_empty()).map(|(start, it)| start + it);
    Some(Vec::from_iter(found).join("; ")).filter(|it| !it.is_empty())
}

fn without_promise(channel: &ChannelStatus) -> Option<String> {
    match &channel.delivery {
        _ if channel.state() == channel_status::State::Off => None,
        Some(delivery) if delivery.promised => None,
        Some(_) => Some(format!("{} may lose messages", channel.name)),
        None => Some(format!("{} does not report whether it keeps messages", channel.name)),
    }
}

/// Returns the lines for `agent get`.
pub fn lines(agent: &Agent) -> [(&'static str, String); 6] {
    let each = |describe: fn(&ChannelStatus) -> Option<String>| {
        agent.channels.iter().filter_map(describe).collect::<Vec<_>>().join("; ")
    };
    [
        ("serving", serving(agent).unwrap_or_default()),
        ("received", each(received)),
        ("unanswered", each(unanswered)),
        ("refused", each(refused)),
        ("faults", each(faults)),
        ("no promise", each(without_promise)),
    ]
}
