//! Tests that the tuning `migrations` knows each value of a node in OpenClaw's configuration.

use serde_json::json;

use super::*;

const PORTS: u16 = 128;

/// Returns the configuration of an agent with all features on the node with this number.
fn written(number: u16, entry_port: u16, base: u16) -> Value {
    let variables = BTreeMap::from([("openclaw".to_owned(), "/opt/openclaw".to_owned())]);
    let node = NodeContext {
        cluster: "0123456789abcdef".parse().unwrap(),
        node: NodeId(number.into()),
        node_name: format!("n{number}").parse().unwrap(),
        runtimes: Runtimes::load(&[], &variables).unwrap(),
        writable: Vec::new(),
        device_groups: [].into(),
        hidden: Vec::new(),
        log_bytes_max: 0,
        entry_port,
        agent_ports: PortRange::new(base, 30_000).unwrap(),
        has_port_filter: true,
        has_swap: number == 1,
    };
    let config = json!({
        "browser": {"profiles": {"work": {"cdpPort": 1}}},
        "channels": {"telegram": {"webhookUrl": "https://example.com"}, "msteams": {}},
    });
    let assignment = Assignment {
        spec: Some(v1::AgentSpec {
            runtime: "openclaw".into(),
            model: "main/gpt-5".into(),
            config_json: config.to_string(),
            ..Default::default()
        }),
        block: Some(v1::PortBlock { base: base.into(), size: PORTS.into() }),
        generation: number.into(),
        may_delegate: true,
        model_api: v1::model_route::Api::Openai.into(),
        model_provider_url: "https://api.openai.com/v1".into(),
        secrets: Some(Default::default()),
        ..Default::default()
    };
    let AgentSettings { definition, variables, overlay, mut plan, .. } =
        node.settings(&"shop/a".parse().unwrap(), &assignment, None).unwrap();
    // The agent has no HOME with keys of its own.
    plan.shared_file = None;
    let rewrite = config_files(&node, definition, &overlay, &variables, &assignment, &plan, false);
    serde_json::from_str(&rewrite.unwrap().files[0].content).unwrap()
}

/// Follows the rules of `withoutNodeValues` in the tuning's `helpers.cjs`.
fn mask(key: &str, value: &mut Value, entry_port: u16, base: u16) {
    match value {
        Value::Object(keys) => {
            keys.iter_mut().for_each(|(key, it)| mask(key, it, entry_port, base))
        }
        Value::String(text) => *text = text.replace(&format!("http://127.0.0.1:{entry_port}/"), ""),
        Value::Number(port) if key.to_lowercase().ends_with("port") => {
            *port = (port.as_u64().unwrap() - u64::from(base)).into();
        }
        _ => {}
    }
}

#[test]
fn two_nodes_write_the_same_configuration_except_for_ports() {
    let [first, second] = [(1, 7_403, 10_240), (2, 7_503, 20_480)].map(|(number, entry, base)| {
        let mut config = written(number, entry, base);
        mask("", &mut config, entry, base);
        config
    });
    assert_eq!(first, second);
    assert_eq!(first["channels"]["telegram"]["webhookPort"], 111);
    assert_eq!(first["mcp"]["servers"]["fleet"]["url"], "mcp");
    assert_eq!(first["models"]["providers"]["fleet"]["baseUrl"], "models/main");
}
