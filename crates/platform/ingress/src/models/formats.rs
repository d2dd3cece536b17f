//! The paths and the headers of the three formats.
//!
//! Only calls for inference pass, because a provider's key often opens more: files, batches, other
//! keys, and the stored answers of other agents.

use std::collections::BTreeMap;

use fleet_proto::{
    convert::route_options::TRANSPORT_HEADERS,
    v1::{ModelRoute, model_route::Api},
};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Uri,
    header::{ACCEPT_ENCODING, CONNECTION, CONTENT_TYPE},
    request::Parts,
};
use memchr::memmem;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Headers in which the libraries of OpenAI, Anthropic, Gemini and Azure show a key.
const KEY_HEADERS: [&str; 4] = ["authorization", "x-api-key", "x-goog-api-key", "api-key"];

/// Shortest shown key that the node looks for in other headers, in bytes. A shorter value is a
/// placeholder, which any header may contain by chance.
const SHOWN_KEY_BYTES_MIN: usize = 16;

/// Beginnings of the headers that only the route may set.
const DENIED_HEADERS: [&str; 20] = [
    // These headers choose the account that pays.
    "cookie",
    "openai-organization",
    "openai-project",
    "x-goog-user-project",
    // These headers choose another method, path, model or sender.
    "azureml-model-",
    "forwarded",
    "x-envoy-",
    "x-forwarded-",
    "x-http-method",
    "x-method-override",
    "x-ms-model-",
    "x-original-",
    "x-real-ip",
    "x-rewrite-",
    // These headers can remove the figures from an answer.
    "range",
    "x-goog-fieldmask",
    // These headers configure gateways, some of which then send the key to any address.
    "cf-aig-",
    "helicone-",
    "x-litellm-",
    "x-portkey-",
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

/// The kinds of calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A turn of a conversation, which another model can answer.
    Conversation,
    /// Any other call that costs tokens.
    Paid,
    /// A call that costs no tokens.
    Free,
}

/// Returns the POST requests of a format that pass. Gemini's follow `models/MODEL:`.
fn actions(api: Api) -> &'static [(&'static str, Kind)] {
    match api {
        Api::Openai | Api::Unspecified => &[
            ("chat/completions", Kind::Conversation),
            ("completions", Kind::Conversation),
            ("responses", Kind::Conversation),
            ("responses/compact", Kind::Paid),
            ("responses/input_tokens", Kind::Free),
            ("embeddings", Kind::Paid),
            ("audio/transcriptions", Kind::Paid),
            ("audio/translations", Kind::Paid),
            ("audio/speech", Kind::Paid),
            ("images/generations", Kind::Paid),
            ("images/edits", Kind::Paid),
            ("images/variations", Kind::Paid),
            ("moderations", Kind::Free),
        ],
        Api::Http | Api::Tcp => &[],
        Api::Anthropic => {
            &[("messages", Kind::Conversation), ("messages/count_tokens", Kind::Free)]
        }
        Api::Gemini => &[
            ("generateContent", Kind::Conversation),
            ("streamGenerateContent", Kind::Conversation),
            ("countTokens", Kind::Free),
            ("embedContent", Kind::Paid),
            ("batchEmbedContents", Kind::Paid),
            ("predict", Kind::Paid),
        ],
    }
}

/// Returns the calls of a format that pass, in words.
pub(super) fn known_calls(api: Api) -> String {
    if api == Api::Http {
        return "its API below /routes/ROUTE/".into();
    }
    if api == Api::Tcp {
        return "connections to its port on 127.0.0.1".into();
    }
    let names: Vec<&str> = actions(api).iter().map(|(name, _)| *name).collect();
    let prefix: &str = if api == Api::Gemini { "models/MODEL:" } else { "" };
    format!("GET models and models/MODEL, and POST {prefix}{}", names.join(", "))
}

/// Returns whether a name is one segment of a path, and cannot lead to another resource.
fn is_segment(name: &str) -> bool {
    !name.is_empty()
        && !name.starts_with('.')
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "._-@".contains(it))
}

/// Returns whether a path names a model. In OpenAI's format, names may have slashes and colons.
fn is_model(api: Api, name: &str) -> bool {
    let plain: String = name.replace("%2F", "/").replace("%3A", ":").replace("::", ":");
    is_segment(name) || api == Api::Openai && plain.split(['/', ':']).all(is_segment)
}

