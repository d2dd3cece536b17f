//! The setup of an agent runs before its program, and a slow server gets its time.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::Path,
    process::Stdio,
    thread,
    time::Duration,
};

use cluster_tests::{CALM, Cluster, Said, host_of, until};
use fleet_client::{Client, Context};
use fleet_proto::v1::{WaitForAgentsRequest, wait_service_client::WaitServiceClient};

use crate::{
    backup_target::{OWN_DISK, create, restic},
    grants::grant,
    models::{assert_answer, call, shell},
};

const TIMERS: &str = "change_trial_ms = 500, home_copy_pause_ms = 500";

/// The setup counts its runs, needs the "server" `online`, and builds the agent's program.
const MANIFEST: &str = r#"
fleets:
  f:
    agents:
      a:
        runtime: command
        command: [built]
        files: {app: {from: app, gitignored: skip}}
        setup: |
          echo run >>.fleet-setup/runs
          test "$(id -u)" != 0
          test -z "$(ls -A "$FLEET_SETUP_DIR")"
          cat SHARED/online
          touch "$FLEET_CACHE_DIR/$FLEET_NODE_NAME"
          install -D app/bot "$FLEET_SETUP_DIR/bin/built"
          bash -n app/bot
"#;

/// Listens at once, but answers with 503 until the file `loaded` exists, as llama.cpp does.
const SERVER: &str = r#"
import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.send_response(200 if os.path.exists("loaded") else 503)
        self.end_headers()
        self.wfile.write(b'{"id": "hello"}')
    do_POST = do_GET
http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT_BASE"])), Handler).serve_forever()
"#;

#[track_caller]
pub fn assert_said(said: &Said, code: i32, text: &str) {
    assert!(said.code == code && (said.err.contains(text) || said.out.contains(text)), "{said:?}");
}

fn await_message(cluster: &Cluster, agent: &str, text: &str) {
    until(30, text, || cluster.agent(agent).to_string().contains(text).then_some(()));
}

#[test]
fn a_failed_setup_is_put_back_and_a_new_node_repeats_a_good_one() {
    let cluster = Cluster::hosts(2).timers(TIMERS).form(2, CALM);
    let shared = cluster.shared();
    let write = |path: &str, text: &str| fs::write(shared.join(path), text).unwrap();
    fs::create_dir(shared.join("app")).unwrap();
    write("app/.gitignore", ".env");
    write("app/.env", "KEY=swordfish");
    write("online", "");
    let manifest = MANIFEST.replace("SHARED", shared.to_str().unwrap());
    let unstated =
        manifest.replace("from: app, gitignored: skip", &format!("from: {:?}", shared.join("app")));
    assert_said(&cluster.cli_with(&["plan", "-"], &unstated), 2, "Git ignores \".env\"");
    fs::create_dir(shared.join("git")).unwrap();
    write("git/ignore", "key.pem");
    write("app/key.pem", "");
    write("unstated.yaml", &unstated);
    let mut plan = cluster.operator().command(&["plan", "unstated.yaml"]);
    let planned = plan.current_dir(&shared).env("XDG_CONFIG_HOME", &shared).output().unwrap();
    assert!(String::from_utf8_lossy(&planned.stderr).contains("\"key.pem\""), "{planned:?}");
    fs::remove_file(shared.join("app/key.pem")).unwrap();
    write("f.yaml", &manifest);
    let apply = |program: &str| {
        write("app/bot", &format!("#!/bin/sh\n{program} $(wc -l <.fleet-setup/runs)\n"));
        cluster.cli(&["apply", shared.join("f.yaml").to_str().unwrap()])
    };
    let answer = || {
        cluster.wait_ready_anywhere("f/a", 60);
        cluster.ok(&["agent", "send", "f/a", "hello"]).trim().to_owned()
    };
    assert_said(&apply("if"), 1, "syntax error");
    assert_said(&apply("echo first"), 0, "");
    assert!(!cluster.ok(&["export", "f"]).contains("swordfish"));
    cluster.ok(&["agent", "restart", "f/a"]);
    assert_eq!(answer(), "first 2");
    assert_said(&apply("if"), 1, "syntax error");
    assert_eq!(answer(), "first 3", "the way back needs no further run");
    assert_said(&apply("if"), 1, "syntax error");
    assert_eq!(answer(), "first 3");
    assert_said(&apply("echo second"), 0, "");
    assert_eq!(answer(), "second 4");
    fs::remove_file(shared.join("online")).unwrap();
    cluster.ok(&["change", "undo", "f"]);
    assert_eq!(answer(), "first 4");

    let other = format!("n{}", 3 - host_of(&cluster.agent("f/a")));
    cluster.ok(&["agent", "move", "--now", "--no-wait", "f/a", &other]);
    await_message(&cluster, "f/a", "online: No such file");
    write("online", "");
    assert!(answer().starts_with("first"));
    assert_eq!(shell(&cluster, "f/a", "ls $FLEET_CACHE_DIR").out.trim(), other);
}

