//! Makes one text with attachments of the messages of a chat or of the items of Responses.

use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use fleet_proto::v1::Attachment;
use fleet_types::limits::{ATTACHMENTS_BYTES_MAX, ATTACHMENTS_MAX};
use serde_json::Value;

use super::{body::too_large, refusal::Refusal};

const ROLES: [&str; 6] = ["system", "developer", "user", "assistant", "tool", "function"];
/// Longest ending of a file's name that reaches the agent, in bytes.
const NAME_BYTES_MAX: usize = 80;
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Collects the attachments while it turns messages into texts, from the newest to the oldest.
struct Reader {
    /// Field of the request that has the messages.
    field: &'static str,
    attachments: Vec<Attachment>,
    /// True if the text has several messages, and so must say where each attachment belongs.
    is_transcript: bool,
    /// True while the reader is in messages that precede the last reply.
    is_in_history: bool,
}

/// Returns a name that is safe in any folder. A file without a name is named after its media type.
fn file_name(stated: &str, media_type: &str) -> String {
    let name: String = match media_type.split_once('/') {
        _ if !stated.is_empty() => stated.rsplit(['/', '\\']).next().unwrap_or_default().into(),
        Some(("image", ending)) => format!("image.{ending}"),
        Some(("text", "plain")) => "file.txt".into(),
        Some((_, ending)) => format!("file.{ending}"),
        None => String::new(),
    };
    let name: String = name.replace(|c: char| !c.is_alphanumeric() && !".-".contains(c), "_");
    let start: usize = name.ceil_char_boundary(name.len().saturating_sub(NAME_BYTES_MAX));
    match name[start..].trim_start_matches(['.', '-']) {
        "" => "file".into(),
        name => name.into(),
    }
}

fn describe_call(call: &Value) -> String {
    let text = |key: &str| -> &str { call[key].as_str().unwrap_or_default() };
    format!("[called {} with {}]", text("name"), text("arguments"))
}

impl Reader {
    fn refused(&self, why: &str) -> Refusal {
        Refusal::invalid_field(self.field, why)
    }

    /// Decodes a file, and returns the words that stand for the file in the text.
    fn attach(&mut self, name: &Value, source: &Value) -> Result<Option<String>, Refusal> {
        let source: &str = source.as_str().unwrap_or_default();
        let (media_type, encoded): (&str, &str) = source
            .strip_prefix("data:")
            .and_then(|rest| rest.split_once(";base64,"))
            .unwrap_or(("", source));
        if source.is_empty() || encoded.contains(':') {
            return Err(self.refused(
                "the cluster fetches no URL and knows no file id: send the image or the file as \
                 data:TYPE;base64,DATA",
            ));
        }
        let media_type: &str = media_type.split(';').next().unwrap_or_default();
        let mut name: String = file_name(name.as_str().unwrap_or_default(), media_type);
        let data: Vec<u8> = BASE64
            .decode(encoded)
            .or_else(|_| BASE64.decode(encoded.replace(['\r', '\n'], "")))
            .map_err(|error| self.refused(&format!("{name} is not in Base64: {error}")))?;
        let held: usize = self.attachments.iter().map(|it| it.data.len()).sum();
        if self.attachments.len() == ATTACHMENTS_MAX || held + data.len() > ATTACHMENTS_BYTES_MAX {
            if self.is_in_history {
                return Ok(Some(format!(
                    "[{name} is left out, because newer files need the room]"
                )));
            }
            return Err(too_large(format!(
                "{}: a message may have {ATTACHMENTS_MAX} files with {} MiB together: leave {name} \
                 out, or use /v1/tasks",
                self.field,
                ATTACHMENTS_BYTES_MAX >> 20
            )));
        }
        while self.attachments.iter().any(|it| it.name == name) {
            name = format!("{}-{name}", self.attachments.len() + 1);
        }
        let words: Option<String> = self.is_transcript.then(|| format!("[attached: {name}]"));
        self.attachments.push(Attachment { name, data });
        Ok(words)
    }

