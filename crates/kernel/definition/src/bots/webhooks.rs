//! Decides which channels of a bot come through the cluster, and makes Telegram's secret token.

use fleet_proto::v1::{Bot, BotChannel};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use super::{CHANNEL_KINDS, ChannelKind};

/// The variable with Telegram's secret token. An assignment names the bot's token for it.
pub(super) const SECRET_TOKEN: &str = "BOT_TELEGRAM_SECRET_TOKEN";

/// Returns the secret that Telegram sends with each update of the bot with this token.
///
/// The secret follows from the token, so that no owner has to make one. Proxies see the secret,
/// and cannot find the token from it.
pub fn secret_token(bot_token: &str) -> String {
    let mac = Hmac::<Sha256>::new_from_slice(bot_token.trim().as_bytes());
    let digest = mac.expect("a key may have any length").chain_update("webhook").finalize();
    let half: [u8; 16] = digest.into_bytes()[..16].try_into().expect("a digest has 32 bytes");
    format!("{:032x}", u128::from_be_bytes(half))
}

/// Returns the value of a variable for which an assignment names a secret with this value.
pub fn value_of_variable(bot: Option<&Bot>, variable: &str, secret: String) -> String {
    let telegram: Option<&BotChannel> = bot.and_then(|it| it.channels.get("telegram"));
    let is_derived: bool =
        variable == SECRET_TOKEN && telegram.is_some_and(|it| !it.webhook.is_empty());
    if is_derived { secret_token(&secret) } else { secret }
}

/// Warns of a webhook beside the cluster's domain, because services accept a misspelt address.
pub fn foreign_webhook(bot: &Bot, domain: impl Fn() -> Option<String>) -> Option<String> {
    CHANNEL_KINDS.iter().find_map(|kind| {
        let (name, service): (&str, &str) = (kind.name, kind.webhook_caller?);
        let address: &str = &bot.channels.get(name)?.webhook;
        let host: &str = address.strip_prefix("https://")?.split([':', '/']).next()?;
        let domain: String = domain().filter(|it| !it.eq_ignore_ascii_case(host))?;
        Some(format!(
            "{service} will call {address}, but the cluster's domain is {domain}: correct \
             bot.channels.{name}.webhook, unless that address leads to the cluster, too"
        ))
    })
}

/// Returns why a bot must keep running although it is idle, as words that follow "because".
pub fn why_awake(bot: &Bot) -> Option<String> {
    bot.channels.iter().find_map(|(name, channel)| {
        let why: &str = ChannelKind::of(name).why_awake(channel)?;
        Some(format!("its channel {name} {why}"))
    })
}

#[cfg(test)]
mod tests {
    use fleet_proto::{host::Assignment, v1::AgentSpec, v1::bot::Audience};
    use serde_json::Value;

    use super::*;
    use crate::Runtimes;

    fn bot(webhook: &str) -> Bot {
        let telegram =
            BotChannel { token: "t".into(), webhook: webhook.into(), ..BotChannel::default() };
        let channels = [("telegram".into(), telegram)].into();
        Bot { audience: Audience::Everyone.into(), channels, ..Bot::default() }
    }

    #[test]
    fn the_secret_token_keeps_its_value_and_replaces_only_its_own_variable() {
        // Telegram goes on sending the secret that a resting bot has told it.
        assert_eq!(secret_token("1000:made-up\n"), "a13a46d1d997e5c3099209df8894876c");
        let value = |bot: Bot, variable| value_of_variable(Some(&bot), variable, "1:a".into());
        assert_eq!(value(bot("https://a.test"), SECRET_TOKEN), secret_token("1:a"));
        assert_eq!(value(bot("https://a.test"), "BOT_TELEGRAM_TOKEN"), "1:a");
        assert_eq!(value(bot(""), SECRET_TOKEN), "1:a");
    }

    #[test]
    fn only_a_bot_whose_services_all_call_it_may_rest() {
        let mut called: Bot = bot("https://a.test");
        called.channels.insert("web".into(), BotChannel::default());
        assert_eq!(why_awake(&called), None);
        called.channels.insert("discord".into(), BotChannel::default());
        assert_eq!(why_awake(&called).unwrap(), "its channel discord keeps a connection");
        assert!(why_awake(&bot("")).unwrap().contains("telegram polls: state `webhook`"));
    }

    #[test]
    fn an_address_beside_the_domain_gets_a_warning() {
        let warning = |address| foreign_webhook(&bot(address), || Some("a.test".into()));
        assert_eq!([warning(""), warning("https://A.test:8443/b")], [None, None]);
        assert!(warning("https://a.tset").unwrap().contains("domain is a.test"));
    }

    #[test]
    fn both_gateways_get_the_address_of_their_agent_and_the_secret_token() {
        let runtimes = Runtimes::load(&[], &[].into()).unwrap();
        for runtime in ["nanobot", "openclaw"] {
            let bot: Option<Bot> = Some(bot("https://a.test:8443/"));
            let spec = AgentSpec { runtime: runtime.into(), bot, ..AgentSpec::default() };
            let mut assignment = Assignment { spec: Some(spec), ..Assignment::default() };
            runtimes.map_bot(&"cafe/host".parse().unwrap(), &mut assignment);
            let spec: AgentSpec = assignment.spec.unwrap();
            let config: Value = serde_json::from_str(&spec.config_json).unwrap();
            let url: &Value = &config["channels"]["telegram"]["webhookUrl"];
            assert_eq!(url, "https://a.test:8443/a/cafe/host/telegram", "{runtime}");
            assert_eq!(spec.secret_environment[SECRET_TOKEN], "t", "{runtime}");
        }
    }

    #[test]
    fn an_address_that_telegram_would_refuse_is_refused() {
        let runtimes = Runtimes::load(&[], &[].into()).unwrap();
        let mistake = |address: &str| runtimes.bot_settings("nanobot", &bot(address)).err();
        for address in ["https://a.test", "https://a.test:88/", "https://a.test/bots"] {
            assert!(mistake(address).is_none(), "{address}");
        }
        for address in [
            "true",
            "http://a.test",
            "https://",
            "https://a.test:444",
            "https://a.test?b",
            "https://${HOST}",
            "https://a.test/a/cafe/host/telegram",
        ] {
            let found = mistake(address).expect(address);
            assert_eq!(found.key, "channels.telegram.webhook");
            assert!(found.why.contains(address), "{}", found.why);
        }
    }
}
