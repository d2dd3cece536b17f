//! Agents leave a sick node within a minute, unless the move would cost a message.

use std::time::Duration;

use fleet_proto::v1::{
    CordonNodeRequest, DrainNodeRequest, ExplainAgentRequest, Fleet, ModelRoute, MovePolicy, Role,
    SetMovePolicyRequest, agent_service_client::AgentServiceClient,
    cluster_service_client::ClusterServiceClient, model_route::Api, move_policy::Rule, node::State,
    node_condition::Kind, node_service_client::NodeServiceClient,
};
use fleet_testbed::{Sickness, Testbed, run};
use tokio::time::{sleep, timeout};

/// Runs a test on three nodes, with the agent `f/a` on `n2`.
fn with_agent(test: impl AsyncFnOnce(&mut Testbed)) {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.join(Role::Worker).await;
        let url = "https://provider.invalid".into();
        let route = ModelRoute { api: Api::Openai.into(), url, ..Default::default() };
        let models = [("main".into(), route)].into();
        bed.create_fleet_with("f", Fleet { models, ..Fleet::default() }).await;
        bed.create_agent("f/a").await;
        bed.bring("f/a", 2).await;
        test(bed).await;
    });
}

/// Polls only once a second, because the waits are long.
async fn within_a_minute(what: &str, is_reached: impl AsyncFn() -> bool) {
    let polling = async {
        while !is_reached().await {
            sleep(Duration::from_secs(1)).await;
        }
    };
    timeout(Duration::from_secs(60), polling).await.expect(what);
}

async fn await_words(bed: &Testbed, words: &str) {
    within_a_minute(words, async || {
        bed.problem("NODE_SICK").await.is_some_and(|it| it.message.contains(words))
    })
    .await;
}

async fn await_healing(bed: &Testbed, kind: Kind) {
    within_a_minute("the move", async || bed.get_node(2).await.agents == 0).await;
    assert_ne!(bed.wait_ready("f/a").await, 2);
    await_words(bed, "(n2)").await;
    let kinds: Vec<_> = bed.get_node(2).await.conditions.iter().map(|it| it.kind()).collect();
    assert_eq!(kinds, [kind]);
}

async fn set_healing(bed: &Testbed, heal: Option<bool>) -> Option<bool> {
    let policy = MovePolicy { rule: Rule::Automatic.into(), heal, ..Default::default() };
    let request = SetMovePolicyRequest { move_policy: Some(policy), ..Default::default() };
    let answer = ClusterServiceClient::new(bed.admin()).set_move_policy(request).await;
    answer.unwrap().into_inner().move_policy?.heal
}

#[test]
fn a_node_without_uplink_loses_its_agent_and_recovers_without_one() {
    with_agent(async |bed| {
        let epoch = bed.get_node(2).await.epoch;
        bed.node(2).set_sickness(Sickness { lacks_uplink: true, ..Sickness::default() });
        await_healing(bed, Kind::ProviderUnreachable).await;
        let request = ExplainAgentRequest { name: "fleets/f/agents/a".into() };
        let explained = AgentServiceClient::new(bed.admin()).explain_agent(request).await.unwrap();
        let sick = explained.get_ref().verdicts.iter().find(|it| it.node_display_name == "n2");
        assert!(sick.unwrap().message.contains("the node is sick"), "{sick:?}");
        bed.node(2).set_sickness(Sickness::default());
        within_a_minute("the probation", async || {
            bed.get_node(2).await.probation_end_time.is_some()
        })
        .await;
        assert_eq!(bed.problem("NODE_SICK").await, None);
        assert_eq!(bed.get_node(2).await.epoch, epoch, "the node was fenced without need");
    });
}

#[test]
fn a_node_without_the_runtime_loses_its_agent_and_a_slow_disk_is_named() {
    with_agent(async |bed| {
        bed.node(3).set_sickness(Sickness { sync_ms: 250, ..Sickness::default() });
        bed.node(2)
            .set_sickness(Sickness { lacks_runtime: Some("command"), ..Sickness::default() });
        await_healing(bed, Kind::RuntimeMissing).await;
        within_a_minute("the slow disk", async || {
            bed.problem("NODE_DISK_SLOW").await.is_some_and(|it| it.subject == bed.node(3).name())
        })
        .await;
    });
}

#[test]
fn a_full_disk_moves_agents_only_while_healing_is_on() {
    with_agent(async |bed| {
        set_healing(bed, Some(false)).await;
        assert_eq!(set_healing(bed, None).await, Some(false), "an older client changes nothing");
        bed.node(2).set_sickness(Sickness { is_disk_full: true, ..Sickness::default() });
        await_words(bed, "healing is off").await;
        assert_eq!(bed.wait_ready("f/a").await, 2);
        set_healing(bed, Some(true)).await;
        await_healing(bed, Kind::DiskFull).await;
    });
}

#[test]
fn an_agent_that_is_slow_to_stop_counts_as_leaving() {
    with_agent(async |bed| {
        bed.amend_reports("f/a", |report| report.gone = false);
        bed.node(2).set_sickness(Sickness { is_disk_full: true, ..Sickness::default() });
        await_words(bed, "stopping there in order to move (1)").await;
    });
}

