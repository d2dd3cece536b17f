//! Keeps the escape codes of agents and users out of the operator's terminal.
//!
//! Such codes can hide lines, change the title or fill the clipboard. The filter writes a control
//! character as `\u001b`, which leaves JSON valid and its texts unchanged. `main.rs` sends every
//! `println!` and `eprintln!` through the filter. Only `agent exec`, archives and `agent logs
//! --raw` pass bytes unchanged.

/// Returns a text with visible control characters. Tabs and line breaks stay.
pub fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        let ends_line = letter == '\n' || letter == '\r' && letters.peek() == Some(&'\n');
        if letter.is_control() && letter != '\t' && !ends_line {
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
    /// Last byte of the previous part, if its meaning depends on the next byte.
    held: Option<u8>,
}

impl LogFilter {
    /// Returns the next part with visible control characters.
    pub fn pass(&mut self, part: &[u8]) -> Vec<u8> {
        let mut bytes: Vec<u8> = self.held.take().into_iter().chain(part.iter().copied()).collect();
        // In UTF-8, the control characters from 128 on begin with 0xC2.
        self.held = bytes.pop_if(|last| matches!(*last, b'\r' | 0xC2));
        let mut shown = Vec::with_capacity(bytes.len());
        for chunk in bytes.utf8_chunks() {
            shown.extend(visible(chunk.valid()).bytes());
            shown.extend(chunk.invalid());
        }
        shown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_become_text_wherever_a_log_is_cut() {
        let text = "é\t\x1b[31m\u{9b}2J\ra\x07\r\n🦞\n";
        let expected = "é\t\\u001b[31m\\u009b2J\\u000da\\u0007\r\n🦞\n";
        assert_eq!(visible(text), expected);
        for cut in 0..text.len() {
            let (first, second) = text.as_bytes().split_at(cut);
            let mut filter = LogFilter::default();
            assert_eq!([filter.pass(first), filter.pass(second)].concat(), expected.as_bytes());
        }
    }

    #[test]
    fn json_keeps_its_meaning() {
        let value = serde_json::json!(["\x1b\u{9b}\x7f"]);
        let shown = visible(&value.to_string());
        assert!(
            shown.is_ascii() && serde_json::from_str::<serde_json::Value>(&shown).unwrap() == value
        );
    }
}
