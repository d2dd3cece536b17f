//! Conversions of the settings of bots to and from their stored form.

use fleet_core::model::{Bot, BotChannel};

use super::{Result, get_audience, parse, put_audience};
use crate::{convert::bots::secret_text, storage as wire};

pub(super) fn put_bot(bot: &Bot) -> wire::Bot {
    let channel = |it: &BotChannel| wire::BotChannel {
        token: secret_text(it.token.as_ref()),
        app_token: secret_text(it.app_token.as_ref()),
        password: secret_text(it.password.as_ref()),
        account: it.account.clone(),
        server: it.server.clone(),
        me: it.me.clone(),
        invited: it.invited.clone(),
    };
    wire::Bot {
        persona: bot.persona.clone(),
        skills: bot.skills.clone(),
        audience: put_audience(bot.audience),
        apology: bot.apology.clone(),
        allow: bot.allow.clone(),
        time_zone: bot.time_zone.clone(),
        history_tokens: bot.history_tokens,
        transcription: bot.transcription.clone(),
        guest_messages_per_day: bot.guest_messages_per_day,
        forget_after_s: bot.forget_after_s,
        channels: bot.channels.iter().map(|(name, it)| (name.clone(), channel(it))).collect(),
    }
}

fn get_channel(channel: wire::BotChannel) -> Result<BotChannel> {
    let secret = |name: &str| (!name.is_empty()).then(|| parse("secret", name)).transpose();
    Ok(BotChannel {
        token: secret(&channel.token)?,
        app_token: secret(&channel.app_token)?,
        password: secret(&channel.password)?,
        account: channel.account,
        server: channel.server,
        me: channel.me,
        invited: channel.invited,
    })
}

pub(super) fn get_bot(bot: wire::Bot) -> Result<Bot> {
    let channels = bot.channels.into_iter().map(|(name, it)| Ok((name, get_channel(it)?)));
    Ok(Bot {
        persona: bot.persona,
        skills: bot.skills,
        audience: get_audience(bot.audience)?,
        apology: bot.apology,
        allow: bot.allow,
        time_zone: bot.time_zone,
        history_tokens: bot.history_tokens,
        transcription: bot.transcription,
        guest_messages_per_day: bot.guest_messages_per_day,
        forget_after_s: bot.forget_after_s,
        channels: channels.collect::<Result<_>>()?,
    })
}
