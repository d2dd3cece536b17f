//! Tests the commands for tasks and schedules, and schedules in manifests.

use cluster_tests::{CALM, Cluster, Said};

use crate::grants::grant;

/// `echo` repeats its prompt, `moody` fails until its HOME has a file, and `slow` never replies.
const AGENTS: &str = r#"
fleets:
  dev:
    agents:
      echo: {runtime: command, command: [/bin/cat], count: 2}
      moody:
        runtime: command
        command:
          - /bin/sh
          - -c
          - test -e ~/tried && echo fine && exit; touch ~/tried; echo broken >&2; exit 3
      slow: {runtime: command, command: [/bin/sleep, infinity]}
"#;

const SCHEDULES: &str = "
fleets:
  shop:
    callers: [shop, dev]
    agents:
      boss: {runtime: command, command: [/bin/cat], description: sums up}
    schedules:
      digest:
        agent: boss
        cron: 0 8 1 1 *
        zone: Europe/Madrid
        text: |
          write the digest
          - briefly
      spare: {agent: 'b*', cron: 0 9 1 1 *, text: rest, catch_up: 5m, paused: true}
";

/// Runs a command whose words have no spaces, and checks its exit code.
#[track_caller]
fn run(cluster: &Cluster, line: &str, input: &str, code: i32) -> Said {
    let said = cluster.cli_with(&line.split(' ').collect::<Vec<_>>(), input);
    assert_eq!(said.code, code, "{line}: {said:?}");
    said
}

#[track_caller]
fn has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in {text}");
    }
}

#[test]
fn the_command_line_takes_tasks_to_their_end() {
    let cluster = Cluster::formed(1, CALM);
    let run = |line: &str, input: &str, code| run(&cluster, line, input, code);
    let name = |line: &str, input: &str| run(line, input, 0).out.trim().to_owned();
    run("apply -", AGENTS, 0);

    let first = name("task submit dev/echo-1 --key k", "a\x1b[2Jb");
    assert_eq!(name("task submit dev/echo-1 --key k", "a\x1b[2Jb"), first);
    has(&run("task submit dev/echo-1 --key k other", "", 1).err, &["REQUEST_ID_REUSED"]);
    let waited = run(&format!("task wait {first}"), "", 0);
    assert_eq!(waited.out, "a\\u001b[2Jb\n");
    has(&waited.err, &["no other node had a copy"]);
    has(&run(&format!("task get {first}"), "", 0).out, &["succeeded", "result\n  a\\u001b"]);
    has(&run(&format!("task logs -f {first}"), "", 0).out, &["a\\u001b[2Jb"]);
    let review = run(&format!("task submit dev/echo-* --after {first} --wait -- -review"), "", 0);
    has(&review.out, &["-review", "a\\u001b[2Jb"]);

    let batch = name("task submit --each dev/echo-* --at-once 1 hello", "");
    has(&run(&format!("task wait {batch}"), "", 0).out, &["dev/echo-1", "dev/echo-2", "hello"]);
    has(&run(&format!("task get {batch}"), "", 0).out, &["2 succeeded"]);
    assert_eq!(cluster.json(&["task", "list", &batch])["tasks"].as_array().unwrap().len(), 2);

    let failed = run("task submit dev/moody --attempts 1 --wait go", "", 1);
    assert_eq!(failed.out, "");
    has(&failed.err, &["broken", "task retry", "AGENT_FAILED"]);
    let listed = cluster.json(&["task", "list", "dev", "--state", "failed"]);
    let task = listed["tasks"][0]["name"].as_str().unwrap();
    assert_eq!(run(&format!("task retry {task} --wait"), "", 0).out, "fine\n");

    let endless = name("task submit dev/slow go", "");
    has(&run(&format!("task wait {endless} --timeout 1"), "", 7).err, &["waits again"]);
    has(&run(&format!("task cancel {endless}"), "", 0).out, &["is cancelled"]);
    has(&cluster.cli(&["status"]).out, &["tasks: 5 succeeded, 1 cancelled"]);
    run("task get dev/0000000000000400", "", 4);
    has(&run("task submit dev/echo-1", &"x".repeat(70_000), 1).err, &["standard input"]);
}

#[test]
fn a_manifest_states_schedules_callers_and_descriptions() {
    let cluster = Cluster::formed(1, CALM);
    let run = |line: &str, input: &str, code| run(&cluster, line, input, code);
    let wrong = SCHEDULES.replace("Europe/Madrid", "Europe/Mardid").replace("'b*'", "nobody");
    let said = run("apply -", &wrong, 1).err;
    has(&said, &["line 8: schedule shop/digest: zone", "no agent nobody", "nothing was created"]);
    has(&run("plan -", SCHEDULES, 1).out, &["create schedule  shop/digest", "pause schedule"]);
    run("apply -", SCHEDULES, 0);
    run("plan -", SCHEDULES, 0);
    let exported = run("export", "", 0).out;
    has(&exported, &["description: sums up", "callers:", "- briefly", "paused: true"]);
    run("plan -", &exported, 0);
    assert_eq!(run("schedule run shop/digest --wait", "", 0).out, "write the digest\n- briefly\n");
    let viewer = grant(&cluster, "viewer", &["--role", "viewer"]);
    let shown = run(&format!("--context {} schedule get shop/digest", viewer.display()), "", 0).out;
    assert!(shown.contains("hidden") && !shown.contains("briefly"), "{shown}");

    let create = ["schedule", "create", "shop/extra", "boss", "--cron", "0 7 1 1 *", "go"];
    assert_eq!(cluster.ok(&create).lines().count(), 4, "the next three times");
    has(&cluster.cli(&create).err, &["--replace"]);
    has(
        &cluster.ok(&[&create[..], &["--replace", "--zone", "Asia/Tokyo"]].concat()),
        &["replaced"],
    );
    let silent = SCHEDULES.split("    schedules:").next().unwrap();
    assert_eq!(run("plan -", silent, 0).out, "nothing would change\n");
    let changed =
        SCHEDULES.replace("text: rest", "text: work").replace("paused: true", "paused: false");
    has(&run("plan -", &changed, 1).out, &["update schedule", "resume schedule", "not stated"]);
    has(&run("apply - --prune 2", &changed, 5).err, &["1 schedule", "--prune 1"]);
    has(&run("apply - --prune 1", &changed, 0).err, &["schedule shop/extra deleted"]);
    run("schedule get shop/extra", "", 4);

    has(&run("fleet update shop --remove-caller dev --caller ops", "", 0).out, &["ops, shop"]);
    has(&run("fleet get shop", "", 0).out, &["callers      ops, shop"]);
    run("agent update shop/boss --description decides", "", 0);
    has(&run("agent get shop/boss", "", 0).out, &["description  decides"]);
    run("delete -f - --yes", SCHEDULES, 0);
    assert_eq!(run("schedule list", "", 0).out.lines().count(), 1);
}
