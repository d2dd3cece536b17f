//! Says how a definition changes a bot.

use fleet_proto::v1::AgentSpec;

use crate::session::Note;

/// Warns if a bot is to lose its settings or a channel, or is to open itself further to guests.
pub(crate) fn warn_of_changes(
    note: Note<'_>,
    agent: &str,
    present: &AgentSpec,
    stated: &AgentSpec,
) {
    let Some(old) = &present.bot else { return };
    let warn = |words: &str| note(format!("warning: agent {agent} is to {words}"));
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
    for ability in new.allow.iter().filter(|it| new.has_guests() && !old.allow.contains(it)) {
        warn(&format!("open {ability:?} to its guests"));
    }
    for channel in old.channels.keys().filter(|it| !new.channels.contains_key(*it)) {
        warn(&format!("lose the channel {channel}"));
    }
}
