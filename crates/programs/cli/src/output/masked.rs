//! Shows configuration with its secrets masked. `-o yaml` shows the secrets, too.

use fleet_text::yaml_writer;
use serde_json::Value;

/// Text that replaces a secret.
const MASK: &str = "***";

/// Parts of key names whose values may be secret.
const SECRET_KEYS: [&str; 12] = [
    "key",
    "token",
    "secret",
    "passw",
    "passphrase",
    "credential",
    "auth",
    "cookie",
    "private",
    "env",
    "header",
    "webhook",
];

/// Beginnings of access keys of well-known services. Such a value is masked under any key name.
const SECRET_TEXTS: [&str; 8] =
    ["sk-", "ghp_", "github_pat_", "xoxb-", "xapp-", "glpat-", "Bearer ", "-----BEGIN"];

/// Returns whether a text is recognizably a secret: an access key of a well-known service, or a URL
/// with a password.
fn is_secret(text: &str) -> bool {
    let authority = text.split_once("://").map(|(_, rest)| rest.split('/').next().unwrap_or(rest));
    SECRET_TEXTS.iter().any(|start| text.starts_with(start))
        || authority.is_some_and(|authority| authority.contains('@'))
}

fn mask(value: &mut Value, is_below_secret: bool) {
    match value {
        Value::String(text) if is_below_secret && !text.is_empty() || is_secret(text) => {
            MASK.clone_into(text);
        }
        Value::Array(values) => values.iter_mut().for_each(|value| mask(value, is_below_secret)),
        Value::Object(entries) => {
            for (key, value) in entries {
                let key = key.to_lowercase();
                let is_secret = SECRET_KEYS.iter().any(|part| key.contains(part));
                mask(value, is_below_secret || is_secret);
            }
        }
        _ => {}
    }
}

/// Returns a JSON object as indented YAML with masked secrets. Returns an empty text for an empty
/// object.
pub fn yaml(json: &str) -> String {
    let mut value = match serde_json::from_str::<Value>(json) {
        Ok(Value::Object(entries)) if entries.is_empty() => return String::new(),
        Ok(value) => value,
        Err(_) => return String::new(),
    };
    mask(&mut value, false);
    let text = yaml_writer::to_string(&value).unwrap_or_default();
    text.lines().map(|line| format!("\n  {line}")).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_are_masked_and_the_rest_is_not() {
        let config = json!({
            "models": { "providers": { "mine": {
                "baseUrl": "https://models.example.com/v1",
                "apiKey": "abc",
                "headers": { "X-Team": "abc" },
                "proxy": "http://user:abc@proxy.example.com",
                "maxTokens": 4000,
            } } },
            "env": { "PLAIN": "abc" },
            "notes": ["sk-abc", "fine"],
            "auth": { "profiles": [{ "token": "abc" }] },
            "channels": { "telegram": { "botToken": "abc", "enabled": true } },
        });
        let shown = yaml(&config.to_string());
        assert!(!shown.contains("abc"), "{shown}");
        for plain in ["models.example.com", "maxTokens: 4000", "fine", "enabled: true"] {
            assert!(shown.contains(plain), "{plain}: {shown}");
        }
        assert_eq!((yaml(""), yaml("{}")), (String::new(), String::new()));
    }
}
