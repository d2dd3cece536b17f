//! Failing agents move, but only a few. The random worlds show that they end up serving.

use std::{collections::BTreeSet, time::Duration};

use fleet_proto::v1::{
    DeleteAgentRequest, GetClusterStatusRequest, GrantRole, Role, SubmitTaskRequest,
    UncordonNodeRequest, agent_condition::Reason, cluster_service_client::ClusterServiceClient,
    node_service_client::NodeServiceClient,
};
use fleet_runtime::Config;
use fleet_testbed::{
    Defect, Sickness, Testbed, agent_name, agent_request, http::Client, run, run_with,
    task_request, within,
};
use serde_json::json;
use tokio::time::sleep;

use crate::{
    condition::wait_for,
    http_api::{chat, program},
};

const AGENTS: [&str; 10] = ["f/a", "f/b", "f/c", "f/d", "f/e", "f/f", "f/g", "f/h", "f/i", "f/j"];

fn impatient(config: &mut Config) {
    config.timers.failing_after_ms = 12_000;
    config.timers.balance_calm_leases = 1;
}

async fn count_moved(bed: &Testbed) -> usize {
    let mut moved = 0;
    for agent in AGENTS {
        moved += usize::from(bed.get_agent(agent).await.former_placement.is_some());
    }
    moved
}

#[test]
fn the_balance_takes_a_failed_move_back_and_sends_no_more_of_that_kind() {
    run_with(impatient, async |bed| {
        bed.create_fleet("f").await;
        for agent in AGENTS {
            bed.create_agent(agent).await;
        }
        bed.join(Role::Worker).await;
        for agent in AGENTS {
            bed.set_defect(agent, 2, Defect::Channel);
        }
        sleep(Duration::from_secs(60)).await;
        assert_eq!(bed.get_node(2).await.agents, 0);
        assert!((1..=4).contains(&count_moved(bed).await));
        assert_eq!(bed.problem("NODE_FAILS_AGENTS").await.unwrap().subject, bed.node(2).name());
        assert_eq!(bed.create_agent("f/new").await, 1);
        bed.create_fleet("other").await;
        assert_eq!(bed.create_agent("other/a").await, 2);

        let request = UncordonNodeRequest { name: bed.node(2).name(), ..Default::default() };
        NodeServiceClient::new(bed.admin()).uncordon_node(request).await.unwrap();
        assert_eq!(bed.problem("NODE_FAILS_AGENTS").await, None);
    });
}

#[test]
fn only_a_second_fleet_makes_a_node_the_last_choice_of_all_fleets() {
    run_with(impatient, async |bed| {
        bed.create_fleet("other").await;
        bed.create_agent("other/a").await;
        bed.join(Role::Worker).await;
        for (fleet, kinds) in
            [("f", "(nanobot in fleet f)"), ("g", "(nanobot in fleet f, nanobot)")]
        {
            bed.create_fleet(fleet).await;
            let agent = format!("{fleet}/bot");
            bed.set_defect(&agent, 2, Defect::Channel);
            let request = agent_request(&agent, |spec| {
                spec.runtime = "nanobot".into();
                spec.command.clear();
            });
            bed.agents().create_agent(request).await.unwrap();
            sleep(Duration::from_secs(60)).await;
            let message = bed.problem("NODE_FAILS_AGENTS").await.unwrap().message;
            assert!(message.contains(kinds), "{message}");
        }
    });
}

#[test]
fn an_outage_of_a_service_moves_three_agents_and_blames_no_node() {
    run_with(impatient, async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        for agent in AGENTS {
            (1..=2).for_each(|node| bed.set_defect(agent, node, Defect::Channel));
            bed.create_agent(agent).await;
        }
        sleep(Duration::from_secs(60)).await;
        assert_eq!(count_moved(bed).await, 3);
        assert_eq!(bed.problem("NODE_FAILS_AGENTS").await, None);
    });
}

async fn has_moved(bed: &Testbed, agent: &str) -> Option<()> {
    bed.get_agent(agent).await.former_placement.map(drop)
}

/// Returns the node that `f/a` has left, and the program that has written to it.
async fn fail_messages_until_the_move(bed: &mut Testbed) -> (usize, Client) {
    bed.join(Role::Worker).await;
    bed.create_fleet("f").await;
    let first = bed.create_agent("f/a").await;
    let app = program(bed, "app", GrantRole::Caller, "f").await;
    wait_for(bed, "f/a", Reason::Serving).await;
    for number in 0..3 {
        chat(&app, "f/a", &format!("{number} fail"), json!({})).await.json(502);
    }
    within(20, "the move", async || has_moved(bed, "f/a").await).await;
    (first, app)
}

#[test]
fn an_agent_whose_messages_fail_moves_and_only_its_reply_blames_the_node() {
    run_with(impatient, async |bed| {
        let (first, app) = fail_messages_until_the_move(bed).await;
        sleep(Duration::from_secs(40)).await;
        let problem = bed.problem("AGENT_MESSAGES_FAILING").await.unwrap();
        assert!(problem.message.ends_with("it has not replied since"), "{problem:?}");
        assert_eq!(bed.problem("NODE_FAILS_AGENTS").await, None);

        chat(&app, "f/a", "hello", json!({})).await.json(200);
        let blame = within(10, "the ban", async || bed.problem("NODE_FAILS_AGENTS").await).await;
        assert_eq!(blame.subject, bed.node(first).name());
        assert!(blame.message.starts_with("f/a failed on"), "{blame:?}");
        assert_eq!(bed.problem("AGENT_MESSAGES_FAILING").await, None);

        let delete = DeleteAgentRequest { name: agent_name("f/a"), ..Default::default() };
        bed.agents().delete_agent(delete).await.unwrap();
        let is_over = async || bed.problem("NODE_FAILS_AGENTS").await.is_none().then_some(());
        within(90, "the end of the ban", is_over).await;
    });
}

