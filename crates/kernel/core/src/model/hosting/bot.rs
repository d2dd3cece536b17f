//! The settings of an agent that chats with people.

use alloc::{string::String, vec::Vec};

use fleet_types::{RouteName, SecretName};

use crate::model::AgentSpec;

/// Settings that are the same for every gateway. Runtime definitions map them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bot {
    /// Instructions that say who the bot is; empty for those of the runtime.
    pub persona: String,
    /// Digest of the bundle with the skills; empty for none.
    pub skills: String,
    /// The people whom the bot answers.
    pub audience: Audience,
    /// Text for a failed turn; empty for the default.
    pub apology: String,
    /// Abilities that are open to guests, sorted.
    pub allow: Vec<String>,
    /// Most messages of one guest on one day; 0 for the default.
    pub guest_messages_per_day: u32,
    /// Seconds after its last message at which a conversation is erased; 0 for never.
    pub forget_after_s: u64,
    /// Name of a time zone; empty for that of the node.
    pub time_zone: String,
    /// Most tokens of earlier turns that the model gets; 0 for no limit.
    pub history_tokens: u32,
    /// Model for voice notes, as `route/model`; empty for none.
    pub transcription: String,
    /// Accounts, sorted by the names of their chat services.
    pub channels: Vec<(String, BotChannel)>,
    /// MCP servers, sorted by their names.
    pub tools: Vec<(String, BotTools)>,
    /// True if the bot searches its files.
    pub knowledge: bool,
    /// Model for the vectors of those files, as `route/model`; empty for none.
    pub embeddings: String,
    /// True if the bot can call its owner.
    pub call_person: bool,
    /// True if guests can link their chats on several channels.
    pub link_guests: bool,
    /// The first text for each guest; empty for none.
    pub notice: String,
    /// The questions of each trial.
    pub tests: Vec<BotTest>,
}

/// The tools that a bot may call at one MCP server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BotTools {
    /// The route to the server.
    pub route: RouteName,
    /// Names of the tools, sorted.
    pub tools: Vec<String>,
    /// Names of those that need an approval, sorted.
    pub confirm: Vec<String>,
}

/// A question to a bot, with the demands on the answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BotTest {
    /// The question.
    pub message: String,
    /// Texts that the answer must have.
    pub contains: Vec<String>,
    /// Texts that the answer must not have.
    pub lacks: Vec<String>,
    /// Tools that the bot must call.
    pub calls: Vec<String>,
    /// Tools that the bot must not call.
    pub never_calls: Vec<String>,
}

/// The people whom a bot answers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Audience {
    /// Only the owner.
    #[default]
    Me,
    /// The owner and invited guests.
    Invited,
    /// Everybody who writes.
    Everyone,
}

/// A bot's account at one chat service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BotChannel {
    /// Secret with the token.
    pub token: Option<SecretName>,
    /// Secret with the app-level token.
    pub app_token: Option<SecretName>,
    /// Secret with the password.
    pub password: Option<SecretName>,
    /// The bot's own address, or empty.
    pub account: String,
    /// The service's server, or empty.
    pub server: String,
    /// Ids of the owner, sorted.
    pub me: Vec<String>,
    /// Ids of invited guests, sorted.
    pub invited: Vec<String>,
    /// Secret that signs webhooks.
    pub app_secret: Option<SecretName>,
    /// Secret with which the service checks the webhook's address.
    pub verify_token: Option<SecretName>,
    /// Sites that may show the web chat, sorted.
    pub origins: Vec<String>,
    /// Heading of the web chat, or empty.
    pub title: String,
    /// Colour of the web chat as `#rrggbb`, or empty.
    pub color: String,
    /// First text of the web chat, or empty.
    pub greeting: String,
    /// Seconds after its last message at which a web chat is erased; 0 for never.
    pub forget_after_s: u64,
    /// Public address to which the service sends its updates; empty if the bot polls.
    pub webhook: String,
    /// The bot's phone number, or empty.
    pub number: String,
    /// The organisation that has the bot's app, or empty.
    pub tenant: String,
    /// Ids of the group chats in which the bot takes part, sorted.
    pub groups: Vec<String>,
}

