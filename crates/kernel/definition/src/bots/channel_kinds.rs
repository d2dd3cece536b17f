//! The table of what the cluster knows about each chat service, whichever runtime serves it.

use fleet_proto::v1::BotChannel;

use self::Arrival::{Called, CalledWith, Uncalled};
use super::forms::{self, Form};

/// The way in which messages reach a bot. Each text says why the bot cannot rest.
enum Arrival {
    /// The cluster always calls the bot.
    Called,
    /// The cluster calls the bot if the channel states this key.
    CalledWith(&'static str, &'static str),
    /// The cluster stores no messages for the bot.
    Uncalled(&'static str),
}

/// The scheme by which a service signs its webhooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signature {
    /// A secret token in a header.
    Telegram,
    /// An HMAC of the body.
    Meta,
    /// An HMAC of a time and the body.
    Slack,
    /// An HMAC of the URL and the form.
    Twilio,
}

/// The facts about one chat service.
pub struct ChannelKind {
    /// The name in `bot.channels`.
    pub name: &'static str,
    /// The hosts for messages and media, which `allowed_hosts` then includes.
    pub hosts: &'static [&'static str],
    /// True if only a channel in `bot` opens the hosts, so that an upgrade opens no host to an
    /// agent that has such a channel in its `config`.
    pub opens_only_for_bots: bool,
    /// The form of the ids of people and accounts.
    ids: Form,
    /// The keys with another form. A value must fit each entry of its key.
    keys: &'static [(&'static str, Form)],
    arrival: Arrival,
    /// The stored path that the service calls, in every runtime, and the signature of its calls.
    pub signed_path: Option<(&'static str, Signature)>,
    /// The company that calls the address in the key `webhook`.
    pub(super) webhook_caller: Option<&'static str>,
    /// True if acknowledgements pass the node even when the bot keeps a connection of its own.
    pub acknowledges_through_node: bool,
    /// True if the id of a guest can be a phone number.
    pub has_phone_numbers: bool,
    /// True if the id of a person also names the chat with that person.
    pub id_names_chat: bool,
    /// True if the channel has no account to link, although it has neither token nor password.
    pub needs_no_link: bool,
}

/// A service that the table lacks, and the defaults of the others.
const OTHER: ChannelKind = ChannelKind {
    name: "",
    hosts: &[],
    opens_only_for_bots: false,
    ids: forms::ANY,
    keys: &[],
    arrival: Uncalled("keeps a connection"),
    signed_path: None,
    webhook_caller: None,
    acknowledges_through_node: false,
    has_phone_numbers: false,
    id_names_chat: false,
    needs_no_link: false,
};

