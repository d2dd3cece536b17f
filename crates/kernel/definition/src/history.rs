//! Describes the command that reads and changes the conversations in a runtime's own store.
//!
//! The command reads one [`Request`] as JSON, and writes one [`Reply`].

use std::{collections::BTreeMap, path::Path};

use fleet_proto::{
    convert::api::timestamp,
    v1::{
        self,
        conversation_message::{Author, Kind, Undelivered},
    },
};
use fleet_types::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{channels::one_line, template::Variables};

/// Longest name or preview, in characters.
const LINE_CHARS_MAX: usize = 200;
/// The end of the year 9999, in milliseconds. JSON has no form for a later time.
const TIME_MAX_MS: u64 = 253_402_300_799_999;

/// The table `history` of a runtime definition.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct History {
    /// Program and arguments.
    pub command: Vec<String>,
    /// A file that installations without the command lack.
    pub requires: Option<String>,
    /// Further variables of the command.
    #[serde(default)]
    pub environment: BTreeMap<String, String>,
}

impl History {
    /// Returns the command for a bot's knowledge, which lies beside the node's runner.
    pub fn of_knowledge(variables: &Variables) -> Self {
        let runner = variables.fill("{runner}").unwrap_or_default();
        let program = Path::new(&runner).with_file_name("fleet-knowledge").display().to_string();
        Self {
            command: vec![program.clone()],
            requires: Some(program),
            environment: BTreeMap::new(),
        }
    }

    /// Returns whether the installation with these variables has the command. This blocks.
    pub fn is_installed(&self, variables: &Variables) -> bool {
        self.requires.iter().all(|it| variables.fill(it).is_ok_and(|it| Path::new(&it).exists()))
    }
}

/// The input of the command.
#[derive(Clone, Serialize)]
#[serde(tag = "op", rename_all = "snake_case")]
#[allow(missing_docs, reason = "docs/reference/runtimes.md describes each key")]
pub enum Request {
    List {
        guest: String,
        limit: u32,
        cursor: String,
    },
    Read {
        conversation: String,
        limit: u32,
        cursor: String,
    },
    Export {
        guest: String,
        cursor: String,
    },
    Count {
        periods: Vec<Period>,
    },
    TakeOver {
        conversation: String,
    },
    HandBack {
        conversation: String,
    },
    Answer {
        conversation: String,
        text: String,
        request_id: String,
    },
    Block {
        guest: String,
    },
    Unblock {
        guest: String,
    },
    Erase {
        guest: String,
        keeps_links: bool,
    },
    Link {
        guest: String,
        other: String,
    },
    Unlink {
        guest: String,
    },
    Say {
        conversation: String,
        text: String,
        request_id: String,
        template: Option<serde_json::Value>,
    },
    Resume {
        conversation: String,
        asker: String,
        text: String,
        request_id: String,
    },
    TellOwner {
        text: String,
        request_id: String,
    },
    File {
        file: String,
        offset: u32,
    },
    PutKnowledge {
        file: String,
        size: u64,
        offset: u64,
        data: String,
        request_id: String,
    },
    ListKnowledge,
    ExportKnowledge {
        cursor: String,
    },
    DeleteKnowledge {
        file: String,
    },
    SearchKnowledge {
        query: String,
        meaning: Option<Meaning>,
        /// The size of the context of the bot's model, if the node knows it.
        context_tokens: Option<u64>,
    },
    ListUnembedded {
        embedder: Embedder,
    },
    PutVectors {
        embedder: Embedder,
        vectors: Vec<Embedded>,
    },
}

/// The model behind some vectors. A vector is Base64, with one signed byte for each dimension.
#[derive(Clone, Serialize)]
pub struct Embedder {
    /// Name of the model, without its route.
    pub model: String,
    /// The vector of a fixed sentence, which exposes another model behind the same name.
    pub sample: String,
}

/// The vector of a query.
#[derive(Clone, Serialize)]
#[allow(missing_docs, reason = "`Embedder` describes both")]
pub struct Meaning {
    pub embedder: Embedder,
    pub vector: String,
}

/// A passage on its way to its vector.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Embedded {
    id: i64,
    /// The input for the model.
    pub text: String,
    /// Empty until the model has answered.
    pub vector: String,
}

