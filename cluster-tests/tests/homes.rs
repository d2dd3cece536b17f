//! Agents that are deleted and created again get their old HOMEs.

use cluster_tests::{Cluster, host_of, until};

/// Script that prints whether the HOME contains a file of an earlier agent. That file must belong
/// to the agent's own user.
const LOGS_IN: &str = "if [ -O login ]; then echo \"still logged in\"; \
                       else echo \"a new HOME\"; touch login; fi; exec sleep infinity";

const AGENTS: [&str; 6] = ["support", "night", "zed", "alpha", "mail", "day"];

/// Creates an agent. Returns its node and the first line of its output.
fn make(cluster: &Cluster, name: &str) -> (u32, String) {
    let create = ["agent", "create", name, "--runtime", "exec", "--", "sh", "-c", LOGS_IN];
    cluster.ok(&create);
    let said = until(10, "the agent's first line", || {
        let log = cluster.ok(&["agent", "logs", name]);
        log.lines().last().map(ToOwned::to_owned)
    });
    (host_of(&cluster.agent(name)), said)
}

#[test]
fn slow_a_fleet_made_anew_goes_on_with_its_homes() {
    let mut cluster = Cluster::formed(3, "default");
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "f"]);
    let mut homes: Vec<(String, u32)> = Vec::new();
    for agent in AGENTS {
        let name = format!("f/{agent}");
        let (node, said) = make(&cluster, &name);
        assert_eq!(said, "a new HOME", "{name}");
        homes.push((name, node));
    }
    for (name, _) in &homes {
        cluster.ok(&["agent", "delete", name]);
    }
    cluster.ok(&["fleet", "delete", "f"]);

    for host in 1..=3 {
        cluster.end(host, "TERM");
    }
    (1..=3).for_each(|host| cluster.start(host));
    cluster.wait_active(3);

    let refused = cluster.cli(&["fleet", "create", "f"]);
    assert!(refused.code == 5 && refused.err.contains("FLEET_HAS_REMAINS"), "{refused:?}");
    cluster.ok(&["fleet", "create", "f", "--adopt"]);
    homes.sort();
    for (name, node) in &homes {
        assert_eq!(make(&cluster, name), (*node, "still logged in".to_owned()), "{name}");
    }

    let (name, node) = &homes[0];
    let home = format!("n{node}");
    cluster.ok(&["agent", "delete", name]);
    cluster.ok(&["node", "cordon", &home]);
    let (next, said) = make(&cluster, name);
    assert!(next != *node && said == "still logged in", "the HOME follows to n{next}: {said}");

    // Only a local HOME stays behind.
    let home = format!("n{next}");
    cluster.ok(&["agent", "delete", name]);
    cluster.ok(&["node", "cordon", &home]);
    let create =
        ["agent", "create", name, "--runtime", "exec", "--home", "local", "--allow-overcommit"];
    let sleeps = ["--", "sleep", "infinity"];
    let left = format!("stays on {home}");
    let rehearsed = cluster.ok(&[&create[..], &["--dry-run"], &sleeps].concat());
    assert!(rehearsed.contains(&left), "{rehearsed}");
    let made = cluster.cli(&[&create[..], &sleeps].concat());
    assert!(made.code == 0 && made.err.contains(&left), "{made:?}");
    let events = cluster.ok(&["agent", "events", name]);
    assert!(events.contains(&format!("without its earlier HOME of {home}")), "{events}");
    let explained = cluster.ok(&["agent", "explain", name]);
    assert!(
        explained.contains("the HOME of the previous agent of that name is there"),
        "{explained}"
    );
}
