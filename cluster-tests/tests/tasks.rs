//! Tasks keep their promises while nodes die and real processes misbehave.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use cluster_tests::{CALM, Cluster, host_of, until};
use serde_json::Value;

use crate::secrets::on_disks;

/// Creates an agent that runs each prompt as a script.
fn create_shell(cluster: &Cluster, name: &str) {
    // The fleet may exist.
    cluster.cli(&["fleet", "create", "f"]);
    cluster.ok(&[
        "agent",
        "create",
        name,
        "--runtime",
        "command",
        "--allow-overcommit",
        "--",
        "sh",
    ]);
}

fn submit(cluster: &Cluster, agent: &str, script: &str, options: &[&str]) -> String {
    cluster.ok(&[&["task", "submit", agent], options, &["--", script]].concat()).trim().to_owned()
}

/// Waits for the end of a task, and returns the task.
fn ended(cluster: &Cluster, name: &str) -> Value {
    until(45, "the end of the task", || {
        cluster.cli(&["task", "wait", "--timeout", "10", name]);
        let task: Value =
            serde_json::from_str(&cluster.cli(&["task", "get", name, "-o", "json"]).out).ok()?;
        (!task["task"]["endTime"].is_null()).then(|| task["task"].clone())
    })
}

#[track_caller]
fn assert_end(task: &Value, state: &str, reason: &str, attempts: u32) {
    let found = (task["state"].as_str(), task["reason"].as_str().unwrap_or("REASON_UNSPECIFIED"));
    let is_right = found == (Some(&format!("STATE_{state}")), &format!("REASON_{reason}"));
    assert!(is_right && task["attempts"].as_u64().unwrap_or(0) == u64::from(attempts), "{task}");
}

fn lines(path: &Path) -> usize {
    fs::read_to_string(path).unwrap_or_default().lines().count()
}

/// Returns a script that notes its start in `runs`, and ends once `go` exists.
fn gated(runs: &Path, go: &Path) -> String {
    format!("echo >>{runs:?}; until test -e {go:?}; do sleep 0.05; done")
}

/// Returns a cluster whose copies follow so rarely that only a task's own wait can update them.
fn with_rare_copies() -> Cluster {
    Cluster::hosts(3).timers("home_copy_pause_ms = 10000").form(3, "fast")
}

fn revive(cluster: &mut Cluster, number: u32) {
    cluster.power_on(number);
    cluster.wait_active(3);
}

/// Kills the agent's node each time that a task has succeeded, and reads the tasks' files
/// afterwards.
fn kill_after_each_success(cluster: &mut Cluster, kills: usize) -> u32 {
    create_shell(cluster, "f/a");
    let mut dead = None;
    for number in 0..kills {
        if let Some(host) = dead {
            revive(cluster, host);
        }
        let host = cluster.wait_ready_anywhere("f/a", 60);
        cluster.ok(&["task", "submit", "f/a", "--wait", "true"]);
        let said =
            cluster.cli(&["task", "submit", "f/a", "--wait", &format!("echo {number} >>done")]);
        cluster.power_off(host);
        assert!(said.code == 0 && !said.err.contains("copy"), "{said:?}");
        dead = Some(host);
    }
    let read = ended(cluster, &submit(cluster, "f/a", "cat done", &[]));
    let expected: Vec<String> = (0..kills).map(|number| number.to_string()).collect();
    assert_eq!(read["result"].as_str().unwrap().lines().collect::<Vec<_>>(), expected);
    dead.unwrap()
}

#[test]
fn a_succeeded_task_keeps_its_files_and_a_running_task_moves_on() {
    let mut cluster = with_rare_copies();
    let dead = kill_after_each_success(&mut cluster, 1);
    revive(&mut cluster, dead);
    let (runs, go) = (cluster.shared().join("runs"), cluster.shared().join("go"));
    ended(&cluster, &submit(&cluster, "f/a", "true", &[]));
    let task = submit(&cluster, "f/a", &gated(&runs, &go), &[]);
    until(30, "the first attempt", || (lines(&runs) == 1).then_some(()));
    cluster.power_off(host_of(&cluster.agent("f/a")));
    until(60, "the second attempt", || (lines(&runs) == 2).then_some(()));
    fs::write(go, "").unwrap();
    assert_end(&ended(&cluster, &task), "SUCCEEDED", "UNSPECIFIED", 2);
}

