//! Replaces `{name}` in runtime definitions.

use std::collections::BTreeMap;

use fleet_runner::TaskOptions;
use serde_json::Value;
use sha2::{Digest, Sha256};

/// Explains how a variable gets a value.
fn no_value(name: &str) -> String {
    let advice: &str = match name {
        _ if crate::models::IN_COMMAND.contains(&name) => {
            "only `command` and [config.model] have it, for an agent with --model"
        }
        _ if name.starts_with("model_") => "only [config.model] has such variables",
        "text" | "session" | "session_uuid" | "request" => "only some exchanges have it",
        _ => "set it in [runtime_variables] of the configuration",
    };
    format!("{{{name}}} has no value; {advice}")
}

/// Derives a UUID from a name. The UUID has the form of version 4, which all programs accept.
fn uuid(name: &str) -> String {
    let mut bytes = Sha256::digest(name);
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    let hex: String = const_hex::encode(bytes);
    [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &hex[part]).join("-")
}

/// Values for the names in a template.
#[derive(Clone, Debug, Default)]
pub struct Variables {
    values: BTreeMap<String, String>,
    /// Values of which a JSON string that consists only of the name takes the type.
    typed: BTreeMap<String, Value>,
    /// Options that only a runner gets.
    pub(crate) task: TaskOptions,
}

impl Variables {
    /// Starts with the variables that the operator set for this node.
    pub(crate) fn node(values: &BTreeMap<String, String>) -> Self {
        // Only a message with images sets `{images}`.
        Self { values: values.clone(), ..Self::default() }.with("images", "")
    }

    /// Adds a text value.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<String>) -> Self {
        self.values.insert(name.to_owned(), value.into());
        self
    }

    /// Adds `{session}`, and `{session_uuid}` for programs that refuse some characters of names.
    #[must_use]
    pub fn with_session(self, name: &str) -> Self {
        let uuid: String = if name.is_empty() { String::new() } else { uuid(name) };
        self.with("session", name).with("session_uuid", uuid)
    }

    /// Adds the options of a turn for a runner. Gateways do not get them.
    #[must_use]
    pub fn with_task(self, task: &TaskOptions) -> Self {
        Self { task: task.clone(), ..self }
    }

    /// Replaces every `{name}` in HTTP headers, and leaves out empty headers.
    ///
    /// # Errors
    /// If a name has no value, or HTTP does not allow a header.
    pub fn fill_headers(
        &self,
        headers: &BTreeMap<String, String>,
    ) -> Result<BTreeMap<String, String>, String> {
        let mut filled: BTreeMap<String, String> = BTreeMap::new();
        for (name, value) in headers {
            let value: String = self.fill(value)?;
            let is_name: bool = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
            if name.is_empty() || !is_name || value.contains(char::is_control) {
                return Err(format!("{name:?} is no valid header: write one word, and one line"));
            }
            filled.extend((!value.is_empty()).then(|| (name.clone(), value)));
        }
        Ok(filled)
    }

    /// Adds a number. A JSON string that consists only of this name becomes a JSON number.
    #[must_use]
    pub fn with_number(mut self, name: &str, value: u64) -> Self {
        self.values.insert(name.to_owned(), value.to_string());
        self.typed.insert(name.to_owned(), value.into());
        self
    }

    /// Adds a JSON value. A JSON string that consists only of this name becomes the value.
    #[must_use]
    pub fn with_json(mut self, name: &str, value: Value) -> Self {
        self.typed.insert(name.to_owned(), value);
        self
    }

    /// Replaces every `{name}` in `text`.
    ///
    /// # Errors
    /// If a name has no value; the text says which.
    pub fn fill(&self, text: &str) -> Result<String, String> {
        let mut filled = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('{') {
            let (name, after) =
                after.split_once('}').ok_or_else(|| format!("{text:?} has a '{{' without '}}'"))?;
            let value = self.values.get(name).ok_or_else(|| no_value(name))?;
            filled.push_str(before);
            filled.push_str(value);
            rest = after;
        }
        filled.push_str(rest);
        Ok(filled)
    }

    /// Replaces every `{name}` in all strings of a JSON value.
    ///
    /// # Errors
    /// If a name has no value; the text says which.
    pub fn fill_json(&self, value: &Value) -> Result<Value, String> {
        Ok(match value {
            Value::String(text) => {
                let name = text.strip_prefix('{').and_then(|t| t.strip_suffix('}'));
                match name.and_then(|name| self.typed.get(name)) {
                    Some(value) => value.clone(),
                    None => Value::String(self.fill(text)?),
                }
            }
            Value::Array(items) => {
                Value::Array(items.iter().map(|v| self.fill_json(v)).collect::<Result<_, _>>()?)
            }
            Value::Object(entries) => {
                let fill = |(k, v): (&String, &Value)| Ok((k.clone(), self.fill_json(v)?));
                Value::Object(entries.iter().map(fill).collect::<Result<_, String>>()?)
            }
            other => other.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn fills_text_and_numbers() {
        let variables = Variables::default().with("home", "/h").with_number("port", 7);
        assert_eq!(variables.fill("{home}/x:{port}").unwrap(), "/h/x:7");
        let json = variables.fill_json(&json!({"p": "{port}", "q": "{port}!"})).unwrap();
        assert_eq!(json, json!({"p": 7, "q": "7!"}));
        assert!(variables.fill("{node}").unwrap_err().contains("runtime_variables"));
    }
}
