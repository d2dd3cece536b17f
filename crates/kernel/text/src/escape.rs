//! Keeps the escape codes of agents and users out of the operator's terminal.
//!
//! Such codes can hide lines, reverse text, change the title or fill the clipboard. The filter
//! writes a control character as `\u001b`, which leaves JSON valid and its texts unchanged.
//! The command line sends all that it prints through the filter. Only `agent exec`,
//! archives, `agent logs --raw` and results of tasks that go into a file or a pipe pass bytes
//! unchanged.

use fleet_types::letters::steers_terminal;

/// Returns a text with visible control characters. Tabs and line breaks stay.
pub fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        let ends_line = letter == '\n' || letter == '\r' && letters.peek() == Some(&'\n');
        if steers_terminal(letter) && letter != '\t' && !ends_line {
            shown.push_str(&format!("\\u{:04x}", u32::from(letter)));
        } else {
            shown.push(letter);
        }
    }
    shown
}

/// The filter for a log, which arrives in parts and need not be UTF-8.
#[derive(Default)]
pub struct LogFilter {
    /// Last bytes of the previous part, if their meaning depends on the next bytes.
    held: Vec<u8>,
}

impl LogFilter {
    /// Returns the next part with visible control characters.
    pub fn pass(&mut self, part: &[u8]) -> Vec<u8> {
        let mut bytes = [&self.held, part].concat();
        // In UTF-8, the filtered characters from 128 on begin with these bytes.
        let unfinished = match bytes[..] {
            [.., b'\r' | 0xC2 | 0xD8 | 0xE2] => 1,
            [.., 0xE2, 0x80 | 0x81] => 2,
            _ => 0,
        };
        self.held = bytes.split_off(bytes.len() - unfinished);
        let mut shown = Vec::with_capacity(bytes.len());
        for chunk in bytes.utf8_chunks() {
            shown.extend(visible(chunk.valid()).bytes());
            shown.extend(chunk.invalid());
        }
        shown
    }
}

/// The filter for a text that arrives in parts and ends with a line break.
#[derive(Default)]
pub struct TextFilter {
    /// Last bytes of the previous part, if their meaning depends on the next bytes.
    held: Vec<u8>,
}

impl TextFilter {
    /// Returns the next part with visible control characters, and U+FFFD for invalid bytes.
    pub fn pass(&mut self, part: &[u8]) -> String {
        let mut bytes: Vec<u8> = [&self.held, part].concat();
        let invalid: usize = bytes.utf8_chunks().last().map_or(0, |it| it.invalid().len());
        self.held = bytes.split_off(bytes.len() - invalid - usize::from(bytes.ends_with(b"\r")));
        visible(&String::from_utf8_lossy(&bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_become_text_wherever_a_log_is_cut() {
        let text = "é\t\x1b[31m\u{9b}2J\ra\x07\r\n🦞\u{202e}…\u{2066}\u{61c}\n";
        let expected = "é\t\\u001b[31m\\u009b2J\\u000da\\u0007\r\n🦞\\u202e…\\u2066\\u061c\n";
        assert_eq!(visible(text), expected);
        for cut in 0..text.len() {
            let (first, second) = text.as_bytes().split_at(cut);
            let mut filter = LogFilter::default();
            assert_eq!([filter.pass(first), filter.pass(second)].concat(), expected.as_bytes());
            let mut filter = TextFilter::default();
            assert_eq!(filter.pass(first) + &filter.pass(second), expected);
        }
    }

    #[test]
    fn json_keeps_its_meaning() {
        let value = serde_json::json!(["\x1b\u{9b}\x7f\u{202e}"]);
        let shown = visible(&value.to_string());
        assert!(
            shown.is_ascii() && serde_json::from_str::<serde_json::Value>(&shown).unwrap() == value
        );
    }
}
