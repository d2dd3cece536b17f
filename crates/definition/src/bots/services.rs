//! Checks the form of ids and servers, because a bot with a wrong id silently answers nobody.

use fleet_proto::v1::{Bot, BotChannel};

use super::Mistake;

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit())
}

fn is_phone_number(text: &str) -> bool {
    text.strip_prefix('+').is_some_and(is_number)
}

/// The services send such ids in lower case, and gateways compare them as texts.
fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f' | b'-'))
}

/// Splits an address like `http://HOST:PORT`; returns none for any other text.
pub(super) fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.strip_prefix("http://")?.split_once(':')?;
    let is_plain: bool = host.chars().all(|it| it.is_ascii_alphanumeric() || ".-".contains(it));
    (is_plain && !host.is_empty()).then_some((host, port.parse().ok()?))
}

/// The only ports that Telegram's own servers call.
const TELEGRAM_PORTS: [&str; 4] = ["443", "80", "88", "8443"];

/// Returns the port of an address like `https://HOST:PORT/PREFIX`; none for any other text.
fn port_of(address: &str) -> Option<&str> {
    let is_plain = |text: &str, signs: &str| {
        text.chars().all(|it| it.is_ascii_alphanumeric() || signs.contains(it))
    };
    let rest: &str = address.strip_prefix("https://")?;
    let (server, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (host, port) = server.split_once(':').unwrap_or((server, "443"));
    // The cluster adds the agent's path, which begins with `/a/`.
    let fits: bool = is_plain(host, ".-") && is_plain(prefix, "/._-") && !prefix.contains("/a/");
    (fits && !host.is_empty() && port.parse::<u16>().is_ok()).then_some(port)
}

/// Like [`judge`], for the id of a group chat.
fn judge_group(service: &str, id: &str) -> (bool, &'static str) {
    let is_plain: bool = id.bytes().all(|it| it.is_ascii_uppercase() || it.is_ascii_digit());
    let is_id = |text: &str| is_number(text) && text.parse::<i64>().is_ok();
    match service {
        "telegram" => (
            id.strip_prefix('-').is_some_and(|it| is_id(it) && !it.starts_with('0')),
            "the negative id of the group, like -1001234567890",
        ),
        "slack" => (is_plain && id.starts_with(['C', 'G']), "the channel's id, like C012AB3CD"),
        "discord" => (is_id(id), "the numeric id of a text channel"),
        "matrix" => (
            id.len() > 1 && id.starts_with('!'),
            "the room's id in quotes, like \"!abc:example.com\", and no alias",
        ),
        _ => (true, ""),
    }
}

/// Returns whether the value of a key fits a chat service, and the expected form.
fn judge(service: &str, key: &str, value: &str) -> (bool, &'static str) {
    match (service, key) {
        (_, "token" | "app_token" | "password" | "app_secret" | "verify_token" | "origins") => {
            (true, "")
        }
        (_, "title" | "color" | "greeting" | "forget_after") => (true, ""),
        (_, "groups") => judge_group(service, value),
        (_, "webhook") => (
            port_of(value).is_some(),
            "the cluster's public address, like https://bots.example.com, without the bot's path",
        ),
        ("web", _) => (false, "no id, because visitors are anonymous"),
        ("whatsapp_cloud", "account") => {
            (is_number(value), "the id of the phone number from Meta, not the number")
        }
        // A compatible carrier has ids of another form. The id becomes a part of each URL.
        ("sms", "account") if value.starts_with("SK") => {
            (false, "the Account SID, which begins with AC, and not the id of an API key")
        }
        ("sms", "account") => (
            value.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-'),
            "the Account SID, which begins with AC",
        ),
        ("signal", "server") => {
            (host_and_port(value).is_some(), "the address of signal-cli, like http://10.0.0.5:8080")
        }
        ("signal", "me" | "invited") => (
            is_phone_number(value) || is_uuid(value),
            "a phone number like +15550100, or the UUID of a person who hides the number",
        ),
        ("msteams", _) => (is_uuid(value), "the id from Microsoft Entra, a UUID in lower case"),
        ("mail", "server") => (
            !value.contains([':', '/', '@']),
            "a host like mail.example.com, and ports in `config`",
        ),
        (_, "server") => (
            value.starts_with("https://") || value.starts_with("http://"),
            "a URL like https://chat.example.com",
        ),
        ("telegram" | "discord", _) => (is_number(value), "the numeric user id, like 4711"),
        ("whatsapp" | "whatsapp_cloud" | "sms" | "signal", _) => {
            (is_phone_number(value), "a phone number with its country code, like +15550100")
        }
        ("slack", _) => (
            value.bytes().all(|it| it.is_ascii_uppercase() || it.is_ascii_digit()),
            "the member id, like U012AB3CD",
        ),
        ("matrix", _) => {
            (value.starts_with('@') && value.contains(':'), "an id like @ada:example.com")
        }
        ("mail", _) => {
            (value.find('@').is_some_and(|at| at > 0), "an address like ada@example.com")
        }
        _ => (true, ""),
    }
}

/// Refuses Teams beside a channel that listens on the same port of the gateway.
pub(super) fn check_listeners(bot: &Bot) -> Result<(), Mistake> {
    let rival = bot.channels.iter().find(|(name, channel)| {
        matches!(name.as_str(), "web" | "sms") || !channel.app_secret.is_empty()
    });
    let Some((name, _)) = rival.filter(|_| bot.channels.contains_key("msteams")) else {
        return Ok(());
    };
    let why = format!("needs the same port as the channel {name}: give Teams a bot of its own");
    Err(Mistake::new("channels.msteams", why))
}

pub(super) fn check(service: &str, channel: &BotChannel) -> Result<(), Mistake> {
    if service == "slack" && !channel.app_secret.is_empty() && !channel.app_token.is_empty() {
        return Err(Mistake::new("app_token", "has no effect beside app_secret: remove it"));
    }
    if service == "slack" && channel.app_secret.is_empty() && !channel.server.is_empty() {
        return Err(Mistake::new("server", "has an effect only beside app_secret: remove it"));
    }
    if port_of(&channel.webhook).is_some_and(|port| !TELEGRAM_PORTS.contains(&port))
        && channel.server.is_empty()
        && service == "telegram"
    {
        let ports: String = TELEGRAM_PORTS.join(", ");
        let why = format!("Telegram does not call {:?}: use a port of {ports}", channel.webhook);
        return Err(Mistake::new("webhook", why));
    }
    channel.stated().try_for_each(|(key, value)| match judge(service, key, &value) {
        (true, _) => Ok(()),
        (false, form) => Err(Mistake::new(key, format!("{value:?} does not fit: write {form}"))),
    })
}

#[cfg(test)]
mod tests {
    use fleet_proto::{host::Assignment, v1::AgentSpec, v1::bot::Audience};
    use serde_json::{Value, json};

    use super::*;
    use crate::Runtimes;

    const UUID: &str = "0a1b2c3d-0000-4000-8000-00000000000f";

    fn channel(name: &str) -> BotChannel {
        let mut it = BotChannel::default();
        match name {
            "sms" => {
                (it.token, it.account) = ("t".into(), "AC1".into());
                (it.number, it.webhook) = ("+15550100".into(), "https://a.test:444".into());
            }
            "signal" => (it.account, it.server) = ("+15550100".into(), "http://s.test:81".into()),
            _ => (it.password, it.account, it.tenant) = ("p".into(), UUID.into(), UUID.into()),
        }
        it
    }

    fn bot(names: &[&str]) -> Bot {
        let channels = names.iter().map(|it| (String::from(*it), channel(it))).collect();
        Bot { audience: Audience::Everyone.into(), channels, ..Bot::default() }
    }

    fn config(name: &str) -> Value {
        let runtimes = Runtimes::load(&[], &[].into()).unwrap();
        let bot: Option<Bot> = Some(bot(&[name]));
        let spec = AgentSpec { runtime: "nanobot".into(), bot, ..AgentSpec::default() };
        let mut assignment = Assignment { spec: Some(spec), ..Assignment::default() };
        runtimes.map_bot(&"cafe/host".parse().unwrap(), &mut assignment);
        let all: Value = serde_json::from_str(&assignment.spec.unwrap().config_json).unwrap();
        all["channels"][name].clone()
    }

    #[test]
    fn sms_signal_and_teams_get_their_keys() {
        assert_eq!(config("sms")["webhookUrl"], "https://a.test:444/a/cafe/host/sms");
        assert_eq!(config("sms")["number"], "+15550100");
        assert_eq!(config("signal")["daemonHost"], "s.test");
        assert_eq!(config("signal")["daemonPort"], json!(81));
        assert_eq!(config("msteams")["tenantId"], UUID);
        assert_eq!(config("msteams")["trustedServiceUrlHosts"], json!(["smba.trafficmanager.net"]));
        assert_eq!(config("msteams")["appPassword"], "${BOT_MSTEAMS_PASSWORD}");
    }

    #[test]
    fn a_mistake_in_sms_signal_or_teams_names_its_key() {
        let runtimes = Runtimes::load(&[], &[].into()).unwrap();
        let key = |name: &str, spoil: fn(&mut BotChannel)| {
            let mut spoilt: Bot = bot(&[name]);
            spoil(spoilt.channels.get_mut(name).unwrap());
            runtimes.bot_settings("nanobot", &spoilt).err().unwrap().key
        };
        assert_eq!(key("sms", |it| it.number = "15550100".into()), "channels.sms.number");
        assert_eq!(key("sms", |it| it.account = "AC1/..".into()), "channels.sms.account");
        assert_eq!(key("sms", |it| it.account = "SK1".into()), "channels.sms.account");
        assert_eq!(key("sms", |it| it.webhook.clear()), "channels.sms.webhook");
        assert_eq!(key("signal", |it| it.server.push_str("/a")), "channels.signal.server");
        assert_eq!(key("signal", |it| it.me = vec!["*".into()]), "channels.signal.me");
        assert_eq!(key("msteams", |it| it.tenant = "cafe".into()), "channels.msteams.tenant");
        let both: Bot = bot(&["sms", "msteams"]);
        assert_eq!(runtimes.bot_settings("nanobot", &both).err().unwrap().key, "channels.msteams");
    }
}
