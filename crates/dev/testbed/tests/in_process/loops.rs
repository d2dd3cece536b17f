//! The leader's loops rest while nothing changes, and `status` names those that are stuck.

use std::time::Duration;

use fleet_control::leader::driver::{Next, Rhythm};
use fleet_proto::v1::{Fleet, ModelRoute, Role, model_route::Api};
use fleet_testbed::{agent_request, http::Server, run, within};
use tokio::time::sleep;

const AGENTS: u64 = 12;
const NODES: u64 = 3;
const MINUTE: Duration = Duration::from_secs(60);
/// Most visits in an idle minute. A loop that looks at each record once a second adds 60. Give such
/// a loop a topic or a deadline, and leave these limits alone.
const VISITS_PER_AGENT: u64 = 80;
/// The renewals of a node's lease make 120 of these visits.
const VISITS_PER_NODE: u64 = 360;

#[test]
#[cfg_attr(not(debug_assertions), ignore = "only debug builds count visits")]
fn an_idle_minute_visits_few_agents_and_nodes() {
    run(async |bed| {
        for _ in 1..NODES {
            bed.join(Role::Worker).await;
        }
        let provider = Server::start(|_| hyper::Response::default()).await;
        let url = format!("http://{}/v1", provider.address);
        let route = ModelRoute { api: Api::Openai.into(), url, ..Default::default() };
        let models = [("main".into(), route)].into();
        bed.create_fleet_with("f", Fleet { models, tokens_per_day: 100, ..Fleet::default() }).await;
        for number in 0..AGENTS {
            let request = agent_request(&format!("f/a{number}"), |_| ());
            bed.agents().create_agent(request).await.unwrap();
        }
        // The rebalance makes its first plans after a minute.
        sleep(MINUTE * 3 / 2).await;

        let raft = bed.node(1).key_replacement().raft;
        let count = || raft.read(|state| [state.agents().visits(), state.nodes().visits()]);
        let before = count();
        sleep(MINUTE).await;
        let per_agent = (count()[0] - before[0]) / AGENTS;
        let per_node = (count()[1] - before[1]) / NODES;
        println!("visits of each agent: {per_agent}; of each node: {per_node}");
        assert!((1..=VISITS_PER_AGENT).contains(&per_agent));
        assert!((1..=VISITS_PER_NODE).contains(&per_node));

        // A change wakes the resting loops.
        bed.create_agent("f/late").await;
        within(1, "a copy", async || bed.get_agent("f/late").await.home_copies.pop()).await;
    });
}

#[test]
fn status_names_the_loops_that_hang_or_keep_failing_until_they_work() {
    run(async |bed| {
        let driver = bed.node(1).driver();
        let mut hanging = driver.add(Rhythm::new("first", &[]));
        let mut failing = driver.add(Rhythm::new("second", &[]));
        for _ in 0..3 {
            assert_eq!(bed.problem("LEADER_STUCK").await, None);
            failing.fail("no room");
            failing.rest(Next::Poll(Duration::from_secs(21))).await;
        }
        failing.fail("no quorum");
        assert_eq!(
            bed.problem("LEADER_STUCK").await.unwrap().message,
            "on the leader n1, the loop \"first\" hangs; the loop \"second\" keeps failing: no quorum"
        );
        for duty in [&mut hanging, &mut failing] {
            duty.rest(Next::Poll(Duration::ZERO)).await;
            duty.rest(Next::Poll(Duration::ZERO)).await;
        }
        assert_eq!(bed.problem("LEADER_STUCK").await, None);
    });
}
