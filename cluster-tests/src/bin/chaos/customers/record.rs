//! Everything that the customers and the operator have seen. Pure.
//!
//! A customer writes `Q17`, and the answer is `A17`. The last message of a conversation asks the
//! agent to recall the conversation, and the answer adds `R5` for each remembered message.
//! `O17` tells the outcome of the refund for which message 17 has asked.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
    time::Duration,
};

use clap::ValueEnum;

/// A way in which messages reach an agent.
///
/// Each channel has its own agent, so that the copies for one channel hide no loss in another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Channel {
    /// The agent polls Telegram
    Polling,
    /// Telegram posts each message until the answer is 2xx
    Webhook,
    /// A customer calls the HTTP entry, and asks again after an error
    Chat,
    /// A sender that never repeats posts to a stored path
    Stored,
    /// OpenClaw is a linked device at the stand-in for WhatsApp
    Whatsapp,
    /// nanobot has plain and encrypted rooms at a real Synapse
    Matrix,
    /// nanobot has a mailbox at a real Dovecot
    Mail,
    /// Visitors use the web chat of a nanobot; needs --guests
    Web,
    /// nanobot has a number at the stand-in for WhatsApp's Cloud API; needs --guests
    Cloud,
    /// One of the many nanobots of a bad day, which poll Telegram
    #[value(skip)]
    Nanobot(u8),
}

static NANOBOT_NAMES: LazyLock<Vec<String>> =
    LazyLock::new(|| (0..=u8::MAX).map(|number| format!("nanobot-{number}")).collect());

impl Channel {
    pub fn named(name: &str) -> Option<Self> {
        match name.strip_prefix("nanobot-") {
            Some(number) => number.parse().ok().map(Self::Nanobot),
            None => Self::from_str(name, false).ok(),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Polling => "polling",
            Self::Webhook => "webhook",
            Self::Chat => "chat",
            Self::Stored => "stored",
            Self::Whatsapp => "whatsapp",
            Self::Matrix => "matrix",
            Self::Mail => "mail",
            Self::Web => "web",
            Self::Cloud => "cloud",
            Self::Nanobot(number) => &NANOBOT_NAMES[usize::from(number)],
        }
    }

    /// Returns whether the bot stops while it is idle on a worse day.
    pub fn may_rest(self) -> bool {
        matches!(self, Self::Nanobot(number) if number.is_multiple_of(3))
    }

    pub fn agent(self) -> String {
        format!("shop/{}", self.name())
    }
}

/// A channel, and the number of a customer of that channel.
pub type Conversation = (Channel, u64);

/// One message of a customer. Points in time count from the start of the run.
#[derive(Debug)]
pub struct Message {
    pub conversation: Conversation,
    pub sent: Duration,
    /// Time from the delivery that was acknowledged until its acknowledgement.
    pub acknowledged_after: Option<Duration>,
    /// True if the sender has stopped trying, without an acknowledgement.
    pub is_given_up: bool,
    pub answers: Vec<Duration>,
    /// Number of times that the model has answered the message.
    pub turns: usize,
    /// True if a turn has run again with the same persona. A restart for an edit repeats a turn.
    pub is_repeated_without_edit: bool,
    /// The edition of the persona in the prompt of the last turn.
    pub edition: Option<u64>,
    /// True if the turn ran again although only the send of its answer had failed.
    pub is_rerun: bool,
    /// True if the judge has waited in vain. No later answer counts, because the customer's next
    /// message makes the model answer a forgotten one, too.
    pub is_overdue: bool,
}

/// One answer of `status`, which counts until the next answer.
pub struct StatusSample {
    pub at: Duration,
    /// Channels whose trouble a listed problem could explain.
    pub named: Vec<Channel>,
}

#[derive(Default)]
pub struct Record {
    /// The index of a message is its number.
    pub messages: Vec<Message>,
    /// Numbers of the messages that each conversation has recalled.
    pub recalled: BTreeMap<Conversation, BTreeSet<usize>>,
    /// Texts that answer no message of their reader, each with its frequency.
    pub error_texts: BTreeMap<(Channel, String), usize>,
    /// All texts that each customer has read.
    pub texts: BTreeMap<Conversation, Vec<String>>,
    /// Signs that a bot is not fit for guests, which the stand-ins have seen.
    pub breaches: BTreeSet<String>,
    pub samples: Vec<StatusSample>,
    /// Time at which `status` first had a problem other than a hint, by subject and reason.
    pub first_named: BTreeMap<(String, String), Duration>,
    /// Messages of the problems with which `status` has named a possible loss, or an
    /// acknowledgement without a copy.
    pub losses: BTreeSet<String>,
    /// Number of calls that the first provider of the route has got.
    pub first_provider_calls: usize,
    /// The messages that each event has concerned, such as "photos sent" or "bookings made".
    pub tallies: BTreeMap<String, BTreeSet<usize>>,
    /// Number of answers that each channel's service has refused for good.
    pub refusals: BTreeMap<Channel, usize>,
    /// The report with which each channel's service has opened.
    pub opened: BTreeMap<Channel, serde_json::Value>,
}

