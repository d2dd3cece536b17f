//! Converts the place for the result of a task.

use fleet_core::model::{Task, Tell, Told};
use tonic::Status;

use crate::{error::invalid_field, v1};

const ID_BYTES_MAX: usize = 512;

/// Returns a place as an API message.
pub fn show(tell: &Tell) -> v1::Tell {
    match tell {
        Tell::Notifier(name) => v1::Tell { notifier: name.to_string(), ..v1::Tell::default() },
        Tell::Conversation { bot, id } => v1::Tell {
            conversation: id.clone(),
            bot: bot.as_ref().map(ToString::to_string).unwrap_or_default(),
            notifier: String::new(),
        },
    }
}

/// Returns the state of a task's result on its way, and the cause of a failure.
pub fn state(task: &Task) -> (v1::task::Told, &str) {
    match task.told.as_deref() {
        None if task.is_untold() => (v1::task::Told::Waiting, ""),
        None => (v1::task::Told::Unspecified, ""),
        Some(Told::Sent) => (v1::task::Told::Sent, ""),
        Some(Told::Nothing) => (v1::task::Told::Nothing, ""),
        Some(Told::Failed(why)) => (v1::task::Told::Failed, why),
    }
}

/// Reads a place.
///
/// # Errors
/// Returns `INVALID_ARGUMENT` with the field.
pub fn parse(field: &str, stated: &v1::Tell) -> Result<Tell, Status> {
    let invalid = |value: &str, why: &str| invalid_field("INVALID_NAME", field, value, why);
    let no_name =
        |value: &str| invalid(value, &format!("\"{value:.60}\" is no name: leave the fleet out"));
    match (stated.conversation.trim(), stated.bot.trim(), stated.notifier.trim()) {
        ("", "", name) if !name.is_empty() => {
            name.parse().map(Tell::Notifier).map_err(|_| no_name(name))
        }
        (id, _, "") if id.len() > ID_BYTES_MAX || id.contains(char::is_control) => {
            Err(invalid(id, "names no conversation: copy an id from `conversation list`"))
        }
        (id, bot, "") if !id.is_empty() => Ok(Tell::Conversation {
            bot: (!bot.is_empty()).then(|| bot.parse().map_err(|_| no_name(bot))).transpose()?,
            id: id.into(),
        }),
        _ => Err(invalid("", "state either `conversation`, perhaps with `bot`, or `notifier`")),
    }
}
