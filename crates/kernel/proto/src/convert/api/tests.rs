//! Tests of the conversions between plain values and the public API.

use std::collections::BTreeSet;

use super::*;

#[test]
fn every_field_of_a_spec_is_kept_and_its_change_is_named() {
    let pair = || BTreeMap::from([("a".to_owned(), "b".to_owned())]);
    let stated = v1::AgentSpec {
        runtime: "other".into(),
        description: "Reviews code.".into(),
        config_json: "{}".into(),
        command: vec!["true".into()],
        environment: pair(),
        secret_environment: BTreeMap::from([("S".into(), "key".into())]),
        secrets: vec!["key".into()],
        files: files::reference("1"),
        public_paths: BTreeMap::from([("/in".into(), 1)]),
        stored_paths: vec!["/in".into()],
        limit_senders: true,
        public_sockets: BTreeMap::from([("/".into(), 1)]),
        host_names: BTreeMap::from([("a.test".into(), 1)]),
        bot: Some(v1::Bot { audience: v1::bot::Audience::Invited.into(), ..Default::default() }),
        setup: Some(v1::Setup { command: "make".into(), timeout_seconds: 9 }),
        build: Some(v1::Build {
            command: "make all".into(),
            timeout_seconds: 8,
            inputs: vec!["app/Makefile".into()],
            variables: vec!["CC".into()],
        }),
        open_ports: vec![1],
        ports: 2,
        labels: pair(),
        limits: Some(v1::ResourceLimits { processes: 64, ..Default::default() }),
        class: v1::agent_spec::Class::Pinned.into(),
        priority: 1,
        node_labels: pair(),
        requests: Some(v1::Resources {
            memory_bytes: 1 << 30,
            cpu_millis: 100,
            resting_memory_bytes: 0,
        }),
        runtime_version: "1.2".into(),
        apart: true,
        spread_by: "rack".into(),
        home: Some(v1::HomePolicy {
            mode: v1::home_policy::Mode::Exact.into(),
            ..Default::default()
        }),
        version: "1.2.3".into(),
        model: "main/small".into(),
        network: v1::agent_spec::Network::Local.into(),
        allowed_hosts: Some(v1::HostList { hosts: vec!["a.test:80".into()] }),
        idle: v1::agent_spec::Idle::Stop.into(),
        idle_after_seconds: 90,
        tokens_per_day: 5_000,
        tokens_per_month: 6_000,
        cost_per_day: "0.125".into(),
        cost_per_month: "3.00".into(),
        calls_per_minute: 7,
    };
    let parsed = parse_agent_spec(Some(stated.clone()), |_| Some(1)).unwrap();
    assert_eq!(agent_spec(&parsed), stated);

    let bare = core::AgentSpec::new("exec".parse().unwrap(), 1);
    let parts = core::model::Parts::differing(&bare, &parsed);
    let named = BTreeSet::from_iter(parts.iter().map(|it| core::model::field_of(it).to_owned()));
    let message = crate::json::descriptor("fleet.v1.AgentSpec");
    let fields = message.fields().map(|field| format!("spec.{}", field.name()));
    // The hosts belong to the part `spec.network`, and the idle time to `spec.idle`.
    let joined = ["spec.allowed_hosts", "spec.idle_after_seconds"];
    assert_eq!(named, fields.filter(|it| !joined.contains(&it.as_str())).collect());
}
