//! Changes that restart agents: how many are down, what a bad definition breaks, and what a leader
//! that dies leaves behind.

use std::{
    fs,
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use cluster_tests::{CALM, Cluster, SHORT_TRIAL, until};

/// Number of agents.
const AGENTS: usize = 4;

/// Returns a manifest of agents that record each of their starts in the directory `starts`.
///
/// The agents are pinned, so that they go on while the cluster has no leader.
fn manifest(cluster: &Cluster, mark: &str) -> String {
    let starts = starts(cluster).display().to_string();
    let script = "echo \"$1\" >> \"$0/$FLEET_AGENT\"; exec sleep infinity";
    format!(
        "fleets: {{f: {{agents: {{a: {{runtime: exec, class: pinned, count: {AGENTS}, wants: {{memory_bytes: 1M}}, \
         command: [sh, -c, {script:?}, {starts:?}, {mark}]}}}}}}}}"
    )
}

fn starts(cluster: &Cluster) -> PathBuf {
    let path = cluster.shared().join("starts");
    if !path.exists() {
        fs::create_dir(&path).expect("a file of ours");
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o777);
        fs::set_permissions(&path, mode).expect("a file of ours");
    }
    path
}

/// Returns what each agent has recorded, one word a start.
fn records(cluster: &Cluster) -> Vec<String> {
    let read = |number| fs::read_to_string(starts(cluster).join(format!("a-{number}")));
    let words = |text: String| text.split_whitespace().collect::<Vec<_>>().join(" ");
    (1..=AGENTS).map(|number| words(read(number).unwrap_or_default())).collect()
}

/// Applies a manifest, and returns the exit code and the messages.
fn apply(cluster: &Cluster, manifest: &str, at_once: &str) -> (i32, String) {
    let said = cluster.cli_with(&["apply", "-f", "-", "--at-once", at_once], manifest);
    (said.code, said.err)
}

/// Returns the control group of a pinned agent.
fn group(cluster: &Cluster, number: usize) -> PathBuf {
    let strict = cluster.agent_group(1, &format!("f.a-{number}"));
    let classes = strict.ancestors().nth(2).expect("a path");
    classes.join("pinned").join(strict.file_name().expect("a path"))
}

/// Returns the largest number of agents without a process while `act` runs.
fn most_down(cluster: &Cluster, act: impl FnOnce()) -> usize {
    let groups: Vec<PathBuf> =
        (1..=AGENTS).map(|number| group(cluster, number).join("cgroup.events")).collect();
    let is_down =
        |group: &&PathBuf| !fs::read_to_string(group).unwrap_or_default().contains("populated 1");
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let watching = scope.spawn(|| {
            let mut most = 0;
            while !is_over.load(Ordering::Relaxed) {
                // This thread can stall between two groups, so only the agents that are still
                // down at a second look were down at once.
                let down: Vec<&PathBuf> = groups.iter().filter(is_down).collect();
                most = most.max(down.into_iter().filter(is_down).count());
                thread::sleep(Duration::from_millis(5));
            }
            most
        });
        act();
        is_over.store(true, Ordering::Relaxed);
        watching.join().expect("a thread")
    })
}

#[test]
fn few_agents_are_down_at_once_and_a_bad_command_hits_one() {
    let cluster = Cluster::hosts(1).timers(SHORT_TRIAL).form(1, CALM);
    assert_eq!(apply(&cluster, &manifest(&cluster, "first"), "0").0, 0);
    until(60, "all agents", || records(&cluster).iter().all(|it| it == "first").then_some(()));

    let bad = manifest(&cluster, "bad").replace("command: [sh,", "command: [/bin/false,");
    let begin = Instant::now();
    let mut stopped = (0, String::new());
    let down = most_down(&cluster, || stopped = apply(&cluster, &bad, "2"));
    let (code, said) = stopped;
    assert!(code == 1 && said.contains("has stopped"), "{said}");
    until(10, "the agent with its previous command", || {
        let again = records(&cluster).iter().filter(|it| *it == "first first").count();
        (again == 1).then_some(())
    });
    println!("a bad command: {down} agent down, well again after {:?}", begin.elapsed());
    assert_eq!(down, 1);
    let others = records(&cluster).iter().filter(|it| *it == "first").count();
    assert_eq!(others, AGENTS - 1);

    let begin = Instant::now();
    let mut done = (0, String::new());
    let second = manifest(&cluster, "second");
    let down = most_down(&cluster, || done = apply(&cluster, &second, "2"));
    println!("a restart of all: at most {down} agents down, {:?}", begin.elapsed());
    assert_eq!(done.0, 0, "{}", done.1);
    // On a busy machine, the watching thread can miss every restart.
    assert!(down <= 2, "{down} agents were down at once");
    assert!(records(&cluster).iter().all(|it| it.ends_with("first second")));
}

#[test]
fn every_agent_restarts_once_although_leaders_die() {
    let mut cluster = Cluster::hosts(3).timers(SHORT_TRIAL).form(3, "fast");
    assert_eq!(apply(&cluster, &manifest(&cluster, "first"), "0").0, 0);
    until(60, "all agents", || records(&cluster).iter().all(|it| it == "first").then_some(()));
    let second = manifest(&cluster, "second");
    let said = cluster.cli_with(&["apply", "-f", "-", "--at-once", "2", "--no-wait"], &second);
    assert_eq!(said.code, 0, "{said:?}");
    let changed =
        |cluster: &Cluster| records(cluster).iter().filter(|it| it.ends_with("second")).count();
    for share in [1, 2] {
        until(60, "more agents with the new definition", || {
            (changed(&cluster) >= share).then_some(())
        });
        let leader = cluster.leader();
        cluster.end(leader, "KILL");
        cluster.start(leader);
        cluster.wait_active(3);
    }
    until(120, "the end of the change", || {
        let said = cluster.cli(&["change", "status", "f", "--connect-timeout", "2"]);
        said.out.contains("done").then_some(())
    });
    assert!(records(&cluster).iter().all(|it| it == "first second"), "{:?}", records(&cluster));
}
