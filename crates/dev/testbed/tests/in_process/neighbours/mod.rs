//! Nothing that the grant of the fleet `ours` does changes the fleet `theirs`.

mod fields;
mod random_calls;

use fleet_client::Link;
use fleet_proto::{
    error::reason,
    v1::{
        self, Fleet, FleetBounds, GrantRole, agent_service_client::AgentServiceClient,
        change_service_client::ChangeServiceClient, grant_service_client::GrantServiceClient,
        watch_service_client::WatchServiceClient,
    },
};
use fleet_testbed::{Testbed, agent_request, run};
use fleet_types::{limits::WATCHERS_MAX, share};
use tonic::Status;

fn bounds() -> FleetBounds {
    FleetBounds { agents: 3, ..FleetBounds::default() }
}

/// Creates both fleets, and returns the links of their deployers, who have all further rights.
async fn two_fleets(bed: &Testbed) -> [Link; 2] {
    let take_on = async |name: &str| {
        bed.create_fleet_with(name, Fleet { bounds: Some(bounds()), ..Fleet::default() }).await;
        let request = v1::CreateGrantRequest {
            grant_id: name.into(),
            role: GrantRole::Deployer.into(),
            fleet_ids: vec![name.into()],
            may: vec!["conversations".into(), "edit".into(), "approve".into()],
            ..Default::default()
        };
        let granted = GrantServiceClient::new(bed.admin()).create_grant(request).await.unwrap();
        bed.node(1).with_token(&granted.get_ref().token)
    };
    [take_on("ours").await, take_on("theirs").await]
}

#[track_caller]
fn why<T: std::fmt::Debug>(answer: Result<T, Status>) -> String {
    reason(&answer.unwrap_err()).unwrap()
}

#[test]
fn a_caller_needs_a_grant_for_both_fleets_also_in_an_undo() {
    run(async |bed| {
        let [ours, _] = two_fleets(bed).await;
        let mut ours = ChangeServiceClient::new(ours);
        let both = bed.grant("both", GrantRole::Deployer, &["ours", "theirs"]).await;
        let mut both = ChangeServiceClient::new(bed.node(1).with_token(&both));
        let update = |callers: &[&str]| {
            let callers = callers.iter().map(ToString::to_string).collect();
            let fleet = Fleet { name: "fleets/ours".into(), callers, ..Fleet::default() };
            let api_version = fleet_proto::later_fields::API_VERSION;
            v1::UpdateFleetRequest { fleet: Some(fleet), api_version, ..Default::default() }
        };
        assert_eq!(why(ours.update_fleet(update(&["theirs"])).await), "NOT_ALLOWED");
        both.update_fleet(update(&["theirs"])).await.unwrap();
        ours.update_fleet(update(&["ours", "theirs"])).await.unwrap();
        assert_eq!(why(ours.update_fleet(update(&["ours"])).await), "NOT_ALLOWED");
        both.update_fleet(update(&[])).await.unwrap();
        let undo = v1::UndoChangeRequest { fleet: "fleets/ours".into(), ..Default::default() };
        assert_eq!(why(ours.undo_change(undo.clone()).await), "NOT_ALLOWED");
        both.undo_change(undo).await.unwrap();
    });
}

#[test]
fn each_fleet_has_its_own_request_ids() {
    run(async |bed| {
        let [ours, theirs] = two_fleets(bed).await;
        let request = |agent: &str, id: &str| v1::CreateAgentRequest {
            request_id: id.into(),
            ..agent_request(agent, |_| {})
        };
        let create = async |link: &Link, agent: &str, id: &str| {
            AgentServiceClient::new(link.clone()).create_agent(request(agent, id)).await
        };
        create(&ours, "ours/c", "@theirs/first").await.unwrap();
        for (name, id) in [("a", "first"), ("b", &"x".repeat(64))] {
            for (link, fleet) in [(&ours, "ours"), (&theirs, "theirs"), (&theirs, "theirs")] {
                create(link, &format!("{fleet}/{name}"), id).await.unwrap();
            }
            assert_eq!(why(create(&theirs, "theirs/c", id).await), "REQUEST_ID_REUSED");
        }
        // An earlier release has stored each id as an admin's call does.
        bed.agents().create_agent(request("theirs/c", "earlier")).await.unwrap();
        create(&theirs, "theirs/c", "earlier").await.unwrap();
    });
}

#[test]
fn a_fleet_has_a_share_of_the_watchers() {
    run(async |bed| {
        let [mut ours, mut theirs] = two_fleets(bed).await.map(WatchServiceClient::new);
        let mut open = Vec::new();
        for _ in 0..share::most(WATCHERS_MAX) {
            open.push(ours.watch(v1::WatchRequest::default()).await.unwrap());
        }
        assert_eq!(why(ours.watch(v1::WatchRequest::default()).await), "LIMIT_REACHED");
        theirs.watch(v1::WatchRequest::default()).await.unwrap();
    });
}
