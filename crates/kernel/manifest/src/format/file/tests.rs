//! Tests the format of manifests.

use fleet_proto::v1::home_policy::Mode;

use super::*;

fn read(text: &str) -> Result<File, String> {
    let text = Text::from_bytes("f".into(), text.into()).unwrap();
    File::parse(&text).map_err(|error| error.to_string())
}

/// Returns the spec of the agent `a` in the fleet `f`, with `stated` below its runtime.
fn agent(stated: &str) -> Result<AgentSpec, String> {
    let text = format!("fleets:\n  f:\n    agents:\n      a:\n        runtime: exec\n{stated}");
    let file = read(&text)?;
    Ok(file.fleets["f"].agents["a"].agent().unwrap().spec.unwrap())
}

#[test]
fn amounts_have_the_units_of_the_command_line() {
    let stated = "
        priority: '10'
        ports: 16.0
        wants: {memory_bytes: 1G, cpu_millis: 500m}
        limits: {memory_bytes: '512Mi', cpu_millis: 0.5, home_bytes: 10G, log_bytes: 1048576}
";
    let spec = agent(stated).unwrap();
    assert_eq!((spec.priority, spec.ports), (10, 16));
    let wants = spec.requests.unwrap();
    assert_eq!((wants.memory_bytes, wants.cpu_millis), (1 << 30, 500));
    let limits = spec.limits.unwrap();
    assert_eq!((limits.memory_bytes, limits.cpu_millis), (512 << 20, 500));
    assert_eq!((limits.home_bytes, limits.log_bytes), (10 << 30, 1 << 20));
    let said = agent("        limits: {memory_bytes: lots}").unwrap_err();
    assert!(
        said.starts_with("f, line 6: fleets.f.agents.a.limits.memory_bytes: \"lots\""),
        "{said}"
    );
}

#[test]
fn names_of_options_mean_the_same_as_the_keys() {
    let keys = "
        environment: {A: b}
        secret_environment: {KEY: key}
        wants: {memory_bytes: 2G, resting_memory_bytes: 1G, runtime_version: 1.10, apart: true}
        limits: {memory_bytes: 3G, home_bytes: 4G, log_bytes: 5M}
";
    let options = "
        env: {A: b}
        secret_env: {KEY: key}
        wants:
          {request_memory: 2G, request_resting_memory: 1G, min_version: 1.10, distinct_nodes: true}
        limits: {memory: 3G, home_size: 4G, log_size: 5M}
";
    assert_eq!(agent(options).unwrap(), agent(keys).unwrap());
    let file = read("fleets: {f: {env: {A: b}}}").unwrap();
    assert_eq!(file.fleets["f"].fleet(&Fleet::default()).environment["A"], "b");
    let twice = agent("        wants: {apart: true, distinct_nodes: false}").unwrap_err();
    assert!(twice.starts_with("f, line 6") && twice.contains("apart"), "{twice}");
    assert!(agent("        limits: {cpus: 2}").unwrap_err().contains("cpu_millis"));
}

#[test]
fn the_rule_for_a_home_is_a_word_or_a_map() {
    let home = |stated: &str| agent(&format!("        home: {stated}\n")).map(|it| it.home);
    let policy = |mode: Mode, copy_age_max_seconds| {
        Ok(Some(HomePolicy { mode: mode.into(), copy_age_max_seconds }))
    };
    assert_eq!(home("local"), policy(Mode::Local, 0));
    assert_eq!(home("{mode: follow, copy_age_max: 5m}"), policy(Mode::Follow, 300));
    assert_eq!(home("{copy_age_max: 90}"), policy(Mode::Unspecified, 90));
    assert_eq!((home(""), home("{}")), (Ok(None), Ok(None)));
    for (stated, expected) in [
        ("folow", "fleets.f.agents.a.home: \"folow\" is no rule"),
        ("{mode: 5}", "use follow, exact, loose or local"),
        ("{copy_age: 5m}", "copy_age"),
        ("[follow]", "home"),
    ] {
        let said = home(stated).unwrap_err();
        assert!(said.starts_with("f, line 6") && said.contains(expected), "{said}");
    }
}

