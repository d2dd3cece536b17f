//! Knows common providers of models by name, and tries a key and a model.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use fleet_client::outbound::remote_server;
use fleet_proto::v1::{ModelRoute, ModelTrial, model_route::Api};
use http::StatusCode;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::http::{Answer, base_url, get};

/// Names and base addresses. All but Anthropic take OpenAI's format, which both gateways speak.
const KNOWN: [(&str, &str); 11] = [
    ("openai", "https://api.openai.com/v1"),
    (ANTHROPIC, "https://api.anthropic.com"),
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
const ANTHROPIC: &str = "anthropic";

/// The models that a provider lists, by name.
pub type Models = BTreeMap<String, Listed>;

/// A model's entry in the list of its provider.
#[derive(Default)]
pub struct Listed {
    pub context_tokens: Option<u64>,
    /// The day on which the provider stops serving the model.
    pub shutdown_date: Option<String>,
}

/// The `api` and the `url` of a route.
#[derive(Debug, PartialEq, Eq)]
pub struct Provider {
    pub api: String,
    pub url: String,
}

/// Returns the names of the known providers.
pub fn names() -> String {
    KNOWN.map(|(name, _)| name).join(", ")
}

impl Provider {
    /// Reads `NAME`, `URL` or `NAME=URL`.
    pub fn parse(text: &str) -> Result<Self> {
        let (name, url) = text.split_once('=').map_or((text, None), |(a, b)| (a, Some(b)));
        let (name, url) = match KNOWN.iter().find(|it| it.0.eq_ignore_ascii_case(name)) {
            Some((name, usual)) => (*name, url.unwrap_or(usual)),
            None if text.contains("://") => ("", text),
            None => bail!("write a URL, or one of {}", names()),
        };
        let api = if name == ANTHROPIC { ANTHROPIC } else { "openai" };
        Ok(Self { api: api.into(), url: base_url(url)? })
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
            return vec![("anthropic-version", "2023-06-01".into()), ("x-api-key", key.into())];
        }
        Vec::from_iter((!key.is_empty()).then(|| ("authorization", format!("Bearer {key}"))))
    }

    /// Asks for the list of models. Fails only if the server does not answer.
    pub async fn request_models(&self, key: &str) -> Result<Answer> {
        let path = if self.api == ANTHROPIC { "v1/models" } else { "models" };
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
            bail!("the provider refuses this key ({})", answer.explanation(key));
        }
        let listed = |model: &Value| {
            let places = ["/meta/n_ctx", "/max_model_len", "/context_length", "/context_window"];
            let context_tokens = places.iter().find_map(|it| model.pointer(it)?.as_u64());
            let shutdown_date = model["shutdown_date"].as_str().map(str::to_owned);
            Some((model["id"].as_str()?.to_owned(), Listed { context_tokens, shutdown_date }))
        };
        Ok(answer.json["data"].as_array().into_iter().flatten().filter_map(listed).collect())
    }

    /// Lets a model write a few tokens, by the code that carries the calls of a route.
    pub async fn try_model(&self, key: &str, model: &str) -> ModelTrial {
        let api = if self.api == ANTHROPIC { Api::Anthropic } else { Api::Openai };
        let route = ModelRoute { api: api.into(), url: self.url.clone(), ..ModelRoute::default() };
        fleet_server::try_model(&route, key, model).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_provider_is_a_name_or_an_address_without_secrets() {
        for (name, _) in KNOWN {
            let secret = Provider::parse(name).unwrap().secret_name();
            assert!(secret.parse::<fleet_types::SecretName>().is_ok(), "{secret}");
        }
        let moved = Provider::parse("Anthropic=https://a.example/").unwrap();
        assert_eq!(moved, Provider { api: ANTHROPIC.into(), url: "https://a.example".into() });
        assert_ne!(moved.secret_name(), ANTHROPIC);
        for bad in ["sk-1", "ftp://a.example", "http://u:sk-1@a.example", "http://a.example?k=sk-1"]
        {
            assert!(!Provider::parse(bad).unwrap_err().to_string().contains("sk-1"), "{bad}");
        }
    }
}
