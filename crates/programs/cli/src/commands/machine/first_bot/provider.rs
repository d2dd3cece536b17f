//! Knows common providers of models by name, and tries a key and a model.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use fleet_client::outbound::remote_server;
use fleet_proto::{
    providers::{self, KNOWN, names},
    v1::{ModelRoute, ModelTrial, model_route::Api},
};
use http::StatusCode;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::http::{Answer, base_url, get};

/// All other providers take OpenAI's format, which both gateways speak.
const ANTHROPIC: &str = "anthropic";
pub const WORKSPACE_HEADER: &str = "anthropic-workspace-id";

/// The places at which lists of models have the size of a context.
const CONTEXT_PLACES: [&str; 6] = [
    "/meta/n_ctx",
    "/max_model_len",
    "/context_length",
    "/context_window",
    "/max_context_length",
    "/max_input_tokens",
];

/// Models for voice notes, in the order of preference.
const TRANSCRIBERS: [&str; 6] = [
    providers::TRANSCRIBER,
    "gpt-4o-mini-transcribe",
    "whisper-1",
    "whisper-large-v3-turbo",
    "voxtral-mini-transcribe-latest",
    "voxtral-mini-latest",
];

/// The models that a provider lists, by name.
pub type Models = BTreeMap<String, Listed>;

/// A model's entry in the list of its provider.
#[derive(Clone, Default)]
pub struct Listed {
    pub context_tokens: Option<u64>,
    /// Whether the model sees photos; none if the list does not say.
    pub images: Option<bool>,
    /// The day on which the provider stops serving the model.
    pub shutdown_date: Option<String>,
}

/// Reads an entry in the list of Anthropic, Mistral or OpenRouter.
fn sees_images(model: &Value) -> Option<bool> {
    let capabilities = &model["capabilities"];
    let stated = capabilities["image_input"]["supported"].as_bool();
    let inputs = model["architecture"]["input_modalities"].as_array();
    let among_inputs = inputs.map(|all| all.iter().any(|it| it == "image"));
    stated.or(capabilities["vision"].as_bool()).or(among_inputs)
}

fn read_models(list: &Value) -> Models {
    let listed = |model: &Value| {
        let context_tokens = CONTEXT_PLACES.iter().find_map(|it| model.pointer(it)?.as_u64());
        let images = sees_images(model);
        let shutdown_date = providers::shutdown_date(model).map(str::to_owned);
        Some((model["id"].as_str()?.to_owned(), Listed { context_tokens, images, shutdown_date }))
    };
    list["data"].as_array().into_iter().flatten().filter_map(listed).collect()
}

/// The settings of a route, without its key.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Provider {
    pub api: String,
    pub url: String,
    /// Empty for an unknown server.
    pub name: String,
    /// The workspace for a key of Anthropic that belongs to none.
    pub workspace: Option<String>,
}

/// Returns the entry of a model, which the list may have under a longer name.
pub fn entry<'a>(models: &'a Models, name: &str) -> Option<&'a Listed> {
    models.get(providers::listed_name(models.keys().map(String::as_str), name)?)
}

/// Returns a listed model that turns speech into text, if possible one without an announced end.
pub fn transcriber(models: &Models) -> Option<&'static str> {
    let listed = TRANSCRIBERS.into_iter().filter(|it| models.contains_key(*it));
    listed.min_by_key(|it| models[*it].shutdown_date.is_some())
}

impl Provider {
    /// Reads `NAME`, `URL` or `NAME=URL`.
    pub fn parse(text: &str) -> Result<Self> {
        let (name, url) = text.split_once('=').map_or((text, None), |(a, b)| (a, Some(b)));
        let (name, url) = match KNOWN.iter().find(|it| it.0.eq_ignore_ascii_case(name)) {
            Some((name, usual)) => (*name, url.unwrap_or(usual)),
            None if text.contains("://") => (providers::at(text).unwrap_or_default(), text),
            None => bail!("write a URL, or one of {}", names()),
        };
        let api = if name == ANTHROPIC { ANTHROPIC } else { "openai" };
        let url = base_url(url)?;
        // The manuals of providers show the address of a call more often than the base.
        let base = ["/chat/completions", "/responses", "/v1/messages"]
            .iter()
            .find_map(|it| url.strip_suffix(it));
        Ok(Self {
            api: api.into(),
            url: base.unwrap_or(&url).into(),
            name: name.into(),
            workspace: None,
        })
    }

    /// Returns whether the server runs on this machine.
    pub fn is_local(&self) -> bool {
        remote_server(&self.url).is_none()
    }

    /// Returns the name of the key's secret. Each address has its own name, so that a bot that
    /// changes its provider never sends one provider's key to the other.
    pub fn secret_name(&self) -> String {
        match KNOWN.iter().find(|(_, url)| *url == self.url) {
            Some((name, _)) => name.replace('.', "-"),
            None => format!("key-{}", const_hex::encode(&Sha256::digest(&self.url)[..4])),
        }
    }

    fn headers(&self, key: &str) -> Vec<(&'static str, String)> {
        if self.api == ANTHROPIC {
            let mut headers =
                vec![("anthropic-version", "2023-06-01".into()), ("x-api-key", key.into())];
            headers.extend(self.workspace.clone().map(|it| (WORKSPACE_HEADER, it)));
            return headers;
        }
        Vec::from_iter((!key.is_empty()).then(|| ("authorization", format!("Bearer {key}"))))
    }

