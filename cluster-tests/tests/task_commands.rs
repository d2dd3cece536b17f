//! Tests the commands for tasks and schedules, and schedules in manifests.

use cluster_tests::{CALM, Cluster, Said};

use crate::{
    grants::grant,
    long::programs::Workshop,
    models::{KEY, URL},
};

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
      spare: {agent: 'b*', cron: 0 9 */2 1 +1, text: rest, catch_up: 5m, paused: true,
        attempts: 1, attempt_timeout: 90m}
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
    assert_eq!(waited.out, "a\x1b[2Jb");
    has(&waited.err, &["no other node had a copy"]);
    has(&run(&format!("task get {first}"), "", 0).out, &["succeeded", "result\n  a\\u001b"]);
    has(&run(&format!("task logs -f {first}"), "", 0).out, &["a\\u001b[2Jb"]);
    let review = run(&format!("task submit dev/echo-* --after {first} --wait -- -review"), "", 0);
    has(&review.out, &["-review", "a\x1b[2Jb"]);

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
    has(
        &run(&format!("task cancel {endless} --chain --dry-run"), "", 0).out,
        &["would cancel 1 task"],
    );
    has(&run(&format!("task cancel {endless}"), "", 0).out, &["is cancelled"]);
    has(&run("task retry --state cancelled --dry-run", "", 0).out, &["would retry 1 task"]);
    has(&cluster.cli(&["status"]).out, &["tasks: 5 succeeded, 1 cancelled"]);
    run("task get dev/0000000000000400", "", 4);
    has(&run("task submit dev/echo-1", &"x".repeat(70_000), 1).err, &["standard input"]);
}

/// Runs a script of the operator in a folder of its own, and stops at the first failure.
#[track_caller]
fn script(cluster: &Cluster, text: &str) {
    let folder = cluster.shared().join("desk");
    std::fs::create_dir_all(&folder).unwrap();
    let programs = cluster_tests::binary().parent().unwrap().display().to_string();
    let ended = cluster
        .command_at_switch("bash")
        .args(["-euxo", "pipefail", "-c", text])
        .env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()))
        .env("FLEET_CLUSTER_CONTEXT", cluster.context())
        .envs([("TMPDIR", &folder), ("HOME", &folder)])
        .current_dir(&folder)
        .output()
        .unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
}

/// Applies `examples/review.yaml` with a shell in the place of each model.
fn apply_review_without_models(cluster: &Cluster) {
    let example = cluster_tests::read_checkout("examples/review.yaml");
    let (_, check) = example.split_once("      check:").unwrap();
    let obey = r#"[/bin/sh, -c, 'sed -n "s/^..shell \(.*\)]]/\1/p" | sh -e']"#;
    let agents = ["coder", "gemini", "qwen", "kilo"]
        .map(|name| format!("      {name}: {{runtime: command, command: {obey}}}\n"));
    let manifest = format!("fleets:\n  dev:\n    agents:\n{}      check:{check}", agents.concat());
    run(cluster, "apply -", &manifest, 0);
}

/// Follows the steps of `examples/review.yaml`. The coder gets the commands of its prompt as an
/// order for `agents/provider/tools.py`.
fn the_review_gives_a_patch_that_applies(cluster: &Cluster) {
    let example = cluster_tests::read_checkout("examples/review.yaml");
    let steps = example.split_once("# Then").unwrap().1.lines();
    let steps = steps.filter_map(|line| line.strip_prefix("#   ")).collect::<Vec<_>>().join("\n");
    let order = "[[shell $(cut -d'`' -f2 <<<$clone); seq 30000 >>repo/old; \
                 gzip -n <repo/old >repo/new.gz; $(cut -d'`' -f2 <<<$save)]]";
    let steps = steps.replace("$clone Write a parser for dates. $save", order);
    let text = format!(
        r"git init -q project; cd project; printf 'caf\351\f\r\n' >old; git add old
        git -c user.name=a -c user.email=a@example.com commit -qm first
        {steps}
        zcat new.gz | cmp - old"
    );
    script(cluster, &text);
}

#[test]
fn results_and_files_arrive_exactly_or_the_command_fails() {
    let cluster = Cluster::formed(1, CALM);
    let shells = "fleets: {f: {agents: {sh: {runtime: command, command: [/bin/sh], count: 2}}}}";
    run(&cluster, "apply -", shells, 0);
    let viewer = grant(&cluster, "viewer", &["--role", "viewer"]);
    let steps = cluster_tests::read_checkout("cluster-tests/tests/task_commands.sh");
    script(&cluster, &format!("VIEWER={}\n{steps}", viewer.display()));
    apply_review_without_models(&cluster);
    the_review_gives_a_patch_that_applies(&cluster);
}

#[test]
fn slow_the_real_programs_of_the_review_give_a_patch_with_its_cost() {
    let workshop = Workshop::new(1, false);
    let cluster = &workshop.cluster;
    let mut example = cluster_tests::read_checkout("examples/review.yaml");
    example.drain(example.find("      lead:").unwrap()..example.find("      coder:").unwrap());
    for provider in ["anthropic", "gemini", "openai"] {
        example = example.replace(&format!("https://{provider}.example.com"), URL);
        run(cluster, &format!("secret set dev/{provider}"), KEY, 0);
    }
    // A later update of the price could reach the node after the first task.
    example.push_str("    prices: {anthropic/large: {input: 10000, output: 10000}}\n");
    run(cluster, "apply -", &example, 0);
    the_review_gives_a_patch_that_applies(cluster);
    has(
        &cluster.ok(&["task", "list", "dev/coder", "-o", "wide"]),
        &["Parse dates", " 20 ", "0.20"],
    );
}

#[test]
fn a_manifest_states_schedules_callers_and_descriptions() {
    let cluster = Cluster::formed(1, CALM);
    let run = |line: &str, input: &str, code| run(&cluster, line, input, code);
    let wrong = SCHEDULES.replace("Europe/Madrid", "Europe/Mardid").replace("'b*'", "nobody");
    let said = run("apply -", &wrong, 1).err;
    has(&said, &["line 8: schedule shop/digest: zone", "no agent nobody", "nothing was created"]);
    has(&run("plan -", SCHEDULES, 1).out, &["create schedule  shop/digest", "pause schedule"]);
    has(&run("apply -", &SCHEDULES.replace("+1", "1"), 1).err, &["shop/spare", "crontab"]);
    for line in ["apply -", "plan -"] {
        run(line, SCHEDULES, 0);
    }
    let exported = run("export", "", 0).out;
    has(&exported, &["description: sums up", "callers:", "- briefly", "paused: true"]);
    has(&exported, &["attempts: 1", "attempt_timeout: '90m'"]);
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
