//! Agents of the runtime `command` answer messages with a program that runs once for each.

use std::{fs, thread};

use cluster_tests::{CALM, Cluster, until};

/// Runs the message as a script.
const CREATE: [&str; 7] = ["agent", "create", "f/a", "--runtime", "command", "--", "sh"];

#[test]
fn a_command_answers_messages_in_sessions() {
    let cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&CREATE);
    let count = r#"echo >>"$FLEET_SESSION"; wc -l <"$FLEET_SESSION""#;
    let send = |session| cluster.ok(&["agent", "send", "f/a", "--session", session, count]);
    assert_eq!(
        ["one", "two", "one"].map(|session| send(session).trim().to_owned()),
        ["1", "1", "2"]
    );

    let failed = cluster.cli(&["agent", "send", "f/a", "echo no paper >&2; exit 3"]);
    assert!(failed.code != 0 && failed.err.contains("exit code 3: no paper"), "{failed:?}");
    let entry = r#"test "$FLEET_URL" -a "$FLEET_KEY""#;
    cluster.ok(&["agent", "send", "f/a", entry]);
    let leave = "setsid sleep 1000 & echo $! >pid";
    cluster.ok(&["agent", "send", "f/a", leave]);
    cluster.ok(&["agent", "send", "f/a", "! kill -0 $(cat pid)"]);

    // A stop of the agent gives the program time to remove its lock.
    let lock = cluster.shared().join("lock");
    let hold = format!("trap 'sleep 0.2; rm {lock:?}' TERM; sleep 1000 & touch {lock:?}; wait");
    cluster.ok(&["task", "submit", "f/a", "--attempts=1", &hold]);
    until(30, "the lock", || lock.exists().then_some(()));
    cluster.ok(&["agent", "stop", "f/a"]);
    until(10, "the removal of the lock", || (!lock.exists()).then_some(()));

    cluster.ok(&["agent", "create", "f/b", "--runtime", "kilo", "--no-wait"]);
    until(30, "the missing runtime in `status`", || {
        cluster.cli(&["status"]).out.contains("kilo").then_some(())
    });
    let examined = cluster.on(1, &["doctor"], "");
    assert!(examined.out.contains("not installed: claude-code, codex"), "{examined:?}");
}

#[test]
fn a_restart_of_the_daemon_starts_no_second_command() {
    let mut cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&CREATE);
    let (runs, go) = (cluster.shared().join("runs"), cluster.shared().join("go"));
    let script = format!("echo >>{runs:?}; until test -e {go:?}; do sleep 0.1; done; echo done");
    let operator = cluster.operator();
    let send = move || operator.run(&["task", "submit", "f/a", "--wait", &script], "");
    let sender = thread::spawn(send);
    until(30, "the command", || runs.exists().then_some(()));
    assert_eq!(cluster.end(1, "TERM"), Some(0));
    cluster.start(1);
    cluster.wait_ready_anywhere("f/a", 60);
    fs::write(go, "").unwrap();
    let said = sender.join().unwrap();
    assert_eq!(said.out.trim(), "done", "{said:?}");
    assert_eq!(fs::read_to_string(runs).unwrap(), "\n");
}

