//! The paths and the headers of the three formats.
//!
//! Only calls for inference pass, because a provider's key often opens more: files, batches, other
//! keys, and the stored answers of other agents.

use fleet_proto::v1::model_route::Api;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header::AUTHORIZATION};

const ANTHROPIC_KEY: HeaderName = HeaderName::from_static("x-api-key");
const GEMINI_KEY: HeaderName = HeaderName::from_static("x-goog-api-key");

/// Beginnings of the headers that pass to the provider.
const REQUEST_HEADERS: [&str; 11] = [
    "content-type",
    "content-length",
    "content-encoding",
    "user-agent",
    "anthropic-",
    "openai-beta",
    "x-stainless-",
    "x-goog-api-client",
    "idempotency-key",
    "http-referer",
    "x-title",
];

/// Beginnings of the headers that pass to the agent.
const RESPONSE_HEADERS: [&str; 8] = [
    "content-type",
    "cache-control",
    "retry-after",
    "request-id",
    "x-request-id",
    "x-should-retry",
    "x-ratelimit-",
    "anthropic-ratelimit-",
];

/// A call that may pass.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Call<'a> {
    /// Version of the API that the agent named, such as `v1`; none if it named no version.
    version: Option<&'a str>,
    /// The path after the version, such as `chat/completions`.
    path: &'a str,
    /// False for calls that cost no tokens.
    pub(super) uses_tokens: bool,
}

/// Returns whether a call of Gemini costs tokens; none for a call that must not pass.
fn gemini_call(path: &str) -> Option<bool> {
    let (model, action) = path.strip_prefix("models/")?.split_once(':')?;
    if !model.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it)) {
        return None;
    }
    match action {
        "generateContent" | "streamGenerateContent" | "embedContent" | "batchEmbedContents" => {
            Some(true)
        }
        "countTokens" => Some(false),
        _ => None,
    }
}

/// Returns the calls of a format that pass, in words.
pub(super) fn known_calls(api: Api) -> &'static str {
    match api {
        Api::Openai | Api::Unspecified => {
            "POST chat/completions, completions, responses and embeddings"
        }
        Api::Anthropic => "POST v1/messages and v1/messages/count_tokens",
        Api::Gemini => {
            "POST v1beta/models/MODEL:generateContent, :streamGenerateContent, :countTokens, \
             :embedContent and :batchEmbedContents"
        }
    }
}

impl<'a> Call<'a> {
    /// Reads the path that follows the name of the route; none for a call that must not pass.
    pub(super) fn of(api: Api, method: &Method, path: &'a str) -> Option<Self> {
        let versioned = path.split_once('/').filter(|(first, _)| ["v1", "v1beta"].contains(first));
        let (version, path) =
            versioned.map_or((None, path), |(version, rest)| (Some(version), rest));
        let uses_tokens = match (api, method.as_str(), path) {
            (_, "GET", "models") | (Api::Anthropic, "POST", "messages/count_tokens") => false,
            (
                Api::Openai,
                "POST",
                "chat/completions" | "completions" | "responses" | "embeddings",
            )
            | (Api::Anthropic, "POST", "messages") => true,
            (Api::Gemini, "POST", path) => gemini_call(path)?,
            _ => return None,
        };
        Some(Self { version, path, uses_tokens })
    }

    /// Returns the address of the call at a provider.
    ///
    /// The base address of OpenAI's libraries ends with the version, and that of the others does
    /// not. People write both forms, so both work.
    pub(super) fn at(&self, api: Api, base: &str, query: Option<&str>) -> Option<Uri> {
        let base = base.trim_end_matches('/');
        let bare =
            base.strip_suffix("/v1").or_else(|| base.strip_suffix("/v1beta")).unwrap_or(base);
        let has_path = base.split('/').count() > 3;
        let base = match api {
            Api::Openai if has_path => base.to_owned(),
            Api::Gemini => format!("{bare}/{}", self.version.unwrap_or("v1beta")),
            _ => format!("{bare}/v1"),
        };
        let pairs = query.unwrap_or_default().split('&');
        let pairs: Vec<&str> =
            pairs.filter(|it| !it.is_empty() && !it.starts_with("key=")).collect();
        let mark = if pairs.is_empty() { "" } else { "?" };
        format!("{base}/{}{mark}{}", self.path, pairs.join("&")).parse().ok()
    }
}

