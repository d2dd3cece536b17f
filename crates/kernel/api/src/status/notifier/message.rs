//! Writes a message in the format of its target.
//!
//! No problem quotes an agent, because the lines of agents may have the words of customers.

use fleet_core::model::ToldProblem;
use fleet_proto::{
    convert::api::timestamp,
    problems::{fold, folding_key, likewise},
    v1::{NotifierTarget, Problem, notifier::Kind},
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::news;

/// Longest text, in units of UTF-16. Discord takes 2,000, and the others take more.
const TEXT_MAX: usize = 1_900;

/// Most characters of the description of one problem.
const DESCRIPTION_MAX: usize = 400;

/// Most open problems, and most ended problems, that a request to a webhook lists.
const LISTED_MAX: usize = 1_000;

/// A message for any kind of target.
pub(super) struct Message {
    pub(super) cluster: String,
    pub(super) open: Vec<Problem>,
    pub(super) over: Vec<ToldProblem>,
    pub(super) notes: Vec<Note>,
}

/// News that is no problem. A message has either notes or problems.
#[derive(serde::Serialize)]
pub struct Note {
    /// The kind of the news, as a stable code.
    pub reason: &'static str,
    /// The name of the resource that the news concerns.
    pub subject: String,
    /// Tells two notes about one subject apart.
    pub since: String,
    /// The words for a person.
    pub text: String,
    /// Present only in a note about the life of a fleet.
    #[serde(flatten)]
    pub life: Option<Life>,
}

/// The further fields of a note about the life of a fleet.
#[derive(serde::Serialize)]
pub struct Life {
    pub(super) unique_id: String,
    /// Orders the notes of one notifier, and tells two notes with the same time apart.
    pub(super) sequence: u64,
}

/// Cuts a text to a length in units of UTF-16, in which chat services count.
pub fn cut(text: &str, units_max: usize) -> String {
    let mut units = 0;
    let end = text.char_indices().find(|(_, letter)| {
        units += letter.len_utf16();
        units >= units_max
    });
    end.map_or_else(|| text.into(), |(at, _)| format!("{}…", &text[..at]))
}

/// Returns the description of a problem, unless it may quote an agent.
fn description(problem: &Problem) -> String {
    if problem.subject.starts_with("fleets/") {
        return String::new();
    }
    problem.message.chars().filter(|it| !it.is_control()).take(DESCRIPTION_MAX).collect()
}

fn heading<'a>(
    kind: &str,
    title: &str,
    others: impl ExactSizeIterator<Item = &'a String>,
) -> String {
    match others.len() {
        0 => format!("{kind}: {title}"),
        _ => format!("{kind}: {title}; {}", likewise(others)),
    }
}

impl Message {
    /// Returns the message without problems, which shows that a target works.
    pub(super) fn test(cluster: String) -> Self {
        Self { cluster, open: Vec::new(), over: Vec::new(), notes: Vec::new() }
    }

    fn text(&self) -> String {
        if !self.notes.is_empty() {
            let texts = Vec::from_iter(self.notes.iter().map(|it| it.text.as_str()));
            return cut(&texts.join("\n\n"), TEXT_MAX);
        }
        let open = fold(&self.open, folding_key).into_iter().map(|(problem, others)| {
            let parts = [
                heading("Problem", &problem.title, others.iter().map(|it| &it.subject)),
                description(problem),
                problem.command.clone(),
            ];
            parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n")
        });
        let over = fold(&self.over, news::identity).into_iter().map(|(told, others)| {
            heading("Over", &told.title, others.iter().map(|it| &it.subject))
        });
        let paragraphs: Vec<String> = open.chain(over).collect();
        let mut text = format!("fleet-cluster {}", self.cluster);
        if paragraphs.is_empty() {
            return text + "\n\nThis is a test. The cluster can tell you of problems here.";
        }
        for (position, paragraph) in paragraphs.iter().enumerate() {
            if text.encode_utf16().chain(paragraph.encode_utf16()).count() > TEXT_MAX - 100 {
                let more = paragraphs.len() - position;
                return format!("{text}\n\nAnd {more} more. See: fleet-cluster status");
            }
            text = format!("{text}\n\n{paragraph}");
        }
        text
    }