#[test]
fn a_broken_program_does_not_serve_and_fails_its_change() {
    let cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&[&CREATE[..], &["-c", r#"eval "$BUG$(cat bug)" && sh"#]].concat());
    let fail_thrice = || {
        for text in ["exit 1", "exit 2", "exit 3"] {
            assert_ne!(cluster.cli(&["agent", "send", "f/a", text]).code, 0);
        }
    };
    let has_reason = |reason: &str| {
        until(30, reason, || (cluster.agent("f/a")["condition"]["reason"] == reason).then_some(()));
    };
    cluster.ok(&["agent", "send", "f/a", "true"]);
    fail_thrice();
    assert!(!cluster.cli(&["status"]).out.contains("AGENT_"), "the requests were bad");

    // The same message fails once its call to a model fails, which is not the agent's fault.
    let ask = r#"mkdir asked || curl -sf --oauth2-bearer "$FLEET_KEY" "$FLEET_URL/models/gone""#;
    let replies = [(); 4].map(|()| cluster.cli(&["agent", "send", "f/a", ask]).code == 0);
    assert_eq!(replies, [true, false, false, false]);
    has_reason("REASON_MODEL_FAILING");
    assert!(!cluster.cli(&["status"]).out.contains("AGENT_"));

    cluster.ok(&["agent", "send", "f/a", "echo '(' >bug"]);
    fail_thrice();
    has_reason("REASON_PROGRAM_FAILING");
    assert!(cluster.cli(&["status"]).out.contains("AGENT_MESSAGES_FAILING"));
    assert!(cluster.cli(&["agent", "list"]).err.contains("not serving"));
    cluster.ok(&["agent", "exec", "f/a", "--", "find", ".", "-name", "bug", "-delete"]);
    cluster.ok(&["agent", "send", "f/a", "true"]);
    has_reason("REASON_SERVING");

    cluster.ok(&["agent", "update", "f/a", "--env", "BUG=(", "--trial", "10m", "--no-wait"]);
    until(60, "the end of the change", || {
        cluster.cli(&["agent", "send", "f/a", "true"]);
        cluster.cli(&["status"]).out.contains("has stopped: agent f/a: its last").then_some(())
    });
    has_reason("REASON_SERVING");
    cluster.ok(&["agent", "send", "f/a", "true"]);
}

#[test]
fn an_interrupted_message_runs_again_only_by_choice() {
    let mut cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&CREATE);
    cluster.ok(&["fleet", "update", "f", "--chat-repeats", "after-loss"]);
    assert!(cluster.ok(&["export"]).contains("chat_repeats: after-loss"));
    let runs = cluster.shared().join("runs");
    let go = cluster.shared().join("go");
    let script = format!("echo >>{runs:?}; until test -e {go:?}; do sleep 0.1; done; echo done");
    // The agent outlasts its daemon, and still knows the request id.
    for (choice, ends_daemon, code, turns) in
        [("never", false, 5, 1), ("default", false, 0, 2), ("default", true, 0, 1)]
    {
        let operator = cluster.operator();
        let script = script.clone();
        let send =
            move || operator.run(&["agent", "send", "f/a", "--repeats", choice, &script], "");
        let sender = thread::spawn(send);
        until(30, "the command", || runs.exists().then_some(()));
        if ends_daemon {
            assert_eq!(cluster.end(1, "TERM"), Some(0));
            cluster.start(1);
        } else {
            cluster.ok(&["agent", "restart", "f/a", "--now"]);
        }
        fs::write(&go, "").unwrap();
        let sent = sender.join().unwrap();
        assert_eq!((sent.code, fs::read(&runs).unwrap().len()), (code, turns), "{sent:?}");
        assert!(
            sent.err.contains(if code == 0 { "acted twice" } else { "REPLY_LOST" }),
            "{sent:?}"
        );
        fs::remove_file(&runs).and(fs::remove_file(&go)).unwrap();
    }
}

/// The caller uses the agent's own node, so neither a fence nor a broken link ends the call.
#[test]
fn an_open_message_fails_when_its_agent_ends_with_the_lease() {
    let cluster = Cluster::formed(2, "default");
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&CREATE);
    cluster.point_at(&[cluster.wait_ready_anywhere("f/a", 30)]);
    let began = cluster.shared().join("began");
    let script = format!("touch {began:?}; sleep 1000");
    let operator = cluster.operator();
    let send = move || operator.run(&["agent", "send", "f/a", "--repeats=never", &script], "");
    let sender = thread::spawn(send);
    until(30, "the command", || began.exists().then_some(()));
    cluster.part(1, 2);
    until(30, "the end of the call", || sender.is_finished().then_some(()));
    let sent = sender.join().unwrap();
    assert!(sent.code == 5 && sent.err.contains("REPLY_LOST"), "{sent:?}");
}
