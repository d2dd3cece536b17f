//! Errors in texts, with their location.

use std::{fmt, io};

use serde::de::{Expected, Unexpected};

/// An error in a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Says what is wrong and what to write instead.
    pub message: String,
    /// The line, counted from 1.
    pub line: Option<usize>,
    /// The keys that lead to the error, the innermost first.
    keys: Vec<String>,
}

impl Fault {
    /// Creates an error without a location.
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), line: None, keys: Vec::new() }
    }

    /// Adds the line, unless a more precise line is known.
    #[must_use]
    pub fn at_line(mut self, line: usize) -> Self {
        if line > 0 {
            self.line = self.line.or(Some(line));
        }
        self
    }

    /// Adds the key that contains the error.
    #[must_use]
    pub fn below(mut self, key: &str) -> Self {
        self.keys.push(key.to_owned());
        self
    }

    /// Adds the name of the text.
    pub fn of(self, name: &str) -> TextError {
        TextError::Fault { name: name.to_owned(), fault: self }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.keys.is_empty() {
            let keys: Vec<&str> = self.keys.iter().rev().map(String::as_str).collect();
            write!(f, "{}: ", keys.join("."))?;
        }
        f.write_str(&self.message)
    }
}

impl std::error::Error for Fault {}

/// Describes a value without terms of a programming language.
fn named(value: Unexpected<'_>) -> String {
    match value {
        Unexpected::Bool(value) => value.to_string(),
        Unexpected::Unsigned(value) => value.to_string(),
        Unexpected::Signed(value) => value.to_string(),
        Unexpected::Float(value) => format!("{value:?}"),
        Unexpected::Str(text) => format!("{text:?}"),
        Unexpected::Unit | Unexpected::Option => "nothing".into(),
        Unexpected::Seq => "a list".into(),
        Unexpected::Map => "a set of keys with values".into(),
        _ => "this value".into(),
    }
}

impl serde::de::Error for Fault {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::new(message.to_string())
    }

    fn invalid_type(found: Unexpected<'_>, _: &dyn Expected) -> Self {
        Self::new(format!("{} cannot stand here", named(found)))
    }

    fn invalid_value(found: Unexpected<'_>, _: &dyn Expected) -> Self {
        Self::new(format!("{} is not possible here", named(found)))
    }

    fn unknown_variant(variant: &str, expected: &'static [&'static str]) -> Self {
        Self::new(format!("{variant:?} is not possible: write {}", expected.join(" or ")))
    }

    fn unknown_field(field: &str, expected: &'static [&'static str]) -> Self {
        Self::new(format!("there is no key {field:?}; the keys here are {}", expected.join(", ")))
    }

    fn missing_field(field: &'static str) -> Self {
        Self::new(format!("the key {field:?} is missing"))
    }
}

/// Error for a text that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TextError {
    /// The file cannot be read.
    #[error("cannot read {name}")]
    Read {
        /// The file.
        name: String,
        /// The cause.
        source: io::Error,
    },
    /// The file is larger than any useful file.
    #[error("{name} is larger than {}, the most that is read", bytes(*limit))]
    TooLarge {
        /// The file.
        name: String,
        /// The limit, in bytes.
        limit: usize,
    },
    /// The text is empty.
    #[error("{name} is empty: nothing is in it, or only comments")]
    Empty {
        /// The file.
        name: String,
    },
    /// The text has an error.
    #[error("{name}{}: {fault}", Line(fault.line))]
    Fault {
        /// The file.
        name: String,
        /// The error.
        fault: Fault,
    },
}

fn bytes(limit: usize) -> String {
    if limit >> 20 > 0 { format!("{} MiB", limit >> 20) } else { format!("{limit} bytes") }
}

struct Line(Option<usize>);

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.map_or(Ok(()), |line| write!(f, ", line {line}"))
    }
}
