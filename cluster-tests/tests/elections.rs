//! A living majority elects a leader and keeps it, however slow its machines are.

use std::time::Duration;

use cluster_tests::{Cluster, until};

#[test]
fn distant_voters_with_slow_disks_replace_their_leader_before_a_lease_ends() {
    let mut cluster = Cluster::slowed(Duration::from_millis(250), Duration::from_millis(80));
    let loss = cluster.lose_leader();
    assert_eq!((loss.bystanders, loss.ended), (4, 0));
}

#[test]
fn status_offers_a_recovery_only_while_most_voters_are_silent() {
    let mut cluster = Cluster::formed(4, "fast");
    let advice = |cluster: &Cluster| {
        until(30, "no leader", || {
            let said = cluster.cli(&["status", "--connect-timeout", "1"]);
            said.err.contains("These nodes do not answer").then_some(said.err)
        })
    };
    // Half of the nodes answer in both cases, so only their roles tell the cases apart.
    cluster.part(2, 3);
    cluster.end(1, "KILL");
    cluster.end(4, "KILL");
    let with_majority = advice(&cluster);
    assert!(with_majority.contains("2 of 3 voters accept connections"), "{with_majority}");
    assert!(with_majority.contains("n1 (10.87.0.1:7400)"), "{with_majority}");
    assert!(!with_majority.contains("recover"), "{with_majority}");

    cluster.start(4);
    cluster.end(2, "KILL");
    let without_majority = advice(&cluster);
    assert!(without_majority.contains("fleet-cluster recover"), "{without_majority}");
}
