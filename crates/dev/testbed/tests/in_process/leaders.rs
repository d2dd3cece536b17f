//! A leader checks its own position and its clock, and counts only the voters that take entries.

use std::{path::Path, process::Command, time::Duration};

use fleet_proto::v1::{
    self, ClusterStatus, cluster_service_client::ClusterServiceClient,
    event_service_client::EventServiceClient, fleet_service_client::FleetServiceClient,
    node_service_client::NodeServiceClient,
};
use fleet_testbed::worlds::Scene;
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const TWO_DAYS: Duration = Duration::from_secs(2 * 24 * 3_600);

async fn status(scene: &Scene, number: usize) -> ClusterStatus {
    let mut cluster = ClusterServiceClient::new(scene.admin(number));
    let answer = cluster.get_cluster_status(v1::GetClusterStatusRequest::default()).await;
    answer.unwrap().into_inner().status.unwrap()
}

async fn has_problem(scene: &Scene, number: usize, reason: &str) -> bool {
    status(scene, number).await.problems.iter().any(|it| it.reason == reason)
}

/// Creates a fleet through a node, and returns the calendar time of that entry, in seconds.
async fn create_fleet(scene: &Scene, number: usize, name: &str) -> Option<i64> {
    let fleet = Some(v1::Fleet::default());
    let request = v1::CreateFleetRequest { fleet_id: name.into(), fleet, ..Default::default() };
    let mut fleets = FleetServiceClient::new(scene.admin(number));
    let answer = timeout(SECOND * 10, fleets.create_fleet(request)).await.ok()?.ok()?;
    Some(answer.into_inner().fleet?.create_time?.seconds)
}

