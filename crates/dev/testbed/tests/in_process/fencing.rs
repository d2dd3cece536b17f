//! The leader fences a silent node on time, and the node's work moves on.

use std::time::Duration;

use fleet_proto::v1::{Role, node::State, task};
use fleet_testbed::{Outcome, run, task_request, within};
use tokio::time::sleep;

use crate::tasks::assert_end;

/// W of the default profile: the lease of 6 s, 5 % more, and 400 ms to kill the agents.
const FENCE_AFTER: Duration = Duration::from_millis(6_700);
const MOMENT: Duration = Duration::from_millis(2);

#[test]
fn a_silent_node_is_fenced_on_time_and_its_task_moves_on() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.bring("f/a", 2).await;
        assert!(bed.wait_ended(&bed.submit(task_request("f/a", "hi")).await).await.copied);
        let running = bed.submit(task_request("f/a", "hang")).await;
        bed.wait_received("f/a", 2).await;
        bed.script("f/a", async |_| Outcome::Reply("done".into()));
        let generation = bed.get_agent("f/a").await.generation;

        bed.node(2).fall_silent();
        // A renewal may be on its way.
        sleep(MOMENT).await;
        let before = bed.get_node(2).await;
        let lease_age = Duration::try_from(before.lease_age.unwrap()).unwrap();
        sleep(FENCE_AFTER - lease_age - MOMENT).await;
        assert_eq!(bed.get_node(2).await.state(), State::Active);
        sleep(2 * MOMENT).await;
        assert_eq!(bed.get_node(2).await.state(), State::Fenced);

        assert_ne!(bed.wait_ready("f/a").await, 2);
        assert_eq!(bed.get_agent("f/a").await.generation, generation + 1);
        assert_end(
            &bed.wait_ended(&running).await,
            task::State::Succeeded,
            task::Reason::Unspecified,
            2,
        );

        bed.node(2).come_back();
        let back = async || Some(bed.get_node(2).await).filter(|it| it.state() == State::Active);
        let after = within(1, "the return", back).await;
        assert!(after.epoch > before.epoch && after.agents == 0, "{after:?}");
    });
}

#[test]
fn a_silence_within_the_lease_costs_nothing() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let epoch = bed.get_node(1).await.epoch;
        bed.node(1).fall_silent();
        sleep(Duration::from_secs(4)).await;
        bed.node(1).come_back();
        sleep(2 * FENCE_AFTER).await;
        let node = bed.get_node(1).await;
        assert_eq!((node.state(), node.epoch), (State::Active, epoch));
        assert_eq!(bed.get_agent("f/a").await.generation, 1);
    });
}
