//! A tree of the values in a text. Each value knows its line.

use std::collections::HashMap;

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{
    decode,
    error::{Fault, TextError},
};

/// A value of a text.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// The line that the value begins in, counted from 1; 0 when there is none.
    pub line: usize,
    /// The value.
    pub content: Content,
}

/// The content of a value.
#[derive(Clone, Debug, PartialEq)]
pub enum Content {
    /// A single value.
    Scalar {
        /// The characters as typed, without quotes.
        typed: String,
        /// The JSON value: a text, a number, a boolean or null.
        value: Value,
    },
    /// A list of values.
    List(Vec<Node>),
    /// Keys with values, in order. Each key occurs once.
    Map(Vec<Entry>),
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// The key.
    pub key: String,
    /// The key's line.
    pub line: usize,
    /// The value.
    pub value: Node,
}

impl Node {
    /// Creates a null value.
    pub fn null(line: usize) -> Self {
        let (typed, value) = (String::new(), Value::Null);
        Self { line, content: Content::Scalar { typed, value } }
    }

    /// Returns whether the value is null: `null`, `~` or no character.
    pub fn is_null(&self) -> bool {
        matches!(&self.content, Content::Scalar { value: Value::Null, .. })
    }

    /// Returns the line of the key that these keys lead to, starting here.
    pub fn line_of(&self, keys: &[&str]) -> Option<usize> {
        let (first, rest) = keys.split_first()?;
        let Content::Map(entries) = &self.content else { return None };
        let entry = entries.iter().find(|entry| entry.key == *first)?;
        if rest.is_empty() { Some(entry.line) } else { entry.value.line_of(rest) }
    }

    /// Returns the lines of all keys of the map that `keys` lead to, for many lookups.
    pub fn lines_below(&self, keys: &[&str]) -> HashMap<&str, usize> {
        let Content::Map(entries) = &self.content else { return HashMap::new() };
        let Some((first, rest)) = keys.split_first() else {
            return entries.iter().map(|entry| (entry.key.as_str(), entry.line)).collect();
        };
        let entry: Option<&Entry> = entries.iter().find(|entry| entry.key == *first);
        entry.map(|it| it.value.lines_below(rest)).unwrap_or_default()
    }

    /// Returns the number of levels of lists and maps.
    pub(crate) fn depth(&self) -> usize {
        let inner: Option<usize> = match &self.content {
            Content::Scalar { .. } => return 0,
            Content::List(items) => items.iter().map(Self::depth).max(),
            Content::Map(entries) => entries.iter().map(|it| it.value.depth()).max(),
        };
        1 + inner.unwrap_or(0)
    }

    /// Converts the value to plain JSON.
    pub fn into_json(self) -> Value {
        match self.content {
            Content::Scalar { value, .. } => value,
            Content::List(items) => Value::Array(items.into_iter().map(Self::into_json).collect()),
            Content::Map(entries) => {
                entries.into_iter().map(|entry| (entry.key, entry.value.into_json())).collect()
            }
        }
    }
}

/// A value with the name of the text it was in.
#[derive(Clone, Debug)]
pub struct Document {
    /// The text's name.
    pub name: String,
    /// The value.
    pub root: Node,
}

impl Document {
    /// Fills a type from the document.
    ///
    /// # Errors
    /// When a key is unknown or missing, or a value is of another kind; with its line.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, TextError> {
        decode::decode(&self.root).map_err(|fault| self.fault(fault))
    }

    /// Adds the name of the text to an error.
    pub fn fault(&self, fault: Fault) -> TextError {
        fault.of(&self.name)
    }
}
