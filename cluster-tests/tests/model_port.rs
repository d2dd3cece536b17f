//! The port for models stays open while the daemon restarts, and no agent can bind the port.

use std::{fs, process::Child};

use cluster_tests::{CALM, Cluster, until};

use crate::models::{shell, usage, with_routes};

/// A streamed call with the key of `f/a`, by a process that does not depend on the daemon.
fn call(cluster: &Cluster, key: &str, model: &str) -> Child {
    let script = format!(
        r#"curl -sSN --max-time 100 --noproxy '*' -H 'Authorization: Bearer {key}' \
           --json '{{"model":"{model}","stream":true}}' \
           http://127.0.0.1:7403/models/main/chat/completions 2>&1 | grep -q DONE"#
    );
    cluster.spawn_on(1, "sh", &["-c", &script])
}

fn wait_queued(cluster: &Cluster, count: usize) {
    until(30, "the connections", || {
        (cluster.connections(1, "127.0.0.1:7403").matches("ESTAB").count() == count).then_some(())
    });
}

/// Waits until all guards hold the listener, and returns the listener's inode.
fn held_listener(cluster: &Cluster) -> String {
    until(30, "the guards to hold the port", || {
        let line = cluster.shell(1, "ss -Hltpe sport = 7403").out;
        let inode = line.split_whitespace().find(|it| it.starts_with("ino:"))?;
        (line.matches("\"fleet-guard\"").count() == 3).then(|| inode.to_owned())
    })
}

#[test]
fn calls_outlast_a_restart_and_wait_out_a_crash() {
    let (mut cluster, provider) = with_routes(1, CALM);
    let key = shell(&cluster, "f/a", "printf %s $FLEET_KEY").out;
    let pid = cluster.agent("f/a")["pid"].clone();

    let mut open = call(&cluster, &key, "slow");
    until(30, "the open call", || provider.calls().pop());
    cluster.signal(1, "TERM");
    until(30, "the stop", || cluster.log(1).contains("waiting for open calls").then_some(()));
    let mut new = call(&cluster, &key, "m");
    wait_queued(&cluster, 2);
    provider.finish_streams();
    assert!(open.wait().unwrap().success(), "the restart cut an open call");
    assert_eq!(until(30, "the end", || cluster.daemon_ended(1)), 0);
    cluster.start(1);
    assert!(new.wait().unwrap().success());
    assert_eq!(usage(&cluster, 2)["outputTokens"], "20");

    // An upgrade replaces the programs of the guards first.
    let listener = held_listener(&cluster);
    let guards = cluster.guard_pids(1);
    cluster.signal_guards(1, "HUP");
    for guard in guards {
        let command = || fs::read_to_string(format!("/proc/{guard}/cmdline")).unwrap();
        until(30, "the new program", || command().contains("resume").then_some(()));
    }
    held_listener(&cluster);
    cluster.end(1, "KILL");
    let mut waiting = call(&cluster, &key, "m");
    wait_queued(&cluster, 1);
    cluster.start(1);
    assert!(waiting.wait().unwrap().success());
    assert_eq!(held_listener(&cluster), listener);
    cluster.wait_ready("f/a", 1, 30);
    assert_eq!(cluster.agent("f/a")["pid"], pid);
}

#[test]
fn slow_a_call_that_never_ends_costs_no_lease() {
    let (mut cluster, provider) = with_routes(1, "default");
    let key = shell(&cluster, "f/a", "printf %s $FLEET_KEY").out;
    let mut open = call(&cluster, &key, "ticking");
    until(30, "the open call", || provider.calls().pop());
    let deadline = cluster.lease_deadline(1).unwrap();
    cluster.signal(1, "TERM");
    assert!(!open.wait().unwrap().success());
    assert_eq!(until(30, "the end", || cluster.daemon_ended(1)), 0);
    assert!(cluster.populated(1) && cluster.lease_deadline(1).unwrap() > deadline + 10_000);
    cluster.start(1);
    usage(&cluster, 1);
}

#[test]
fn the_group_of_an_agent_cannot_bind_the_free_port() {
    let mut cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/a");
    let said = crate::models::shell(&cluster, "f/a", "echo $(id -u) $PORT_BASE").out;
    let (uid, own_port) = said.trim().split_once(' ').unwrap();
    cluster.end(1, "KILL");
    // The guard's new program must not inherit the listener.
    cluster.signal_guards(1, "HUP");
    until(30, "a free port", || {
        cluster.shell(1, "ss -Hlt sport = 7403").out.is_empty().then_some(())
    });
    // The shell has no Landlock rules, like an agent on Linux 6.1.
    let procs = cluster.agent_group(1, "f.a").join("cgroup.procs");
    let bind = |family: &str, port: u16| {
        let program = format!(
            "from socket import *; import os; os.setuid({uid}); socket({family}).bind(('', {port}))"
        );
        cluster.shell(1, &format!("echo $$ >{} && python3 -Sc \"{program}\"", procs.display())).err
    };
    for family in ["AF_INET", "AF_INET6"] {
        assert_eq!(bind(family, own_port.parse().unwrap()), "");
        assert!(bind(family, 7400).contains("PermissionError"));
        assert!(bind(family, 7403).contains("PermissionError"));
    }
}

#[test]
fn the_port_stays_open_if_the_daemon_stops_right_after_the_upgrade_of_its_guards() {
    let mut cluster = Cluster::formed(3, CALM);
    // A leader hands over first, and may take long enough to hide the gap.
    let follower = cluster.leader() % 3 + 1;
    let is_held = |cluster: &Cluster| {
        cluster.shell(follower, "ss -Hltp sport = 7403").out.contains("fleet-guard")
    };
    until(30, "the guards to hold the port", || is_held(&cluster).then_some(()));
    cluster.signal_guards(follower, "HUP");
    cluster.end(follower, "TERM");
    assert!(is_held(&cluster), "the port is closed");
}