/// Sends a file through two tasks, while the leader is lost with the first task's agent.
fn assert_files_survive(mib: usize) {
    let mut cluster = with_rare_copies();
    let host = cluster.leader();
    for name in ["f/a", "f/b-1", "f/b-2"] {
        create_shell(&cluster, name);
    }
    if cluster.wait_ready_anywhere("f/a", 60) != host {
        cluster.ok(&["agent", "move", "f/a", &format!("n{host}")]);
        until(60, "the move", || (cluster.wait_ready_anywhere("f/a", 60) == host).then_some(()));
    }
    cluster.ok(&["agent", "stop", "f/b-1"]);
    cluster.ok(&["agent", "stop", "f/b-2"]);
    let (input, saved) = (cluster.shared().join("data"), cluster.shared().join("saved"));
    let data = (0..=250).collect::<Vec<u8>>().repeat((mib << 20) / 251);
    fs::write(&input, &data).unwrap();
    fs::set_permissions(&input, fs::Permissions::from_mode(0o755)).unwrap();
    let file = ["--file", input.to_str().unwrap()];
    let first = submit(&cluster, "f/a", "cd $FLEET_TASK_DIR; mv in/data out; seq 30000", &file);
    let script = "set -e; cd $FLEET_TASK_DIR; cmp in/data after/1/out/data; \
                  seq 30000 | cmp after/1/result; test -x after/1/out/data; exit";
    let second = submit(&cluster, "f/b-*", script, &[file, ["--after", &first]].concat());
    assert_end(&ended(&cluster, &first), "SUCCEEDED", "UNSPECIFIED", 1);
    cluster.power_off(host);
    until(60, "another node", || (cluster.wait_ready_anywhere("f/a", 60) != host).then_some(()));
    cluster.ok(&["agent", "stop", "f/a"]);
    cluster.ok(&["agent", "delete", "f/b-1"]);
    cluster.ok(&["agent", "start", "f/b-2"]);
    assert_end(&ended(&cluster, &second), "SUCCEEDED", "UNSPECIFIED", 1);
    let reply = cluster.ok(&["task", "wait", &first, "--save", saved.to_str().unwrap()]);
    assert!(reply.lines().count() == 30_000 && fs::read(saved.join("data")).unwrap() == data);
    assert_ne!(saved.join("data").metadata().unwrap().permissions().mode() & 0o100, 0);

    let inputs = cluster.folder(cluster.leader(), "data").join("task-inputs/f");
    assert!(inputs.exists());
    revive(&mut cluster, host);
    cluster.ok(&["fleet", "delete", "f", "--with-agents", "2", "--purge"]);
    assert!(!inputs.exists());
}

#[test]
fn inputs_and_results_survive_the_loss_of_a_node() {
    assert_files_survive(2);
}

#[test]
fn slow_the_largest_files_survive_the_loss_of_a_node() {
    assert_files_survive(99);
}

#[test]
fn slow_a_task_gets_its_copy_from_the_next_keeper_when_its_keeper_is_dead() {
    let mut cluster = Cluster::formed(3, "fast");
    create_shell(&cluster, "f/a");
    ended(&cluster, &submit(&cluster, "f/a", "true", &[]));
    let keeper = until(30, "a copy", || {
        cluster.agent("f/a")["homeCopies"][0]["nodeDisplayName"].as_str()?[1..].parse().ok()
    });
    cluster.power_off(keeper);
    let task = ended(&cluster, &submit(&cluster, "f/a", "date >now", &[]));
    assert_eq!(task["copied"], true, "{task}");
}

#[test]
fn slow_thirty_kills_after_a_success_lose_no_file() {
    kill_after_each_success(&mut with_rare_copies(), 30);
}

