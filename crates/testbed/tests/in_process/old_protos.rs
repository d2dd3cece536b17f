//! A client with the descriptors of release 0.4.0 sets and removes each field of a definition.
//!
//! Like a client in Python, it states no version, and sends unknown fields back.

use std::collections::BTreeSet;

use fleet_proto::{
    later_fields::FLEET_OUTPUT,
    v1::{self, change_service_client::ChangeServiceClient},
};
use fleet_testbed::{Testbed, agent_request, run};
use prost::Name;
use prost_reflect::{DescriptorPool, DynamicMessage};
use serde_json::{Value, json};

const RELEASE: &[u8] = include_bytes!("../../../../cluster-tests/fixtures/api-fc3ad30.bin");

/// Each line has fields that are valid only together. Fleets and agents both have these.
const SHARED: &str = r#"{"config_json": "{\"probe\":{\"kind\":\"tcp\"}}"}
{"labels": {"a": "b"}}
{"requests": {"cpu_millis": 10}}
{"node_labels": {"a": "b"}}
{"runtime_version": "1.0.0"}
{"apart": true}
{"spread_by": "rack"}
{"priority": -1}
{"home": {"mode": "MODE_EXACT"}}
{"secrets": ["s"]}
{"files": {"files": [{"path": "a", "content": "YQ=="}]}}
{"environment": {"A": "b"}}
{"tokens_per_day": 5000}
{"tokens_per_month": 5000}
{"calls_per_minute": 5}
{"network": "NETWORK_LOCAL"}
{"limits": {"processes": 77}}"#;

const OF_FLEET: &str = r#"{"ports": 2}
{"callers": ["f"]}
{"prices": {"m/x": {"input": "1", "output": "1"}}, "cost_per_day": "5", "cost_per_month": "5"}"#;

const OF_AGENT: &str = r#"{"description": "x"}
{"secrets": ["s"], "secret_environment": {"S": "s"}}
{"public_paths": {"/in": 1}, "stored_paths": ["/in"]}
{"open_ports": [1]}
{"model": "m/x", "cost_per_day": "5", "cost_per_month": "5"}
{"idle": "IDLE_DOZE"}"#;

const OF_ROUTE: &str = r#"{"secret": "k", "key_header": "x-k"}
{"fallback": ["m/other"]}
{"timeout_seconds": 5}
{"allowed_models": ["x"]}
{"query": {"a": "b"}}
{"headers": {"a": "b"}}
{"secret_headers": {"a": "k"}}
{"proxy": "http://proxy.invalid:1", "proxy_secret": "k"}"#;

/// Sets each sample beside `base`, and removes it: once by a new message, and once from a message
/// that was read. Only the `fixed` fields need no sample.
async fn set_and_remove<M: Name + Default>(
    base: Value,
    samples: &[&str],
    fixed: &[&str],
    update: impl AsyncFn(M) -> M,
) {
    let kind =
        DescriptorPool::decode(RELEASE).unwrap().get_message_by_name(&M::full_name()).unwrap();
    let parse = |json: &Value| DynamicMessage::deserialize(kind.clone(), json).unwrap();
    let send = async |message: &DynamicMessage| {
        let stored = Box::pin(update(message.transcode_to().unwrap())).await;
        DynamicMessage::decode(kind.clone(), stored.encode_to_vec().as_slice()).unwrap()
    };
    let mut untried: BTreeSet<String> = kind.fields().map(|it| it.name().into()).collect();
    untried.retain(|it| !fixed.contains(&it.as_str()) && base.get(it).is_none());
    let plain = send(&parse(&base)).await;
    for line in samples.iter().flat_map(|it| it.lines()) {
        let sample = parse(&serde_json::from_str(line).unwrap());
        for is_read in [false, true] {
            let mut full = parse(&base);
            full.transcode_from(&sample).unwrap();
            let mut read = send(&full).await;
            for (field, _) in sample.fields() {
                assert_ne!(read.get_field(&field), plain.get_field(&field), "{line} is not set");
                read.clear_field(&field);
                untried.remove(field.name());
            }
            let left = send(&if is_read { read } else { parse(&base) }).await;
            for (field, _) in sample.fields() {
                assert_eq!(left.get_field(&field), plain.get_field(&field), "{line} stays");
            }
        }
    }
    assert!(untried.is_empty(), "no sample sets {untried:?}");
}

async fn update_fleet(bed: &Testbed, fleet: v1::Fleet) -> v1::Fleet {
    let request = v1::UpdateFleetRequest { fleet: Some(fleet), ..Default::default() };
    let answer = ChangeServiceClient::new(bed.admin()).update_fleet(request).await;
    answer.unwrap().into_inner().fleet.unwrap()
}

async fn update_spec(bed: &Testbed, spec: v1::AgentSpec) -> v1::AgentSpec {
    // The agent that was read has the later output field `condition`.
    let agent = Some(v1::Agent { spec: Some(spec), ..bed.get_agent("f/a").await });
    let request = v1::UpdateAgentRequest { agent, ..Default::default() };
    let answer = ChangeServiceClient::new(bed.admin()).update_agent(request).await;
    answer.unwrap().into_inner().agent.unwrap().spec.unwrap()
}

#[test]
fn a_client_of_the_fourth_release_clears_its_own_fields() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let route = json!({"api": "API_OPENAI", "url": "http://provider.invalid"});
        let fleet = json!({"name": "fleets/f", "models": {"m": route}});
        // Only a mask removes bounds.
        let fixed = [&FLEET_OUTPUT[..], &["etag", "bounds"]].concat();
        set_and_remove(fleet, &[SHARED, OF_FLEET], &fixed, async |it| update_fleet(bed, it).await)
            .await;
        let price = v1::ModelPrice { input: "1".into(), output: "1".into(), ..Default::default() };
        let update_route = async |route: v1::ModelRoute| {
            let fleet = v1::Fleet {
                name: "fleets/f".into(),
                models: [("m".into(), route)].into(),
                prices: [("m/x".into(), price.clone())].into(),
                ..Default::default()
            };
            update_fleet(bed, fleet).await.models["m"].clone()
        };
        // These two fields need another `url`.
        set_and_remove(route, &[OF_ROUTE], &["target_agent", "ca"], update_route).await;

        let mut create = agent_request("f/a", |spec| {
            spec.runtime = "exec".into();
            spec.ports = 2;
        });
        create.agent.as_mut().unwrap().set_desired_state(v1::agent::DesiredState::Stopped);
        bed.agents().create_agent(create).await.unwrap();
        let spec = json!({"runtime": "exec", "command": ["/bin/cat"], "ports": 2});
        set_and_remove(spec, &[SHARED, OF_AGENT], &["class", "version"], async |it| {
            update_spec(bed, it).await
        })
        .await;
    });
}