#[test]
fn a_setup_that_hangs_is_never_ready_and_can_be_ended() {
    let mut cluster = Cluster::hosts(1).timers(TIMERS).form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let setup = "--setup=echo working; sleep infinity";
    cluster.ok(&[
        "agent",
        "create",
        "f/a",
        "--runtime=exec",
        "--no-wait",
        setup,
        "--",
        "sleep",
        "1d",
    ]);
    let await_runs = |cluster: &Cluster, count: usize| {
        let runs = || cluster.cli(&["agent", "logs", "f/a"]).out.matches("working").count();
        until(30, "a run of the setup", || (runs() >= count).then_some(()));
        await_message(cluster, "f/a", "its setup runs");
    };
    await_runs(&cluster, 1);
    cluster.end(1, "KILL");
    cluster.start(1);
    await_runs(&cluster, 2);
    cluster.ok(&["agent", "update", "f/a", "--setup="]);
    let late = cluster.cli(&["agent", "update", "f/a", setup, "--setup-timeout=1s"]);
    assert_said(&late, 1, "its timeout of 1 s");
    cluster.wait_ready_anywhere("f/a", 30);
}

/// Starts a node with one start slot, and the agent `f/a` with a setup and the variable `V=1`.
fn cluster_with_setup(setup: &str) -> Cluster {
    let cluster = Cluster::hosts(1).timers(TIMERS);
    cluster.configure(1, "starts_at_once = 1\n");
    let cluster = cluster.form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let create = ["agent", "create", "f/a", "--runtime=exec", "--no-wait", "-eV=1"];
    cluster.ok(&[&create[..], &["--setup", setup, "--", "sleep", "1d"]].concat());
    cluster
}

/// Waits until `f/a` is ready, and returns the output of a script in its HOME.
fn output_once_ready(cluster: &Cluster, script: &str) -> String {
    cluster.wait_ready_anywhere("f/a", 60);
    shell(cluster, "f/a", script).out.trim().to_owned()
}

#[test]
fn a_setup_holds_no_start_slot_and_no_failure_shows_a_secret() {
    let cluster = cluster_with_setup("sleep infinity");
    await_message(&cluster, "f/a", "its setup runs");
    // After 30 s, the queue would free the slot by itself.
    cluster.ok(&["agent", "create", "f/b", "--runtime=exec", "--timeout=20s", "--", "sleep", "1d"]);
    assert_failures_hide_secrets(&cluster);
}

/// Lets a setup, a program, a chat and a task fail with a secret's password in their last line.
fn assert_failures_hide_secrets(cluster: &Cluster) {
    // The host quotes a crashed program only after the launcher's exit code.
    const FAIL: &str = "P=${T%@*}; echo denied ${P##*:} >&2; exit 125";
    cluster.ok(&["fleet", "create", "s", "--secret=t"]);
    let url: &str = "postgres://shop:swordfish@db.example/x";
    assert_said(&cluster.cli_with(&["secret", "set", "s/t"], url), 0, "");
    let create = |name: &str, more: &[&str]| {
        cluster.ok(&[&["agent", "create", name, "--secret-env=T=t", "--no-wait"], more].concat())
    };
    // The node does not know a key that the setup has fetched by itself.
    let setup = format!("printf 'got key%024d\\n' 7 >&2; {FAIL}");
    create("s/setup", &["--runtime=command", "--setup", &setup, "--", "cat"]);
    create("s/crash", &["--runtime=exec", "--", "sh", "-c", FAIL]);
    create("s/chat", &["--runtime=command", "--", "sh", "-c", FAIL]);
    // The runner keeps the last 2,000 bytes, which begin inside the secret.
    create("s/cut", &["--runtime=command", "--", "sh", "-c", "printf $T%1983s end >&2; false"]);
    await_message(cluster, "s/setup", "125: denied");
    await_message(cluster, "s/crash", "125: denied");
    cluster.wait_ready_anywhere("s/chat", 30);
    cluster.wait_ready_anywhere("s/cut", 30);
    let caller = grant(cluster, "app", &["--role", "caller"]);
    let as_caller = |command: &str| format!("--context {} {command}", caller.display());
    let wrong: Vec<(String, String)> = [
        ("agent get s/setup".into(), "denied ***", "fish"),
        ("agent get s/crash".into(), "denied ***", "fish"),
        ("agent send s/chat hi".into(), "denied ***", "fish"),
        ("agent send s/cut hi".into(), "1: end", "fish"),
        ("task submit s/chat --wait --attempts=1 hi".into(), "denied ***", "fish"),
        ("events".into(), "denied ***", "fish"),
        (as_caller("agent get s/setup"), "setup failed", ": denied"),
        (
            as_caller("agent list s -o json"),
            "setup failed",
            "setup failed with exit code 125: denied",
        ),
        (as_caller("agent send s/setup hi"), "setup failed", "denied"),
        ("agent logs s/setup".into(), "denied swordfish", "***"),
    ]
    .into_iter()
    .filter_map(|(command, shown, hidden): (String, &str, &str)| {
        let said: Said = cluster.cli(&command.split(' ').collect::<Vec<&str>>());
        let text: String = format!("{}{}", said.out, said.err);
        (!text.contains(shown) || text.contains(hidden)).then_some((command, text))
    })
    .collect();
    assert_logs_hide_secrets(cluster, &caller);
    let waited: String = cluster.beside(failed_wait(&caller, "fleets/s/agents/setup"));
    let is_plain: bool = waited.contains("setup failed") && !waited.contains("denied");
    assert!(wrong.is_empty() && is_plain, "{wrong:#?}\n{waited}");
    let said: Said = cluster.cli(&["agent", "restart", "s/setup"]);
    assert!(said.err.contains("\n  denied ***") && !said.err.contains("fish"), "{said:?}");
    assert!(said.err.contains("\n  got ***") && !said.err.contains("key0"), "{said:?}");
}