#[test]
fn texts_stay_sealed_on_disks_and_in_logs() {
    let cluster = Cluster::formed(2, CALM);
    create_shell(&cluster, "f/a");
    let marker = "U2VhbGVkVGV4dA";
    let secret = submit(&cluster, "f/a", &format!("echo {marker}"), &[]);
    cluster.ok(&["schedule", "create", "f/s", "f/a", "--cron", "0 0 1 1 *", marker]);
    assert!(ended(&cluster, &secret)["result"].as_str().unwrap().contains(marker));
    let found = on_disks(&cluster, marker);
    // HOMEs and their copies have the results.
    let may_have = |path: &Path| {
        path.parent().unwrap().ends_with("task-logs")
            || (1..=2).any(|host| path.starts_with(cluster.folder(host, "fleets")))
    };
    assert!(found.iter().all(|path| may_have(path)), "{found:?}");
    // A purge by a later release finds the fleet's output through this link.
    let id = secret.rsplit('/').next().unwrap();
    let link = |host| cluster.folder(host, "data").join(format!("task-logs/{id}.f")).read_link();
    assert_eq!(link(1).or_else(|_| link(2)).unwrap(), Path::new(id));
    let told = [cluster.log(1), cluster.log(2), cluster.ok(&["events"]), cluster.ok(&["audit"])];
    assert!(!told.concat().contains(marker));
}

#[test]
fn each_misbehaviour_has_a_clear_end() {
    let mut cluster = Cluster::formed(1, CALM);
    for name in ["f/hangs", "f/floods", "f/fails", "f/goes", "f/dies"] {
        create_shell(&cluster, name);
    }
    let once = ["--attempts", "1"];
    let runs = cluster.shared().join("runs");
    let for_ever = gated(&runs, &cluster.shared().join("never"));
    let hung =
        submit(&cluster, "f/hangs", "sleep 1000", &["--attempts", "1", "--attempt-timeout", "1s"]);
    let flood = submit(&cluster, "f/floods", "yes", &once);
    let failed = submit(&cluster, "f/fails", "echo no paper >&2; exit 3", &once);
    let died = submit(&cluster, "f/dies", "kill -9 $PPID; sleep 1000", &once);
    let doomed = ["runs", "waits"].map(|_| submit(&cluster, "f/goes", &for_ever, &[]));
    until(30, "the attempt", || (lines(&runs) == 1).then_some(()));
    let overdue = submit(&cluster, "f/goes", "true", &["--deadline", "1s"]);
    assert_end(&ended(&cluster, &overdue), "FAILED", "DEADLINE_PASSED", 0);
    cluster.ok(&["agent", "delete", "f/goes"]);
    assert_end(&ended(&cluster, &doomed[0]), "CANCELLED", "AGENT_DELETED", 1);
    assert_end(&ended(&cluster, &doomed[1]), "CANCELLED", "AGENT_DELETED", 0);
    assert_end(&ended(&cluster, &hung), "FAILED", "TIMED_OUT", 1);
    assert_end(&ended(&cluster, &flood), "FAILED", "AGENT_FAILED", 1);
    assert_end(&ended(&cluster, &died), "FAILED", "AGENT_ENDED", 1);
    assert!(ended(&cluster, &failed)["result"].as_str().unwrap().contains("no paper"));

    // Each agent has its own user, and so needs its own file.
    let runs = cluster.shared().join("further-runs");
    let for_ever = gated(&runs, &cluster.shared().join("never"));
    let cancelled =
        submit(&cluster, "f/hangs", &format!("setsid sleep 1000 & echo $! >pid; {for_ever}"), &[]);
    until(30, "the attempt", || (lines(&runs) == 1).then_some(()));
    cluster.ok(&["task", "cancel", &cancelled]);
    assert_end(&ended(&cluster, &cancelled), "CANCELLED", "CANCELLED", 1);
    cluster.ok(&["task", "submit", "f/hangs", "--wait", "--attempts", "1", "! kill -0 $(cat pid)"]);
    let long = cluster.cli_with(&["task", "submit", "f/hangs"], &"x".repeat(65_537));
    assert!(long.code != 0 && long.err.contains("65"), "{long:?}");

    let linked = submit(&cluster, "f/hangs", "ln -s ../in $FLEET_TASK_DIR/out/link", &once);
    assert!(ended(&cluster, &linked)["result"].as_str().unwrap().contains("only regular files"));
    // A new leader must not fill the folder of a running attempt again.
    let go = cluster.shared().join("go");
    let script = format!("cd $FLEET_TASK_DIR; mv in/* out; {}; ls in", gated(&runs, &go));
    let running = submit(&cluster, "f/hangs", &script, &["--file", runs.to_str().unwrap()]);
    until(30, "the attempt", || (lines(&runs) == 2).then_some(()));
    cluster.end(1, "KILL");
    cluster.start(1);
    cluster.wait_active(1);
    fs::write(go, "").unwrap();
    let task = ended(&cluster, &running);
    assert_end(&task, "SUCCEEDED", "UNSPECIFIED", 1);
    assert!(task["resultFileCount"] == 1 && task["result"].as_str().is_none_or(str::is_empty));
}

