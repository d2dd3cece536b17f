//! With the defaults, no timer lets an answer leave without a copy, or gives its write up.

use std::time::Duration;

use fleet_proto::v1::{
    AcceptHomeRequest, DrainNodeRequest, Role, home_service_client::HomeServiceClient,
    node_service_client::NodeServiceClient, task::State,
};
use fleet_testbed::{Testbed, agent_name, run, task_request, within};
use tokio::time::{sleep, timeout};

const REPLACEMENT_MAX: Duration = Duration::from_secs(10);
/// Longer than each timer that an agent with a loose HOME has.
const LONG: Duration = Duration::from_secs(150);

/// Runs a test with `workers` further nodes, and the agent `f/a` on `n2`, which has answered once.
fn with_agent(workers: usize, test: impl AsyncFnOnce(&mut Testbed)) {
    run(async |bed| {
        for _ in 0..workers {
            bed.join(Role::Worker).await;
        }
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.bring("f/a", 2).await;
        // By then, a keeper of the move has been relieved.
        sleep(REPLACEMENT_MAX).await;
        assert_eq!(bed.node(2).acknowledge("f/a").await, Some(true));
        test(bed).await;
    });
}

async fn keeper(bed: &Testbed) -> usize {
    within(30, "a listed copy", async || {
        let listed = bed.get_agent("f/a").await.home_copies.into_iter().find(|it| it.is_listed)?;
        listed.node_display_name[1..].parse().ok()
    })
    .await
}

async fn drain(bed: &Testbed, number: usize) {
    let request = DrainNodeRequest { name: bed.node(number).name(), ..Default::default() };
    NodeServiceClient::new(bed.admin()).drain_node(request).await.unwrap();
}

#[test]
fn a_hanging_keeper_is_replaced_also_by_one_that_has_hung_before() {
    with_agent(2, async |bed| {
        for pause_ms in [0, 1_700, 3_400] {
            sleep(REPLACEMENT_MAX + Duration::from_millis(pause_ms)).await;
            bed.stall_copies("f/a", Some(keeper(bed).await));
            let answer = timeout(REPLACEMENT_MAX, bed.node(2).acknowledge("f/a"));
            assert_eq!(answer.await, Ok(Some(true)), "after {pause_ms} ms");
        }
    });
}

#[test]
fn a_drained_node_keeps_a_copy_only_while_no_other_node_can() {
    with_agent(2, async |bed| {
        let drained = keeper(bed).await;
        drain(bed, drained).await;
        let other = within(30, "another keeper", async || {
            Some(keeper(bed).await).filter(|it| *it != drained)
        })
        .await;
        bed.stall_copies("f/a", Some(other));
        assert_eq!(
            timeout(2 * REPLACEMENT_MAX, bed.node(2).acknowledge("f/a")).await,
            Ok(Some(true))
        );
        for _ in 0..10 {
            sleep(REPLACEMENT_MAX / 3).await;
            let answer = timeout(REPLACEMENT_MAX / 5, bed.node(2).acknowledge("f/a"));
            assert_eq!(answer.await, Ok(Some(true)));
        }
        bed.stall_copies("f/a", None);
        within(30, "the return of the copy", async || (keeper(bed).await == other).then_some(()))
            .await;
    });
}

#[test]
fn the_only_other_node_keeps_the_copy_although_it_is_drained() {
    with_agent(1, async |bed| {
        drain(bed, 1).await;
        sleep(REPLACEMENT_MAX).await;
        assert_eq!(bed.node(2).acknowledge("f/a").await, Some(true));
    });
}

#[test]
fn answers_and_tasks_wait_for_a_copy_until_the_owner_decides_otherwise() {
    with_agent(1, async |bed| {
        bed.stall_all_copies("f/a", true);
        let task = bed.submit(task_request("f/a", "work")).await;
        let mut answer = Box::pin(bed.node(2).acknowledge("f/a"));
        assert!(timeout(LONG, &mut answer).await.is_err());
        assert_eq!(bed.get_task(&task).await.state(), State::Running);
        let held = bed.problem("ANSWERS_HELD").await.unwrap();
        assert!(held.message.contains("the keeper n1 has not confirmed"), "{held:?}");
        assert!(held.action.contains("agent update f/a --home loose"), "{held:?}");
        assert_eq!(bed.problem("ANSWERS_UNCOPIED").await, None);
        // The keeper is the only other node, so waiting for its replacement would be in vain.
        let behind = bed.problem("HOME_BEHIND").await.unwrap();
        assert!(behind.action.ends_with("only if another node can take the copy"), "{behind:?}");

        bed.loosen("f/a").await;
        assert_eq!(timeout(REPLACEMENT_MAX, answer).await, Ok(Some(false)));
        let task = bed.wait_ended(&task).await;
        assert_eq!((task.state(), task.copied), (State::Succeeded, false));
        within(10, "the end of the problem", async || {
            bed.problem("ANSWERS_HELD").await.is_none().then_some(())
        })
        .await;
    });
}

#[test]
fn an_agent_that_has_lost_its_node_and_its_keeper_waits_for_a_person() {
    with_agent(4, async |bed| {
        // The first keeper retains a young copy that is not listed, and the voter must live on.
        loop {
            bed.stall_copies("f/a", Some(keeper(bed).await));
            assert_eq!(bed.node(2).acknowledge("f/a").await, Some(true));
            if keeper(bed).await != 1 {
                break;
            }
        }
        let lost_keeper = keeper(bed).await;
        bed.node(lost_keeper).fall_silent();
        bed.node(2).fall_silent();
        sleep(LONG).await;
        let problem = bed.problem("AGENT_PENDING").await.unwrap();
        let cause = format!("its node n2 is down, and its keeper n{lost_keeper}, which had all");
        assert!(problem.message.contains(&cause), "{problem:?}");
        assert!(problem.action.contains("accept f/a` starts it now with"), "{problem:?}");
        let request = AcceptHomeRequest { name: agent_name("f/a"), ..Default::default() };
        HomeServiceClient::new(bed.admin()).accept_home(request).await.unwrap();
        bed.wait_ready("f/a").await;
        assert!(bed.problem("ANSWERS_UNCOPIED").await.unwrap().is_loss);
    });
}