/// Escapes a text for a path or a query.
fn escaped(text: &str) -> String {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// A call that may pass.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Call<'a> {
    /// Version of the API that the agent named, such as `v1`; none if it named no version.
    version: Option<&'a str>,
    /// The path after the version, such as `chat/completions`.
    pub(super) path: &'a str,
    /// The end of the path, after the model or the deployment.
    action: &'a str,
    pub(super) kind: Kind,
}

impl<'a> Call<'a> {
    /// Reads the path that follows the name of the route; none for a call that must not pass.
    pub(super) fn of(api: Api, method: &Method, path: &'a str) -> Option<Self> {
        // Azure's libraries append `openai` to a base address that may end with a version.
        let of_azure: Option<&str> =
            path.strip_prefix("v1/").unwrap_or(path).strip_prefix("openai/");
        let path: &str = of_azure.filter(|_| api == Api::Openai).unwrap_or(path);
        let versioned = path.split_once('/').filter(|(first, _)| ["v1", "v1beta"].contains(first));
        let (version, path) =
            versioned.map_or((None, path), |(version, rest)| (Some(version), rest));
        if method == Method::GET && !matches!(api, Api::Http | Api::Tcp) {
            let passes: bool = path == "models" || is_model(api, path.strip_prefix("models/")?);
            return passes.then_some(Self { version, path, action: path, kind: Kind::Free });
        }
        let after_name = |rest: &'a str, mark: char| {
            rest.split_once(mark).filter(|(name, _)| is_segment(name)).map(|(_, action)| action)
        };
        let action: &str = match (api, path.strip_prefix("deployments/")) {
            (Api::Gemini, _) => after_name(path.strip_prefix("models/")?, ':')?,
            (Api::Openai, Some(rest)) => after_name(rest, '/')?,
            _ => path,
        };
        let kind: Kind = actions(api).iter().find(|(name, _)| *name == action)?.1;
        (method == Method::POST).then_some(Self { version, path, action, kind })
    }

    /// Returns whether the provider gets the call without the deployment that its path names.
    ///
    /// Such a base address has no deployments below it, and takes the body's model.
    pub(super) fn loses_deployment(&self, base: &str) -> bool {
        let last: Option<&str> = base.trim_end_matches('/').rsplit('/').next();
        self.path.starts_with("deployments/")
            && (matches!(last, Some("v1" | "v1beta")) || base.contains("/deployments/"))
    }

    /// Returns the address of the call at a provider. `model` replaces the path's model.
    ///
    /// The base address of OpenAI's libraries ends with the version, and that of the others does
    /// not. People write both forms, so both work.
    pub(super) fn at(&self, api: Api, base: &str, model: Option<&str>) -> String {
        let base = base.trim_end_matches('/');
        let bare =
            base.strip_suffix("/v1").or_else(|| base.strip_suffix("/v1beta")).unwrap_or(base);
        let has_path = base.split('/').count() > 3;
        let has_deployment: bool = api == Api::Openai && self.path != self.action;
        let path: String = match model.map(escaped) {
            _ if self.loses_deployment(base) => self.action.into(),
            Some(model) if has_deployment => format!("deployments/{model}/{}", self.action),
            Some(model) if api == Api::Gemini => format!("models/{model}:{}", self.action),
            _ => self.path.into(),
        };
        let base = match api {
            Api::Openai if has_path => base.to_owned(),
            Api::Openai if has_deployment => format!("{base}/openai"),
            Api::Gemini => format!("{bare}/{}", self.version.unwrap_or("v1beta")),
            _ => format!("{bare}/v1"),
        };
        format!("{base}/{path}")
    }
}

/// Returns the parameters of a query, each as its name and as `name=value`.
pub(super) fn parameters(uri: &Uri) -> impl Iterator<Item = (&str, &str)> {
    let pairs = uri.query().unwrap_or_default().split('&').filter(|it| !it.is_empty());
    pairs.map(|pair| (pair.split('=').next().unwrap_or(pair), pair))
}

/// Returns whether a provider may read a model from the query, or from the body as a query.
pub(super) fn may_name_model(head: &Parts) -> bool {
    let types: Vec<&HeaderValue> = head.headers.get_all(CONTENT_TYPE).iter().collect();
    let is_query = |it: &&HeaderValue| {
        memmem::find(&it.as_bytes().to_ascii_lowercase(), b"urlencoded").is_some()
    };
    types.len() > 1
        || types.iter().any(is_query)
        || parameters(&head.uri)
            .any(|(name, _)| name.eq_ignore_ascii_case("model") || name.contains('%'))
}