/// Reads logs that have a secret's password, with roles that may not read secrets.
fn assert_logs_hide_secrets(cluster: &Cluster, caller: &Path) {
    let owner = grant(cluster, "maria", &["--role", "owner", "--fleet", "s"]);
    let operator = grant(cluster, "ops", &["--role", "operator"]);
    let said = |context: &Path, line: &str| -> String {
        let line: String = format!("--context {} {line}", context.display());
        let said: Said = cluster.cli(&line.split(' ').collect::<Vec<&str>>());
        said.out + &said.err
    };
    let assert_masked = |context: &Path, line: &str, shown: &str| {
        let text: String = said(context, line);
        assert!(text.contains(shown) && !text.contains("fish"), "{line}: {text}");
    };
    let submitted: String = said(caller, "task submit s/chat --attempts=1 hi");
    let task: &str = submitted.split_whitespace().next().unwrap();
    for context in [caller, &owner] {
        assert_masked(context, &format!("task logs -f {task}"), "denied ***");
    }
    assert!(cluster.ok(&["task", "logs", task]).contains("denied swordfish"));
    for context in [&owner, &operator] {
        assert_masked(context, "agent logs s/setup", "denied ***");
    }

    // The program writes the password in two halves, and its secret is replaced afterwards.
    let script = "P=${T%@*}; printf 'got %.4s' ${P##*:}; sleep 0.6; echo ${P##*:????}; sleep 1d";
    let create = ["agent", "create", "s/halves", "--secret=own", "--secret-env=T=own"];
    let set = |password: &str| {
        let url: String = format!("postgres://shop:{password}@db.example/x");
        assert_said(&cluster.cli_with(&["secret", "set", "s/own", "--no-wait"], &url), 0, "");
    };
    set("swordfish");
    cluster.ok(&[&create[..], &["--runtime=exec", "--", "sh", "-c", script]].concat());
    let mut follower = cluster.command_at_switch(cluster_tests::binary());
    follower
        .arg("--context")
        .arg(&owner)
        .args(["agent", "logs", "-f", "s/halves"])
        .stdout(Stdio::piped());
    let mut follower = follower.spawn().unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "got ***");
    set("catfish99");
    assert_eq!(lines.next().unwrap().unwrap(), "got ***");
    let _ = (follower.kill(), follower.wait());
    assert_masked(&owner, "agent logs s/halves", "got ***\ngot ***");
    cluster.ok(&["agent", "stop", "s/halves"]);
    let refusal = || said(&owner, "agent logs s/halves").contains("LOG_HIDDEN").then_some(());
    until(30, "the node to forget the secrets", refusal);
    cluster.ok(&["agent", "start", "s/halves"]);
    assert_masked(&owner, "agent logs s/halves", "earlier lines are hidden");
}