/// Returns the leader and the two followers of three voters that have settled.
async fn roles(scene: &Scene) -> [usize; 3] {
    scene.leader(1).await;
    sleep(SECOND * 10).await;
    let leader = scene.leader(1).await;
    [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
}

fn copy(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

#[test]
fn a_leader_that_not_even_its_own_node_can_call_gives_up_and_stays_back() {
    Scene::play(3, 0, |scene| async move {
        let [shut, sound, other] = roles(&scene).await;
        let before = status(&scene, sound).await.nodes;
        scene.close_ports(shut);
        sleep(SECOND * 15).await;
        let leader = scene.leader(sound).await;
        assert_ne!(leader, shut);
        let after = status(&scene, leader).await.nodes;
        for number in [sound, other] {
            assert_eq!(
                after[number - 1].epoch,
                before[number - 1].epoch,
                "n{number} lost its lease"
            );
        }
    });
}

#[test]
fn a_voter_whose_log_went_back_is_filled_again() {
    Scene::play(3, 0, |scene| async move {
        let [leader, old, other] = roles(&scene).await;
        scene.restart_with(old, |data| copy(data, &data.with_extension("image"))).await;
        for name in ["one", "two", "three"] {
            create_fleet(&scene, leader, name).await.unwrap();
        }
        sleep(SECOND * 5).await;
        scene.restart_with(old, |data| copy(&data.with_extension("image"), data)).await;
        sleep(SECOND * 5).await;
        scene.cut_off(&[other]);
        assert!(create_fleet(&scene, leader, "four").await.is_some(), "nothing commits");
    });
}

#[test]
fn a_voter_that_takes_no_entries_is_no_spare() {
    Scene::play(3, 0, |scene| async move {
        let [leader, stalled, other] = roles(&scene).await;
        let name = status(&scene, leader).await.nodes[other - 1].name.clone();
        let needs_other = async || {
            let request = v1::PlanNodeLossRequest { name: name.clone() };
            let plan = NodeServiceClient::new(scene.admin(leader)).plan_node_loss(request).await;
            plan.unwrap().into_inner().majority_lost
        };
        assert!(!needs_other().await && !has_problem(&scene, leader, "NO_SPARE_VOTER").await);
        scene.stall_log(stalled);
        sleep(SECOND * 14).await;
        assert!(has_problem(&scene, leader, "NO_SPARE_VOTER").await);
        assert!(needs_other().await);
    });
}

#[test]
fn a_leader_whose_clock_jumps_dates_by_the_others_and_hands_over() {
    Scene::play(3, 0, |scene| async move {
        let [wrong, sound, _] = roles(&scene).await;
        let before = create_fleet(&scene, sound, "before").await.unwrap();
        scene.set_calendar_ahead(wrong, TWO_DAYS * 15);
        let during = create_fleet(&scene, wrong, "during").await.unwrap();
        assert!(during < before + 60, "{during} after {before}");
        assert!(!has_problem(&scene, wrong, "BACKUP_OLD").await);
        sleep(SECOND * 70).await;
        assert_ne!(scene.leader(sound).await, wrong);
        assert!(create_fleet(&scene, sound, "after").await.unwrap() < before + 120);
    });
}

#[test]
fn the_only_voter_that_reaches_all_keeps_the_lead_despite_its_clock() {
    Scene::play(3, 0, |scene| async move {
        let [first, wrong, other] = roles(&scene).await;
        let before = create_fleet(&scene, first, "before").await.unwrap();
        let term = status(&scene, first).await.term;
        scene.set_calendar_ahead(wrong, TWO_DAYS);
        scene.cut_link(first, other);
        sleep(SECOND * 200).await;
        assert_eq!(scene.leader(wrong).await, wrong);
        assert_eq!(status(&scene, wrong).await.term, term + 1);
        let during = create_fleet(&scene, wrong, "during").await.unwrap();
        assert!((200..210).contains(&(during - before)), "{during} after {before}");
        let mut events = EventServiceClient::new(scene.admin(wrong));
        let listed = events.list_events(v1::ListEventsRequest::default()).await.unwrap();
        for event in listed.into_inner().events {
            assert!(event.event_time.unwrap().seconds <= during, "{event:?}");
        }
    });
}

#[test]
fn the_time_runs_on_while_the_two_remaining_voters_disagree() {
    Scene::play(3, 0, |scene| async move {
        let [lost, one, other] = roles(&scene).await;
        let before = create_fleet(&scene, lost, "before").await.unwrap();
        scene.cut_off(&[lost]);
        // Both are wrong, so that it does not matter which of them leads.
        scene.set_calendar_ahead(one, TWO_DAYS);
        scene.set_calendar_ahead(other, TWO_DAYS * 2);
        sleep(SECOND * 60).await;
        let during = create_fleet(&scene, one, "during").await.unwrap();
        assert!((60..70).contains(&(during - before)), "{during} after {before}");
    });
}

#[test]
fn a_voter_that_boots_with_a_wrong_clock_gets_the_time_from_its_follower() {
    Scene::play(3, 0, |scene| async move {
        let [wrong, sound, lost] = roles(&scene).await;
        let before = create_fleet(&scene, wrong, "before").await.unwrap();
        // Only the voter that boots has the last entry, so it must lead afterwards.
        scene.cut_link(wrong, sound);
        create_fleet(&scene, wrong, "last").await.unwrap();
        scene.cut_off(&[lost]);
        scene.set_calendar_ahead(wrong, TWO_DAYS);
        scene.restart(wrong).await;
        scene.mend_link(wrong, sound);
        sleep(SECOND * 20).await;
        assert_eq!(scene.leader(sound).await, wrong);
        let during = create_fleet(&scene, wrong, "during").await.unwrap();
        assert!(during < before + 120, "{during} after {before}");
    });
}

#[test]
fn a_leader_stays_if_all_clocks_jump_together() {
    Scene::play(3, 0, |scene| async move {
        let [leader, ..] = roles(&scene).await;
        let term = status(&scene, leader).await.term;
        let before = create_fleet(&scene, leader, "before").await.unwrap();
        (1..=3).for_each(|number| scene.set_calendar_ahead(number, TWO_DAYS));
        sleep(SECOND * 3).await;
        let later = create_fleet(&scene, leader, "later").await.unwrap();
        assert!(later - before > TWO_DAYS.as_secs().cast_signed(), "{later} after {before}");
        sleep(SECOND * 70).await;
        assert_eq!(status(&scene, leader).await.term, term);
    });
}