impl Bot {
    /// Returns whether the bot takes part in a group chat.
    pub fn has_groups(&self) -> bool {
        self.channels.iter().any(|(_, it)| !it.groups.is_empty())
    }

    /// Returns whether the bot can make a guest wait for its owner.
    pub fn needs_owner(&self) -> bool {
        self.call_person || self.tools.iter().any(|(_, it)| !it.confirm.is_empty())
    }

    /// Returns whether the messages of all channels come through the cluster, which can then start
    /// the bot for them. Reservations depend on this, so it belongs to the apply rules.
    pub fn is_called_by_cluster(&self) -> bool {
        let has_webhook = |it: &BotChannel| !it.webhook.is_empty() || it.app_secret.is_some();
        self.channels.iter().all(|(name, channel)| name == "web" || has_webhook(channel))
    }

    /// Returns whether `other` differs at most in persona, skills and tests, which a gateway does
    /// not need at its start.
    pub(crate) fn runs_like(&self, other: &Self) -> bool {
        let without_texts = |bot: &Self| Self {
            persona: String::new(),
            skills: String::new(),
            tests: Vec::new(),
            ..bot.clone()
        };
        without_texts(self) == without_texts(other)
    }

    fn has_node_tools(&self) -> bool {
        self.knowledge || self.call_person || !self.tools.is_empty()
    }

    /// Returns whether the gateway offers tools to the model when somebody writes on a channel.
    pub fn has_tools(&self) -> bool {
        // Runtimes define the abilities, so an unknown one counts as a tool.
        let is_tool = |ability: &String| !matches!(ability.as_str(), "commands" | "models");
        self.audience == Audience::Me
            || !self.skills.is_empty()
            || self.has_node_tools()
            || self.link_guests
            || self.allow.iter().any(is_tool)
    }

    /// Returns the audiences that the owner may choose, because they give nobody more abilities.
    ///
    /// The audience `me` has all abilities, and a wider audience would get `allow` and `tools`.
    pub fn audiences_for_owner(&self) -> &'static [Audience] {
        use Audience::{Everyone, Invited, Me};
        match (self.audience, self.allow.is_empty() && self.tools.is_empty()) {
            (Me, true) => &[Me, Invited, Everyone],
            (Me, false) => &[Me],
            (Invited, false) => &[Invited],
            (Invited, true) | (Everyone, _) => &[Invited, Everyone],
        }
    }

    /// Returns these settings with those values of `edited` that the owner may write.
    #[must_use]
    pub fn with_form_of(&self, edited: &Self) -> Self {
        let mut mixed = self.clone();
        mixed.persona.clone_from(&edited.persona);
        mixed.apology.clone_from(&edited.apology);
        mixed.audience = edited.audience;
        for (name, channel) in &mut mixed.channels {
            if let Some((_, new)) = edited.channels.iter().find(|(other, _)| other == name) {
                channel.invited.clone_from(&new.invited);
            }
        }
        mixed
    }
}

impl AgentSpec {
    /// Returns whether each conversation of the agent's bot has a sandbox.
    pub fn has_sandbox(&self) -> bool {
        self.bot.iter().flat_map(|bot| &bot.allow).any(|it| it == "sandbox")
    }

    /// Returns the secrets that the channels of the agent's bot name.
    pub fn channel_secrets(&self) -> impl Iterator<Item = &SecretName> {
        let channels = self.bot.iter().flat_map(|bot| &bot.channels);
        channels
            .flat_map(|(_, it)| {
                [&it.token, &it.app_token, &it.password, &it.app_secret, &it.verify_token]
            })
            .flatten()
    }

    /// Returns the secrets that the agent gets beside those of its fleet. A name may repeat.
    pub fn own_secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.secrets.iter().chain(self.channel_secrets())
    }

    /// Returns the digest of the bundle with the skills of the agent's bot; empty for none.
    pub fn skills(&self) -> &str {
        self.bot.as_ref().map_or("", |bot| &bot.skills)
    }
}
