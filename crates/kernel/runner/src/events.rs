//! Follows the JSON lines of a program, as the table `turn` of its runtime describes them.

use std::mem;

use fleet_runner::{Background, Cut, Part, REPLY_CUT, Turn, Usage, contains, has, whole_words};
use serde_json::Value;

use crate::{output::QUOTE_BYTES_MAX, progress::Progress};

/// Longest id of a session, in bytes. An id may be a path.
const SESSION_ID_BYTES_MAX: usize = 4_096;

/// The findings in the lines so far.
#[derive(Default)]
pub struct Events {
    /// Complete replies, of which work in the background can cause several.
    replies: Option<String>,
    /// The next reply so far; none before its first piece.
    pieces: Option<String>,
    /// The model's text since its last tool.
    text: String,
    /// Length of `text` when the model last reached its limit of tokens.
    cut_at: Option<usize>,
    /// Names of the work in the background.
    background: String,
    /// True while the program has replied, and has not begun another reply.
    has_replied: bool,
    /// The program's id for the session.
    pub session: Option<String>,
    /// The program's own reason for a failure.
    pub failure: Option<String>,
    pub usage: Option<Usage>,
}

fn texts(part: &Part, line: &Value) -> Option<Vec<String>> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    Some(part.find(line)?.into_iter().map(text).collect())
}

/// Returns the text that a part finds. A path that finds nothing does not pass for an empty text.
fn found(part: Option<&Part>, line: &Value) -> Option<String> {
    texts(part?, line).filter(|it| !it.is_empty()).map(|it| it.concat())
}

/// Returns whether an id can be an argument. Another id would fail all later turns of its session.
fn is_session_id(id: &str) -> bool {
    (1..=SESSION_ID_BYTES_MAX).contains(&id.len()) && !id.contains('\0')
}

impl Events {
    /// Takes the next line.
    pub fn take(&mut self, turn: &Turn, line: &Value, progress: &mut Progress) {
        if turn.reply_begins.as_ref().is_some_and(|begins| contains(line, begins)) {
            self.pieces = Some(String::new());
            progress.interrupt();
        }
        if let Some(piece) = found(turn.reply.as_ref(), line) {
            self.pieces.get_or_insert_default().push_str(&piece);
        }
        progress.text(&found(turn.delta.as_ref(), line).unwrap_or_default());
        progress.step(turn, line);
        if self.session.is_none() {
            self.session = found(turn.session.as_ref(), line).filter(|id| is_session_id(id));
        }
        let reasons = turn.failed.iter().filter_map(|part| Some(texts(part, line)?.concat()));
        if let Some(why) = reasons.reduce(|first, next| if first.is_empty() { next } else { first })
        {
            self.failure = Some(whole_words(&why, QUOTE_BYTES_MAX).into());
        }
        turn.usage.iter().for_each(|source| source.count(line, &mut self.usage));
        if let Some(cut) = &turn.cut {
            self.follow_cuts(cut, line);
        }
        if let Some(background) = &turn.background {
            self.follow_background(background, line, progress);
        }
    }

    fn follow_cuts(&mut self, cut: &Cut, line: &Value) {
        if cut.unless.iter().any(|values| has(line, values)) {
            return;
        }
        if contains(line, &cut.text_begins) {
            (self.text, self.cut_at) = (String::new(), None);
        }
        self.text.extend(found(Some(&cut.text), line));
        if cut.when.iter().any(|values| contains(line, values)) {
            self.cut_at = Some(self.text.len());
        }
    }

    fn follow_background(&mut self, keys: &Background, line: &Value, progress: &mut Progress) {
        if let Some(names) = texts(&keys.names, line) {
            self.background = names.join(", ").chars().take(QUOTE_BYTES_MAX).collect();
        }
        self.has_replied &= !contains(line, &keys.resumed);
        if contains(line, &keys.replied) {
            self.complete_reply();
            self.has_replied = true;
            if let Some(names) = self.awaited() {
                progress.note("waiting", &format!("for work in the background: {names}"));
            }
        }
    }

    /// Adds the pieces to the complete replies.
    pub fn complete_reply(&mut self) {
        let text: String = mem::take(&mut self.text);
        let reply: String = match (self.cut_at.take(), self.pieces.take()) {
            (Some(length), _) if length == text.len() => {
                self.failure.get_or_insert_with(|| REPLY_CUT.into());
                return;
            }
            (_, None) => return,
            // The program's own reply lacks the text before the cut.
            (Some(_), Some(_)) => text,
            (None, Some(pieces)) => pieces,
        };
        let replies: &mut String = self.replies.get_or_insert_default();
        let gap: &str = if replies.is_empty() || reply.is_empty() { "" } else { "\n\n" };
        replies.extend([gap, &reply]);
    }

    /// Returns the complete replies as one text.
    pub fn reply(&self) -> Option<&str> {
        self.replies.as_deref()
    }

    /// Returns the length that the reply may have so far, in bytes.
    pub fn reply_bytes(&self) -> usize {
        let next: usize = self.pieces.as_ref().map_or(0, String::len).max(self.text.len());
        self.reply().map_or(0, str::len) + next
    }

    /// Returns the work in the background for which the program waits after its reply.
    pub fn awaited(&self) -> Option<&str> {
        (self.has_replied && !self.background.is_empty()).then_some(&self.background)
    }
}
