//! A loss leaves a list of what has moved, and a drain stays in `status` until its node is open.

use std::time::Duration;

use fleet_proto::v1::{
    self, AgentSpec, NodeLoss, Problem, Role, agent_service_client::AgentServiceClient,
    event_service_client::EventServiceClient, fleet_service_client::FleetServiceClient,
    home_policy::Mode, lost_agent::State, node_service_client::NodeServiceClient,
};
use fleet_testbed::{Testbed, agent_name, agent_request, run, within, worlds::Scene};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

const SECOND: Duration = Duration::from_secs(1);

async fn last_loss(admin: &Channel, node: &str) -> Option<NodeLoss> {
    let request = v1::GetLastLossRequest { name: format!("nodes/{node}"), only_counts: false };
    let mut nodes = NodeServiceClient::new(admin.clone());
    timeout(3 * SECOND, nodes.get_last_loss(request)).await.ok()?.ok()?.into_inner().loss
}

/// Waits for a summary, and checks that the numbers add up.
async fn await_loss(admin: &Channel, node: &str, summary: &str) -> NodeLoss {
    let mut latest: Option<String> = None;
    for _ in 0..90 {
        if let Some(loss) = last_loss(admin, node).await {
            assert_eq!(loss.agents_by_state.values().sum::<u32>(), loss.agent_count);
            assert_eq!(loss.agents.len(), loss.agent_count as usize);
            if loss.summary == summary {
                return loss;
            }
            latest = Some(loss.summary);
        }
        sleep(SECOND).await;
    }
    panic!("{latest:?} instead of {summary:?}");
}

async fn set_open(admin: &Channel, node: &str, is_open: bool) {
    let (mut nodes, name) = (NodeServiceClient::new(admin.clone()), format!("nodes/{node}"));
    if is_open {
        nodes.uncordon_node(v1::UncordonNodeRequest { name, ..Default::default() }).await.unwrap();
    } else {
        nodes.cordon_node(v1::CordonNodeRequest { name, ..Default::default() }).await.unwrap();
    }
}

/// Creates agents of the fleet `f`, with one port each and HOMEs that need no copies.
async fn create(admin: &Channel, names: &[String], change: fn(&mut AgentSpec)) {
    let light = |spec: &mut AgentSpec| {
        spec.ports = 1;
        spec.requests =
            Some(v1::Resources { memory_bytes: 1 << 20, cpu_millis: 1, ..Default::default() });
        spec.home.get_or_insert_default().set_mode(Mode::Local);
        change(spec);
    };
    let request = v1::BatchCreateAgentsRequest {
        parent: "fleets/f".into(),
        requests: names.iter().map(|name| agent_request(&format!("f/{name}"), light)).collect(),
        allow_overcommit: true,
        ..Default::default()
    };
    AgentServiceClient::new(admin.clone()).batch_create_agents(request).await.unwrap();
}

/// Adds the workers `n2` and `n3`, and the fleet `f`. Only `n2` takes agents.
async fn prepare(bed: &mut Testbed) -> Channel {
    bed.join(Role::Worker).await;
    bed.join(Role::Worker).await;
    bed.create_fleet("f").await;
    for node in ["n1", "n3"] {
        set_open(&bed.admin(), node, false).await;
    }
    bed.admin()
}

#[test]
fn the_list_of_a_loss_has_every_agent_once_and_outlasts_the_return() {
    run(async |bed| {
        let admin: Channel = prepare(bed).await;
        create(&admin, &["a", "gone", "off"].map(String::from), |_| {}).await;
        create(&admin, &["pin".into()], |it| it.class = v1::agent_spec::Class::Pinned.into()).await;
        bed.wait_ready("f/pin").await;
        bed.stop_agent("f/off").await;
        assert_eq!(last_loss(&admin, "n2").await, None);

        bed.node(2).fall_silent();
        let waiting = "Of its 4 agents, 2 wait for a node, 1 is still placed there, 1 is stopped.";
        await_loss(&admin, "n2", waiting).await;
        let advice: String = bed.problem("AGENT_PENDING").await.unwrap().action;
        assert!(advice.ends_with("`fleet-cluster node uncordon n1`"), "{advice}");
        let name: String = agent_name("f/gone");
        bed.agents()
            .delete_agent(v1::DeleteAgentRequest { name, ..Default::default() })
            .await
            .unwrap();
        set_open(&admin, "n3", true).await;
        bed.wait_ready("f/a").await;
        // This agent has only the name in common with the lost one.
        create(&admin, &["gone".into()], |_| {}).await;
        let moved = "1 serves again, 1 is still placed there, 1 is stopped, 1 was deleted.";
        let first: NodeLoss = await_loss(&admin, "n2", &format!("Of its 4 agents, {moved}")).await;
        let served = first.agents.iter().find(|it| it.state() == State::Serving).unwrap();
        assert_eq!((&*served.agent, &*served.node_display_name), ("fleets/f/agents/a", "n3"));
        assert!(first.is_current && served.serve_time.is_some() && !served.may_have_served_earlier);

        bed.node(2).come_back();
        bed.wait_ready("f/pin").await;
        set_open(&admin, "n1", true).await;
        bed.bring("f/a", 1).await;
        let after = "Of its 3 agents, 1 serves again, 1 is stopped, 1 was deleted.";
        let later: NodeLoss = await_loss(&admin, "n2", after).await;
        let expected = v1::LostAgent { later_node_display_name: "n1".into(), ..served.clone() };
        assert_eq!((later.is_current, &later.agents[0]), (false, &expected));
    });
}

