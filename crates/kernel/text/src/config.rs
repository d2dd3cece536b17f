//! Reads the configuration of an agent in any of the formats that people use.

use fleet_types::limits::CONFIG_BYTES_MAX;

use crate::{
    error::{Fault, TextError},
    json::{self, Dialect},
    node::{Content, Document},
    source::Text,
    yaml,
};

/// Reads an agent's configuration from JSON, JSON5 or YAML, and returns it as plain JSON.
///
/// A text that begins with a brace or a comment of JSON is read as JSON5, because that is what
/// agents themselves read. Any other text is read as YAML.
///
/// # Errors
/// When the text is empty, has no keys with values, or exceeds the maximum size of a configuration.
pub fn config(text: &Text) -> Result<String, TextError> {
    let document = if json::looks_like(&text.text) {
        json::document(text, Dialect::Json5)?
    } else {
        let mut all = yaml::documents(text)?;
        if let Some(second) = all.get(1) {
            let why = "a second document begins here: a configuration is one document";
            return Err(second.fault(Fault::new(why).at_line(second.root.line)));
        }
        all.swap_remove(0)
    };
    let Document { name, root } = document;
    if !matches!(root.content, Content::Map(_)) {
        let why = "a configuration has keys with values, as in {\"models\": {}}";
        return Err(Fault::new(why).at_line(root.line).of(&name));
    }
    let json = root.into_json().to_string();
    if json.len() > CONFIG_BYTES_MAX {
        let why = format!(
            "{} bytes are here; a configuration has at most {CONFIG_BYTES_MAX}",
            json.len()
        );
        return Err(Fault::new(why).of(&name));
    }
    Ok(json)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<String, String> {
        let text = Text { name: "f".into(), text: text.into() };
        config(&text).map_err(|error| error.to_string())
    }

    #[test]
    fn every_format_becomes_plain_json() {
        let json = r#"{"a":{"b":[1,"+49170"]}}"#;
        assert_eq!(read(json).as_deref(), Ok(json));
        assert_eq!(read("// ours\n{a: {b: [1, '+49170',]}}").as_deref(), Ok(json));
        assert_eq!(read("# ours\na:\n  b: [1, +49170]\n").as_deref(), Ok(json));
        assert_eq!(read("{}").as_deref(), Ok("{}"));
    }

    #[test]
    fn text_without_a_configuration_is_refused() {
        for text in ["", "\n", "# a: 1\n", "// a\n", "null"] {
            assert!(read(text).unwrap_err().starts_with("f is empty"), "{text:?}");
        }
        for text in ["[1]", "5", "<html>", "a: 1\n---\nb: 2"] {
            assert!(read(text).unwrap_err().starts_with("f, line "), "{text:?}");
        }
        let long = format!("{{\"a\": \"{}\"}}", "x".repeat(CONFIG_BYTES_MAX));
        assert!(read(&long).unwrap_err().contains("at most 65536"));
    }
}