/// The progress of the vectors of a bot's files.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Coverage {
    /// Number of all passages.
    pub passages: u32,
    /// Number of passages with a vector; 0 if the request has shown another embedder.
    pub embedded: u32,
    /// Name of the model of the stored vectors; empty without any.
    pub model: String,
}

impl Request {
    /// Returns whether the request changes nothing, and so needs no running agent.
    pub fn only_reads(&self) -> bool {
        matches!(
            self,
            Self::List { .. }
                | Self::Read { .. }
                | Self::Export { .. }
                | Self::Count { .. }
                | Self::File { .. }
                | Self::ListKnowledge
                | Self::ExportKnowledge { .. }
                | Self::SearchKnowledge { .. }
        )
    }

    /// Returns whether the request goes to `fleet-knowledge`, and not to the runtime's command.
    pub fn is_about_knowledge(&self) -> bool {
        matches!(
            self,
            Self::PutKnowledge { .. }
                | Self::ListKnowledge
                | Self::ExportKnowledge { .. }
                | Self::DeleteKnowledge { .. }
                | Self::SearchKnowledge { .. }
                | Self::ListUnembedded { .. }
                | Self::PutVectors { .. }
        )
    }
}

/// A period, in milliseconds since 1970.
#[derive(Clone, Copy, Serialize)]
pub struct Period {
    /// The first moment.
    pub from_ms: u64,
    /// The first moment after the period.
    pub to_ms: u64,
}

/// The kinds of failure that the command reports.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Failure {
    /// The conversation does not exist.
    NotFound,
    /// An answer needs a takeover.
    NotTakenOver,
    /// The cursor comes from no earlier reply.
    BadCursor,
    /// This version or this agent cannot do that.
    Unsupported,
    /// A repeated request may succeed.
    NotNow,
    /// A file for the knowledge has no readable text.
    Unreadable,
    /// The earlier parts of such a file are missing.
    UploadLost,
    /// Any other failure.
    #[serde(other)]
    Refused,
}

/// The output of the command. Each request fills only some of the keys.
#[derive(Default, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "docs/reference/runtimes.md describes each key")]
pub struct Reply {
    pub error: Option<Failure>,
    pub message: String,
    pub conversations: Vec<Conversation>,
    pub total: u32,
    pub blocked: Vec<String>,
    pub linked: Vec<String>,
    pub conversation: Conversation,
    pub messages: Vec<Message>,
    pub transcripts: Vec<Transcript>,
    pub next: String,
    pub periods: Vec<Counts>,
    pub accounts: BTreeMap<String, String>,
    pub answer: String,
    pub erased: u32,
    pub guests: Vec<String>,
    pub remains: Vec<String>,
    pub data: String,
    pub size: u64,
    pub files: Vec<KnowledgeFile>,
    pub passages: Vec<Passage>,
    pub other_passages: Vec<Passage>,
    pub note: String,
    pub coverage: Coverage,
    pub outdated_files: u32,
    pub unembedded: Vec<Embedded>,
}

impl Reply {
    /// Returns the arguments and the results of all calls of tools.
    pub fn tool_texts(&mut self) -> impl Iterator<Item = &mut String> {
        let exported = self.transcripts.iter_mut().flat_map(|it| &mut it.messages);
        let calls = self.messages.iter_mut().chain(exported).flat_map(|it| &mut it.tool_calls);
        calls.flat_map(|it| [&mut it.arguments, &mut it.result])
    }
}

/// The activity in one [`Period`].
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "`fleet.v1.Activity` describes each number")]
pub struct Counts {
    pub guests: u32,
    pub messages: u32,
    pub answers: u32,
    pub median_answer_ms: u64,
}

