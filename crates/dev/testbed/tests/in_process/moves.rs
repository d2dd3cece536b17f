//! The cluster interrupts no agent without need.

use std::time::Duration;

use fleet_proto::{
    error::reason,
    v1::{
        DrainNodeRequest, MoveAgentRequest, PlanRebalanceRequest, RestartAgentRequest,
        RestartFleetRequest, ResumeChangeRequest, Role, StopChangeRequest, UncordonNodeRequest,
        agent::State, change_service_client::ChangeServiceClient,
        cluster_service_client::ClusterServiceClient, node_service_client::NodeServiceClient,
    },
};
use fleet_testbed::{Testbed, agent_name, run, within};
use tokio::time::{Instant, sleep};

/// Runs a test on two nodes, with the working agent `f/a` on the first.
fn with_busy_agent(test: impl AsyncFnOnce(&mut Testbed)) {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.join(Role::Worker).await;
        bed.set_work("f/a", "1 turn");
        test(bed).await;
    });
}

async fn drain(bed: &Testbed, interrupt_now: bool) {
    let request =
        DrainNodeRequest { name: bed.node(1).name(), interrupt_now, ..Default::default() };
    NodeServiceClient::new(bed.admin()).drain_node(request).await.unwrap();
}

async fn assert_still_serves(bed: &Testbed, seconds: u64) {
    let before = bed.get_agent("f/a").await.pid;
    sleep(Duration::from_secs(seconds)).await;
    let agent = bed.get_agent("f/a").await;
    assert_eq!((agent.state(), agent.pid), (State::Ready, before));
    assert!(agent.state_message.contains("first finishes its work (1 turn)"), "{agent:?}");
}

async fn await_move(bed: &Testbed, seconds: u64) {
    within(seconds, "the move", async || (bed.wait_ready("f/a").await == 2).then_some(())).await;
}

#[test]
fn a_drain_waits_until_the_agent_is_idle_or_the_operator_skips_the_wait() {
    for is_skipped in [false, true] {
        with_busy_agent(async |bed| {
            drain(bed, false).await;
            assert_still_serves(bed, 8).await;
            assert!(bed.get_node(1).await.drain.unwrap().waits_for[0].contains("1 turn"));
            if is_skipped {
                drain(bed, true).await
            } else {
                bed.set_work("f/a", "")
            }
            await_move(bed, 4).await;
        });
    }
}

#[test]
fn the_agents_of_a_drain_share_one_wait_that_ends_halfway_to_the_deadline() {
    with_busy_agent(async |bed| {
        bed.create_agent("f/b").await;
        let node = bed.node(1).name();
        let request = MoveAgentRequest { name: agent_name("f/b"), node, ..Default::default() };
        bed.agents().move_agent(request).await.unwrap();
        within(3, "the move", async || (bed.wait_ready("f/b").await == 1).then_some(())).await;
        bed.set_work("f/b", "1 turn");
        let request = DrainNodeRequest {
            name: bed.node(1).name(),
            moves_at_once: 1,
            deadline: Duration::from_secs(30).try_into().ok(),
            ..Default::default()
        };
        NodeServiceClient::new(bed.admin()).drain_node(request).await.unwrap();
        sleep(Duration::from_secs(13)).await;
        assert_eq!(bed.get_node(1).await.agents, 2);
        within(8, "the drain", async || (bed.get_node(1).await.agents == 0).then_some(())).await;
    });
}

#[test]
fn skipping_a_wait_resumes_no_stopped_change() {
    with_busy_agent(async |bed| {
        let mut changes = ChangeServiceClient::new(bed.admin());
        let fleet = || "fleets/f".to_owned();
        let request = RestartFleetRequest { fleet: fleet(), ..Default::default() };
        changes.restart_fleet(request).await.unwrap();
        let request = StopChangeRequest { fleet: fleet(), ..Default::default() };
        let stopped = changes.stop_change(request).await.unwrap().into_inner().change.unwrap();
        for number in [0, stopped.number] {
            let request = ResumeChangeRequest {
                fleet: fleet(),
                number,
                interrupt_now: true,
                ..Default::default()
            };
            let refusal = changes.resume_change(request).await.unwrap_err();
            assert_eq!(reason(&refusal).as_deref(), Some("CHANGE_NOT_RUNNING"));
        }
    });
}