#[test]
fn a_node_that_loses_large_packets_is_fenced_although_it_could_register_again() {
    with_agent(async |bed| {
        bed.node(2).set_sickness(Sickness { loses_large_frames: true, ..Sickness::default() });
        await_healing(bed, Kind::PacketsLost).await;
    });
}

#[test]
fn a_node_that_nobody_can_call_holds_its_answer_until_the_agent_has_left() {
    with_agent(async |bed| {
        assert_eq!(bed.node(2).acknowledge("f/a").await, Some(true));
        bed.node(2).set_sickness(Sickness { is_blocked: true, ..Sickness::default() });
        assert_eq!(bed.node(2).acknowledge("f/a").await, None);
        await_healing(bed, Kind::Unreachable).await;
        assert_eq!(bed.problem("ANSWERS_UNCOPIED").await, None);
    });
}

async fn block_without_room(bed: &Testbed) {
    assert_eq!(bed.node(2).acknowledge("f/a").await, Some(true));
    for number in [1, 3] {
        let request = CordonNodeRequest { name: bed.node(number).name(), ..Default::default() };
        NodeServiceClient::new(bed.admin()).cordon_node(request).await.unwrap();
    }
    bed.node(2).set_sickness(Sickness { is_blocked: true, ..Sickness::default() });
}

#[test]
fn a_node_that_cannot_be_fenced_holds_its_answers_until_the_repair() {
    with_agent(async |bed| {
        block_without_room(bed).await;
        let mut answer = Box::pin(bed.node(2).acknowledge("f/a"));
        assert!(timeout(Duration::from_secs(100), &mut answer).await.is_err());
        await_words(bed, "their answers wait for copies").await;
        bed.node(2).set_sickness(Sickness::default());
        assert_eq!(answer.await, Some(true));
    });
}

#[test]
fn a_node_that_cannot_be_fenced_holds_the_answers_of_a_loose_agent_only_once() {
    with_agent(async |bed| {
        bed.loosen("f/a").await;
        block_without_room(bed).await;
        for limit_s in [47, 1] {
            let answer = timeout(Duration::from_secs(limit_s), bed.node(2).acknowledge("f/a"));
            assert_eq!(answer.await, Ok(Some(false)));
        }
        assert!(bed.problem("ANSWERS_UNCOPIED").await.is_some());
    });
}

#[test]
fn an_uncopied_answer_forbids_the_fence_and_a_drain_says_so() {
    with_agent(async |bed| {
        let epoch = bed.get_node(2).await.epoch;
        assert_eq!(bed.node(2).acknowledge("f/a").await, Some(true));
        bed.loosen("f/a").await;
        bed.stall_all_copies("f/a", true);
        assert_eq!(bed.node(2).acknowledge("f/a").await, Some(false));
        bed.node(2).set_sickness(Sickness { is_blocked: true, ..Sickness::default() });
        await_words(bed, "messages that no copy has").await;
        assert!(!bed.problem("ANSWERS_UNCOPIED").await.unwrap().is_loss);
        let request = DrainNodeRequest { name: bed.node(2).name(), ..Default::default() };
        NodeServiceClient::new(bed.admin()).drain_node(request).await.unwrap();
        let obstacle = bed.get_node(2).await.drain.unwrap().obstacle;
        assert!(obstacle.contains("takes no calls"), "{obstacle}");
        assert_eq!(bed.node(2).acknowledge("f/a").await, Some(false));
        let node = bed.get_node(2).await;
        assert_eq!((node.state(), node.epoch, node.agents), (State::Active, epoch, 1));
    });
}

#[test]
fn a_node_with_a_failed_disk_is_not_called_out_of_reach() {
    with_agent(async |bed| {
        bed.node(2).set_sickness(Sickness { is_disk_read_only: true, ..Sickness::default() });
        await_healing(bed, Kind::DiskFailed).await;
        await_words(bed, "Read-only file system").await;
        let fenced = bed.problem("NODE_FENCED").await.unwrap();
        assert!(fenced.message.contains("failed disk") && fenced.action.contains("remount"));
    });
}

#[test]
fn a_sick_leader_hands_over_and_the_next_leader_knows_its_condition() {
    run(async |bed| {
        bed.join(Role::Voter).await;
        bed.join(Role::Voter).await;
        bed.node(1).set_sickness(Sickness { is_disk_full: true, ..Sickness::default() });
        within_a_minute("another leader", async || {
            let request = fleet_proto::v1::GetClusterStatusRequest { all_hints: true };
            let answer = ClusterServiceClient::new(bed.admin()).get_cluster_status(request).await;
            let status = answer.ok().and_then(|it| it.into_inner().status);
            status.is_some_and(|it| it.leader != bed.node(1).name())
        })
        .await;
        assert_eq!(bed.problem("NODE_SICK").await.unwrap().subject, bed.node(1).name());
    });
}
