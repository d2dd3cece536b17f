//! Finds the reply, the session and the failure in the output of a program.

use std::mem;

use fleet_runner::{Part, Turn, contains};
use serde_json::Value;

use crate::board::Job;

/// Longest reply, in bytes.
const REPLY_BYTES_MAX: usize = 3 << 20;
/// Longest JSON line that is read, in bytes. Longer lines hold the results of tools.
const LINE_BYTES_MAX: usize = 8 << 20;
/// Most output of one turn, in bytes.
const OUTPUT_BYTES_MAX: usize = 64 << 20;
/// Longest quote of a program in a failure, in bytes.
const QUOTE_BYTES_MAX: usize = 2_000;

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
    job: &'a Job,
    decoders: [Decoder; 2],
    bytes: usize,
    /// Beginning of the next line of the standard output.
    line: String,
    /// End of the standard error.
    errors: String,
    /// The reply so far; none before its first piece.
    pub reply: Option<String>,
    /// The program's id for the session.
    pub session: Option<String>,
    /// The program's own reason for a failure.
    pub failure: Option<String>,
}

/// Returns the texts that a part finds in a line; none if the line is another one.
fn found(part: &Part, line: &Value) -> Option<String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    Some(part.find(line)?.into_iter().map(text).collect())
}

impl<'a> Output<'a> {
    pub fn new(turn: &'a Turn, job: &'a Job) -> Self {
        Self {
            turn,
            job,
            decoders: Default::default(),
            bytes: 0,
            line: String::new(),
            errors: String::new(),
            reply: turn.reply.is_none().then(String::new),
            session: None,
            failure: None,
        }
    }

    /// Takes bytes of the standard output.
    pub fn add(&mut self, bytes: &[u8]) {
        let text = self.decode(0, bytes);
        if self.turn.reply.is_none() {
            return self.reply.get_or_insert_default().push_str(&text);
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
        let text = self.decode(1, bytes);
        self.errors.push_str(&text);
        let excess = self.errors.len().saturating_sub(QUOTE_BYTES_MAX);
        let start = (excess..).find(|at| self.errors.is_char_boundary(*at));
        self.errors.drain(..start.unwrap_or(0));
    }

    fn decode(&mut self, stream: usize, bytes: &[u8]) -> String {
        self.bytes += bytes.len();
        let text = self.decoders[stream].text(bytes);
        self.job.print(&text);
        text
    }

    /// Reads the line so far. A line that is no JSON is a remark of the program.
    pub fn end_line(&mut self) {
        let Ok(line) = serde_json::from_str::<Value>(&mem::take(&mut self.line)) else { return };
        let turn = self.turn;
        if turn.reply_begins.as_ref().is_some_and(|begins| contains(&line, begins)) {
            self.reply = Some(String::new());
        }
        // A pointer that finds nothing must not pass for an empty reply.
        let finds = |part: &&Part| -> bool { part.find(&line).is_some_and(|it| !it.is_empty()) };
        if let Some(piece) = turn.reply.as_ref().filter(finds).and_then(|part| found(part, &line)) {
            self.reply.get_or_insert_default().push_str(&piece);
        }
        let session = turn.session.as_ref().and_then(|part| found(part, &line));
        self.session = self.session.take().or(session.filter(|id| !id.is_empty()));
        let reasons = turn.failed.iter().filter_map(|part| found(part, &line));
        if let Some(why) = reasons.reduce(|first, next| if first.is_empty() { next } else { first })
        {
            self.failure = Some(why.chars().take(QUOTE_BYTES_MAX).collect());
        }
    }

    /// Refuses output beyond the limits.
    pub fn check_size(&self) -> Result<(), String> {
        if self.reply.as_ref().is_some_and(|reply| reply.len() > REPLY_BYTES_MAX) {
            let mib = REPLY_BYTES_MAX >> 20;
            return Err(format!("its reply is longer than {mib} MiB: let it write to a file"));
        }
        if self.bytes > OUTPUT_BYTES_MAX {
            let mib = OUTPUT_BYTES_MAX >> 20;
            return Err(format!("it printed more than {mib} MiB: let it write to a file"));
        }
        Ok(())
    }

    /// Returns the program's words about a failure, which may be empty.
    pub fn last_words(&self) -> &str {
        self.failure.as_deref().filter(|why| !why.is_empty()).unwrap_or(&self.errors).trim()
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
}
