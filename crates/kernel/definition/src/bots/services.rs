//! Checks the form of ids and servers, because a bot with a wrong id silently answers nobody.

use fleet_proto::v1::{Bot, BotChannel};

use super::{ChannelKind, Mistake, forms::port_of};

/// The only ports that Telegram's own servers call.
const TELEGRAM_PORTS: [&str; 4] = ["443", "80", "88", "8443"];

/// Refuses Teams beside a channel that listens on the same port of the gateway.
pub(super) fn check_listeners(bot: &Bot) -> Result<(), Mistake> {
    let rival = bot.channels.iter().find(|(name, channel)| {
        ChannelKind::of(name).is_served_by_tuning(!channel.app_secret.is_empty())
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
    for (key, value) in channel.stated() {
        let forms = ChannelKind::of(service).forms_of(key);
        if let Some(form) = forms.into_iter().find(|form| !(form.fits)(&value)) {
            return Err(Mistake::new(
                key,
                format!("{value:?} does not fit: write {}", form.expected),
            ));
        }
    }
    Ok(())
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