/// Returns whether a parameter could make Google omit the figures, or answer in a binary format.
fn hides_figures(pair: &str) -> bool {
    let (name, value): (&str, &str) = pair.split_once('=').unwrap_or((pair, ""));
    match name.trim_start_matches('$').trim_start_matches("%24") {
        "fields" => true,
        "alt" => value != "sse" && !value.starts_with("json"),
        // An escaped letter could disguise these names. Brackets mark a list.
        other => other.contains('%') && !other.contains("%5B"),
    }
}

/// Returns the query for the provider, with its `?`. The route's parameters replace the agent's.
pub(super) fn query(uri: &Uri, of_route: &BTreeMap<String, String>) -> String {
    query_with(uri, of_route, |name, pair| name != "key" && !hides_figures(pair))
}

/// Returns a query with the route's parameters, and with those of the agent that pass.
pub(super) fn query_with(
    uri: &Uri,
    of_route: &BTreeMap<String, String>,
    passes: fn(&str, &str) -> bool,
) -> String {
    let own =
        parameters(uri).filter(|(name, pair)| !of_route.contains_key(*name) && passes(name, pair));
    let added =
        of_route.iter().map(|(name, value)| format!("{}={}", escaped(name), escaped(value)));
    let pairs: Vec<String> = own.map(|(_, pair)| pair.to_owned()).chain(added).collect();
    if pairs.is_empty() { String::new() } else { format!("?{}", pairs.join("&")) }
}

/// Returns the keys that a request shows, in any of the places that client libraries use.
pub(super) fn shown_keys<'a>(
    headers: &'a HeaderMap,
    uri: &'a Uri,
) -> impl Iterator<Item = &'a str> {
    let names = KEY_HEADERS.into_iter();
    let values =
        names.filter_map(|name| headers.get(name)?.to_str().ok()?.split_whitespace().last());
    let pairs = uri.query().unwrap_or_default().split('&');
    values.chain(pairs.filter_map(|pair| pair.strip_prefix("key=")))
}

fn only(headers: &HeaderMap, passes: impl Fn(&HeaderName, &HeaderValue) -> bool) -> HeaderMap {
    let passing = headers.iter().filter(|(name, value)| passes(name, value));
    passing.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Returns the agent's headers that pass to the provider.
pub(super) fn request_headers(head: &Parts) -> HeaderMap {
    let shown = shown_keys(&head.headers, &head.uri);
    let keys: Vec<&str> = shown.filter(|it| it.len() >= SHOWN_KEY_BYTES_MIN).collect();
    let lists = head.headers.get_all(CONNECTION).iter().filter_map(|it| it.to_str().ok());
    let hop_by_hop: Vec<&str> = lists.flat_map(|list| list.split(',').map(str::trim)).collect();
    let mut headers: HeaderMap = only(&head.headers, |name, value| {
        // Some servers read an underscore as a hyphen.
        let plain: String = name.as_str().replace('_', "-");
        let mut exact = TRANSPORT_HEADERS.iter().chain(&KEY_HEADERS).chain(&hop_by_hop);
        !exact.any(|it| plain.eq_ignore_ascii_case(it))
            && !DENIED_HEADERS.iter().any(|it| plain.starts_with(it))
            && !keys.iter().any(|key| memmem::find(value.as_bytes(), key.as_bytes()).is_some())
    });
    // The entry must read the answer, to count its tokens and to find the key in it.
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    headers
}

/// Returns the name of the header that carries the provider's key.
pub(super) fn key_header<'a>(route: &'a ModelRoute, of_agent: &HeaderMap) -> &'a str {
    let [openai, anthropic, gemini, azure]: [&str; 4] = KEY_HEADERS;
    let is_versioned: bool = route.url.trim_end_matches('/').ends_with("/v1");
    match route.api() {
        _ if !route.key_header.is_empty() => &route.key_header,
        Api::Anthropic => anthropic,
        Api::Gemini => gemini,
        Api::Http => openai,
        _ if of_agent.contains_key(azure) && !is_versioned => azure,
        _ => openai,
    }
}

/// Returns the headers of an answer that pass to the agent.
pub(super) fn response_headers(of_provider: &HeaderMap) -> HeaderMap {
    only(of_provider, |name, _| RESPONSE_HEADERS.iter().any(|it| name.as_str().starts_with(it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(api: Api, base: &str, path: &str) -> Option<String> {
        let uri: Uri = format!("/{path}").parse().unwrap();
        let call = Call::of(api, &Method::POST, &uri.path()[1..])?;
        Some(call.at(api, base, None) + &query(&uri, &BTreeMap::new()))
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