    fn part(&mut self, part: &Value) -> Result<Option<String>, Refusal> {
        let text: &Value = match part["type"].as_str() {
            Some("text" | "input_text" | "output_text") => &part["text"],
            Some("refusal") => &part["refusal"],
            Some("image_url" | "input_image") => {
                let image: &Value = &part["image_url"];
                return self.attach(&Value::Null, image.get("url").unwrap_or(image));
            }
            Some("file" | "input_file") => {
                let file: &Value = part.get("file").unwrap_or(part);
                return self.attach(&file["filename"], &file["file_data"]);
            }
            Some(kind) => {
                let why: String =
                    format!("an agent takes text, images and files: leave the {kind:.40} out");
                return Err(self.refused(&why));
            }
            None => part,
        };
        let text: Option<String> = text.as_str().map(str::to_owned);
        text.map(Some).ok_or_else(|| self.refused("a content has no text: write a string"))
    }

    fn content(&mut self, content: &Value) -> Result<Vec<String>, Refusal> {
        let parts: &[Value] = match content {
            Value::Null => &[],
            Value::Array(parts) => parts,
            single => std::slice::from_ref(single),
        };
        parts.iter().filter_map(|part| self.part(part).transpose()).collect()
    }

    /// Returns the role and the text of a message; none for a model's thoughts and built-in tools.
    fn message<'a>(&mut self, item: &'a Value) -> Result<Option<(&'a str, String)>, Refusal> {
        let (role, content): (&str, &Value) = match item["type"].as_str() {
            _ if item["role"].is_string() => {
                (item["role"].as_str().unwrap_or_default(), &item["content"])
            }
            Some("function_call") => return Ok(Some(("assistant", describe_call(item)))),
            Some(kind) if kind.ends_with("_call_output") => ("tool", &item["output"]),
            Some(kind) if kind == "reasoning" || kind.ends_with("_call") => return Ok(None),
            Some("message") | None => ("", &Value::Null),
            Some(kind) => {
                let why: String =
                    format!("an agent reads no {kind:.40}: send messages with their content");
                return Err(self.refused(&why));
            }
        };
        if !ROLES.contains(&role) {
            let why: String = format!("\"{role:.40}\" is no role: use {}", ROLES.join(", "));
            return Err(self.refused(&why));
        }
        self.is_in_history |= role == "assistant";
        let newer: usize = self.attachments.len();
        let mut lines: Vec<String> = self.content(content)?;
        self.attachments.rotate_left(newer);
        let calls = item["tool_calls"].as_array().into_iter().flatten();
        lines.extend(calls.map(|call| describe_call(&call["function"])));
        Ok(Some((role, lines.join("\n"))))
    }
}

/// Returns the messages that an agent which remembers the conversation has not seen.
pub(super) fn unseen(messages: &[Value]) -> &[Value] {
    let is_spoken = |it: &Value| -> bool { it["role"] == "user" || it["role"] == "assistant" };
    match messages.iter().rposition(is_spoken) {
        Some(last) if messages[last]["role"] == "user" => &messages[last..],
        Some(last) => &messages[(last + 1).min(messages.len() - 1)..],
        None => messages,
    }
}

/// Returns the text and the attachments for the agent. A single message of a user stays unchanged.
pub(super) fn join(
    field: &'static str,
    messages: &[&Value],
) -> Result<(String, Vec<Attachment>), Refusal> {
    let is_transcript: bool = !matches!(messages, [only] if only["role"] == "user");
    let mut reader: Reader =
        Reader { field, attachments: Vec::new(), is_transcript, is_in_history: false };
    let read = messages.iter().rev().filter_map(|it| reader.message(it).transpose());
    let mut newest_first: Vec<(&str, String)> = read.collect::<Result<_, _>>()?;
    let mut text: String = match newest_first.first_mut() {
        None => return Err(reader.refused("there is no message: write one")),
        Some(("user", text)) if text.trim().is_empty() && reader.attachments.is_empty() => {
            return Err(reader.refused("the last message is empty: write one"));
        }
        Some((_, text)) if !is_transcript => return Ok((std::mem::take(text), reader.attachments)),
        Some(("user", _)) => "Reply to the last message of this conversation.".into(),
        Some(_) => "Continue this conversation as the assistant.".into(),
    };
    for (role, said) in newest_first.iter().rev() {
        text.extend(["\n\n[", role, "]\n", said]);
    }
    Ok((text, reader.attachments))
}
