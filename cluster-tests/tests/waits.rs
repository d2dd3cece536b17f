//! One call of the API gives the verdict on real processes, even if the leader dies meanwhile.

use cluster_tests::{CALM, Cluster, api::connect, until};
use fleet_proto::{
    error::reason,
    v1::{WaitForAgentsRequest, wait_service_client::WaitServiceClient},
};

#[test]
fn one_call_tells_a_working_agent_from_one_that_ends_soon() {
    let mut cluster = Cluster::formed(3, CALM);
    let leader = cluster.leader();
    let daemon = cluster.daemon_pid(leader);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["node", "cordon", &format!("n{leader}")]);
    // Each exit must be reported within the trial of 2 s, also on a busy machine.
    for (agent, script) in [("f/sound", "sleep infinity"), ("f/brief", "sleep 0.7; exit 1")] {
        let create = ["agent", "create", agent, "--no-wait", "--runtime", "exec"];
        cluster.ok(&[&create[..], &["--", "sh", "-c", script]].concat());
    }
    let context = cluster.context();
    let failure = cluster.beside(async {
        let waits = WaitServiceClient::new(connect(&context, leader % 3 + 1));
        let wait = |agent: &str| {
            let names = vec![format!("fleets/f/agents/{agent}")];
            let request = WaitForAgentsRequest { names, ..Default::default() };
            let mut waits = waits.clone();
            tokio::spawn(async move { waits.wait_for_agents(request).await })
        };
        let brief = wait("brief");
        wait("sound").await.unwrap().unwrap();
        let kill = format!("kill -KILL {daemon}");
        assert!(std::process::Command::new("sh").args(["-c", &kill]).status().unwrap().success());
        brief.await.unwrap().unwrap_err()
    });
    assert_eq!(reason(&failure).as_deref(), Some("AGENT_FAILED"), "{failure}");
    until(30, "another leader", || (cluster.leader() != leader).then_some(()));
}
