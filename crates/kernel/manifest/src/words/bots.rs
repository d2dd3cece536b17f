//! Says how a definition changes a bot.

use fleet_client::lookup::display_agent;
use fleet_proto::{
    convert::hosting::OwnerKey,
    v1::{Agent, AgentSpec, Bot},
};

use crate::session::Note;

/// Warns if a bot is to lose settings, conversations or a channel, or is to open itself further.
pub(crate) fn warn_of_changes(
    note: Note<'_>,
    agent: &str,
    present: &AgentSpec,
    stated: &AgentSpec,
) {
    let warn = |words: &str| note(format!("warning: agent {agent} is to {words}"));
    let ages = |spec: &AgentSpec| {
        let bot = spec.bot.as_ref();
        let [all, web] = [bot.map(|it| it.forget_after_s), bot.map(Bot::web_chat_age_s)]
            .map(|it| it.filter(|it| *it > 0).unwrap_or(u64::MAX));
        (all, web.min(all))
    };
    let (all, web) = ages(stated);
    let quiet = |age| format!("that have been quiet for {}", fleet_text::words::duration(age));
    if all < ages(present).0 {
        warn(&format!("erase all conversations {}", quiet(all)));
    }
    if web < ages(present).1.min(all) {
        warn(&format!("erase all web chats {}", quiet(web)));
    }
    let Some(old) = &present.bot else { return };
    let Some(new) = &stated.bot else {
        return warn("lose `bot`, with its persona, its channels and the protection of guests");
    };
    if new.audience() > old.audience() {
        warn(&format!(
            "get the audience {} in place of {}",
            new.audience_name(),
            old.audience_name()
        ));
    }
    if new.has_guests() && !old.has_guests() {
        warn("show guests the skills and the AGENTS.md in its workspace, which may be private");
    }
    if new.persona.is_empty() && !old.persona.is_empty() {
        warn("lose its persona");
    }
    for ability in new.allow.iter().filter(|it| new.has_guests() && !old.allow.contains(it)) {
        warn(&format!("open {ability:?} to its guests"));
    }
    for (channel, ids) in new.groups() {
        let known: &[String] = old.groups().get(channel).copied().unwrap_or_default();
        for id in ids.iter().filter(|it| !known.contains(it)) {
            warn(&format!("answer every member of the group {id} on {channel}"));
        }
    }
    for tool in old.tools.values().flat_map(|it| &it.confirm) {
        if new.tools.values().any(|it| it.tools.contains(tool) && !it.confirm.contains(tool)) {
            warn(&format!("call the tool {tool} without an approval"));
        }
    }
    for channel in old.channels.keys().filter(|it| !new.channels.contains_key(*it)) {
        warn(&format!("lose the channel {channel}"));
    }
}

/// Returns the settings of an existing bot, without those of a change that has stopped.
pub(crate) fn working_bot(agent: &Agent) -> Option<&Bot> {
    let has_stopped =
        agent.pending_fields.iter().any(|it| it.field == "spec.bot" && it.change_stopped);
    agent.spec_in_force.as_ref().filter(|_| has_stopped).or(agent.spec.as_ref())?.bot.as_ref()
}

/// Returns whether the owner's audience would open the tools of a stated bot to more people.
fn opens_tools(owners: &Bot, stated: &Bot) -> bool {
    owners.audience() > stated.audience() && !(stated.allow.is_empty() && stated.tools.is_empty())
}

/// Gives a stated bot the values that its owner has written, unless the manifest has changed their
/// keys since, or is to `reset` them. Says what becomes of each value.
pub(crate) fn keep_edits(note: Note<'_>, present: &Agent, stated: &mut AgentSpec, reset: bool) {
    let Some(old) = working_bot(present) else { return };
    let agent: String = display_agent(&present.name);
    for name in &present.owner_edited_keys {
        let Some(key) = OwnerKey::named(name) else { continue };
        if stated.bot.as_ref().is_some_and(|new| key.digest(new) == key.digest(old)) {
            continue;
        }
        let is_kept = |new: &Bot| {
            // Without a digest nobody knows the manifest's earlier value, so the edit stays.
            let replaced = present.replaced_digests.get(name);
            let is_changed = replaced.is_some_and(|it| *it != key.digest(new));
            !(reset || is_changed || key == OwnerKey::Audience && opens_tools(old, new))
        };
        if let Some(new) = stated.bot.as_mut().filter(|it| is_kept(it)) {
            key.copy(old, new);
            note(format!(
                "the owner of {agent} has edited `bot.{name}`, and that edit stays; --reset \
                 overwrites it"
            ));
        } else {
            note(format!(
                "warning: the owner of {agent} has edited `bot.{name}`, and the manifest \
                 overwrites that edit; to keep it, add {name} to `bot.leave_to_owner`"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::v1::bot::Audience;

    use super::*;

    #[test]
    fn a_kept_audience_gets_no_tool_that_the_manifest_gives_a_smaller_one() {
        let spec = |audience: Audience, allow: &[&str]| {
            let allow = allow.iter().map(|it| (*it).into()).collect();
            let bot = Bot { audience: audience.into(), allow, ..Bot::default() };
            AgentSpec { bot: Some(bot), ..AgentSpec::default() }
        };
        let present = Agent {
            spec: Some(spec(Audience::Everyone, &[])),
            owner_edited_keys: vec!["audience".into()],
            ..Agent::default()
        };
        for (allow, expected) in [(&[][..], Audience::Everyone), (&["shell"], Audience::Invited)] {
            let mut stated = spec(Audience::Invited, allow);
            keep_edits(&drop, &present, &mut stated, false);
            assert_eq!(stated, spec(expected, allow));
        }
    }
}