#[test]
fn slow_a_time_fires_once_although_the_leader_dies_at_that_second() {
    let mut cluster = Cluster::formed(3, "fast");
    create_shell(&cluster, "f/a");
    let millis = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    until(15, "room before the next minute", || (millis() % 60_000 < 50_000).then_some(()));
    cluster.ok(&["schedule", "create", "f/s", "f/a", "--cron", "* * * * *", "true"]);
    let leader = cluster.leader();
    let due = millis().next_multiple_of(60_000);
    until(70, "the minute", || (millis() >= due).then_some(()));
    cluster.power_off(leader);
    let tasks = |cluster: &Cluster| cluster.cli(&["task", "list", "-o", "json"]).out;
    until(45, "the task", || tasks(&cluster).contains("STATE_SUCCEEDED").then_some(()));
    assert_eq!(tasks(&cluster).matches("schedule:s").count(), 1);
}

#[test]
fn slow_ten_thousand_tasks_survive_kills_without_an_overlap() {
    let mut cluster = Cluster::formed(3, "default");
    let manifest = "fleets: {f: {agents: {a: {runtime: command, command: [sh], count: 50}}}}";
    assert_eq!(cluster.cli_with(&["apply", "-"], manifest).code, 0);
    let shared = cluster.shared();
    for batch in 0..200 {
        let work = format!("sh -c 'echo {batch} >>done; sleep 0.02'");
        let script = format!(
            "flock -n {shared:?}/$(basename $HOME).lock {work} || echo >>{shared:?}/overlap"
        );
        submit(&cluster, "f/a-*", &script, &["--each", "--at-once", "50", "--attempts", "20"]);
    }
    let count = |cluster: &Cluster, state: &str| {
        let status = serde_json::from_str::<Value>(&cluster.cli(&["status", "-o", "json"]).out);
        status
            .ok()
            .and_then(|status| status["status"]["taskCounts"]["f"][state].as_u64())
            .unwrap_or(0)
    };
    for round in 0..6 {
        until(600, "further tasks", || {
            (count(&cluster, "succeeded") > 1_400 * (round + 1)).then_some(())
        });
        let leader = cluster.leader();
        let victim = if round % 2 == 0 { leader } else { leader % 3 + 1 };
        cluster.power_off(victim);
        until(60, "the fence", || {
            cluster.cli(&["node", "list", "-o", "json"]).out.contains("FENCED").then_some(())
        });
        revive(&mut cluster, victim);
    }
    until(900, "all tasks", || (count(&cluster, "succeeded") == 10_000).then_some(()));
    assert_eq!(lines(&shared.join("overlap")), 0);
    let check = ["task", "submit", "f/a-*", "--each", "--wait", "--attempts", "1"];
    cluster.ok(&[&check[..], &["test $(sort -u done | wc -l) = 200"]].concat());
}
