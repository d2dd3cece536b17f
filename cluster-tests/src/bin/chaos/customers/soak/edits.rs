//! Edits the persona of one bot after another, as their owners do, while guests write.

use std::{
    sync::atomic::Ordering,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};

use super::desk::{Desk, insist, rounds};
use crate::customers::record::Channel;

const PERIOD: Duration = Duration::from_secs(100);
/// Time after which an owner repeats a failed edit.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

/// Sets the persona, and repeats an edit whose trial has failed during a mishap.
fn set_persona(desk: &Desk, bot: Channel, persona: &str) -> Result<()> {
    let marks = || desk.mishap_marks.load(Ordering::Relaxed);
    loop {
        let before = marks();
        let Err(error) = desk.run(&["agent", "edit-bot", &bot.agent(), "--persona", persona])
        else {
            return Ok(());
        };
        let was_calm = before.is_multiple_of(2) && marks() == before;
        if was_calm || !error.to_string().contains("the edit has failed") {
            return Err(error);
        }
        desk.say(&format!("{error:#}"));
        desk.count("edits that reported a failure during a mishap", 1);
        thread::sleep(RETRY_PAUSE);
    }
}

/// Fails unless the edit succeeds, and the bot's next prompt has the new persona.
fn edit(desk: &Desk, bot: Channel, edition: u64) -> Result<()> {
    let persona = format!("You are Marta, and serve the guests. Menu of edition {edition}.");
    desk.world.note(&format!("edit {edition} of {} begins", bot.name()));
    set_persona(desk, bot, &persona)?;
    let number = desk.world.send((bot, 1), false)?;
    let seen = insist(|| {
        let message = &desk.world.record().messages[number];
        ensure!(message.turns > 0, "message {number} has not reached the model");
        Ok(message.edition)
    })?;
    ensure!(seen == Some(edition), "the prompt has the edition {seen:?}, not {edition}");
    desk.count("edits that reached the next prompt", 1);
    Ok(())
}

/// Edits bots until `end`.
pub fn work(desk: &Desk, bots: &[Channel], end: Instant) {
    for (edition, bot) in rounds(PERIOD, end).zip(bots.iter().cycle()) {
        desk.check(&format!("edit of {}", bot.name()), edit(desk, *bot, edition));
    }
}
