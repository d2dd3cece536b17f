//! The voters compare their records once an hour, and `status` names the one that differs.

use std::{path::Path, time::Duration};

use fleet_proto::v1::{
    self, cluster_service_client::ClusterServiceClient, fleet_service_client::FleetServiceClient,
};
use fleet_testbed::worlds::Scene;
use rocksdb::{DB, IteratorMode, Options};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const LABEL: &str = "a-sound-label";

async fn create_fleet(scene: &Scene, name: &str) {
    let labels = [("mark".into(), LABEL.into())].into();
    let fleet = Some(v1::Fleet { labels, ..Default::default() });
    let request = v1::CreateFleetRequest { fleet_id: name.into(), fleet, ..Default::default() };
    let leader = scene.leader(1).await;
    FleetServiceClient::new(scene.admin(leader)).create_fleet(request).await.unwrap();
    sleep(SECOND).await;
}

async fn pass_hours(scene: &Scene, hours: u32) {
    (1..=3).for_each(|number| scene.set_calendar_ahead(number, SECOND * 3_600 * hours));
    create_fleet(scene, &format!("after-{hours}")).await;
}

/// Asks `n1` for the status, and returns the names of the voters that differ.
async fn differing(scene: &Scene) -> Vec<String> {
    scene.leader(1).await;
    sleep(SECOND).await;
    let mut cluster = ClusterServiceClient::new(scene.admin(1));
    let answer = cluster.get_cluster_status(v1::GetClusterStatusRequest::default()).await;
    let status = answer.unwrap().into_inner().status.unwrap();
    let is_named = |node: &&v1::Node| {
        status.problems.iter().any(|it| it.reason == "VOTER_DIFFERS" && it.subject == node.name)
    };
    status.nodes.iter().filter(is_named).map(|node| node.display_name.clone()).collect()
}

/// Changes one letter of each stored label, as a bug would that no checksum of the disk notices.
fn falsify(data: &Path) {
    let families = ["log", "meta", "state"];
    let db = DB::open_cf(&Options::default(), data.join("raft/db"), families).unwrap();
    let state = db.cf_handle("state").unwrap();
    for (key, mut record) in db.iterator_cf(state, IteratorMode::Start).map(Result::unwrap) {
        if let Some(at) = record.windows(LABEL.len()).position(|it| it == LABEL.as_bytes()) {
            record[at] = b'b';
            db.put_cf(state, key, record).unwrap();
        }
    }
}

#[test]
fn a_voter_with_other_records_is_named_although_all_daemons_keep_restarting() {
    Scene::play(3, 0, |scene| async move {
        create_fleet(&scene, "first").await;
        pass_hours(&scene, 1).await;
        assert_eq!(differing(&scene).await, [""; 0]);
        scene.restart_with(2, falsify).await;
        let restart_all = async || {
            for number in 1..=3 {
                scene.restart(number).await;
            }
        };
        restart_all().await;
        pass_hours(&scene, 2).await;
        assert_eq!(differing(&scene).await, ["n2"]);
        restart_all().await;
        assert_eq!(differing(&scene).await, ["n2"]);
    });
}