/// The command's form of [`v1::Conversation`].
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Conversation {
    id: String,
    guest: String,
    guest_name: String,
    channel: String,
    updated_ms: u64,
    message_count: u32,
    preview: String,
    preview_author: String,
    is_taken_over: bool,
    is_blocked: bool,
    waits_since_ms: u64,
    wait_reason: String,
    guest_address: String,
    linked: Vec<String>,
    is_group: bool,
    speakers: Vec<Speaker>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Speaker {
    guest: String,
    guest_name: String,
    is_blocked: bool,
}

/// The command's form of [`v1::ConversationMessage`].
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Message {
    author: String,
    at_ms: u64,
    text: String,
    tool_calls: Vec<ToolCall>,
    undelivered: String,
    kind: String,
    files: Vec<GuestFile>,
    guest: String,
    guest_name: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct GuestFile {
    id: String,
    media_type: String,
}

/// The command's form of [`v1::KnowledgeFile`].
#[derive(Deserialize)]
pub struct KnowledgeFile {
    file: String,
    size: u64,
    passages: u32,
    updated_ms: u64,
    warning: String,
    outdated: bool,
    language: String,
    #[serde(default)]
    first_passages: Vec<Passage>,
}

/// The command's form of [`v1::KnowledgePassage`].
#[derive(Deserialize)]
pub struct Passage {
    file: String,
    place: String,
    text: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ToolCall {
    name: String,
    arguments: String,
    result: String,
}

/// The command's form of [`v1::Transcript`].
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Transcript {
    conversation: Conversation,
    messages: Vec<Message>,
}

pub(crate) fn known_time(ms: u64) -> Option<Timestamp> {
    (1..=TIME_MAX_MS).contains(&ms).then_some(Timestamp(ms))
}

fn author_of(word: &str) -> Author {
    match word {
        "guest" => Author::Guest,
        "bot" => Author::Bot,
        "owner" => Author::Owner,
        _ => Author::Unspecified,
    }
}

impl From<Conversation> for v1::Conversation {
    fn from(it: Conversation) -> Self {
        let speaker = |it: Speaker| v1::Speaker {
            guest: one_line(&it.guest, LINE_CHARS_MAX),
            guest_name: one_line(&it.guest_name, LINE_CHARS_MAX),
            blocked: it.is_blocked,
        };
        Self {
            id: it.id,
            guest: it.guest,
            guest_name: one_line(&it.guest_name, LINE_CHARS_MAX),
            channel: it.channel,
            update_time: known_time(it.updated_ms).map(timestamp),
            message_count: it.message_count,
            preview: one_line(&it.preview, LINE_CHARS_MAX),
            preview_author: author_of(&it.preview_author).into(),
            taken_over: it.is_taken_over,
            blocked: it.is_blocked,
            wait_time: known_time(it.waits_since_ms).map(timestamp),
            wait_reason: one_line(&it.wait_reason, LINE_CHARS_MAX),
            guest_address: one_line(&it.guest_address, LINE_CHARS_MAX),
            linked_guests: it.linked,
            is_group: it.is_group,
            speakers: it.speakers.into_iter().map(speaker).collect(),
        }
    }
}

impl From<Message> for v1::ConversationMessage {
    fn from(it: Message) -> Self {
        let author: Author = author_of(&it.author);
        let undelivered = match it.undelivered.as_str() {
            "" => Undelivered::Unspecified,
            "waiting" => Undelivered::Waiting,
            _ => Undelivered::Failed,
        };
        let kind = Kind::from_str_name(&format!("KIND_{}", it.kind.to_uppercase()));
        let file = |GuestFile { id, media_type }| v1::ConversationFile { id, media_type };
        let call = |ToolCall { name, arguments, result }| v1::ConversationToolCall {
            tool: one_line(&name, LINE_CHARS_MAX),
            arguments,
            result,
        };
        Self {
            author: author.into(),
            create_time: known_time(it.at_ms).map(timestamp),
            text: it.text,
            tool_calls: it.tool_calls.into_iter().map(call).collect(),
            undelivered: undelivered.into(),
            kind: kind.unwrap_or_default().into(),
            files: it.files.into_iter().map(file).collect(),
            guest: one_line(&it.guest, LINE_CHARS_MAX),
            guest_name: one_line(&it.guest_name, LINE_CHARS_MAX),
        }
    }
}

impl From<Transcript> for v1::Transcript {
    fn from(it: Transcript) -> Self {
        let messages = it.messages.into_iter().map(Into::into).collect();
        Self { conversation: Some(it.conversation.into()), messages }
    }
}

impl From<KnowledgeFile> for v1::KnowledgeFile {
    fn from(it: KnowledgeFile) -> Self {
        Self {
            file: it.file,
            size_bytes: it.size,
            passage_count: it.passages,
            update_time: known_time(it.updated_ms).map(timestamp),
            warning: it.warning,
            outdated: it.outdated,
            language: it.language,
            first_passages: it.first_passages.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<Passage> for v1::KnowledgePassage {
    fn from(Passage { file, place, text }: Passage) -> Self {
        Self { file, place, text }
    }
}
