//! An owner reads the conversations of a real OpenClaw while it sleeps, and after its stop.

use std::fs;

use cluster_tests::{Cluster, checkout, until};

use super::moving_in::Installation;
use crate::overview::Running;

const BOT: &str = "cedar/waiter";
const MANIFEST: &str = r#"
fleets:
  cedar:
    models: {main: {api: openai, url: "http://10.87.0.254:8086/v1", secret: provider}}
    agents:
      waiter:
        runtime: openclaw
        model: main/small
        idle: sleep
        bot: {persona: The café opens at nine., audience: everyone, forget_after: 30d}
"#;

#[test]
fn only_a_change_of_a_conversation_wakes_openclaw() {
    let hosts = Cluster::hosts(1).timers("idle_after_ms = 5000");
    let (cluster, _installation) = Installation::on_one_node(hosts);
    let script = checkout("cluster-tests/agents/cafe.mjs");
    let _model = Running(cluster.spawn_at_switch("node", &[script.to_str().unwrap(), "1:a", "A"]));
    cluster.ok(&["fleet", "create", "cedar"]);
    assert_eq!(cluster.cli_with(&["secret", "set", "cedar/provider"], "key-of-the-test").code, 0);
    let said = cluster.cli_with(&["apply", "-"], MANIFEST);
    assert_eq!(said.code, 0, "{said:?}");
    for (session, text) in [("ada", "nougat"), ("bob", "toffee")] {
        cluster.ok(&["agent", "send", BOT, "--session", session, text]);
    }
    let group = cluster.agent_group(1, "cedar.waiter");
    let read = |file: &str| fs::read_to_string(group.join(file)).unwrap();
    until(300, "the sleep", || {
        let sleeps = cluster.agent(BOT)["load"]["rest"] == "REST_ASLEEP";
        read("cgroup.events").find("frozen 1").filter(|_| sleeps)
    });
    let used = read("cpu.stat");
    let export = || cluster.ok(&["conversation", "export", BOT]);

    assert!(cluster.ok(&["conversation", "list", BOT]).contains("api:ada"));
    assert!(export().contains("nougat"));
    cluster.ok(&["conversation", "activity", BOT]);
    assert_eq!(read("cpu.stat"), used, "a read has woken the bot");

    cluster.ok(&["conversation", "erase", BOT, "api:ada", "--yes"]);
    cluster.ok(&["agent", "stop", BOT]);
    let rest = export();
    assert!(rest.contains("toffee") && !rest.contains("nougat"), "{rest}");
    let home = cluster.folder(1, "fleets").join(BOT);
    let found = std::process::Command::new("grep").args(["-rl", "nougat"]).arg(home).output();
    assert_eq!(String::from_utf8_lossy(&found.unwrap().stdout), "");
}