#[test]
fn a_new_leader_lists_a_thousand_moved_agents() {
    Scene::play(3, 1, |scene| async move {
        let first: usize = scene.leader(1).await;
        let admin: Channel = scene.admin(first % 3 + 1);
        let fleet = Some(v1::Fleet::default());
        let request = v1::CreateFleetRequest { fleet_id: "f".into(), fleet, ..Default::default() };
        FleetServiceClient::new(admin.clone()).create_fleet(request).await.unwrap();
        // The worker must have registered.
        sleep(5 * SECOND).await;
        for node in ["n1", "n2", "n3"] {
            set_open(&admin, node, false).await;
        }
        let names: Vec<String> = (0..1_000).map(|number| format!("a{number}")).collect();
        create(&admin, &names, |_| {}).await;
        let taker: String = format!("n{}", first % 3 + 1);
        set_open(&admin, &taker, true).await;
        scene.switch_off(4);
        let all = "Of its 1000 agents, 1000 serve again.";
        let before: NodeLoss = await_loss(&admin, "n4", all).await;
        assert!(before.agents.iter().all(|it| !it.may_have_served_earlier));

        scene.switch_off(first);
        sleep(10 * SECOND).await;
        let after: NodeLoss = await_loss(&admin, "n4", all).await;
        for (old, new) in before.agents.iter().zip(&after.agents) {
            assert_eq!((&old.agent, old.place_time), (&new.agent, new.place_time));
            assert_eq!(new.node_display_name, taker);
            assert!(new.serve_time.is_some() && new.may_have_served_earlier, "{new:?}");
        }
    });
}

async fn await_title(bed: &Testbed, reason: &str, title: &str) -> Problem {
    within(60, title, async || bed.problem(reason).await.filter(|it| it.title == title)).await
}

#[test]
fn a_drain_is_a_problem_until_its_node_is_open_again() {
    run(async |bed| {
        let admin: Channel = prepare(bed).await;
        for node in ["n1", "n3"] {
            set_open(&admin, node, true).await;
        }
        bed.create_agent("f/a").await;
        bed.bring("f/a", 2).await;
        let mut nodes = NodeServiceClient::new(admin.clone());
        let drain = |name: &str| v1::DrainNodeRequest { name: name.into(), ..Default::default() };
        nodes.drain_node(drain("nodes/n2")).await.unwrap();
        let end =
            await_title(bed, "NODE_DRAINING", "n2 is drained, and its machine may stop").await;
        assert!(end.action.ends_with("`fleet-cluster node uncordon n2`"), "{end:?}");
        let request = v1::ListEventsRequest { node: "nodes/n2".into(), ..Default::default() };
        let events = EventServiceClient::new(admin.clone()).list_events(request).await.unwrap();
        assert!(events.get_ref().events.iter().all(|it| !it.message.contains("is drained")));

        bed.node(3).fall_silent();
        let lost: Problem = await_title(bed, "NODE_FENCED", "n3 is lost").await;
        assert!(lost.action.ends_with("`fleet-cluster node uncordon n2`"), "{lost:?}");
        bed.node(3).come_back();
        within(30, "n3", async || bed.problem("NODE_FENCED").await.is_none().then_some(())).await;
        bed.node(2).fall_silent();
        await_title(bed, "NODE_FENCED", "n2 is down, and still drained").await;
        bed.node(2).come_back();
        await_title(bed, "NODE_DRAINING", "n2 is drained, and its machine may stop").await;
        set_open(&admin, "n2", true).await;
        assert_eq!(bed.problem("NODE_DRAINING").await, None);

        nodes.drain_node(drain("nodes/n1")).await.unwrap();
        within(60, "the only vote", async || {
            let found: Problem = bed.problem("NODE_DRAINING").await?;
            assert!(!found.title.contains("may stop"), "{found:?}");
            found.message.contains("must stay on; only 0 of 1 voters").then_some(())
        })
        .await;
    });
}

#[test]
fn the_history_of_an_agent_has_the_orders_of_callers() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        for _ in 0..2 {
            bed.stop_agent("f/a").await;
        }
        bed.start_agent("f/a").await;
        let restart = v1::RestartAgentRequest { name: agent_name("f/a"), ..Default::default() };
        bed.agents().restart_agent(restart).await.unwrap();
        let request = v1::ListEventsRequest { agent: agent_name("f/a"), ..Default::default() };
        let events = EventServiceClient::new(bed.admin()).list_events(request).await.unwrap();
        let orders =
            events.into_inner().events.into_iter().filter(|it| it.reason == "AGENT_ORDERED");
        let orders: Vec<String> = orders.map(|it| it.message).collect();
        assert_eq!(orders, ["was told to restart", "was told to start", "was told to stop"]);
    });
}