#[test]
fn a_sickness_explains_the_failures_on_its_node_even_after_the_repair() {
    for stage in ["sick", "on probation", "sound"] {
        run_with(impatient, async |bed| {
            let (first, app) = fail_messages_until_the_move(bed).await;
            bed.node(first).set_sickness(Sickness { is_disk_full: true, ..Sickness::default() });
            within(60, "the sickness", async || bed.problem("NODE_SICK").await).await;
            if stage != "sick" {
                bed.node(first).set_sickness(Sickness::default());
                within(60, "the probation", async || bed.get_node(first).await.probation_end_time)
                    .await;
            }
            if stage == "sound" {
                sleep(Duration::from_secs(65)).await;
                assert_eq!(bed.get_node(first).await.probation_end_time, None);
            }
            chat(&app, "f/a", "hello", json!({})).await.json(200);
            sleep(Duration::from_secs(10)).await;
            assert_eq!(bed.problem("AGENT_MESSAGES_FAILING").await, None);
            assert_eq!(bed.problem("NODE_FAILS_AGENTS").await, None, "the node is {stage}");
        });
    }
}

#[test]
fn the_first_agent_to_recover_from_an_outage_blames_no_node() {
    run_with(impatient, async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        let first = bed.create_agent("f/a").await;
        let other = 3 - first;
        bed.create_agent("f/b").await;
        // An agent stays on a node that the operator has chosen.
        bed.bring("f/b", first).await;
        bed.bring("f/b", other).await;
        let app = program(bed, "app", GrantRole::Caller, "f").await;
        wait_for(bed, "f/a", Reason::Serving).await;
        for number in 0..3 {
            for agent in ["f/a", "f/b"] {
                chat(&app, agent, &format!("{number} fail"), json!({})).await.json(502);
            }
        }
        within(20, "the move", async || has_moved(bed, "f/a").await).await;
        assert_eq!(bed.wait_ready("f/a").await, other);
        chat(&app, "f/a", "hello", json!({})).await.json(200);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(bed.problem("NODE_FAILS_AGENTS").await, None);
    });
}

#[test]
fn a_failing_agent_moves_although_no_leader_lasts_as_long_as_its_wait() {
    run_with(impatient, async |bed| {
        bed.join_with(Role::Voter, impatient).await;
        bed.join_with(Role::Voter, impatient).await;
        bed.create_fleet("f").await;
        (1..=3).for_each(|node| bed.set_defect("f/a", node, Defect::Channel));
        bed.create_agent("f/a").await;
        let rafts = [1, 2, 3].map(|number| bed.node(number).key_replacement().raft.clone());
        for _ in 0..3 {
            sleep(Duration::from_secs(7)).await;
            let leader = rafts.iter().find(|it| it.status().is_leader).unwrap();
            leader.transfer_leadership_avoiding(&BTreeSet::new(), Duration::from_secs(2)).await;
        }
        assert!(rafts[0].status().term >= 3);
        assert_eq!(has_moved(bed, "f/a").await, Some(()));
    });
}

#[test]
fn programs_that_fail_everywhere_hold_up_no_program_of_another_fleet() {
    run_with(impatient, async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        bed.create_fleet("other").await;
        for agent in AGENTS[..4].iter().chain(&["other/a"]) {
            (1..=2).for_each(|node| bed.set_defect(agent, node, Defect::Channel));
            bed.create_agent(agent).await;
        }
        within(20, "the move", async || has_moved(bed, "other/a").await).await;
        let mut cluster = ClusterServiceClient::new(bed.admin());
        let answer = cluster.get_cluster_status(GetClusterStatusRequest::default()).await;
        let waiting = answer.unwrap().into_inner().status.unwrap().waiting_moves;
        let outage = waiting.iter().filter(|it| it.message.contains("outage"));
        assert_eq!(Vec::from_iter(outage.map(|it| it.agent.as_str())), ["fleets/f/agents/d"]);
    });
}

#[test]
fn an_agent_that_keeps_crashing_is_one_lasting_problem_at_any_rhythm() {
    for rhythm_s in [20, 70, 400] {
        run(async |bed| {
            bed.create_fleet("f").await;
            bed.create_agent("f/a").await;
            // The leader counts no crash from before its first look at the agent.
            sleep(Duration::from_secs(rhythm_s)).await;
            for crashes in 1..=3 {
                wait_for(bed, "f/a", Reason::Serving).await;
                let once = SubmitTaskRequest { attempts_max: 1, ..task_request("f/a", "crash") };
                bed.wait_ended(&bed.submit(once).await).await;
                for _ in 0..4 {
                    sleep(Duration::from_secs(rhythm_s / 4)).await;
                    let problem = bed.problem("AGENT_CRASHING").await;
                    assert_eq!(problem.is_some(), crashes == 3, "{crashes}: {problem:?}");
                }
            }
            let problem = bed.problem("AGENT_CRASHING").await.unwrap();
            assert_eq!(problem.title, "f/a keeps crashing");
            assert!(problem.message.contains("3 times") && problem.message.contains("exit code 1"));
            sleep(Duration::from_secs(600)).await;
            assert_eq!(bed.problem("AGENT_CRASHING").await, None);
        });
    }
}
