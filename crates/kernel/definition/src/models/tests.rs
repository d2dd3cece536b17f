//! Tests the settings that the built-in runtimes get for a model.

use std::{collections::BTreeMap, fs};

use fleet_proto::{
    host::Assignment,
    v1::{AgentSpec, Bot, ModelProperties, model_route::Api},
};
use serde_json::{Value, json};

use crate::{Runtimes, directives, template::Variables};

const OPENAI: &str = "https://api.openai.com/v1";
const OTHER: &str = "https://api.openai.com.example.com/v1";

fn written(runtime: &str, url: &str, model: &str, config: &Value) -> (Value, ModelProperties) {
    written_for(AgentSpec::default(), runtime, url, model, config)
}

fn written_for(
    spec: AgentSpec,
    runtime: &str,
    url: &str,
    model: &str,
    config: &Value,
) -> (Value, ModelProperties) {
    let folder = tempfile::tempdir().unwrap();
    let plugin = folder.path().join("dist/extensions/openai");
    let models = json!([{"id": "listed", "input": ["text", "image"], "maxTokens": 99}]);
    let catalog = json!({"modelCatalog": {"providers": {"openai": {"models": models}}}});
    fs::create_dir_all(&plugin).unwrap();
    fs::write(plugin.join("openclaw.plugin.json"), catalog.to_string()).unwrap();
    let variables = Variables::default().with("openclaw", folder.path().to_str().unwrap());
    let (model, config_json) = (format!("main/{model}"), config.to_string());
    let assignment = Assignment {
        spec: Some(AgentSpec { model, config_json, ..spec }),
        model_api: Api::Openai.into(),
        model_provider_url: url.into(),
        ..Assignment::default()
    };
    let runtimes = Runtimes::load(&[], &BTreeMap::new()).unwrap();
    let table = runtimes.get(&runtime.parse().unwrap()).unwrap().model().unwrap();
    let settings = table.settings(&variables, &assignment, 7403).unwrap().unwrap();
    let mut config = directives::stripped(config);
    settings.write(&mut config).unwrap();
    (config, settings.shown())
}

fn stating(model: &Value) -> Value {
    json!({"fleet-cluster": {"model": model}})
}

fn primary(config: &Value) -> &Value {
    &config["agents"]["defaults"]["model"]["primary"]
}

#[test]
fn a_gateway_uses_the_makers_provider_and_keeps_the_provider_of_its_sessions() {
    let (config, shown) = written("openclaw", OPENAI, "listed", &json!({}));
    let providers = &config["models"]["providers"];
    assert_eq!(primary(&config), "openai/listed");
    assert_eq!(providers["openai"]["baseUrl"], "${FLEET_MODEL_URL}");
    assert_eq!(providers["openai"].get("models"), None);
    assert_eq!(providers["fleet"]["models"][0]["id"], "listed");
    assert_eq!((shown.images, &*shown.source), (Some(true), "from the runtime's catalog"));

    let (config, _) = written("openclaw", OPENAI, "gpt-5", &json!({}));
    assert_eq!(config["models"]["providers"]["openai"]["models"][0]["maxTokens"], 128_000);
    let (config, _) = written("openclaw", OTHER, "listed", &stating(&json!({"native": true})));
    assert_eq!(primary(&config), "openai/listed");
}

#[test]
fn other_servers_get_chat_completions_with_the_known_properties() {
    let (config, _) = written("openclaw", OTHER, "openai/listed", &json!({}));
    let providers = &config["models"]["providers"];
    assert_eq!(primary(&config), "fleet/openai/listed");
    assert_eq!(providers.get("openai"), None);
    assert_eq!(providers["fleet"]["api"], "openai-completions");
    assert_eq!(providers["fleet"]["models"][0]["input"], json!(["text", "image"]));

    let (config, shown) = written("openclaw", OTHER, "m", &json!({}));
    let plain = json!([{"id": "m", "name": "m", "compat": {"supportsUsageInStreaming": true}}]);
    assert_eq!(config["models"]["providers"]["fleet"]["models"], plain);
    assert!(shown.source.contains("fleet-cluster.model"), "{shown:?}");
    let (config, _) = written("kilo", OTHER, "m", &json!({}));
    assert_eq!(config["provider"]["fleet"]["models"]["main"], json!({"id": "m", "name": "m"}));
}

