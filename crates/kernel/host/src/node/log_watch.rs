//! Searches the logs of agents for texts that a runtime definition names.

use std::{fs, os::unix::fs::MetadataExt, time::Duration};

use fleet_definition::masking::quote;
use fleet_process::{LogFile, READ_BYTES_MAX, read_from};
use fleet_proto::host::Assignment;
use serde_json::Value;
use tokio::time::Instant;

/// Polls without new text after which a log is polled half as often.
const QUIET_POLLS: u32 = 10;

/// Common schedule for polling logs: every second, or every two seconds for a quiet log.
///
/// All logs are polled at the same moments, so that 1,000 quiet agents wake the host once instead
/// of 1,000 times.
pub(crate) struct PollSchedule {
    origin: Instant,
}

impl PollSchedule {
    /// Starts the schedule now.
    pub(crate) fn new() -> Self {
        Self { origin: Instant::now() }
    }

    /// Returns when to poll a log next.
    pub(crate) fn next(&self, watch: &LogWatch) -> Instant {
        let seconds = if watch.quiet_polls < QUIET_POLLS { 1 } else { 2 };
        let passed = self.origin.elapsed().as_secs() / seconds;
        self.origin + Duration::from_secs((passed + 1) * seconds)
    }
}

/// Progress of the search in one log.
pub(crate) struct LogWatch {
    position: u64,
    /// End of the text that was read. The last line may be incomplete, so that this can be after
    /// `position`.
    read: u64,
    length: u64,
    /// Blocks that the file occupies on disk, which can change while its length does not.
    blocks: u64,
    /// Polls in a row without new text.
    quiet_polls: u32,
}

impl LogWatch {
    /// Starts to search after `position`, or at the end of the log if there is none. Skips text
    /// that is too long to be read in one go.
    pub(crate) fn since(position: Option<u64>, log: &LogFile) -> Self {
        let length = fs::metadata(log.path()).map_or(0, |about| about.len());
        // If the log is shorter than that, it was rotated since.
        let position = position.map_or(length, |it| if it > length { 0 } else { it });
        let position = position.max(length.saturating_sub(READ_BYTES_MAX));
        Self { position, read: position, length, blocks: 0, quiet_polls: 0 }
    }

    /// Returns whether the log changed since the last call or has unread text.
    pub(crate) fn grown(&mut self, log: &LogFile) -> bool {
        let about = fs::metadata(log.path());
        let (length, blocks) = about.map_or((0, 0), |about| (about.len(), about.blocks()));
        let grown = (self.length, self.blocks) != (length, blocks) || self.read < length;
        (self.length, self.blocks) = (length, blocks);
        self.quiet_polls = if grown { 0 } else { self.quiet_polls.saturating_add(1) };
        grown
    }

    /// Moves the positions after `length` bytes were removed from the start of the log.
    pub(crate) fn cut(&mut self, length: u64) {
        for position in [&mut self.position, &mut self.read] {
            *position = position.saturating_sub(length);
        }
    }

    /// Passes over all text until the end of the log.
    pub(crate) fn skip(&mut self) {
        (self.position, self.read) = (self.length, self.length);
    }

    /// Returns the new lines. If a lot of text is new, returns only a part of it.
    pub(crate) fn new_lines(&mut self, log: &LogFile) -> Option<String> {
        let (bytes, next) = read_from(log.path(), self.position).ok()?;
        self.read = next;
        // An incomplete line is returned once it is complete, unless it is longer than one read.
        let end = bytes.iter().rev().position(|byte| *byte == b'\n');
        let cut = bytes.len() as u64 == READ_BYTES_MAX;
        let rest = end.unwrap_or(if cut { 0 } else { bytes.len() });
        self.position = next - rest as u64;
        Some(String::from_utf8_lossy(&bytes[..bytes.len() - rest]).into_owned())
    }
}

/// Returns the first line that contains one of `texts`.
pub(crate) fn line_with<'a>(lines: &'a str, texts: &[String]) -> Option<&'a str> {
    lines.lines().find(|line| texts.iter().any(|text| line.contains(text)))
}

/// Returns the first line that contains all texts of one of `entries`.
pub(crate) fn line_with_all<'a>(lines: &'a str, entries: &[Vec<String>]) -> Option<&'a str> {
    let fits = |line: &str, texts: &[String]| {
        !texts.is_empty() && texts.iter().all(|text| line.contains(text))
    };
    lines.lines().find(|line| entries.iter().any(|texts| fits(line, texts)))
}

