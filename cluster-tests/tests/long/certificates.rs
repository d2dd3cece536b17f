//! The certificates of nodes renew themselves.

use std::fs;

use cluster_tests::{Cluster, until};

#[test]
fn nodes_outlive_their_certificates() {
    let mut cluster = Cluster::hosts(4).timers("node_certificate_ms = 24000").form(4, "default");
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/a");
    crate::models::bring(&cluster, "f/a", 4);
    let pid = cluster.agent("f/a")["pid"].clone();
    // A node renews twelve times in the life of a certificate.
    let file = cluster.folder(4, "data").join("node.crt");
    let mut previous = Vec::new();
    for _ in 0..30 {
        previous =
            until(30, "a new certificate", || fs::read(&file).ok().filter(|it| *it != previous));
    }
    cluster.end(1, "TERM");
    cluster.start(1);
    cluster.wait_active(4);
    assert_eq!(cluster.wait_ready_anywhere("f/a", 60), 4);
    assert_eq!(cluster.agent("f/a")["pid"], pid);
    cluster.ok(&["agent", "move", "f/a", "n1"]);
}