/// All known chat services. `docs/reference/network.md` gets its table of hosts from here.
pub const CHANNEL_KINDS: &[ChannelKind] = &[
    ChannelKind {
        name: "telegram",
        hosts: &["api.telegram.org"],
        ids: forms::USER_NUMBER,
        keys: &[("groups", forms::TELEGRAM_GROUP)],
        arrival: CalledWith("webhook", "polls: state `webhook` in that channel"),
        signed_path: Some(("/telegram", Signature::Telegram)),
        webhook_caller: Some("Telegram"),
        acknowledges_through_node: true,
        id_names_chat: true,
        ..OTHER
    },
    ChannelKind {
        name: "whatsapp",
        hosts: &["web.whatsapp.com", "*.whatsapp.net"],
        ids: forms::PHONE_NUMBER,
        arrival: Uncalled("keeps a connection: use nanobot with the channel whatsapp_cloud"),
        has_phone_numbers: true,
        id_names_chat: true,
        ..OTHER
    },
    ChannelKind {
        name: "whatsapp_cloud",
        hosts: &["graph.facebook.com", "lookaside.fbsbx.com"],
        ids: forms::PHONE_NUMBER,
        keys: &[("account", forms::META_NUMBER_ID)],
        arrival: Called,
        signed_path: Some(("/whatsapp_cloud", Signature::Meta)),
        has_phone_numbers: true,
        ..OTHER
    },
    ChannelKind { name: "web", ids: forms::NO_ID, arrival: Called, needs_no_link: true, ..OTHER },
    ChannelKind {
        name: "slack",
        hosts: &["slack.com", "*.slack.com"],
        ids: forms::SLACK_MEMBER,
        keys: &[("groups", forms::SLACK_CHANNEL)],
        arrival: CalledWith(
            "app_secret",
            "keeps a connection: state `app_secret` in place of `app_token`",
        ),
        signed_path: Some(("/slack", Signature::Slack)),
        ..OTHER
    },
    ChannelKind {
        name: "discord",
        hosts: &["discord.com", "*.discord.gg", "cdn.discordapp.com", "media.discordapp.net"],
        ids: forms::USER_NUMBER,
        keys: &[("groups", forms::DISCORD_CHANNEL)],
        ..OTHER
    },
    ChannelKind {
        name: "matrix",
        ids: forms::MATRIX_USER,
        keys: &[("groups", forms::MATRIX_ROOM)],
        arrival: Uncalled("polls"),
        ..OTHER
    },
    ChannelKind {
        name: "mail",
        ids: forms::MAIL_ADDRESS,
        keys: &[("server", forms::MAIL_HOST)],
        arrival: Uncalled("polls"),
        ..OTHER
    },
    ChannelKind {
        name: "sms",
        hosts: &["api.twilio.com"],
        opens_only_for_bots: true,
        ids: forms::PHONE_NUMBER,
        keys: &[("account", forms::NO_TWILIO_KEY), ("account", forms::TWILIO_ACCOUNT)],
        arrival: Called,
        signed_path: Some(("/sms", Signature::Twilio)),
        webhook_caller: Some("Twilio"),
        has_phone_numbers: true,
        id_names_chat: true,
        ..OTHER
    },
    ChannelKind {
        name: "signal",
        ids: forms::PHONE_NUMBER,
        keys: &[
            ("server", forms::SIGNAL_SERVER),
            ("me", forms::SIGNAL_PERSON),
            ("invited", forms::SIGNAL_PERSON),
        ],
        has_phone_numbers: true,
        // signal-cli links its account itself.
        needs_no_link: true,
        ..OTHER
    },
    ChannelKind {
        name: "msteams",
        hosts: &["login.microsoftonline.com", "login.botframework.com", "smba.trafficmanager.net"],
        opens_only_for_bots: true,
        ids: forms::ENTRA_ID,
        arrival: Uncalled("has no stored path"),
        ..OTHER
    },
];

impl ChannelKind {
    /// Returns the facts about a channel, or the defaults if the table lacks its name.
    pub fn of(name: &str) -> &'static Self {
        CHANNEL_KINDS.iter().find(|kind| kind.name == name).unwrap_or(&OTHER)
    }

    /// Returns whether the channel of a bot is the web chat, or takes webhooks that the gateway's
    /// tuning receives.
    pub fn is_served_by_tuning(&self, has_app_secret: bool) -> bool {
        matches!(self.arrival, Called) || has_app_secret
    }

    /// Returns why a channel keeps its idle bot running; none if the bot can rest.
    pub(super) fn why_awake(&self, channel: &BotChannel) -> Option<&'static str> {
        match self.arrival {
            Called => None,
            CalledWith(key, why) => channel.stated().all(|it| it.0 != key).then_some(why),
            Uncalled(why) => Some(why),
        }
    }

    /// Returns the forms that the value of a key must fit.
    pub(super) fn forms_of(&self, key: &str) -> Vec<&Form> {
        let own: Vec<&Form> = self.keys.iter().filter(|it| it.0 == key).map(|it| &it.1).collect();
        match key {
            _ if !own.is_empty() => own,
            "me" | "invited" | "account" | "number" | "tenant" => vec![&self.ids],
            "server" => vec![&forms::SERVER_URL],
            "webhook" => vec![&forms::WEBHOOK],
            _ => Vec::new(),
        }
    }
}