/// Returns the keys that a request shows, in any of the places that client libraries use.
pub(super) fn shown_keys<'a>(
    headers: &'a HeaderMap,
    uri: &'a Uri,
) -> impl Iterator<Item = &'a str> {
    let names = [AUTHORIZATION, ANTHROPIC_KEY, GEMINI_KEY].into_iter();
    let values =
        names.filter_map(|name| headers.get(name)?.to_str().ok()?.split_whitespace().last());
    let pairs = uri.query().unwrap_or_default().split('&');
    values.chain(pairs.filter_map(|pair| pair.strip_prefix("key=")))
}

fn only(headers: &HeaderMap, beginnings: &[&str]) -> HeaderMap {
    let passes = |name: &HeaderName| beginnings.iter().any(|it| name.as_str().starts_with(it));
    let passing = headers.iter().filter(|(name, _)| passes(name));
    passing.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Returns the headers for the provider; none if the key cannot stand in a header.
pub(super) fn request_headers(api: Api, of_agent: &HeaderMap, key: &str) -> Option<HeaderMap> {
    let mut headers = only(of_agent, &REQUEST_HEADERS);
    headers.extend(of_agent.get(http::header::ACCEPT).map(|it| (http::header::ACCEPT, it.clone())));
    // The entry must read the answer, to count its tokens and to find the key in it.
    headers.insert(http::header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    if key.is_empty() {
        return Some(headers);
    }
    let (name, value) = match api {
        Api::Openai | Api::Unspecified => (AUTHORIZATION, format!("Bearer {key}")),
        Api::Anthropic => (ANTHROPIC_KEY, key.to_owned()),
        Api::Gemini => (GEMINI_KEY, key.to_owned()),
    };
    let mut value = HeaderValue::try_from(value).ok()?;
    value.set_sensitive(true);
    headers.insert(name, value);
    Some(headers)
}

/// Returns the headers of an answer that pass to the agent.
pub(super) fn response_headers(of_provider: &HeaderMap) -> HeaderMap {
    only(of_provider, &RESPONSE_HEADERS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(api: Api, base: &str, path: &str) -> Option<String> {
        let (path, query) =
            path.split_once('?').map_or((path, None), |(path, it)| (path, Some(it)));
        Some(Call::of(api, &Method::POST, path)?.at(api, base, query)?.to_string())
    }

    #[test]
    fn a_base_address_works_with_and_without_its_version() {
        for (api, base, path, expected) in [
            (Api::Openai, "https://a", "chat/completions", "https://a/v1/chat/completions"),
            (Api::Openai, "https://a/v1/", "v1/responses", "https://a/v1/responses"),
            (Api::Openai, "https://a/paas/v4", "v1/embeddings", "https://a/paas/v4/embeddings"),
            (
                Api::Anthropic,
                "https://a/v1",
                "v1/messages?beta=true",
                "https://a/v1/messages?beta=true",
            ),
            (Api::Anthropic, "https://a/b", "messages", "https://a/b/v1/messages"),
            (
                Api::Gemini,
                "https://a/v1beta",
                "models/m:countTokens?key=k&alt=sse",
                "https://a/v1beta/models/m:countTokens?alt=sse",
            ),
        ] {
            assert_eq!(address(api, base, path).as_deref(), Some(expected));
        }
    }

    #[test]
    fn only_inference_passes() {
        for api in [Api::Openai, Api::Anthropic, Api::Gemini] {
            for path in [
                "v1/files",
                "key/generate",
                "v1/messages/batches",
                "chat/completions/../../x",
                "models/../x:countTokens",
                "",
            ] {
                assert_eq!(address(api, "https://a", path), None, "{path}");
            }
            assert_eq!(Call::of(api, &Method::GET, "v1/responses"), None);
        }
    }
}
