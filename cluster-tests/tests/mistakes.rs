//! `plan` checks definitions by the schemas of the real runtimes, and starts no gateway.

use std::fs;

use anyhow::Result;
use cluster_tests::{CALM, Cluster, Said, checkout, nanobots::mount, until};

/// A café for OpenClaw, with raw keys.
const CAFE: &str = "
fleets:
  cedar:
    files: {workspace/SOUL.md: You answer the guests.}
    config:
      fleet-cluster: {locked: true, people_trust_each_other: true}
      tools: {deny: [exec]}
      session: {dmScope: per-channel-peer}
      channels: {whatsapp: {dmPolicy: pairing}}
    agents:
      bot: {runtime: openclaw}
";

#[track_caller]
fn assert_said(said: &Said, code: i32, texts: &[&str]) {
    assert!(said.code == code && texts.iter().all(|it| said.err.contains(it)), "{said:?}");
}

#[track_caller]
fn assert_no_mistake(said: &Said) {
    let words = ["refuses the", "ignores the", "leaves channels", "is not checked"];
    assert!(!words.iter().any(|it| said.err.contains(it)), "{said:?}");
}

/// Forms a cluster in which only the second node has the runtimes.
fn cluster_with_runtimes() -> Result<Cluster> {
    let hosts = Cluster::hosts(2);
    let nanobot = mount(&hosts, "FLEET_RUNTIMES")?.join("nanobot-{version}");
    let folder = mount(&hosts, "FLEET_OPENCLAW")?;
    let [node, openclaw] = ["node", "node_modules/openclaw"].map(|it| folder.join(it));
    let paths = format!("nanobot = {nanobot:?}\nnode = {node:?}\nopenclaw = {openclaw:?}\n");
    hosts.configure(2, &format!("[runtime_variables]\n{paths}"));
    Ok(hosts.form(2, CALM))
}

#[test]
fn a_plan_names_the_keys_and_paths_that_a_runtime_refuses_or_ignores() -> Result<()> {
    let cluster = cluster_with_runtimes()?;
    let plan = |manifest: &str| {
        until(30, "a schema", || {
            let said = cluster.cli_with(&["plan", "--allow-overcommit", "-"], manifest);
            Some(said).filter(|it| !it.err.contains("is not checked"))
        })
    };
    assert_no_mistake(&plan(CAFE));
    let slips = plan(&CAFE.replace("dmPolicy", "dmPolcy").replace("per-channel-peer", "each"));
    let of_plugin = "openclaw refuses the key channels.whatsapp.dmPolcy: did you mean dmPolicy?";
    assert_said(&slips, 1, &[of_plugin, "session.dmScope: it takes \"main\" or"]);

    let cafe = CAFE.replace("openclaw", "nanobot");
    assert_said(&plan(&cafe), 2, &["nanobot ignores tools.deny", "tools.exec.enable"]);
    let cafe = cafe.replace("deny: [exec]", "exec: {enabled: false}");
    let mistakes = [
        "nanobot ignores the key tools.exec.enabled: did you mean enable?",
        "nanobot refuses the key session",
        "nanobot ignores the key channels.whatsapp.dmPolicy",
        "nanobot leaves channels.whatsapp off: add `enabled: true`",
        "nanobot ignores the file workspace/SOUL.md: move it to .nanobot/workspace/SOUL.md",
    ];
    assert_said(&plan(&cafe), 1, &mistakes);
    assert_said(&plan(&cafe.replace("nanobot}", "nanobot, bot: {audience: me}}")), 2, &mistakes);

    cluster.ok(&["fleet", "create", "f"]);
    let create = |config: &str| {
        let bot = ["agent", "create", "f/a", "--runtime=nanobot", "--persona=Hi.", "--stopped"];
        cluster.cli(&[&bot[..], &["--allow-overcommit", "--config", config]].concat())
    };
    let wrong = r#"{"agents": {"defaults": {"maxTokns": 5}}}"#;
    assert_said(&create(wrong), 1, &["did you mean maxTokens?", "CONFIG_INVALID"]);
    assert_said(&create(r#"{"agents": {"defaults": {"max_tokens": "5"}}}"#), 0, &[]);
    assert_said(&cluster.cli(&["fleet", "update", "f", "--config", wrong]), 1, &["maxTokns"]);

    for entry in fs::read_dir(checkout("examples"))? {
        let path = entry?.path().display().to_string();
        if path.ends_with(".yaml") {
            assert_no_mistake(&cluster.cli(&["plan", "--allow-overcommit", &path]));
        }
    }
    Ok(())
}
