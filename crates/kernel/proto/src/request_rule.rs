//! The rules that say which requests pass a plain route, such as `GET /repos/*/issues`.
//!
//! Servers disagree about dots, doubled slashes and escapes in a path. A node therefore refuses
//! every path that two servers could read differently, and sends all others on unchanged.

use percent_encoding::percent_decode_str;

/// The methods that a rule can name. TRACE is missing, because its answer would repeat the key.
const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/// Methods and a path below the route's address.
pub struct RequestRule<'a> {
    methods: Vec<&'a str>,
    path: &'a str,
}

/// Returns whether every server takes `path` for the same place.
pub fn is_unambiguous(path: &str) -> bool {
    let Ok(decoded) = percent_decode_str(path).decode_utf8() else { return false };
    let is_odd = |letter: char| letter.is_control() || "\\;%?#".contains(letter);
    let is_name = |segment: &str| segment.chars().any(|letter| letter != '.' && letter != ' ');
    path.starts_with('/')
        && !decoded.contains(is_odd)
        && decoded[1..].split_terminator('/').all(is_name)
}

impl<'a> RequestRule<'a> {
    /// Reads methods and a path, with spaces between them; none if the text is no rule.
    pub fn parse(text: &'a str) -> Option<Self> {
        let mut methods: Vec<&str> = text.split_whitespace().collect();
        let path = methods.pop()?;
        let is_method = |word: &&str| METHODS.iter().any(|it| it.eq_ignore_ascii_case(word));
        let is_valid = !methods.is_empty()
            && methods.iter().all(is_method)
            && path.is_ascii()
            && is_unambiguous(path)
            && path.split('/').all(|segment| segment == "*" || !segment.contains('*'));
        is_valid.then_some(Self { methods, path })
    }

    /// Returns whether a request passes. `*` matches one segment, and at the end all that follow.
    pub fn allows(&self, method: &str, path: &str) -> bool {
        let has_method = self.methods.iter().any(|it| it.to_ascii_uppercase() == method);
        if !has_method || !is_unambiguous(path) {
            return false;
        }
        let mut segments = path.split('/');
        let mut patterns = self.path.split('/').peekable();
        while let Some(pattern) = patterns.next() {
            let Some(segment) = segments.next() else { return false };
            let matches = match pattern {
                "*" if patterns.peek().is_none() => return true,
                // Some servers take an escaped slash for the beginning of another segment.
                "*" => !segment.to_ascii_lowercase().contains("%2f"),
                _ => segment == pattern,
            };
            if !matches {
                return false;
            }
        }
        segments.next().is_none()
    }
}
