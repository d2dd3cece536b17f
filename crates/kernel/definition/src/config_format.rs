//! Reads and writes the configuration file of an agent in the format of its runtime.

use fleet_text::{Document, Text, json, yaml, yaml_writer};
use serde::Deserialize;
use serde_json::Value;

/// Format of a configuration file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ConfigFormat {
    /// JSON. The host also reads JSON5.
    #[default]
    Json,
    /// One YAML document.
    Yaml,
    /// TOML, which has no null.
    Toml,
}

impl ConfigFormat {
    /// Removes the values that the format lacks, so that their absence does not look like an edit.
    pub(crate) fn fit(self, config: &mut Value) {
        match config {
            Value::Object(entries) if self == Self::Toml => {
                entries.retain(|_, value| !value.is_null());
                entries.values_mut().for_each(|value| self.fit(value));
            }
            Value::Array(items) => items.iter_mut().for_each(|item| self.fit(item)),
            _ => {}
        }
    }

    /// Returns the text of a file.
    pub(crate) fn write(self, config: &Value) -> Result<String, String> {
        match self {
            Self::Json => Ok(format!("{config:#}\n")),
            Self::Yaml => yaml_writer::to_string(config).map_err(|error| error.to_string()),
            Self::Toml => toml::to_string(config).map_err(|error| {
                format!("TOML cannot hold a value, such as null in a list ({error}): remove it")
            }),
        }
    }

    /// Checks that the format can hold an owner's configuration.
    pub(crate) fn check(self, config: &Value) -> Result<(), String> {
        if self != Self::Toml || !config.is_object() {
            return Ok(());
        }
        let mut config: Value = config.clone();
        self.fit(&mut config);
        self.write(&config).map(drop)
    }

    /// Parses a file. Errors omit the parser's message, because the message may quote a secret.
    pub(crate) fn read(self, text: &Text) -> Result<Value, String> {
        let value = |document: Document| -> Value { document.root.into_json() };
        match self {
            Self::Json => serde_json::from_str(&text.text).or_else(|error| {
                let why: String = format!("it is no JSON from line {} on", error.line());
                json::document(text, json::Dialect::Json5).map(value).or(Err(why))
            }),
            Self::Yaml => match yaml::documents_of_program(text).map(<[Document; 1]>::try_from) {
                Ok(Ok([document])) => Ok(value(document)),
                _ => Err("it is not one YAML document".into()),
            },
            Self::Toml => {
                fleet_text::toml::document(text).map(value).or(Err("it is no TOML".into()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{ConfigFormat::*, *};

    #[test]
    fn the_decimals_of_an_agent_stay_numbers() {
        let text = Text { name: "c".into(), text: "a: [0.70, 1.0e-05, '1.10', 1.2.3]".into() };
        assert_eq!(Yaml.read(&text), Ok(json!({"a": [0.7, 1e-5, "1.10", "1.2.3"]})));
    }

    #[test]
    fn a_written_file_reads_as_the_same_values() {
        for (format, line) in [(Json, "\"turns\": 7"), (Yaml, "  turns: 7"), (Toml, "turns = 7")] {
            let mut config = json!({
                "agent": {"turns": 7, "none": null, "empty": {}}, "a.b": [{"c": 0.5}, {"c": -1}],
                "texts": ["no", "12:30", "007", "two\nlines \"ü\"\n", ""], "on": true,
            });
            format.fit(&mut config);
            let text = format.write(&config).unwrap();
            assert!(text.contains(line), "{text}");
            assert_eq!(format.read(&Text { name: "c".into(), text }), Ok(config));
            let broken = Text { name: "c".into(), text: "{secret: [".into() };
            assert!(!format.read(&broken).unwrap_err().contains("secret"));
        }
        assert!(Toml.check(&json!({"a": [null]})).unwrap_err().contains("null in a list"));
    }
}