    /// Asks for the list of models. Fails only if the server does not answer.
    pub async fn request_models(&self, key: &str) -> Result<Answer> {
        let path = if self.api == ANTHROPIC { "v1/models?limit=1000" } else { "models" };
        get(&format!("{}/{path}", self.url), &self.headers(key)).await
    }

    /// Checks a key, and returns the models. Some servers and restricted keys list none.
    pub async fn models(&self, key: &str) -> Result<Models> {
        ensure!(
            key.bytes().all(|it| it.is_ascii_graphic()),
            "the key has a space or an unusual character: copy it again"
        );
        let answer = self.request_models(key).await?;
        // Google refuses a key with 400.
        if matches!(answer.status, StatusCode::UNAUTHORIZED | StatusCode::BAD_REQUEST) {
            ensure!(!key.is_empty(), "the provider needs a key");
            ensure!(
                self.workspace.is_some() || !answer.explanation(key).contains(WORKSPACE_HEADER),
                "this key belongs to no workspace: use the key of one, or add --workspace ID"
            );
            bail!("the provider refuses this key ({})", answer.explanation(key));
        }
        Ok(read_models(&answer.json))
    }

    /// Returns the headers that each call through the route needs.
    pub fn route_headers(&self) -> BTreeMap<String, String> {
        self.workspace.iter().map(|it| (WORKSPACE_HEADER.into(), it.clone())).collect()
    }

    /// Returns the context with which Ollama has loaded a model. It cuts longer requests silently.
    pub async fn loaded_context(&self, key: &str, model: &str) -> Option<u64> {
        let server = self.url.strip_suffix("/v1").filter(|_| self.name == "ollama")?;
        let loaded = get(&format!("{server}/api/ps"), &self.headers(key)).await.ok()?.json;
        let is_model = |it: &&Value| it["name"] == model || it["name"] == format!("{model}:latest");
        loaded["models"].as_array()?.iter().find(is_model)?["context_length"].as_u64()
    }

    /// Lets a model write a few tokens, by the code that carries the calls of a route.
    pub async fn try_model(&self, key: &str, model: &str, has_tools: bool) -> ModelTrial {
        let api = if self.api == ANTHROPIC { Api::Anthropic } else { Api::Openai };
        let route = ModelRoute {
            api: api.into(),
            url: self.url.clone(),
            headers: self.route_headers(),
            ..ModelRoute::default()
        };
        fleet_server::try_model(&route, key, model, has_tools).await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_provider_has_its_own_words_for_images_and_for_an_end() {
        let of_anthropic = json!({"image_input": {"supported": true}});
        let models = read_models(&json!({"data": [
            {"id": "anthropic", "capabilities": of_anthropic, "retires_at": "2027-01-22T00:00:00Z"},
            {"id": "mistral", "capabilities": {"vision": false}, "deprecation": "2027-04-30T12:00:00Z"},
            {"id": "openai", "shutdown_date": "2027-02-26"},
            {"id": "openrouter", "architecture": {"input_modalities": ["text", "image"]}},
            {"id": "silent", "capabilities": null, "retires_at": null},
        ]}));
        let found = models.values().map(|it| (it.images, it.shutdown_date.as_deref()));
        let expected = [
            (Some(true), Some("2027-01-22")),
            (Some(false), Some("2027-04-30")),
            (None, Some("2027-02-26")),
            (Some(true), None),
            (None, None),
        ];
        assert_eq!(Vec::from_iter(found), expected);
    }

    #[test]
    fn a_transcriber_with_an_end_is_the_last_choice() {
        let chosen = |ending: &str, lasting: &str| {
            let list = json!([{"id": ending, "shutdown_date": "2027-02-26"}, {"id": lasting}]);
            transcriber(&read_models(&json!({"data": list})))
        };
        assert_eq!(chosen("whisper-1", "gpt-transcribe"), Some("gpt-transcribe"));
        let of_mistral = "voxtral-mini-transcribe-latest";
        assert_eq!(chosen("voxtral-mini-latest", of_mistral), Some(of_mistral));
        assert_eq!(chosen("gpt-transcribe", "whisper-1"), Some("whisper-1"));
        assert_eq!(chosen("voxtral-mini-latest", "chat"), Some("voxtral-mini-latest"));
        assert_eq!(chosen("chat", "other"), None);
    }

    #[test]
    fn a_provider_is_a_name_or_an_address_without_secrets() {
        for (name, _) in KNOWN {
            let secret = Provider::parse(name).unwrap().secret_name();
            assert!(secret.parse::<fleet_types::SecretName>().is_ok(), "{secret}");
        }
        let moved = Provider::parse("Anthropic=https://a.example/").unwrap();
        assert_eq!([&moved.api, &moved.url], [ANTHROPIC, "https://a.example"]);
        let pasted = Provider::parse("https://api.mistral.ai/v1/chat/completions").unwrap();
        assert_eq!(pasted, Provider::parse("mistral").unwrap());
        assert_ne!(moved.secret_name(), ANTHROPIC);
        for bad in ["sk-1", "ftp://a.example", "http://u:sk-1@a.example", "http://a.example?k=sk-1"]
        {
            assert!(!Provider::parse(bad).unwrap_err().to_string().contains("sk-1"), "{bad}");
        }
    }
}
