//! The providers of models that a route can name.

use serde_json::Value;

use crate::v1::model_route::Api;

/// Names and usual base addresses. The last four are servers on the node itself.
pub const KNOWN: [(&str, &str); 11] = [
    ("openai", "https://api.openai.com/v1"),
    ("anthropic", "https://api.anthropic.com"),
    ("gemini", "https://generativelanguage.googleapis.com/v1beta/openai"),
    ("openrouter", "https://openrouter.ai/api/v1"),
    ("mistral", "https://api.mistral.ai/v1"),
    ("groq", "https://api.groq.com/openai/v1"),
    ("deepseek", "https://api.deepseek.com/v1"),
    ("ollama", "http://127.0.0.1:11434/v1"),
    ("llama.cpp", "http://127.0.0.1:8080/v1"),
    ("lmstudio", "http://127.0.0.1:1234/v1"),
    ("vllm", "http://127.0.0.1:8000/v1"),
];

/// The model for voice notes that both gateways get on a native route to OpenAI.
pub const TRANSCRIBER: &str = "gpt-transcribe";

/// Returns all names, for a message.
pub fn names() -> String {
    KNOWN.map(|(name, _)| name).join(", ")
}

/// Returns the usual base address of a provider.
pub fn url_of(name: &str) -> Option<&'static str> {
    KNOWN.iter().find(|it| it.0 == name).map(|it| it.1)
}

fn host_of(url: &str) -> Option<&str> {
    Some(url.strip_prefix("https://")?.split('/').next()?.trim_end_matches(":443"))
}

/// Returns the provider whose own host an address names. A local port reveals no provider.
pub fn at(url: &str) -> Option<&'static str> {
    let url = url.to_lowercase();
    let host = host_of(&url)?;
    KNOWN.iter().find(|it| host_of(it.1) == Some(host)).map(|it| it.0)
}

/// Returns whether a provider may stand behind a route of a format.
pub(crate) fn speaks(name: &str, api: Api) -> bool {
    match api {
        Api::Http | Api::Tcp => false,
        Api::Gemini => name == "gemini",
        Api::Anthropic => !matches!(name, "openai" | "gemini"),
        Api::Openai | Api::Unspecified => true,
    }
}

/// Returns whether a model of OpenAI takes tools only through the Responses API.
pub fn needs_responses(model: &str) -> bool {
    model.starts_with("gpt-5.6") || model.starts_with("gpt-6")
}

/// Returns the day on which a model ends, from its entry in the list of OpenAI, Anthropic or Mistral.
pub fn shutdown_date(entry: &Value) -> Option<&str> {
    let time =
        ["shutdown_date", "retires_at", "deprecation"].iter().find_map(|it| entry[it].as_str());
    time?.split('T').next()
}

/// Returns the name under which a list has a model.
///
/// Anthropic also takes `claude-opus-4-5`, but lists only `claude-opus-4-5-20251101`.
pub fn listed_name<'a>(names: impl Iterator<Item = &'a str>, model: &str) -> Option<&'a str> {
    let is_day = |it: &str| it.len() == 8 && it.bytes().all(|it| it.is_ascii_digit());
    let is_snapshot = |name: &str| {
        name.rsplit_once('-').is_some_and(|(alias, day)| alias == model && is_day(day))
    };
    names.filter(|it| *it == model || is_snapshot(it)).max_by_key(|it| (*it == model, *it))
}
