//! Compares versions of runtimes.

use alloc::{
    boxed::Box,
    string::{String, ToString},
};
use core::{cmp::Ordering, fmt, str::FromStr};

/// Maximum number of parts in a version.
const PARTS_MAX: usize = 6;

/// A minimum version: numbers with dots, e.g. `2026.9.6`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(String);

/// Maximum length of an exact version, in bytes.
const EXACT_BYTES_MAX: usize = 64;

/// Error for a text that is not a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidVersion;

impl fmt::Display for InvalidVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "not a version: use up to {PARTS_MAX} numbers with dots, like 2026.9.6")
    }
}

impl core::error::Error for InvalidVersion {}

impl FromStr for Version {
    type Err = InvalidVersion;

    fn from_str(text: &str) -> Result<Self, InvalidVersion> {
        let known = text.split('.').count() <= PARTS_MAX && numbers(text).all(|n| n.is_some());
        known.then(|| Self(text.to_string())).ok_or(InvalidVersion)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Returns the parts of a version, with `None` for each part that is not a number.
fn numbers(text: &str) -> impl Iterator<Item = Option<u32>> + '_ {
    text.split('.').map(|part| part.parse().ok())
}

impl ExactVersion {
    /// Returns the version as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Version {
    /// Returns whether the version `found` is this version or a newer one.
    ///
    /// Only the leading numbers of `found` count, so `2026.9.6-beta.1` equals `2026.9.6`. A text
    /// that does not begin with a number is older than every version.
    pub fn is_reached_by(&self, found: &str) -> bool {
        let digits = found.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(found.len());
        let mut found = numbers(&found[..digits]).map_while(|n| n).peekable();
        if found.peek().is_none() {
            return false;
        }
        for wanted in numbers(&self.0).flatten() {
            match found.next().unwrap_or(0).cmp(&wanted) {
                Ordering::Less => return false,
                Ordering::Greater => return true,
                Ordering::Equal => {}
            }
        }
        true
    }
}

/// The version of an installed runtime, e.g. `2026.9.6` or `2026.10.1-beta.2`.
///
/// Newer versions are greater. A letter after the numbers marks a version before the release, and a
/// further number marks a version after the release: `1.2-beta.1` < `1.2` < `1.2-1`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExactVersion(Box<str>);

/// Error for a text that is not an exact version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidExactVersion;

impl fmt::Display for InvalidExactVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "not a version: use up to {EXACT_BYTES_MAX} letters, digits, '.', '-', '+' and '_', \
             like 2026.9.6"
        )
    }
}

impl core::error::Error for InvalidExactVersion {}

impl FromStr for ExactVersion {
    type Err = InvalidExactVersion;

    fn from_str(text: &str) -> Result<Self, InvalidExactVersion> {
        let is_known = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '+' | '_');
        let is_valid = text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.len() <= EXACT_BYTES_MAX
            && text.chars().all(is_known);
        if is_valid { Ok(Self(text.into())) } else { Err(InvalidExactVersion) }
    }
}

impl fmt::Display for ExactVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Ord for ExactVersion {
    fn cmp(&self, other: &Self) -> Ordering {
        let (mut one, mut two) = (parts(&self.0), parts(&other.0));
        loop {
            let order = match (one.next(), two.next()) {
                // Versions such as `1.2` and `1.2.0` differ only in their text.
                (None, None) => return self.0.cmp(&other.0),
                (one, two) => one.unwrap_or(Part::End).cmp(&two.unwrap_or(Part::End)),
            };
            if order != Ordering::Equal {
                return order;
            }
        }
    }
}

impl PartialOrd for ExactVersion {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A part of an exact version, in ascending order of age.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part<'a> {
    /// Letters, which mark a version before the release.
    Text(&'a str),
    /// No further part.
    End,
    /// A number without leading zeros, by its length first.
    Number(usize, &'a str),
}

/// Returns the parts of an exact version. Zeros at the end have no meaning.
fn parts(text: &str) -> impl Iterator<Item = Part<'_>> {
    text.split(['.', '-', '+', '_']).filter(|part| !part.is_empty()).map(|part| {
        if !part.bytes().all(|byte| byte.is_ascii_digit()) {
            return Part::Text(part);
        }
        match part.trim_start_matches('0') {
            "" => Part::End,
            digits => Part::Number(digits.len(), digits),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exact(text: &str) -> ExactVersion {
        text.parse().unwrap()
    }

    #[test]
    fn newer_versions_are_greater() {
        let ascending = [
            "2026.7.1-beta.1",
            "2026.7.1-beta.6",
            "2026.7.1",
            "2026.7.1-2",
            "2026.7.2-beta.1",
            "2026.7.2",
            "2026.7.10",
            "2026.9.6",
            "2026.10",
            "2027",
        ];
        for pair in ascending.windows(2) {
            assert!(exact(pair[0]) < exact(pair[1]), "{pair:?}");
        }
        assert_ne!(exact("1.2"), exact("1.2.0"), "each has a directory of its own");
        assert_eq!(exact("2026.9.6").cmp(&exact("2026.9.6")), Ordering::Equal);
    }

    #[test]
    fn an_exact_version_is_a_short_word() {
        for text in ["2026.9.6", "v1", "1.0.0-rc.1+build_5"] {
            assert_eq!(exact(text).to_string(), text);
        }
        let long = "1".repeat(EXACT_BYTES_MAX + 1);
        for text in ["", "-", "2026 9", ".1", "1/2", "../1", "{version}", &long] {
            assert_eq!(text.parse::<ExactVersion>(), Err(InvalidExactVersion), "{text}");
        }
    }

    #[test]
    fn newer_is_enough() {
        let wanted: Version = "2026.9.6".parse().unwrap();
        for found in ["2026.9.6", "2026.10", "2027", "2026.9.6.1", "2026.9.7-beta.1"] {
            assert!(wanted.is_reached_by(found), "{found}");
        }
        for found in ["2026.9.5", "2026.9", "2025.12.31", "-", "", "v2026.9.6"] {
            assert!(!wanted.is_reached_by(found), "{found}");
        }
        for text in ["", "1.", "a", "1.2.3.4.5.6.7", "-1", "99999999999"] {
            assert_eq!(text.parse::<Version>(), Err(InvalidVersion), "{text}");
        }
    }
}
