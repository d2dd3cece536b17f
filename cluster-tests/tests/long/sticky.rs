//! The lease of a sticky agent runs out, which takes 100 s even with the shortest leases.

use cluster_tests::{Cluster, oracle};

use crate::classes::{agent_on, pid, runs};

#[test]
fn a_cut_off_sticky_agent_moves_by_itself_and_never_runs_twice() {
    let cluster = Cluster::formed(3, "aggressive");
    cluster.ok(&["fleet", "create", "f"]);
    let stamping = cluster.stamping();
    for number in 1..=3 {
        let name = format!("f/sticky{number}");
        let create = ["agent", "create", &name, "--runtime", "exec", "--class", "sticky"];
        // The agent may run on for its whole lease, so its copy may lack that time.
        let create = create.into_iter().chain(["--home-copy-age", "3m", "--"]);
        let stamping = stamping.iter().map(String::as_str);
        cluster.ok(&create.chain(stamping).collect::<Vec<_>>());
    }
    let cut = cluster.leader() % 3 + 1;
    let sticky = agent_on(&cluster, cut, "sticky");
    let old = pid(&cluster, &sticky);
    let others: Vec<u32> = (1..=3).filter(|host| *host != cut).collect();
    cluster.cut(cut);
    cluster.point_at(&others);
    assert_ne!(cluster.wait_ready(&sticky, 2, 180), cut);
    assert!(!runs(old), "the guard did not end the old copy");
    let found = oracle::overlaps(&oracle::runs(&cluster.stamps()));
    assert!(found.is_empty(), "{}", found[0]);
}