    fn for_programs(&self) -> Value {
        let open = self.open.iter().map(|problem| {
            let severity = problem.severity().as_str_name().trim_start_matches("SEVERITY_");
            json!({
                "reason": problem.reason,
                "subject": problem.subject,
                "title": problem.title,
                "since": problem.start_time.unwrap_or_default().to_string(),
                "severity": severity.to_lowercase(),
                "description": description(problem),
                "command": problem.command,
            })
        });
        let over = self.over.iter().map(|ToldProblem { reason, subject, title, since, .. }| {
            let since = timestamp(*since).to_string();
            json!({"reason": reason, "subject": subject, "title": title, "since": since})
        });
        let open: Vec<Value> = open.take(LISTED_MAX).collect();
        let over: Vec<Value> = over.take(LISTED_MAX).collect();
        let unlisted: usize = self.open.len() + self.over.len() - open.len() - over.len();
        let identity = |it: &Value| format!("{} {} {}", it["reason"], it["subject"], it["since"]);
        let identities = [&open, &over].map(|list| list.iter().map(identity).collect::<String>());
        // Each test is a message of its own.
        let salt: u64 = if open.is_empty() && over.is_empty() && self.notes.is_empty() {
            rand::random()
        } else {
            0
        };
        // A receiver that drops repeated ids must still hear of a further failure.
        let latest: String =
            self.open.iter().filter_map(|it| it.last_time).map(|it| it.to_string()).collect();
        let mut notes =
            String::from_iter(self.notes.iter().flat_map(|it| [it.subject.as_str(), &it.since]));
        notes.extend(
            self.notes.iter().filter_map(|it| Some(it.life.as_ref()?.sequence.to_string())),
        );
        let id =
            const_hex::encode(&Sha256::digest(format!("{identities:?}{salt}{latest}{notes}"))[..8]);
        let mut body = json!({
            "id": id,
            "cluster": self.cluster,
            "text": self.text(),
            "open": open,
            "over": over,
            "unlisted": unlisted,
        });
        if !self.notes.is_empty() {
            body["notes"] = json!(self.notes);
        }
        body
    }

    /// Returns the body for a target; none for a heartbeat.
    pub(super) fn body(&self, target: &NotifierTarget) -> Option<String> {
        let text = self.text();
        let body = match target.kind() {
            Kind::Heartbeat => return None,
            Kind::Webhook | Kind::Unspecified => self.for_programs(),
            // Without `parse_mode`, Telegram reads no markup.
            Kind::Telegram => {
                json!({"chat_id": target.chat, "text": text, "link_preview_options": {"is_disabled": true}})
            }
            Kind::Discord => {
                let block = format!("```\n{}\n```", text.replace('`', "'"));
                json!({"content": block, "allowed_mentions": {"parse": []}})
            }
            Kind::Slack => {
                let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                json!({"text": text, "mrkdwn": false})
            }
        };
        Some(body.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(kind: Kind, subject: &str, message: &str, count: usize) -> Value {
        let problem =
            Problem { subject: subject.into(), message: message.into(), ..Problem::default() };
        let message = Message {
            notes: Vec::new(),
            cluster: "c".into(),
            open: vec![problem; count],
            over: Vec::new(),
        };
        let target = NotifierTarget { kind: kind.into(), ..NotifierTarget::default() };
        serde_json::from_str(&message.body(&target).unwrap()).unwrap()
    }

    #[test]
    fn markup_stays_text_and_agents_are_not_quoted() {
        let markup = "<!channel> ```@everyone\u{1b}[2J";
        let slack = body(Kind::Slack, "nodes/1", markup, 1);
        assert!(slack["text"].as_str().unwrap().ends_with("&lt;!channel&gt; ```@everyone[2J"));
        let discord = body(Kind::Discord, "nodes/1", markup, 1);
        assert_eq!(discord["content"].as_str().unwrap().matches("```").count(), 2);
        assert_eq!(discord["allowed_mentions"]["parse"], json!([]));
        let webhook = body(Kind::Webhook, "fleets/f/agents/a", "my password", 1);
        assert!(!webhook.to_string().contains("password"));
    }

    #[test]
    fn a_long_message_is_cut_and_says_so() {
        let discord = body(Kind::Discord, "nodes/1", &"😀".repeat(5_000), 100);
        let text = discord["content"].as_str().unwrap();
        assert!(text.encode_utf16().count() <= 2_000 && text.contains("And 98 more"), "{text}");
    }
}