/// Returns the error of `WaitForAgents` for the grant in a context file.
async fn failed_wait(file: &Path, agent: &str) -> String {
    let context = Context::load(file).unwrap();
    let client = Client::new(&context, &context.identity(file).unwrap(), Duration::ZERO).unwrap();
    let request = WaitForAgentsRequest { names: vec![agent.into()], ..Default::default() };
    let waited = fleet_client::call!(client, WaitServiceClient::wait_for_agents, request).await;
    waited.unwrap_err().message().into()
}

#[test]
fn a_setup_that_succeeded_before_the_last_one_is_tried_again() {
    let cluster = cluster_with_setup("echo $V >>runs; test $(wc -l <runs) != 3");
    cluster.wait_ready_anywhere("f/a", 60);
    // The setup of the new version succeeds, but its program fails. As on a new node, the way back
    // finds no result, and its first run fails.
    let program = "rm -rf .fleet-setup/previous; exit 1";
    let update = ["agent", "update", "f/a", "-eV=2", "--trial=30s", "--", "sh", "-c", program];
    assert_said(&cluster.cli(&update), 1, "exit code 1");
    until(30, "a second try", || {
        (shell(&cluster, "f/a", "cat runs").out == "1\n2\n1\n1\n").then_some(())
    });
}

#[test]
fn the_way_back_repeats_a_setup_that_installs_into_home() {
    let cluster = cluster_with_setup("echo $V | tee library $FLEET_SETUP_DIR/tool; test ! -e no$V");
    assert_eq!(output_once_ready(&cluster, "cat library"), "1");
    cluster.ok(&["agent", "update", "f/a", "-eV=2"]);
    cluster.ok(&["change", "undo", "f"]);
    assert_eq!(output_once_ready(&cluster, "touch no2; cat library"), "1");
    assert_said(&cluster.cli(&["agent", "update", "f/a", "-eV=2"]), 1, "its setup failed");
    assert_eq!(output_once_ready(&cluster, "cat library"), "1");
}

#[test]
fn a_failed_setup_leaves_no_downloads_to_the_previous_version() {
    let cluster = cluster_with_setup("touch $FLEET_SETUP_DIR/tool");
    cluster.wait_ready_anywhere("f/a", 60);
    let fail = |code: u8| {
        let setup = format!("--setup=touch $FLEET_CACHE_DIR/big $FLEET_SETUP_DIR/big; exit {code}");
        assert_said(&cluster.cli(&["agent", "update", "f/a", &setup]), 1, "its setup failed");
        assert_eq!(output_once_ready(&cluster, "find . -name big | wc -l"), "0");
    };
    fail(1);
    cluster.ok(&["agent", "update", "f/a", "--setup="]);
    fail(2);
}

#[test]
fn a_server_has_its_start_timeout_and_its_route_waits() {
    let cluster = Cluster::hosts(1).timers(TIMERS).form(1, CALM);
    cluster.ok(&["fleet", "create", "f", "--route", "main:api=openai,agent=f/model"]);
    cluster.create_sleeper("f/a");
    let probe =
        |time: &str| format!("--config={{probe: {{kind: 'http', start_timeout_s: '{time}'}}}}");
    let create = ["agent", "create", "f/model", "--runtime=exec", "--no-wait", &probe("1h")];
    cluster.ok(&[&create[..], &["--", "python3", "-c", SERVER]].concat());
    await_message(&cluster, "f/model", "answered 503");
    let operator = cluster.operator();
    // The pause lets the call arrive first. A later call must succeed as well.
    let load = ["agent", "exec", "f/model", "--", "sh", "-c", "sleep 2; touch loaded"];
    let loading = thread::spawn(move || operator.run(&load, ""));
    assert_answer(&call(&cluster, "f/a", "main/chat/completions", "m", false), 200, "hello");
    loading.join().unwrap();

    let late = cluster.cli(&["agent", "update", "f/a", &probe("1s")]);
    assert_said(&late, 1, "not ready within 1 s");
    assert_said(&late, 1, "probe.start_timeout_s");
}

#[test]
fn slow_a_backup_lacks_the_result_and_a_restore_makes_it_again() {
    let cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    create(&cluster, "f/a", &["--setup=echo made >$FLEET_SETUP_DIR/library"]);
    let folder = cluster.shared().join("backups");
    fs::create_dir(&folder).unwrap();
    let password = cluster.ok(&["backup", "to", folder.to_str().unwrap(), OWN_DISK]);
    let found = restic(&folder, password.trim(), &["find", "--no-lock", "memory", "library"]);
    assert!(found.contains("memory") && !found.contains("library"), "{found}");
    cluster.ok(&["backup", "restore", "f/a"]);
    assert_eq!(shell(&cluster, "f/a", "cat $FLEET_SETUP_DIR/library").out, "made\n");
}