#[test]
fn nanobot_takes_the_responses_api_only_where_its_tools_need_it() {
    let api = |url: &str, model: &str, config: Value| {
        written("nanobot", url, model, &config).0["providers"]["openai"]["api"].clone()
    };
    assert_eq!(api(OPENAI, "gpt-6.1-terra", json!({})), json!({"supportedApis": ["responses"]}));
    assert_eq!(api(OPENAI, "gpt-4.1", json!({})), Value::Null);
    assert_eq!(api(OTHER, "gpt-6.1-terra", json!({})), Value::Null);
    let own = json!({"supported_apis": ["chat_completions"]});
    assert_eq!(api(OPENAI, "gpt-6-luna", json!({"providers": {"openai": {"api": own}}})), own);
}

#[test]
fn a_bot_loads_only_the_provider_that_it_uses() {
    let mapped = json!({"plugins": {"allow": ["anthropic", "openai"]}});
    for (url, model) in [(OPENAI, "openai/listed"), (OTHER, "fleet/listed")] {
        let spec = AgentSpec { bot: Some(Bot::default()), ..AgentSpec::default() };
        let (config, _) = written_for(spec, "openclaw", url, "listed", &mapped);
        assert_eq!(primary(&config), model);
        assert_eq!(config["plugins"]["entries"]["openai"]["enabled"], url == OPENAI);
        assert_eq!(config["plugins"]["entries"]["anthropic"]["enabled"], false);
    }
    assert_eq!(written("openclaw", OPENAI, "listed", &json!({})).0.get("plugins"), None);
}

#[test]
fn the_owners_settings_stay_in_force() {
    let models = json!([{"id": "listed", "maxTokens": 7}]);
    let own = json!({"models": {"providers": {"fleet": {"models": models}}}});
    let (config, shown) = written("openclaw", OPENAI, "listed", &own);
    assert_eq!(config["models"]["providers"]["fleet"]["models"], models);
    assert_eq!((shown.output_tokens, shown.images), (Some(7), None));
    let key = json!({"models": {"providers": {"openai": {"apiKey": "mine"}}}});
    let (config, _) = written("openclaw", OPENAI, "gpt-5", &key);
    assert_eq!(config["models"]["providers"]["openai"], json!({"apiKey": "mine"}));
    let alias = json!({"agents": {"defaults": {"models": {"fleet/listed": {"alias": "a"}}}}});
    let not_native = stating(&json!({"native": false}));
    for config in [own, key, alias, not_native, json!({"models": {"mode": "replace"}})] {
        assert_eq!(primary(&written("openclaw", OPENAI, "listed", &config).0), "fleet/listed");
    }
}

#[test]
fn a_stated_property_wins_over_the_catalog() {
    let stated = stating(&json!({"context_tokens": 50, "output_tokens": 5}));
    let (config, shown) = written("openclaw", OPENAI, "listed", &stated);
    assert_eq!(config["models"]["providers"]["openai"]["models"][0]["maxTokens"], 5);
    assert_eq!((shown.context_tokens, shown.images), (Some(50), Some(true)));
    let (config, _) = written("kilo", OPENAI, "m.1", &stated);
    let limit = &config["provider"]["openai"]["models"]["m.1"]["limit"];
    assert_eq!(*limit, json!({"context": 50, "output": 5}));
}