#[test]
fn a_change_waits_for_a_limited_time_and_is_not_stalled() {
    with_busy_agent(async |bed| {
        let changes = || ChangeServiceClient::new(bed.admin());
        for (starts, is_skipped) in [(2, false), (3, true)] {
            let fleet = "fleets/f".to_owned();
            let request = RestartFleetRequest { fleet: fleet.clone(), ..Default::default() };
            changes().restart_fleet(request).await.unwrap();
            assert_still_serves(bed, if is_skipped { 15 } else { 119 }).await;
            assert_eq!(bed.problem("CHANGE_STALLED").await, None);
            if is_skipped {
                let request =
                    ResumeChangeRequest { fleet, interrupt_now: true, ..Default::default() };
                changes().resume_change(request).await.unwrap();
            }
            within(3, "the restart", async || {
                (bed.get_agent("f/a").await.starts == starts).then_some(())
            })
            .await;
            bed.wait_ready("f/a").await;
        }
    });
}

#[test]
fn only_work_delays_a_restart_and_nothing_delays_a_stop() {
    with_busy_agent(async |bed| {
        let request = RestartAgentRequest {
            name: agent_name("f/a"),
            wait_for_idle: true,
            ..Default::default()
        };
        let refusal = bed.agents().restart_agent(request.clone()).await.unwrap_err();
        assert_eq!(reason(&refusal).as_deref(), Some("AGENT_BUSY"));
        let began = Instant::now();
        bed.stop_agent("f/a").await;
        assert!(began.elapsed() < Duration::from_secs(1));

        bed.set_work("f/a", "");
        bed.start_agent("f/a").await;
        sleep(Duration::from_secs(3)).await;
        let began = Instant::now();
        bed.agents().restart_agent(request).await.unwrap();
        assert!(began.elapsed() < Duration::from_millis(50));
    });
}

#[test]
fn a_move_lasts_until_its_release_or_a_drain() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.join(Role::Worker).await;
        let ask = async |agent: &str, node: String, release| {
            let request =
                MoveAgentRequest { name: agent_name(agent), node, release, ..Default::default() };
            bed.agents().move_agent(request).await
        };
        for agent in ["f/a", "f/b", "f/c", "f/d"] {
            bed.create_agent(agent).await;
            ask(agent, bed.node(1).name(), false).await.unwrap();
            within(2, "the move", async || (bed.wait_ready(agent).await == 1).then_some(())).await;
        }
        let planned = async || {
            let mut cluster = ClusterServiceClient::new(bed.admin());
            cluster
                .plan_rebalance(PlanRebalanceRequest::default())
                .await
                .unwrap()
                .into_inner()
                .moves
                .len()
        };
        assert_eq!(planned().await, 0);
        ask("f/b", bed.node(2).name(), true).await.unwrap_err();
        ask("f/b", String::new(), true).await.unwrap();
        assert_eq!(planned().await, 1);

        drain(bed, false).await;
        await_move(bed, 3).await;
        assert!(!bed.get_agent("f/a").await.placement.unwrap().is_chosen);
    });
}

/// Runs a test on two nodes, with the agents `f/a0` and so on on the first.
fn with_agents(count: usize, test: impl AsyncFnOnce(&mut Testbed)) {
    run(async |bed| {
        bed.create_fleet("f").await;
        for number in 0..count {
            bed.create_agent(&format!("f/a{number}")).await;
        }
        bed.join(Role::Worker).await;
        test(bed).await;
    });
}

async fn drain_one_at_a_time(bed: &Testbed, speed_up: bool) {
    let name = bed.node(1).name();
    let request = DrainNodeRequest { name, moves_at_once: 1, speed_up, ..Default::default() };
    NodeServiceClient::new(bed.admin()).drain_node(request).await.unwrap();
}

