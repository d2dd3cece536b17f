//! A voter accepts tokens only while it has recent proof that it knows all revocations.

use std::time::Duration;

use fleet_proto::{
    error::reason,
    v1::{
        CreateGrantRequest, GrantRole, ListVotersRequest, RevokeGrantRequest,
        cluster_service_client::ClusterServiceClient, grant_service_client::GrantServiceClient,
    },
};
use fleet_testbed::worlds::Scene;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Request, Streaming, client::Grpc};
use tonic_prost::ProstCodec;

const SECOND: Duration = Duration::from_secs(1);
/// Time without a leader in which tokens still work: the last proof may be a second older.
const WORKS: Duration = Duration::from_millis(58_600);
/// Time without a leader after which no token works.
const REFUSED: Duration = Duration::from_millis(60_010);

async fn grant(scene: &Scene, leader: usize) -> String {
    let role: i32 = GrantRole::Admin.into();
    let request = CreateGrantRequest { grant_id: "ops".into(), role, ..Default::default() };
    let created = GrantServiceClient::new(scene.admin(leader)).create_grant(request).await;
    sleep(SECOND * 3).await;
    created.unwrap().into_inner().token
}

async fn revoke(scene: &Scene, leader: usize) {
    let request = RevokeGrantRequest { name: "grants/ops".into(), ..Default::default() };
    GrantServiceClient::new(scene.admin(leader)).revoke_grant(request).await.unwrap();
}

/// Makes a call that needs no leader. Returns `accepted`, or the reason of the refusal.
async fn verdict(scene: &Scene, number: usize, token: &str) -> String {
    let mut cluster = ClusterServiceClient::new(scene.with_token(number, token));
    match timeout(SECOND * 3, cluster.list_voters(ListVotersRequest {})).await {
        Ok(Ok(_)) => "accepted".into(),
        Ok(Err(refusal)) => reason(&refusal).unwrap_or_default(),
        Err(_) => "no answer".into(),
    }
}

/// Opens a stream that needs no leader, and that sends nothing more.
async fn open_stream(scene: &Scene, number: usize, token: &str) -> Streaming<()> {
    let mut grpc = Grpc::new(scene.with_token(number, token));
    grpc.ready().await.unwrap();
    let path = "/grpc.health.v1.Health/Watch".parse().unwrap();
    let opened = grpc.server_streaming(Request::new(()), path, ProstCodec::<(), ()>::default());
    let mut stream: Streaming<()> = opened.await.unwrap().into_inner();
    stream.message().await.unwrap();
    stream
}

#[test]
fn a_minority_with_the_old_leader_accepts_a_revoked_token_for_only_a_minute() {
    const WORKER: usize = 6;
    Scene::play(5, 1, |scene| async move {
        let old: usize = scene.leader(1).await;
        let follower: usize = old % 5 + 1;
        let token: String = grant(&scene, old).await;
        let mut stream: Streaming<()> = open_stream(&scene, follower, &token).await;
        scene.cut_off(&[old, follower, WORKER]);
        let cut: Instant = Instant::now();
        revoke(&scene, scene.leader(follower % 5 + 1).await).await;

        sleep_until(cut + WORKS).await;
        let verdicts =
            tokio::join!(verdict(&scene, old, &token), verdict(&scene, follower, &token));
        assert_eq!(verdicts, ("accepted".into(), "accepted".into()));
        assert!(timeout(Duration::ZERO, stream.message()).await.is_err(), "the stream is open");

        sleep_until(cut + REFUSED).await;
        let (end, at_old, at_follower) = tokio::join!(
            timeout(SECOND, stream.message()),
            verdict(&scene, old, &token),
            verdict(&scene, follower, &token)
        );
        let end: String = end.map_or("open".into(), |it| reason(&it.unwrap_err()).unwrap());
        // The worker asks another voter after each failure.
        let mut is_relayed: bool = false;
        for _ in 0..5 {
            is_relayed |= verdict(&scene, WORKER, &token).await == "accepted";
        }
        assert_eq!(
            ([end.as_str(), at_old.as_str(), at_follower.as_str()], is_relayed),
            (["NO_LEADER"; 3], false)
        );
    });
}

#[test]
fn neither_an_answer_of_the_leader_nor_a_restart_proves_that_a_state_is_current() {
    Scene::play(3, 0, |scene| async move {
        let leader: usize = scene.leader(1).await;
        let follower: usize = leader % 3 + 1;
        let token: String = grant(&scene, leader).await;
        scene.restart(follower).await;
        sleep(SECOND * 10).await;
        assert_eq!(verdict(&scene, follower, &token).await, "accepted");

        scene.stall_log(follower);
        let stalled: Instant = Instant::now();
        revoke(&scene, leader).await;
        sleep_until(stalled + REFUSED + SECOND / 4).await;
        assert_eq!(verdict(&scene, follower, &token).await, "NO_LEADER", "with a stalled log");
        scene.restart(follower).await;
        assert_eq!(verdict(&scene, follower, &token).await, "NO_LEADER", "after a restart");
    });
}

#[test]
fn the_grants_of_its_lease_prove_that_a_voter_is_current() {
    Scene::play(3, 0, |scene| async move {
        let leader: usize = scene.leader(1).await;
        let follower: usize = leader % 3 + 1;
        let token: String = grant(&scene, leader).await;
        // The voter can no longer request a proof.
        scene.block_api(follower, leader);
        sleep(REFUSED + SECOND).await;
        assert_eq!(verdict(&scene, follower, &token).await, "accepted");
    });
}
