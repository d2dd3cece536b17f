//! Shows a running turn: the text of the reply to a chat, and readable lines in a task's log.

use fleet_runner::{ProgressLine, Turn, contains, values_at};
use serde_json::Value;

use crate::board::Job;

/// Longest line about a step, in characters.
const LINE_CHARS_MAX: usize = 200;
/// Most text of a reply in a log, in bytes. The rest of the log's room stays for other lines.
const LOGGED_BYTES_MAX: usize = 3 << 20;

/// Writes the news for the caller of a turn.
pub struct Progress<'a> {
    job: &'a Job,
    text_bytes: usize,
    is_within_line: bool,
    /// True if the next text does not continue the previous text.
    is_interrupted: bool,
    /// True once the log leaves out the text of the reply.
    is_muted: bool,
}

/// Writes a value without the punctuation of JSON.
fn plain(value: &Value) -> String {
    let items: Vec<String> = match value {
        Value::Null => Vec::new(),
        Value::String(text) => return text.chars().take(2 * LINE_CHARS_MAX).collect(),
        Value::Array(items) => items.iter().map(plain).collect(),
        Value::Object(entries) => {
            let mut entries: Vec<String> =
                entries.iter().map(|(key, value)| format!("{key}={}", plain(value))).collect();
            // The content of a file must not push the file's name off the line.
            entries.sort_by_key(|entry| entry.len() > LINE_CHARS_MAX / 2);
            entries
        }
        other => return other.to_string(),
    };
    items.join(", ")
}

/// Returns the words of a rule for a line of the program; none if the rule does not apply.
fn describe(rule: &ProgressLine, line: &Value) -> Option<String> {
    let paths: &[String] = contains(line, &rule.when).then_some(&rule.values)?;
    let values: Vec<String> = paths.iter().flat_map(|it| values_at(line, it)).map(plain).collect();
    (paths.is_empty() || !values.is_empty()).then(|| values.join(" "))
}

impl<'a> Progress<'a> {
    pub fn new(job: &'a Job) -> Self {
        Self { job, text_bytes: 0, is_within_line: false, is_interrupted: false, is_muted: false }
    }

    /// Adds output to the log as it is.
    pub fn log(&mut self, text: &str) {
        if self.job.message.log && !text.is_empty() {
            self.is_within_line = !text.ends_with('\n');
            self.job.print(text);
        }
    }

    /// Ends the last line of the log.
    pub fn end_line(&mut self) {
        self.log(if self.is_within_line { "\n" } else { "" });
    }

    /// Adds one short line to the log.
    pub fn note(&mut self, label: &str, words: &str) {
        let words: Vec<&str> = words.split_whitespace().collect();
        let mut line: String = format!("[{label}] {}", words.join(" "));
        if let Some((end, _)) = line.char_indices().nth(LINE_CHARS_MAX) {
            line.replace_range(end.., "…");
        }
        self.end_line();
        self.log(&format!("{}\n", line.trim_end()));
        self.interrupt();
    }

    /// Notes the step that a line of the program describes.
    pub fn step(&mut self, turn: &Turn, line: &Value) {
        let mut rules = turn.progress.iter();
        if let Some((rule, words)) = rules.find_map(|it| Some((it, describe(it, line)?))) {
            self.note(&rule.label, &words);
        }
    }

    /// Lets the next text begin a new paragraph.
    pub fn interrupt(&mut self) {
        self.is_interrupted = self.text_bytes > 0;
    }

    /// Returns whether anybody gets further text of the reply.
    pub fn takes_text(&self) -> bool {
        !self.is_muted && (self.job.message.log || self.job.message.stream)
    }

    /// Shows a piece of the reply, or of the model's text before the reply.
    pub fn text(&mut self, text: &str) {
        if text.is_empty() || !self.takes_text() {
            return;
        }
        let is_new: bool = std::mem::take(&mut self.is_interrupted);
        self.text_bytes += text.len();
        if !self.job.message.log {
            return self.job.print(&[if is_new { "\n\n" } else { "" }, text].concat());
        }
        self.is_muted = self.text_bytes > LOGGED_BYTES_MAX || text.contains('\0');
        if self.is_muted {
            return self.note("output", "is long or binary, so the log leaves out the rest");
        }
        if is_new {
            self.end_line();
        }
        self.log(text);
    }
}
