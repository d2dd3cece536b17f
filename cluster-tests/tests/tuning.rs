//! The cluster names missing parts of a runtime's tuning, and withholds what needs them.

use std::fs;

use cluster_tests::{CALM, Cluster, until};

/// The program applies the wanted parts that are installed, and notes its crashes in HOME. It
/// repeats that it is stuck, because the host heeds this only after the first probe.
const DEFINITION: &str = r#"
name = "fake"
description = "for a test"
ports = 1
command = ["/usr/bin/python3", "-Sc", "{script}", "{fake}/fitting"]
script = """
import os, socket, sys, time
env = os.environ
parts = set(open(sys.argv[1]).read().split()) & set(env["PARTS"].split(","))
print(*parts, file=open(env["FLEET_TUNING_REPORT"], "w"), flush=True)
print(env["FLEET_CRASHES"], end="", file=open("crashes", "a"), flush=True)
step = env.get("STEPS", "")[os.path.getsize("crashes") - 1:][:1]
if step == "c": sys.exit(1)
listener = socket.create_server(("127.0.0.1", int(env["PORT_BASE"])))
while step == "s": time.sleep(0.5); print("stuck", flush=True)
while True: listener.accept()
"""
stuck = [["stuck"]]
probe = { kind = "tcp" }
policy = { backoff_min_ms = 20 }
[tuning]
variable = "PARTS"
installed = "{fake}/fitting"
advice = "install it"
parts.wake = { without = "it only dozes", needed_for = "sleep" }
"#;

fn node() -> Cluster {
    let cluster = Cluster::hosts(1).timers("idle_after_ms = 1000");
    let folder = cluster.folder(1, "versions");
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("fake.toml"), DEFINITION).unwrap();
    fs::write(folder.join("fitting"), "").unwrap();
    let settings = format!("runtime_dirs = [{folder:?}]\nruntime_variables.fake = {folder:?}\n");
    cluster.configure(1, &settings);
    cluster.form(1, CALM)
}

#[test]
fn a_missing_part_is_named_and_the_agent_sleeps_only_with_the_part() {
    let mut cluster = node();
    let manifest = cluster.shared().join("plan.yaml");
    let warns = |command: &str, environment: &str, cause: &str| {
        let agents = "{a: {runtime: fake, idle: sleep}, b: {runtime: fake}}";
        let text = format!("fleets: {{f: {{environment: {environment}, agents: {agents}}}}}");
        fs::write(&manifest, text).unwrap();
        let expected = format!("warning: agent f/a lacks the tuning wake: it only dozes ({cause}");
        let said = || cluster.cli(&[command, "-f", manifest.to_str().unwrap()]).err;
        until(20, &expected, || said().contains(&expected).then_some(()));
    };
    for command in ["apply", "plan"] {
        warns("plan", "{PARTS: none}", "PARTS leaves the part out");
        warns(command, "{}", "node n1 has no such part for this version; install it");
    }

    let shows = |cluster: &Cluster, text: &str| {
        until(20, text, || cluster.ok(&["agent", "get", "f/a"]).contains(text).then_some(()));
    };
    shows(&cluster, "it only dozes (the node has no such part");
    shows(&cluster, "it lacks the tuning wake");
    assert!(!cluster.ok(&["agent", "get", "f/b"]).contains("tuning"));

    // A new daemon follows the report of the process, whatever the node has by then.
    fs::write(cluster.folder(1, "versions").join("fitting"), "wake").unwrap();
    cluster.end(1, "KILL");
    cluster.start(1);
    cluster.wait_ready_anywhere("f/a", 20);
    shows(&cluster, "the process started without the part");
    cluster.ok(&["agent", "restart", "f/a"]);
    until(20, "the sleep", || {
        (cluster.agent("f/a")["load"]["rest"] == "REST_ASLEEP").then_some(())
    });
    assert!(!cluster.ok(&["agent", "get", "f/a"]).contains("tuning"));
}

#[test]
fn a_process_learns_of_its_own_crashes_and_not_of_ends_by_the_host() {
    let cluster = node();
    cluster.ok(&["fleet", "create", "f"]);
    // The agent crashes, is ended as stuck, crashes, and then runs.
    cluster.ok(&["agent", "create", "f/a", "--runtime", "fake", "--env", "STEPS=csc", "--no-wait"]);
    let noted = |starts: usize| {
        let file = cluster.folder(1, "fleets").join("f/a/crashes");
        until(30, "the starts", || fs::read_to_string(&file).ok().filter(|it| it.len() == starts))
    };
    assert_eq!(noted(4), "0112");
    cluster.ok(&["agent", "restart", "f/a"]);
    assert_eq!(noted(5), "01120");
}
