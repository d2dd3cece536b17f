//! Planned moves wait for a current copy and an idle moment, and end when the agent serves.

use std::fs;

use cluster_tests::{CALM, Cluster, host_of, until};

use crate::replacements::{await_line, begin};

#[test]
fn a_move_waits_for_new_files_and_for_work_and_ends_when_the_agent_serves() {
    let cluster = Cluster::formed(3, CALM);
    let leader = cluster.leader();
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["node", "cordon", &format!("n{leader}")]);
    let script = "[ -e broken ] && exit 3; exec sleep infinity";
    cluster.ok(&["agent", "create", "f/a", "--runtime", "exec", "--", "sh", "-c", script]);
    let exec = |script: &str| cluster.ok(&["agent", "exec", "f/a", "--", "sh", "-c", script]);
    let from = host_of(&cluster.agent("f/a"));
    let to = 6 - leader - from;
    let pid = cluster.agent("f/a")["pid"].clone();
    until(30, "a copy", || cluster.agent("f/a")["homeCopies"].get(0).cloned());

    // The copy is young, but lacks the new files.
    cluster.part(from, to);
    exec("mkdir new; cd new; seq 2000 | xargs touch");
    let said = cluster.cli(&["agent", "move", "f/a", "--timeout", "1s"]);
    assert!(said.code == 7 && said.err.contains("a current copy of its HOME"), "{said:?}");
    assert_eq!(cluster.agent("f/a")["pid"], pid);
    cluster.unpart(from, to);

    let works = cluster.shared().join("works");
    let work = format!("touch {0}; while [ -e {0} ]; do sleep 0.2; done", works.display());
    let operator = cluster.operator();
    let worker = std::thread::spawn(move || {
        operator.run(&["agent", "exec", "f/a", "--", "sh", "-c", &work], "")
    });
    until(30, "the work", || works.exists().then_some(()));
    let mut mover = begin(&cluster, &["agent", "move", "f/a"]);
    await_line(&mut mover, "first finishes its work (open requests");
    assert_eq!(cluster.agent("f/a")["pid"], pid);
    let said = cluster.cli(&["change", "resume", "f", "--now"]);
    assert!(said.code != 0 && said.err.contains("no running change"), "{said:?}");
    assert_eq!(exec("echo served"), "served\n");
    fs::remove_file(works).unwrap();
    assert!(mover.wait().unwrap().success());
    assert_eq!(cluster.agent("f/a")["state"], "STATE_READY");
    assert_eq!(worker.join().unwrap().code, 0);
    assert_eq!(exec("ls new | wc -l; touch broken"), "2000\n");
    for command in ["get", "explain"] {
        assert!(cluster.ok(&["agent", command, "f/a"]).contains("an operator chose this node"));
    }

    let operator = cluster.operator().with_first_trial();
    let drained = operator.run(&["node", "drain", &format!("n{to}")], "");
    assert!(drained.code == 1 && drained.err.contains("not all its agents serve"), "{drained:?}");
    cluster.ok(&["node", "uncordon", &format!("n{to}")]);
    let moved = operator.run(&["agent", "move", "f/a"], "");
    assert!(moved.code == 1 && moved.err.contains("does not serve there"), "{moved:?}");
}

#[test]
fn a_short_timeout_interrupts_a_busy_agent() {
    let cluster = Cluster::formed(2, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/a");
    for command in ["restart", "move"] {
        let work = "echo working >&2; sleep 900";
        let mut worker = begin(&cluster, &["agent", "exec", "f/a", "--", "sh", "-c", work]);
        await_line(&mut worker, "working");
        let said = cluster.cli(&["agent", command, "f/a", "--timeout", "12"]);
        assert_eq!(said.code, 0, "{said:?}");
        assert!(!worker.wait().unwrap().success());
    }
}
