//! Agents and copies spread by themselves, and disturb nobody on the way.

use std::time::Duration;

use fleet_proto::v1::{
    Agent, AgentLoss, DrainNodeRequest, ListAgentsRequest, MoveAgentRequest, PlanNodeLossRequest,
    Role, node_service_client::NodeServiceClient,
};
use fleet_testbed::{Sickness, Testbed, agent_name, agent_request, run, run_with};
use tokio::time::sleep;

async fn pass(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

async fn agents(bed: &Testbed) -> Vec<Agent> {
    let request =
        ListAgentsRequest { parent: "fleets/f".into(), page_size: 1_000, ..Default::default() };
    bed.agents().list_agents(request).await.unwrap().into_inner().agents
}

fn node(agent: &Agent) -> &str {
    &agent.placement.as_ref().unwrap().node_display_name
}

/// Returns the node with the newest copy, which must be current.
fn keeper(agent: &Agent) -> &str {
    assert!(agent.home_copies[0].age_ms <= 6_000, "{agent:?}");
    &agent.home_copies[0].node_display_name
}

fn count(agents: &[Agent], place: fn(&Agent) -> &str) -> [usize; 3] {
    ["n1", "n2", "n3"].map(|name| agents.iter().filter(|agent| place(agent) == name).count())
}

async fn plan_loss(bed: &Testbed, number: usize) -> Vec<AgentLoss> {
    let request = PlanNodeLossRequest { name: bed.node(number).name() };
    NodeServiceClient::new(bed.admin()).plan_node_loss(request).await.unwrap().into_inner().losses
}

/// Loses a node, compares the failover with its prediction, and brings the node back.
async fn fail_and_return(bed: &Testbed, number: usize) {
    let losses = plan_loss(bed, number).await;
    bed.node(number).fall_silent();
    pass(12).await;
    let agents = agents(bed).await;
    for loss in losses {
        let agent = agents.iter().find(|agent| agent.name == loss.agent).unwrap();
        assert_eq!(node(agent), loss.node_display_name, "{loss:?}");
    }
    bed.node(number).come_back();
    pass(3).await;
}

/// Checks that groups of three are spread, and stay, `seconds` after two failures.
fn spread_after_two_failures(groups: usize, seconds: u64) {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        for number in 0..3 * groups {
            let request = agent_request(&format!("f/g{}-{}", number / 3, number % 3), |_| {});
            bed.agents().create_agent(request).await.unwrap();
        }
        pass(3).await;
        fail_and_return(bed, 3).await;
        fail_and_return(bed, 2).await;
        assert_eq!(count(&agents(bed).await, node), [3 * groups, 0, 0]);

        pass(seconds).await;
        let spread = agents(bed).await;
        assert!(
            spread.chunks(3).all(|group| count(group, node) == [1; 3]),
            "{:?}",
            count(&spread, node)
        );
        let copies = count(&spread, keeper);
        assert!(copies.iter().all(|count| count.abs_diff(groups) <= groups / 5), "{copies:?}");
        pass(40).await;
        for (before, after) in spread.iter().zip(&agents(bed).await) {
            assert_eq!((before.generation, keeper(before)), (after.generation, keeper(after)));
        }
    });
}

#[test]
fn thirty_agents_and_their_copies_spread_after_two_failures() {
    spread_after_two_failures(10, 120);
}

#[test]
fn slow_300_agents_and_their_copies_spread_after_two_failures() {
    spread_after_two_failures(100, 300);
}

const FOUR: [&str; 4] = ["f/a", "f/b", "f/c", "f/d"];

/// Runs a test on two nodes, with four agents on the first. Balance begins after 6 s.
fn with_four_agents(test: impl AsyncFnOnce(&mut Testbed)) {
    let configure = |config: &mut fleet_runtime::Config| {
        config.timers.balance_calm_leases = 1;
        config.timers.interrupt_wait_ms = 2_000;
    };
    run_with(configure, async |bed| {
        bed.create_fleet("f").await;
        for agent in FOUR {
            bed.create_agent(agent).await;
        }
        bed.join(Role::Worker).await;
        test(bed).await;
    });
}

async fn keep_on_first_node(bed: &Testbed, agent: &str) {
    let request = MoveAgentRequest {
        name: agent_name(agent),
        node: bed.node(1).name(),
        ..Default::default()
    };
    bed.agents().move_agent(request).await.unwrap();
}

#[test]
fn an_idle_agent_moves_in_place_of_working_and_chosen_ones() {
    with_four_agents(async |bed| {
        keep_on_first_node(bed, "f/b").await;
        bed.set_work("f/c", "1 turn");
        bed.set_work("f/d", "1 turn");
        pass(15).await;
        assert_eq!(
            agents(bed).await.iter().map(node).collect::<Vec<_>>(),
            ["n2", "n1", "n1", "n1"]
        );
    });
}

#[test]
fn an_agent_that_begins_to_work_during_its_copy_stays_until_it_is_idle() {
    with_four_agents(async |bed| {
        FOUR.iter().for_each(|agent| bed.stall_copies(agent, Some(2)));
        pass(12).await;
        FOUR.iter().for_each(|agent| bed.set_work(agent, "1 turn"));
        FOUR.iter().for_each(|agent| bed.stall_copies(agent, None));
        pass(10).await;
        assert_eq!(count(&agents(bed).await, node), [4, 0, 0]);
        FOUR.iter().for_each(|agent| bed.set_work(agent, ""));
        pass(30).await;
        assert_eq!(count(&agents(bed).await, node), [2, 2, 0]);
    });
}

#[test]
fn a_keeper_serves_until_its_successor_has_a_current_copy() {
    for (is_drained, expected) in [(false, [0, 2, 2]), (true, [0, 0, 4])] {
        with_four_agents(async |bed| {
            for agent in FOUR {
                keep_on_first_node(bed, agent).await;
            }
            pass(2).await;
            bed.join(Role::Worker).await;
            FOUR.iter().for_each(|agent| bed.stall_copies(agent, Some(3)));
            if is_drained {
                let request = DrainNodeRequest { name: bed.node(2).name(), ..Default::default() };
                NodeServiceClient::new(bed.admin()).drain_node(request).await.unwrap();
            }
            pass(20).await;
            assert_eq!(count(&agents(bed).await, keeper), [0, 4, 0]);
            FOUR.iter().for_each(|agent| bed.stall_copies(agent, None));
            pass(10).await;
            assert_eq!(count(&agents(bed).await, keeper), expected);
        });
    }
}

#[test]
fn a_sick_node_gets_neither_agents_nor_copies() {
    with_four_agents(async |bed| {
        FOUR.iter().for_each(|agent| bed.set_work(agent, "1 turn"));
        bed.join(Role::Worker).await;
        bed.node(2).set_sickness(Sickness { is_disk_full: true, ..Sickness::default() });
        pass(35).await;
        assert_eq!(count(&agents(bed).await, keeper), [0, 0, 4]);
        FOUR.iter().for_each(|agent| bed.set_work(agent, ""));
        pass(45).await;
        let agents = agents(bed).await;
        assert_eq!([count(&agents, node), count(&agents, keeper)], [[2, 0, 2]; 2]);
    });
}

#[test]
fn the_plan_of_a_loss_names_an_agent_whose_copy_is_too_old() {
    with_four_agents(async |bed| {
        keep_on_first_node(bed, "f/a").await;
        pass(2).await;
        bed.stall_copies("f/a", Some(2));
        pass(58).await;
        let loss = plan_loss(bed, 1).await.remove(0);
        assert!(loss.node.is_empty() && loss.message.contains("--home-copy-age"), "{loss:?}");
    });
}
