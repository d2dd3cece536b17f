//! Finds the reply, the session and the failure in the output of a program.

use std::mem;

use fleet_runner::{ReplyDetails, Turn, is_word_gap};
use serde_json::Value;

use crate::{
    board::Job,
    events::Events,
    process::Program,
    progress::Progress,
    spool::{Spool, check_length},
};

/// Longest JSON line that is read, in bytes. Longer lines hold the results of tools.
const LINE_BYTES_MAX: usize = 8 << 20;
/// Most output of one turn besides the reply and JSON lines, in bytes.
const OUTPUT_BYTES_MAX: usize = 64 << 20;
/// Longest quote of a program in a failure, in bytes.
pub const QUOTE_BYTES_MAX: usize = 2_000;

/// Turns bytes into text, although a read may end inside a character.
#[derive(Default)]
struct Decoder {
    rest: Vec<u8>,
}

impl Decoder {
    fn text(&mut self, bytes: &[u8]) -> String {
        let mut all = mem::take(&mut self.rest);
        all.extend_from_slice(bytes);
        let last = all.utf8_chunks().last().map_or(&[][..], |chunk| chunk.invalid());
        if str::from_utf8(last).is_err_and(|error| error.error_len().is_none()) {
            self.rest = all.split_off(all.len() - last.len());
        }
        String::from_utf8_lossy(&all).into_owned()
    }
}

/// The output of one run of a program.
pub struct Output<'a> {
    turn: &'a Turn,
    decoders: [Decoder; 2],
    /// Bytes that count against [`OUTPUT_BYTES_MAX`].
    bytes: usize,
    /// Beginning of the next line of the standard output.
    line: String,
    /// End of the standard error.
    errors: String,
    /// True if `errors` lacks the beginning.
    are_errors_cut: bool,
    spool: Spool,
    /// An error once the spool has refused bytes.
    stored: Result<(), String>,
    progress: Progress<'a>,
    /// True once the standard output no longer counts.
    is_closed: bool,
    pub events: Events,
    /// True if the program has failed without reading its message.
    pub is_unread: bool,
}

impl<'a> Output<'a> {
    pub fn new(program: &'a Program, job: &'a Job) -> Self {
        Self {
            turn: &program.turn,
            decoders: Default::default(),
            bytes: 0,
            line: String::new(),
            errors: String::new(),
            are_errors_cut: false,
            spool: Spool::new(program.folder(job)),
            stored: Ok(()),
            progress: Progress::new(job),
            is_closed: false,
            events: Events::default(),
            is_unread: false,
        }
    }

    /// Adds bytes to the reply, and shows them to the caller.
    pub fn add_to_reply(&mut self, bytes: &[u8]) {
        if self.stored.is_ok() {
            self.stored = self.spool.add(bytes);
        }
        if self.progress.takes_text() {
            self.progress.text(&self.decoders[0].text(bytes));
        }
    }

    /// Returns whether the log gets the JSON lines themselves.
    fn logs_json(&self) -> bool {
        self.turn.progress.is_empty() && self.turn.delta.is_none()
    }

    /// Takes bytes of the standard output.
    pub fn add(&mut self, bytes: &[u8]) {
        if self.is_closed {
            return;
        }
        if self.turn.reply.is_none() {
            return self.add_to_reply(bytes);
        }
        let text: String = self.decoders[0].text(bytes);
        self.bytes += text.len();
        if self.logs_json() {
            self.progress.log(&text);
        }
        for piece in text.split_inclusive('\n') {
            if self.line.len() < LINE_BYTES_MAX {
                self.line.push_str(piece);
            }
            if piece.ends_with('\n') {
                self.end_line();
            }
        }
    }

    /// Takes bytes of the standard error.
    pub fn add_errors(&mut self, bytes: &[u8]) {
        let text: String = self.decoders[1].text(bytes);
        self.bytes += bytes.len();
        self.progress.log(&text);
        self.errors.push_str(&text);
        let excess = self.errors.len().saturating_sub(QUOTE_BYTES_MAX);
        self.are_errors_cut |= excess > 0;
        let start = (excess..).find(|at| self.errors.is_char_boundary(*at));
        self.errors.drain(..start.unwrap_or(0));
    }

    /// Reads the line so far. A line that is no JSON is a remark of the program.
    fn end_line(&mut self) {
        let text: String = mem::take(&mut self.line);
        if let Ok(line) = serde_json::from_str::<Value>(&text) {
            // A program that streams prints some hundred bytes for each token.
            self.bytes -= text.len();
            self.events.take(self.turn, &line, &mut self.progress);
        } else if !self.logs_json() && !text.trim().is_empty() {
            self.progress.note("output", &text[..text.floor_char_boundary(QUOTE_BYTES_MAX)]);
        }
    }

    /// Ends the standard output, so that the last words of other processes stay out of the reply.
    pub fn close(&mut self) {
        self.end_line();
        self.events.complete_reply();
        self.is_closed = true;
    }

    /// Returns the text of the reply of a program that has succeeded.
    pub fn finish(&mut self, details: &mut ReplyDetails) -> Result<String, String> {
        self.spool.add(self.events.reply().unwrap_or_default().as_bytes())?;
        if let Some(names) = self.events.awaited() {
            let notice: String =
                format!("\n\n[This work ended with the turn, unfinished: {names}]");
            self.spool.add(notice.as_bytes())?;
        }
        self.spool.finish(details)
    }

    /// Refuses output beyond the limits.
    pub fn check_size(&self) -> Result<(), String> {
        self.stored.clone()?;
        check_length(self.events.reply_bytes())?;
        if self.bytes > OUTPUT_BYTES_MAX {
            let mib = OUTPUT_BYTES_MAX >> 20;
            return Err(format!("it printed more than {mib} MiB: let it write to a file"));
        }
        Ok(())
    }

    /// Returns the program's words about a failure, which may be empty.
    pub fn last_words(&self) -> &str {
        // The host would not recognize half a secret.
        let errors: &str =
            self.errors.trim_start_matches(|it: char| self.are_errors_cut && !is_word_gap(it));
        self.events.failure.as_deref().filter(|why| !why.is_empty()).unwrap_or(errors).trim()
    }

    /// Returns whether the program says that it no longer has the session.
    pub fn has_lost_session(&self) -> bool {
        let says = |text: &String| self.errors.contains(text) || self.last_words().contains(text);
        self.turn.lost.iter().any(says)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_character_may_span_two_reads() {
        let mut decoder = Decoder::default();
        let bytes = "a🦞".as_bytes();
        assert_eq!(decoder.text(&bytes[..3]), "a");
        assert_eq!(decoder.text(&bytes[3..]), "🦞");
        assert_eq!(decoder.text(b"b\xff"), "b\u{fffd}");
    }

    #[test]
    fn an_impossible_session_or_cost_is_ignored() {
        use serde_json::json;
        let part = json!({"when": {}, "value": "/id"});
        let usage =
            json!({"when": {}, "input_tokens": [], "output_tokens": [], "cost_usd": ["/*"]});
        let turn = serde_json::from_value(json!({"session": part, "usage": [usage]})).unwrap();
        let (job, mut events) = (Job::default(), Events::default());
        for id in ["a\0", &"a".repeat(5_000), "right"] {
            events.take(
                &turn,
                &json!({"id": id, "a": 1e308, "b": 1e308}),
                &mut Progress::new(&job),
            );
        }
        assert_eq!(events.session.as_deref(), Some("right"));
        assert_eq!(events.usage.unwrap().cost_usd, None);
    }
}