#[test]
fn invalid_properties_are_refused_by_name() {
    let runtimes = Runtimes::load(&[], &BTreeMap::new()).unwrap();
    for (runtime, stated, why) in [
        ("openclaw", json!({"context_tokens": 5}), "output_tokens is missing"),
        ("openclaw", json!({"context_tokens": 0, "output_tokens": 0}), "context_tokens is 0"),
        ("openclaw", json!({"context_tokens": 5, "output_tokens": 6}), "output_tokens is 6"),
        ("openclaw", json!({"photos": true}), "photos"),
        ("gemini-cli", json!({"images": true}), "images: the runtime has no such setting"),
    ] {
        let said = runtimes.check_overlay(&runtime.parse().unwrap(), &stating(&stated));
        assert!(said.as_ref().unwrap_err().contains(why), "{said:?}");
    }
    let stated = stating(&json!({"images": true}));
    assert!(!runtimes.takes_live(&"openclaw".parse().unwrap(), &json!({}), &stated));
}

#[test]
fn both_gateways_learn_the_provider_behind_a_route() {
    for name in ["gemini", "openrouter", "mistral", "groq", "deepseek"] {
        let url = fleet_proto::providers::url_of(name).unwrap();
        let of_nanobot =
            |own| written("nanobot", url, "m", &own).0["agents"]["defaults"]["provider"].clone();
        assert_eq!(of_nanobot(json!({})), name);
        assert_eq!(of_nanobot(json!({"providers": {"custom": {"extraBody": {}}}})), "custom");
        assert_eq!(of_nanobot(stating(&json!({"native": false}))), "custom");
        let (config, _) = written("openclaw", url, "m", &json!({}));
        assert_eq!(config["models"]["providers"]["fleet"]["headers"]["x-fleet-provider"], name);
    }
}

#[test]
fn openclaw_thinks_only_where_it_knows_the_form_that_a_claude_takes() {
    let sizes = stating(&json!({"context_tokens": 1_000_000, "output_tokens": 8_192}));
    for (model, thinks) in [
        ("claude-sonnet-5-5", true),
        ("claude-sonnet-5-6", true),
        ("claude-opus-5-6", true),
        ("claude-fable-5-2", true),
        ("claude-mythos-5-2", true),
        ("claude-haiku-5-5", false),
    ] {
        let (_, shown) = written("openclaw", OTHER, model, &sizes);
        assert_eq!((shown.thinking, shown.images), (Some(thinks), Some(true)), "{model}");
    }
}

#[test]
fn openclaw_shows_photos_only_to_a_model_that_the_owner_has_named() {
    let of_photos = |url: &str, config: Value| {
        written("openclaw", url, "new", &config).0["agents"]["defaults"]["imageModel"].clone()
    };
    assert_eq!(of_photos(OPENAI, json!({})), json!({"primary": "openai/new"}));
    assert_eq!(of_photos(OTHER, json!({})), json!({"primary": "fleet/new"}));
    let own = json!({"agents": {"defaults": {"imageModel": "openai/eyes"}}});
    assert_eq!(of_photos(OPENAI, own), "openai/eyes");
}

#[test]
fn both_gateways_get_the_transcriber_whose_end_the_node_watches() {
    for (runtime, pointer, own) in [
        ("nanobot", "/transcription/model", json!({"transcription": {"model": "own"}})),
        (
            "openclaw",
            "/tools/media/models/0/model",
            json!({"tools": {"media": {"models": [{"model": "own"}]}}}),
        ),
    ] {
        let transcriber = |url: &str, config: &Value| {
            let spec = AgentSpec { bot: Some(Bot::default()), ..AgentSpec::default() };
            written_for(spec, runtime, url, "m", config).0.pointer(pointer).cloned()
        };
        let usual = fleet_proto::providers::TRANSCRIBER;
        assert_eq!(transcriber(OPENAI, &json!({})), Some(usual.into()), "{runtime}");
        assert_eq!(transcriber(OPENAI, &own), Some("own".into()), "{runtime}");
        assert_eq!(transcriber(OTHER, &json!({})), None, "{runtime}");
    }
}
