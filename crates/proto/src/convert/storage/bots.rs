//! Conversions of the settings of bots to and from their stored form.

use fleet_core::model::{Bot, BotChannel, BotTest, BotTools};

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
        app_secret: secret_text(it.app_secret.as_ref()),
        verify_token: secret_text(it.verify_token.as_ref()),
        origins: it.origins.clone(),
        title: it.title.clone(),
        color: it.color.clone(),
        greeting: it.greeting.clone(),
        forget_after_s: it.forget_after_s,
        webhook: it.webhook.clone(),
        number: it.number.clone(),
        tenant: it.tenant.clone(),
        groups: it.groups.clone(),
    };
    let tools = |(name, it): &(String, BotTools)| {
        (
            name.clone(),
            wire::BotTools {
                route: it.route.to_string(),
                tools: it.tools.clone(),
                confirm: it.confirm.clone(),
            },
        )
    };
    let test = |BotTest { message, contains, lacks, calls, never_calls }| wire::BotTest {
        message,
        contains,
        lacks,
        calls,
        never_calls,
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
        embeddings: bot.embeddings.clone(),
        tools: bot.tools.iter().map(tools).collect(),
        knowledge: bot.knowledge,
        call_person: bot.call_person,
        link_guests: bot.link_guests,
        notice: bot.notice.clone(),
        tests: bot.tests.iter().cloned().map(test).collect(),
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
        app_secret: secret(&channel.app_secret)?,
        verify_token: secret(&channel.verify_token)?,
        origins: channel.origins,
        title: channel.title,
        color: channel.color,
        greeting: channel.greeting,
        forget_after_s: channel.forget_after_s,
        webhook: channel.webhook,
        number: channel.number,
        tenant: channel.tenant,
        groups: channel.groups,
    })
}

pub(super) fn get_bot(bot: wire::Bot) -> Result<Bot> {
    let channels = bot.channels.into_iter().map(|(name, it)| Ok((name, get_channel(it)?)));
    let tools = |(name, wire::BotTools { route, tools, confirm })| {
        Ok((name, BotTools { route: parse("route", &route)?, tools, confirm }))
    };
    let test = |wire::BotTest { message, contains, lacks, calls, never_calls }| BotTest {
        message,
        contains,
        lacks,
        calls,
        never_calls,
    };
    Ok(Bot {
        persona: bot.persona,
        skills: bot.skills,
        audience: get_audience(bot.audience)?,
        apology: bot.apology,
        allow: bot.allow,
        time_zone: bot.time_zone,
        history_tokens: bot.history_tokens,
        transcription: bot.transcription,
        embeddings: bot.embeddings,
        tools: bot.tools.into_iter().map(tools).collect::<Result<_>>()?,
        knowledge: bot.knowledge,
        call_person: bot.call_person,
        link_guests: bot.link_guests,
        notice: bot.notice,
        tests: bot.tests.into_iter().map(test).collect(),
        guest_messages_per_day: bot.guest_messages_per_day,
        forget_after_s: bot.forget_after_s,
        channels: channels.collect::<Result<_>>()?,
    })
}