/// Returns the numbers of all words like `A17`.
fn numbers(text: &str, letter: char) -> impl Iterator<Item = usize> {
    text.split_whitespace().filter_map(move |word| word.strip_prefix(letter)?.parse().ok())
}

impl Record {
    /// Adds a message, and returns its number.
    pub fn send(&mut self, conversation: Conversation, sent: Duration) -> usize {
        self.messages.push(Message {
            conversation,
            sent,
            acknowledged_after: None,
            is_given_up: false,
            answers: Vec::new(),
            turns: 0,
            is_repeated_without_edit: false,
            edition: None,
            is_rerun: false,
            is_overdue: false,
        });
        self.messages.len() - 1
    }

    /// Returns the one of a channel's `customers` who has been silent for longest. A customer who
    /// awaits an answer comes last, because the next turn would hide the loss of that answer.
    pub fn next_writer(&self, channel: Channel, customers: u64) -> Conversation {
        let rank = |conversation: &Conversation| {
            let last = self.messages.iter().rfind(|it| it.conversation == *conversation);
            last.map(|it| (it.answers.is_empty() && !it.is_overdue, it.sent))
        };
        (1..=customers).map(|it| (channel, it)).min_by_key(rank).unwrap_or((channel, 1))
    }

    /// Adds a text that a customer has received.
    pub fn receive(&mut self, conversation: Conversation, text: &str, at: Duration) {
        self.texts.entry(conversation).or_default().push(text.to_owned());
        let mut is_answer: bool = false;
        for number in numbers(text, 'A') {
            if let Some(message) = self.messages.get_mut(number)
                && message.conversation == conversation
            {
                message.answers.extend((!message.is_overdue).then_some(at));
                is_answer = true;
            }
        }
        for number in numbers(text, 'O') {
            if self.messages.get(number).is_some_and(|it| it.conversation == conversation) {
                self.tallies.entry("outcomes read".into()).or_default().insert(number);
                is_answer = true;
            }
        }
        if !is_answer {
            *self.error_texts.entry((conversation.0, text.to_owned())).or_default() += 1;
            return;
        }
        for number in numbers(text, 'R') {
            self.recalled.entry(conversation).or_default().insert(number);
        }
    }

    /// Counts a turn for each message that a reply of the model answers.
    pub fn count_turns(&mut self, reply: &str, edition: Option<u64>) {
        for number in numbers(reply, 'A') {
            if let Some(message) = self.messages.get_mut(number) {
                message.is_repeated_without_edit |= message.turns > 0 && message.edition == edition;
                message.turns += 1;
                message.edition = edition;
            }
        }
    }

    /// Returns whether a channel has answered a message with the number `first` or a later one.
    pub fn has_served(&self, channel: Channel, first: usize) -> bool {
        let later: &[Message] = &self.messages[first..];
        later.iter().any(|it| it.conversation.0 == channel && !it.answers.is_empty())
    }

    /// Returns those of the first `count` messages that may still get their answer or their
    /// acknowledgement.
    pub fn open(&mut self, count: usize) -> impl Iterator<Item = &mut Message> {
        let is_done = |it: &Message| !it.answers.is_empty() && it.acknowledged_after.is_some();
        self.messages
            .iter_mut()
            .take(count)
            .filter(move |it| !it.is_given_up && !it.is_overdue && !is_done(it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_persona_explains_a_second_turn() {
        let cases = [(None, None, true), (Some(1), Some(1), true), (Some(1), Some(2), false)];
        for (first, second, is_repeated) in cases {
            let mut record = Record::default();
            record.send((Channel::Polling, 1), Duration::ZERO);
            record.count_turns("A0", first);
            assert!(!record.messages[0].is_repeated_without_edit);
            record.count_turns("A0", second);
            assert_eq!(record.messages[0].is_repeated_without_edit, is_repeated);
        }
    }
}