/// Returns what the last line of a log says to people.
pub(crate) fn last_words(log: &LogFile, assignment: &Assignment) -> String {
    let last = log.tail(1).map(|(bytes, _)| bytes).unwrap_or_default();
    words_in(&String::from_utf8_lossy(&last), assignment)
}

/// Returns what a line of a log says to people. Lines of some agents are JSON with a `message`.
pub(crate) fn words_in(line: &str, assignment: &Assignment) -> String {
    let json: Option<Value> = serde_json::from_str(line).ok();
    let message = json.as_ref().and_then(|json| json.get("message")?.as_str());
    quote(message.unwrap_or(line).trim(), assignment)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    /// Returns the first new line that contains one of `texts`.
    fn search(watch: &mut LogWatch, log: &LogFile, texts: &[String]) -> Option<String> {
        line_with(&watch.new_lines(log)?, texts).map(String::from)
    }

    #[test]
    fn the_message_of_a_json_line_is_quoted() {
        let line = r#"{"time": "now", "level": "warn", "message": "config reload skipped: a.b"}"#;
        assert_eq!(words_in(line, &Assignment::default()), "config reload skipped: a.b");
        assert_eq!(words_in("{plain text} \n", &Assignment::default()), "{plain text}");
    }

    #[test]
    fn skipped_text_is_not_searched_later() {
        let dir = tempfile::tempdir().unwrap();
        let log = LogFile::new(dir.path().join("a.log"), 1_000);
        let (mut writer, mut watch) = (log.open().unwrap(), LogWatch::since(None, &log));
        writer.write_all(b"old\n").unwrap();
        assert!(watch.grown(&log));
        watch.skip();
        writer.write_all(b"new\n").unwrap();
        assert_eq!(watch.new_lines(&log).as_deref(), Some("new\n"));
    }

    #[test]
    fn a_new_matching_line_is_found_once_and_complete() {
        let dir = tempfile::tempdir().unwrap();
        let log = LogFile::new(dir.path().join("a.log"), 1_000);
        let mut writer = log.open().unwrap();
        let texts = ["conflict".to_owned()];
        writer.write_all(b"an old conflict\n").unwrap();
        let mut watch = LogWatch::since(None, &log);
        assert_eq!(search(&mut watch, &log, &texts), None);
        writer.write_all(b"fine\na con").unwrap();
        assert_eq!(search(&mut watch, &log, &texts), None);
        writer.write_all(b"flict with n2\nfine\n").unwrap();
        assert_eq!(search(&mut watch, &log, &texts).as_deref(), Some("a conflict with n2"));
        assert_eq!(search(&mut watch, &log, &texts), None);
        assert!(watch.grown(&log) && !watch.grown(&log));
        let mut returned = LogWatch::since(Some(16), &log);
        assert_eq!(search(&mut returned, &log, &texts).as_deref(), Some("a conflict with n2"));
        let mut cut = LogWatch::since(Some(1 << 30), &log);
        assert_eq!(search(&mut cut, &log, &texts).as_deref(), Some("an old conflict"));
    }

    #[test]
    fn the_end_of_a_flood_and_the_start_after_a_rotation_are_searched() {
        let dir = tempfile::tempdir().unwrap();
        let log = LogFile::new(dir.path().join("a.log"), 1 << 20);
        let (mut writer, texts) = (log.open().unwrap(), ["conflict".to_owned()]);
        let mut watch = LogWatch::since(None, &log);
        let flood = "fine\n".repeat(300_000);
        writer.write_all(format!("{flood}a conflict\n").as_bytes()).unwrap();
        assert!(watch.grown(&log));
        assert_eq!(search(&mut watch, &log, &texts), None, "of a part of it");
        assert!(watch.grown(&log), "there is more to look at");
        assert_eq!(search(&mut watch, &log, &texts).as_deref(), Some("a conflict"));
        assert!(!watch.grown(&log));
        watch.cut(log.cap(true).unwrap().unwrap());
        writer.write_all(format!("another conflict\n{flood}").as_bytes()).unwrap();
        assert_eq!(search(&mut watch, &log, &texts).as_deref(), Some("another conflict"));
    }
}