#[test]
fn texts_stay_as_they_are_typed() {
    let stated = "
        command: [sleep, 3600, 1.10, no]
        environment: {PORT: 8080, DEBUG: True, V: 1.10, Z: 007, T: 12:30:45, N: null, M: ~, E: }
        config: {allowFrom: [+491701234567], version: 1.10, on: no, count: 5}
";
    let spec = agent(stated).unwrap();
    assert_eq!(spec.command, ["sleep", "3600", "1.10", "no"]);
    let environment = [
        ("PORT", "8080"),
        ("DEBUG", "True"),
        ("V", "1.10"),
        ("Z", "007"),
        ("T", "12:30:45"),
        ("N", ""),
        ("M", ""),
        ("E", ""),
    ];
    assert_eq!(spec.environment, environment.map(|(k, v)| (k.into(), v.into())).into());
    let config = r#"{"allowFrom":["+491701234567"],"count":5,"on":"no","version":"1.10"}"#;
    assert_eq!(spec.config_json, config);
}

#[test]
fn variables_of_the_host_are_removed() {
    let text = "{runtime: openclaw, environment: {HOME: /root, OPENCLAW_HOME: /x, TZ: UTC}}";
    let mut openclaw: AgentEntry = serde_yaml_ng::from_str(text).unwrap();
    assert_eq!(openclaw.remove_variables_of_the_host(), ["HOME", "OPENCLAW_HOME"]);
    assert_eq!(openclaw.environment.into_keys().collect::<Vec<String>>(), ["TZ"]);
    let text = "{runtime: exec, environment: {OPENCLAW_HOME: /x, PATH: /opt/bin}}";
    let mut exec: AgentEntry = serde_yaml_ng::from_str(text).unwrap();
    assert!(exec.remove_variables_of_the_host().is_empty());
}

#[test]
fn agents_may_share_parts() {
    let text = "
x-worker: &worker
  runtime: exec
  environment: &env {TZ: UTC}
fleets:
  f:
    x-note: ours
    agents:
      a: *worker
      b:
        <<: *worker
        priority: 5
        environment: {<<: *env, ROLE: second}
---
fleets: {g: {agents: {}}}
---
";
    let file = read(text).unwrap();
    assert_eq!(file.fleets.len(), 2);
    let spec = file.fleets["f"].agents["b"].agent().unwrap().spec.unwrap();
    assert_eq!((spec.runtime.as_str(), spec.priority), ("exec", 5));
    assert_eq!(spec.environment["TZ"], "UTC");
    assert_eq!(spec.environment["ROLE"], "second");
    let twice = "fleets: {f: {}}\n---\nfleets:\n  f: {}\n";
    assert!(read(twice).err().unwrap().starts_with("f, line 4: fleet \"f\""));
}

#[test]
fn a_file_without_a_statement_is_refused() {
    for text in
        ["", "# fleets:\n", "---\n", "fleets:\n", "fleets: ~", "{}", "x-a: 1", "{\"fleets\": null}"]
    {
        assert!(read(text).err().unwrap().starts_with("f is empty"), "{text:?}");
    }
    assert!(read("fleets: {}").unwrap().fleets.is_empty());
    assert_eq!(read("fleets:\n  f:\n    labels:\n    agents:\n").unwrap().fleets.len(), 1);
}

#[test]
fn json_is_read_as_json_and_toml_is_named() {
    let json = r#"{"fleets": {"f": {"agents": {"a": {"runtime": "exec", "command": ["\ud83e\udd9e"],}}}}}"#;
    let spec = read(json).unwrap().fleets["f"].agents["a"].agent().unwrap().spec.unwrap();
    assert_eq!(spec.command, ["🦞"]);
    assert_eq!(read("{fleets: {f: {agents: {}}}}").unwrap().fleets.len(), 1);
    for toml in ["[fleets.f.agents.a]\nruntime = \"exec\"\n", "fleets.f.priority = 5\n"] {
        assert!(read(toml).err().unwrap().contains("this is TOML"), "{toml}");
    }
    let broken = "{\"fleets\": {\"f\": {}\n\"g\": {}}}";
    assert_eq!(read(broken).err().unwrap(), "f, line 1: this is not JSON: expected comma");
}