#[test]
fn a_drain_goes_past_a_busy_agent_and_a_copy_that_hangs() {
    with_agents(3, async |bed| {
        bed.set_work("f/a0", "1 turn");
        bed.stall_copies("f/a1", Some(2));
        drain_one_at_a_time(bed, false).await;
        let await_agents = async |bed: &Testbed, count: u32, seconds: u64| {
            let has_count = async || (bed.get_node(1).await.agents == count).then_some(());
            within(seconds, "the drain", has_count).await;
        };
        await_agents(bed, 2, 60).await;
        assert_eq!(bed.wait_ready("f/a2").await, 2);
        bed.set_work("f/a0", "");
        bed.stall_copies("f/a1", None);
        await_agents(bed, 0, 10).await;
    });
}

#[test]
fn a_drain_exceeds_its_pace_only_if_it_may_speed_up() {
    for speed_up in [false, true] {
        with_agents(8, async |bed| {
            drain_one_at_a_time(bed, speed_up).await;
            let (mut left, mut largest_step): (u32, u32) = (8, 0);
            while left > 0 {
                sleep(Duration::from_millis(50)).await;
                let before: u32 = std::mem::replace(&mut left, bed.get_node(1).await.agents);
                largest_step = largest_step.max(before - left);
            }
            assert_eq!(largest_step > 1, speed_up);
        });
    }
}

/// Runs a test after the deadline of a drain has sent `f/a` to n2, while its HOME cannot leave n1.
fn with_home_left_behind(test: impl AsyncFnOnce(&mut Testbed)) {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.overfill_home("f/a");
        bed.join(Role::Worker).await;
        let request = DrainNodeRequest {
            name: bed.node(1).name(),
            deadline: Duration::from_secs(2).try_into().ok(),
            ..Default::default()
        };
        NodeServiceClient::new(bed.admin()).drain_node(request).await.unwrap();
        within(60, "a failed fetch", async || {
            (bed.get_agent("f/a").await.state() == State::BackingOff).then_some(())
        })
        .await;
        test(bed).await;
    });
}

async fn uncordon(bed: &Testbed) {
    let request = UncordonNodeRequest { name: bed.node(1).name(), ..Default::default() };
    NodeServiceClient::new(bed.admin()).uncordon_node(request).await.unwrap();
}

#[test]
fn a_move_back_to_the_node_with_the_home_waits_for_no_copy() {
    with_home_left_behind(async |bed| {
        // The leader does not move a stopped agent by itself.
        bed.stop_agent("f/a").await;
        sleep(Duration::from_secs(10)).await;
        uncordon(bed).await;
        let node = bed.node(1).name();
        let request = MoveAgentRequest { name: agent_name("f/a"), node, ..Default::default() };
        bed.agents().move_agent(request).await.unwrap();
        within(10, "the move", async || (bed.get_node(1).await.agents == 1).then_some(())).await;
        bed.start_agent("f/a").await;
        assert_eq!(bed.wait_ready("f/a").await, 1);
    });
}

#[test]
fn an_agent_returns_to_its_home_once_that_node_takes_agents_again() {
    with_home_left_behind(async |bed| {
        sleep(Duration::from_secs(30)).await;
        uncordon(bed).await;
        assert_eq!(bed.wait_ready("f/a").await, 1);
    });
}

#[test]
fn an_agent_that_cannot_fetch_its_home_names_the_way_back() {
    with_home_left_behind(async |bed| {
        let way = "`fleet-cluster node uncordon n1`, then `fleet-cluster agent move f/a n1`";
        let message = bed.get_agent("f/a").await.state_message;
        assert!(message.contains(way), "{message}");
        for reason in ["AGENT_UNREADY", "NODE_DRAINING"] {
            let problem = within(120, reason, async || bed.problem(reason).await).await;
            assert!(problem.action.contains(way), "{problem:?}");
        }
    });
}
