//! Collects the whole lines of a log that arrives in parts.
//!
//! The masks know each line of a secret, so no secret escapes between two whole lines.

/// Longest unfinished line that waits for its end, in bytes. A longer line is left out.
const OPEN_BYTES_MAX: usize = 4 << 20;

/// The unfinished line of a log, which waits because it may end inside a secret.
#[derive(Default)]
pub struct Lines {
    open: Vec<u8>,
    /// True if the line lacks its beginning, so that it may begin inside a secret.
    is_cut: bool,
}

impl Lines {
    /// Returns the state for a text that may begin inside a line. That line is left out.
    pub fn after_cut() -> Self {
        Self { open: Vec::new(), is_cut: true }
    }

    /// Adds a part, and returns the lines that end in it.
    pub fn push(&mut self, mut part: &[u8]) -> String {
        if self.is_cut {
            let Some(end) = part.iter().position(|byte| *byte == b'\n') else {
                return String::new();
            };
            (part, self.is_cut) = (&part[end + 1..], false);
        }
        let end: usize = part.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let mut whole: Vec<u8> = if end > 0 { std::mem::take(&mut self.open) } else { Vec::new() };
        whole.extend(&part[..end]);
        self.open.extend(&part[end..]);
        if self.open.len() > OPEN_BYTES_MAX {
            *self = Self::after_cut();
        }
        String::from_utf8_lossy(&whole).into_owned()
    }

    /// Returns the unfinished line of a text that is complete.
    pub fn end(&mut self) -> String {
        String::from_utf8_lossy(&std::mem::take(self).open).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::host::Assignment;

    use super::{super::Masks, *};

    #[test]
    fn no_division_of_a_log_shows_a_part_of_a_secret() {
        let token: String = "pä5s w0rd\nsecönd".into();
        let log: String = format!("one {token} two\nthree\n");
        let masks: Masks = Masks::for_answers(&Assignment { token, ..Assignment::default() });
        for at in 0..=log.len() {
            let (first, second) = log.as_bytes().split_at(at);
            let mut lines = Lines::default();
            let shown = [first, second].map(|part| masks.apply(&lines.push(part)));
            assert_eq!(shown.concat().replace("***\n***", "***"), "one *** two\nthree\n", "{at}");
            let rest: String = masks.apply(&Lines::after_cut().push(second));
            assert!(["*** two\nthree\n", "three\n", ""].contains(&rest.as_str()), "{at}: {rest}");
        }
    }

    #[test]
    fn an_endless_line_is_left_out() {
        let mut lines = Lines::default();
        assert_eq!(lines.push(&vec![b'x'; OPEN_BYTES_MAX + 1]), "");
        assert_eq!(lines.push(b"x\nnext\nlast"), "next\n");
        assert_eq!(lines.end(), "last");
    }
}