#[test]
fn a_fleet_keeps_what_the_manifest_leaves_out() {
    let present = Fleet {
        config_json: r#"{"models": {}}"#.into(),
        labels: [("team".to_owned(), "a".to_owned())].into(),
        priority: 5,
        ..Fleet::default()
    };
    let fleet = |stated: &str| {
        let file = read(&format!("fleets: {{f: {{{stated}}}}}")).unwrap();
        file.fleets["f"].fleet(&present)
    };
    for same in ["agents: {}", "labels: ~, priority: 5", "config: {models: {}}"] {
        assert_eq!(fleet(same), present, "{same}");
    }
    let emptied = fleet("config: {}, labels: {}, priority: 0");
    assert_eq!(emptied, Fleet::default());
    let requests = fleet("wants: {memory_bytes: 1G}").requests.unwrap();
    assert_eq!(requests.memory_bytes, 1 << 30);
}

#[test]
fn written_text_reads_as_the_same() {
    let stated = "
fleets:
  empty:
    bounds: {}
    agents: {}
  shop:
    config:
      models: {}
    labels: {team: ''}
    wants:
      {memory_bytes: 5, cpu_millis: 6, node_labels: {rack: r1}, runtime_version: '1.2'}
    home: exact
    ports: 4
    priority: -7
    bounds: {agents: 1, memory_bytes: 2, cpu_millis: 3, disk_bytes: 4, network: internet}
    network: local
    allowed_hosts: [a.test]
    limits: {memory_bytes: 1, home_bytes: 2}
    secrets: [hook, openai]
    callers: [dev, shop]
    chat_repeats: never
    trials_ignore_chats: true
    currency: EUR
    contact: help@example.com
    environment: {TZ: UTC}
    agents:
      a: {runtime: exec, command: ['yes', '1'], environment: {E: ''}, class: pinned, stopped: true}
      c: {runtime: exec, command: ['yes'], secret_environment: {HOOK: hook}, public_paths: {/in: 1}}
      d: {runtime: exec, command: ['yes'], secrets: [own], description: says yes, setup: make}
      b:
        runtime: openclaw
        config: {models: {none: null, no: false}}
        labels: {a: b}
        ports: 8
        network: local
        allowed_hosts: []
        stored_paths: [/a]
        limit_senders: true
        public_sockets: {/: 0}
        host_names: {a.test: 0}
        open_ports: [1]
        setup: {command: make, timeout: 2h}
        build: {inputs: [app/Makefile], variables: [CC], command: make, timeout: 1h}
        limits:
          {memory_bytes: 1, cpu_millis: 2, processes: 3, open_files: 4, home_bytes: 5, log_bytes: 6}
        class: sticky
        priority: 1
        wants: {memory_bytes: 7, apart: true, spread_by: rack}
        home: {mode: follow, copy_age_max: 5m}
";
    let file = read(stated).unwrap();
    let fleets = file.fleets.iter().map(|(name, entry)| {
        let agents = entry.agents.iter();
        let agents = agents.map(|(name, entry)| (name.clone(), entry.agent().unwrap().into()));
        (
            name.clone(),
            FleetEntry { agents: agents.collect(), ..entry.fleet(&Fleet::default()).into() },
        )
    });
    let written = serde_yaml_ng::to_string(&File { fleets: fleets.collect() }).unwrap();
    let value = |text: &str| serde_yaml_ng::from_str::<Value>(text).unwrap();
    assert_eq!(value(&written), value(stated));
}

#[test]
fn a_schedule_has_its_line_and_needs_its_keys() {
    let stated = |keys: &str| read(&format!("fleets:\n  f:\n    schedules:\n      s: {keys}"));
    let file = stated("{agent: a, cron: 0 3 * * *, text: go, catch_up: 5m}").unwrap();
    assert_eq!(file.fleets["f"].schedules.as_ref().unwrap()["s"].line, Some(4));
    for (keys, expected) in
        [("{agent: a, text: go}", "cron"), ("{agent: a, cron: x, text: go, tz: UTC}", "tz")]
    {
        let said = stated(keys).err().unwrap();
        assert!(said.starts_with("f, line 4") && said.contains(expected), "{said}");
    }
}

#[test]
fn the_examples_are_manifests() {
    let folder = std::env::var("CARGO_MANIFEST_DIR").unwrap() + "/../../../examples";
    let paths = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let manifests = paths.filter(|path| path.extension().is_some_and(|it| it == "yaml"));
    let mut count = 0;
    for path in manifests {
        let file = read(&std::fs::read_to_string(&path).unwrap()).unwrap();
        let agents = file.fleets.values().flat_map(|fleet| fleet.agents.values());
        count += agents.filter(|agent| agent.agent().is_ok()).count();
    }
    assert!(count >= 2, "{count} agents");
}
