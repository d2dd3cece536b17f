//! A node changes over to a delegated control group without restarting an agent.

use std::{fs, io::Write, process::Stdio};

use cluster_tests::{Cluster, until};

use crate::machines::{assert_ready, start_with_journal};

#[test]
fn agents_stay_in_their_control_group_and_later_ones_use_the_delegated_one() {
    let mut cluster = Cluster::formed(1, "default");
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/old");

    // An upgrade brings a delegated group, while an agent runs in the configured one.
    let old_group = cluster.agent_group(1, "f.old");
    let configured = old_group.ancestors().nth(2).unwrap().to_owned();
    let delegated = configured.with_extension("service");
    let processes = || fs::read_to_string(old_group.join("cgroup.procs")).unwrap();
    let before = processes();
    let hold = format!(
        "mkdir {0} && echo $$ >{0}/cgroup.procs && exec fleet-init hold {1} {2}\n",
        delegated.display(),
        cluster.guard_dir(1).display(),
        configured.strip_prefix(cluster_tests::cgroup_root()).unwrap().display()
    );
    let mut holder = cluster.shell_command(1).stdin(Stdio::piped()).spawn().unwrap();
    holder.stdin.take().unwrap().write_all(hold.as_bytes()).unwrap();
    until(10, "a delegation", || fleet_guard::Delegation::read(&cluster.guard_dir(1)));
    cluster.end(1, "TERM");
    start_with_journal(&mut cluster);
    assert_ready(&cluster, "1 agent");
    assert_eq!(processes(), before, "the agent was restarted");
    let pinned = ["agent", "create", "f/new", "--class", "pinned", "--runtime", "exec", "--"];
    cluster.ok(&[&pinned[..], &["/bin/sleep", "infinity"]].concat());
    assert!(delegated.join("pinned/f.new").is_dir() && !configured.join("pinned").exists());

    // The next daemon that finds the configured group empty gives it up.
    cluster.ok(&["agent", "stop", "f/old"]);
    cluster.end(1, "TERM");
    start_with_journal(&mut cluster);
    cluster.ok(&["agent", "start", "f/old"]);
    assert_ready(&cluster, "2 agents");
    assert!(delegated.join("strict/f.old").is_dir() && !configured.exists());
    cluster.signal_guards(1, "KILL");
    let journal = || fs::read_to_string(cluster.shared().join("journal")).unwrap();
    until(30, "a warning", || journal().contains("\n<4>the lease is over").then_some(()));
    assert_ready(&cluster, "2 agents");
    assert!(!configured.exists(), "a new guard has created the configured group");
    holder.kill().unwrap();
    holder.wait().unwrap();
}
