//! Leaves out each field of a definition. A request without a version is refused, and a request
//! with a version erases the value.

use std::collections::BTreeSet;

use fleet_proto::{
    DESCRIPTORS,
    error::{metadata, reason},
    later_fields::API_VERSION,
    v1::{self, change_service_client::ChangeServiceClient},
};
use fleet_testbed::{Testbed, agent_request, run};
use prost::Name;
use prost_reflect::{DescriptorPool, DynamicMessage};
use serde_json::{Value, json};
use tonic::Status;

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
{"allowed_hosts": {"hosts": ["a.test"]}}
{"limits": {"processes": 77}}"#;

const OF_FLEET: &str = r#"{"ports": 2}
{"callers": ["f"]}
{"chat_repeats": "CHAT_REPEATS_NEVER"}
{"trials_ignore_chats": true}
{"currency": "EUR"}
{"contact": "me"}
{"prices": {"m/x": {"input": "1", "output": "1"}}, "cost_per_day": "5", "cost_per_month": "5"}"#;

const OF_AGENT: &str = r#"{"description": "x"}
{"secrets": ["s"], "secret_environment": {"S": "s"}}
{"public_paths": {"/in": 1}, "stored_paths": ["/in"], "limit_senders": true}
{"public_sockets": {"/ws": 1}}
{"host_names": {"a.test": 1}}
{"setup": {"command": "true"}}
{"build": {"command": "true"}}
{"open_ports": [1]}
{"model": "m/x", "cost_per_day": "5", "cost_per_month": "5"}
{"idle": "IDLE_DOZE"}"#;

const OF_ROUTE: &str = r#"{"secret": "k", "key_header": "x-k"}
{"fallback": ["m/other"]}
{"timeout_seconds": 5}
{"idempotent": true}
{"refusals_skip_fallbacks": true}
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
    update: impl AsyncFn(M, u32) -> Result<M, Status>,
) {
    let kind =
        DescriptorPool::decode(DESCRIPTORS).unwrap().get_message_by_name(&M::full_name()).unwrap();
    let parse = |json: &Value| DynamicMessage::deserialize(kind.clone(), json).unwrap();
    let send = async |message: &DynamicMessage, version: u32| {
        let stored = Box::pin(update(message.transcode_to().unwrap(), version)).await?;
        Ok::<_, Status>(
            DynamicMessage::decode(kind.clone(), stored.encode_to_vec().as_slice()).unwrap(),
        )
    };
    let mut untried: BTreeSet<String> = kind.fields().map(|it| it.name().into()).collect();
    untried.retain(|it| !fixed.contains(&it.as_str()) && base.get(it).is_none());
    let plain = send(&parse(&base), API_VERSION).await.unwrap();
    for line in samples.iter().flat_map(|it| it.lines()) {
        let sample = parse(&serde_json::from_str(line).unwrap());
        for is_read in [false, true] {
            let mut full = parse(&base);
            full.transcode_from(&sample).unwrap();
            send(&full, API_VERSION).await.expect(line);
            // The server has added defaults, and their omission erases nothing.
            let mut read = send(&full, 0).await.expect(line);
            for (field, _) in sample.fields() {
                assert_ne!(read.get_field(&field), plain.get_field(&field), "{line} is not set");
                read.clear_field(&field);
                untried.remove(field.name());
            }
            let lacking = if is_read { read } else { parse(&base) };
            let refusal = send(&lacking, 0).await.expect_err(line);
            assert_eq!(reason(&refusal).unwrap(), "UPDATE_AMBIGUOUS", "{line}");
            let left = send(&lacking, API_VERSION).await.expect(line);
            for (field, _) in sample.fields() {
                assert!(metadata(&refusal, "fields").unwrap().contains(field.name()), "{refusal}");
                assert_eq!(left.get_field(&field), plain.get_field(&field), "{line} stays");
            }
        }
    }
    assert!(untried.is_empty(), "no sample sets {untried:?}");
}

async fn update_fleet(
    bed: &Testbed,
    fleet: v1::Fleet,
    api_version: u32,
) -> Result<v1::Fleet, Status> {
    let request = v1::UpdateFleetRequest { fleet: Some(fleet), api_version, ..Default::default() };
    let answer = ChangeServiceClient::new(bed.admin()).update_fleet(request).await;
    Ok(answer?.into_inner().fleet.unwrap())
}

async fn update_spec(
    bed: &Testbed,
    spec: v1::AgentSpec,
    api_version: u32,
) -> Result<v1::AgentSpec, Status> {
    let agent = Some(v1::Agent { spec: Some(spec), ..bed.get_agent("f/a").await });
    let request = v1::UpdateAgentRequest { agent, api_version, ..Default::default() };
    let answer = ChangeServiceClient::new(bed.admin()).update_agent(request).await;
    Ok(answer?.into_inner().agent.unwrap().spec.unwrap())
}

#[test]
fn only_a_request_with_a_version_erases_the_fields_that_it_lacks() {
    run(async |bed| {
        let domain = Some(v1::Domain { host: "bots.test".into(), ..Default::default() });
        let request = v1::SetDomainRequest { domain, ..Default::default() };
        let mut domains = v1::domain_service_client::DomainServiceClient::new(bed.admin());
        domains.set_domain(request).await.unwrap();
        bed.create_fleet("f").await;
        let route = json!({"api": "API_OPENAI", "url": "http://provider.invalid"});
        let fleet = json!({"name": "fleets/f", "models": {"m": route}});
        // Only a mask removes bounds.
        let fixed = [
            "agents",
            "create_time",
            "unique_id",
            "revision",
            "in_force",
            "values_hidden",
            "etag",
            "bounds",
        ];
        set_and_remove(fleet, &[SHARED, OF_FLEET], &fixed, async |it, version| {
            update_fleet(bed, it, version).await
        })
        .await;
        let price = v1::ModelPrice { input: "1".into(), output: "1".into(), ..Default::default() };
        let update_route = async |route: v1::ModelRoute, version: u32| {
            let fleet = v1::Fleet {
                name: "fleets/f".into(),
                models: [("m".into(), route)].into(),
                prices: [("m/x".into(), price.clone())].into(),
                ..Default::default()
            };
            Ok(update_fleet(bed, fleet, version).await?.models["m"].clone())
        };
        // These fields need another `url` or `api`.
        let fixed = ["target_agent", "ca", "provider", "allow", "user", "port", "wait_for_copy"];
        set_and_remove(route, &[OF_ROUTE], &fixed, update_route).await;

        let mut create = agent_request("f/a", |spec| {
            spec.runtime = "exec".into();
            spec.ports = 2;
        });
        create.agent.as_mut().unwrap().set_desired_state(v1::agent::DesiredState::Stopped);
        bed.agents().create_agent(create).await.unwrap();
        let spec = json!({"runtime": "exec", "command": ["/bin/cat"], "ports": 2});
        set_and_remove(
            spec,
            &[SHARED, OF_AGENT],
            &["class", "version", "bot", "idle_after_seconds"],
            async |it, version| update_spec(bed, it, version).await,
        )
        .await;
    });
}
