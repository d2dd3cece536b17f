//! Conversions of the places for results to and from their stored form.

use fleet_core::{
    commands::EndTelling,
    model::{Tell, Told},
};
use fleet_types::TaskId;

use super::{Result, parse};
use crate::{convert::tell::show, storage as wire, v1};

pub(super) fn put_tell(tell: &Tell) -> wire::Tell {
    let v1::Tell { conversation, bot, notifier } = show(tell);
    wire::Tell { conversation, bot, notifier }
}

pub(super) fn get_tell(
    wire::Tell { conversation, bot, notifier }: wire::Tell,
) -> Result<Box<Tell>> {
    if conversation.is_empty() {
        return Ok(Box::new(Tell::Notifier(parse("notifier", &notifier)?)));
    }
    let bot = (!bot.is_empty()).then(|| parse("agent", &bot)).transpose()?;
    Ok(Box::new(Tell::Conversation { bot, id: conversation }))
}

pub(super) fn put_told(told: &Told) -> wire::Told {
    let failure = if let Told::Failed(why) = told { why.clone() } else { String::new() };
    wire::Told { is_sent: *told == Told::Sent, failure }
}

pub(super) fn get_told(told: wire::Told) -> Told {
    match (told.is_sent, told.failure.is_empty()) {
        (true, _) => Told::Sent,
        (false, true) => Told::Nothing,
        (false, false) => Told::Failed(told.failure),
    }
}

pub(super) fn put_command(command: &EndTelling) -> wire::EndTelling {
    wire::EndTelling { task: command.task.0, told: Some(put_told(&command.told)) }
}

pub(super) fn get_command(command: wire::EndTelling) -> EndTelling {
    EndTelling { task: TaskId(command.task), told: get_told(command.told.unwrap_or_default()) }
}
