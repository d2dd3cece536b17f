//! A large, busy file gets its copy, and `status` names what no keeper can mend.

use std::fs;

use cluster_tests::{CALM, Cluster, host_of, trace::Trace, until};

/// Agent that keeps changing the first bytes of a table.
const SERVER: &str = "yes | head -c 64M > table; while :; do date 1<> table; sleep 0.2; done";
const SYNC: &str = r#"curl -s -XPOST -H "Authorization: Bearer $FLEET_KEY" $FLEET_URL/home/sync"#;

/// Waits until `status` has a problem with this reason, and returns it as JSON.
fn await_problem(cluster: &Cluster, reason: &str) -> String {
    until(30, reason, || {
        let status: serde_json::Value =
            serde_json::from_str(&cluster.cli(&["status", "-o", "json"]).out).ok()?;
        let problem =
            status["status"]["problems"].as_array()?.iter().find(|it| it["reason"] == reason)?;
        Some(problem.to_string())
    })
}

#[test]
fn an_answer_gets_the_copy_of_a_file_that_outlasts_the_limit_of_a_freeze() {
    let mut cluster = Cluster::hosts(2).timers("home_copy_pause_ms = 3000").form(2, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let create = ["agent", "create", "f/db", "--runtime", "exec", "--allow-overcommit"];
    cluster.ok(&[&create[..], &["--", "sh", "-c", SERVER]].concat());
    let host: u32 = host_of(&cluster.agent("f/db"));
    let home = cluster.folder(host, "fleets").join("f/db");
    let copy = cluster.folder(3 - host, "fleets").join(".homes/f/db/copy");
    until(60, "a copy of the table", || {
        fs::metadata(copy.join("table")).ok().filter(|it| it.len() == 64 << 20)
    });

    // Each reading of the changed table seeks four times, so it takes as long as for gigabytes.
    let table: &str = "--trace-path=/var/lib/fleets/f/db/table";
    let delay = ["--trace=lseek", table, "--inject=lseek:delay_enter=1100ms"];
    let slow_disk = Trace::start(cluster.daemon_pid(host), &delay);
    let commit: String = format!("printf committed > memory; {SYNC}");
    until(90, "an answer with a copy", || {
        let said: String = cluster.ok(&["agent", "exec", "f/db", "--", "sh", "-c", &commit]);
        said.contains(r#"{"copied":true}"#).then_some(())
    });
    let slow: String = await_problem(&cluster, "HOME_SLOW");
    assert!(slow.contains(r#"table\" has 64 MiB"#) && slow.contains("own replication"), "{slow}");
    drop(slow_disk);
    until(30, "the commit in the copy", || fs::read(copy.join("memory")).ok());

    fs::File::create(home.join("huge")).unwrap().set_len(2 << 40).unwrap();
    let refusal: String = await_problem(&cluster, "HOME_NOT_COPYABLE");
    assert!(refusal.contains("huge in HOME") && refusal.contains("own replication"), "{refusal}");
    fs::remove_file(home.join("huge")).unwrap();
}
