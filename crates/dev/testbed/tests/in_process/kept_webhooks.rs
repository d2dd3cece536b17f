//! The cluster drops no accepted webhook unasked: it repeats a request, and then keeps it.

use std::{sync::atomic::Ordering, time::Duration};

use fleet_proto::v1::{
    self, GrantRole, Role, StoredWebhook, agent_service_client::AgentServiceClient,
    audit_service_client::AuditServiceClient, fleet_service_client::FleetServiceClient,
    home_service_client::HomeServiceClient, manifest_service_client::ManifestServiceClient,
    stored_webhook::State,
};
use fleet_testbed::{Sickness, Testbed, agent_name, http::Server, run, skip_calendar, within};
use hyper::Response;
use tokio::time::sleep;
use tonic::{Code, Status};

use crate::{
    api::assert_refused,
    stored_webhooks::{bodies, counts_when, create, listen, post},
};

const HOUR: Duration = Duration::from_secs(3_600);

async fn list(bed: &Testbed, agent: &str) -> Vec<StoredWebhook> {
    let request = v1::ListWebhooksRequest { name: agent_name(agent) };
    bed.agents().list_webhooks(request).await.unwrap().into_inner().webhooks
}

async fn ids(bed: &Testbed, agent: &str) -> Vec<u64> {
    list(bed, agent).await.iter().map(|it| it.id).collect()
}

async fn await_states(bed: &Testbed, seconds: u64, states: &[State]) {
    within(seconds, &format!("the states {states:?}"), async || {
        let listed = list(bed, "f/a").await;
        listed.iter().map(StoredWebhook::state).eq(states.iter().copied()).then_some(())
    })
    .await;
}

fn replay_request(ids: Vec<u64>) -> v1::ReplayWebhooksRequest {
    v1::ReplayWebhooksRequest { name: agent_name("f/a"), ids, ..Default::default() }
}

async fn replay_all(bed: &Testbed) {
    bed.agents().replay_webhooks(replay_request(ids(bed, "f/a").await)).await.unwrap();
}

/// Discards all stored webhooks of an agent.
pub async fn discard_all(bed: &Testbed, agent: &str) {
    let (name, ids) = (agent_name(agent), ids(bed, agent).await);
    if !ids.is_empty() {
        let request = v1::DiscardWebhooksRequest { name, ids, ..Default::default() };
        bed.agents().discard_webhooks(request).await.unwrap();
    }
}

async fn delete(bed: &Testbed) -> Result<(), Status> {
    let request = v1::DeleteAgentRequest { name: agent_name("f/a"), ..Default::default() };
    bed.agents().delete_agent(request).await.map(drop)
}

#[track_caller]
fn assert_has_webhooks(refusal: &Status) {
    assert_refused(refusal, Code::FailedPrecondition, "AGENT_HAS_WEBHOOKS");
    assert!(refusal.message().contains("agent webhooks discard f/a"), "{}", refusal.message());
}

/// Returns the bodies that the agent has got, without the repeats that follow each other.
fn arrivals(port: &Server) -> Vec<String> {
    let mut all = bodies(port);
    all.dedup();
    all
}

#[test]
fn five_orders_arrive_in_order_after_200_seconds_of_500() {
    run(async |bed| {
        bed.create_fleet("f").await;
        create(bed).await;
        let (port, status) = listen(bed).await;
        status.store(500, Ordering::Relaxed);
        for order in ["1", "2", "3", "4", "5"] {
            assert_eq!(post(bed, 1, "/in/x", order).await, 202);
        }
        sleep(Duration::from_secs(200)).await;
        assert_eq!(bed.problem("WEBHOOKS_WAITING").await.unwrap().subject, agent_name("f/a"));
        status.store(200, Ordering::Relaxed);
        assert_eq!(counts_when(bed, 31, |it| it.waiting == 0).await.delivered, 5);
        assert_eq!(arrivals(&port), ["1", "2", "3", "4", "5"]);
        assert_eq!(bed.problem("WEBHOOKS_WAITING").await, None);
    });
}

#[test]
fn failing_requests_hold_up_later_ones_for_six_minutes_in_all_and_are_still_repeated() {
    run(async |bed| {
        bed.create_fleet("f").await;
        create(bed).await;
        let sent =
            [("?500", "bad"), ("", "first"), ("?503", "busy"), ("?444", "cut"), ("", "second")];
        for (query, body) in sent {
            assert_eq!(post(bed, 1, &format!("/in/x{query}"), body).await, 202);
        }
        let (port, _) = listen(bed).await;
        sleep(Duration::from_secs(355)).await;
        await_states(bed, 1, &[State::Queued; 5]).await;
        await_states(bed, 45, &[State::Deferred; 3]).await;
        assert_eq!(arrivals(&port), sent.map(|it| it.1));
        assert_eq!(post(bed, 1, "/in/x", "straight").await, 200);
        assert_eq!(post(bed, 1, "/in/x", &"x".repeat(70_000)).await, 200);

        let mended = Server::start(|_| Response::new(String::new())).await;
        bed.serve_port("f/a", 0, &mended);
        await_states(bed, 70, &[]).await;
        assert_eq!(bodies(&mended), ["bad", "busy", "cut"]);
    });
}

#[test]
fn a_request_is_repeated_for_a_day_of_500_and_then_kept_until_its_replay() {
    run(async |bed| {
        bed.create_fleet("f").await;
        create(bed).await;
        let (port, status) = listen(bed).await;
        status.store(500, Ordering::Relaxed);
        assert_eq!(post(bed, 1, "/in/secret", "order").await, 202);
        sleep(Duration::from_secs(360)).await;
        await_states(bed, 40, &[State::Deferred]).await;
        let attempts = bodies(&port).len();
        skip_calendar(23 * HOUR);
        within(70, "an attempt in the last hour", async || bodies(&port).get(attempts).cloned())
            .await;
        await_states(bed, 1, &[State::Deferred]).await;
        skip_calendar(HOUR);
        sleep(HOUR / 2).await;
        await_states(bed, 10, &[State::Kept]).await;
        assert_eq!(bodies(&port).len(), attempts + 1);

        skip_calendar(30 * 24 * HOUR);
        let problem = bed.problem("WEBHOOKS_KEPT").await.unwrap();
        assert!(problem.message.ends_with("for /in/* was not accepted in 24 hours"), "{problem:?}");
        for command in ["agent webhooks replay f/a", "agent webhooks discard f/a --kept"] {
            assert!(problem.action.contains(command), "{problem:?}");
        }
        assert_eq!(bed.problem("WEBHOOKS_WAITING").await, None);
        replay_all(bed).await;
        sleep(Duration::from_secs(5)).await;
        await_states(bed, 1, &[State::Queued]).await;
        status.store(200, Ordering::Relaxed);
        counts_when(bed, 10, |it| (it.delivered, it.waiting, it.kept) == (1, 0, 0)).await;
        assert_eq!(bed.problem("WEBHOOKS_KEPT").await, None);
    });
}

#[test]
fn a_stopped_agent_keeps_its_requests_beyond_a_day() {
    run(async |bed| {
        bed.create_fleet("f").await;
        create(bed).await;
        assert_eq!(post(bed, 1, "/in/x", "old").await, 202);
        skip_calendar(2 * HOUR);
        assert_eq!(post(bed, 1, "/in/x", "young").await, 202);
        bed.stop_agent("f/a").await;
        assert_eq!(post(bed, 1, "/in/x", "").await, 404);
        skip_calendar(23 * HOUR);
        await_states(bed, 10, &[State::Kept, State::Queued]).await;
        let (port, _) = listen(bed).await;
        bed.start_agent("f/a").await;
        await_states(bed, 20, &[State::Kept]).await;
        replay_all(bed).await;
        await_states(bed, 5, &[]).await;
        assert_eq!(bodies(&port), ["young", "old"]);
    });
}

#[test]
fn a_refused_request_is_kept_under_a_new_leader_and_blocks_nothing() {
    run(async |bed| {
        bed.join(Role::Voter).await;
        bed.join(Role::Voter).await;
        bed.create_fleet("f").await;
        create(bed).await;
        for (path, body) in [("/in/secret?401", "forged"), ("/in/x", "good")] {
            assert_eq!(post(bed, 1, path, body).await, 202);
        }
        for path in ["/other", "/in/../other"] {
            assert_eq!(post(bed, 1, path, "").await, 404);
        }
        let (port, status) = listen(bed).await;
        await_states(bed, 5, &[State::Kept]).await;
        assert_eq!(list(bed, "f/a").await[0].message, "the request for /in/* got 401");
        assert_eq!(post(bed, 1, "/in/x", "straight").await, 200);
        status.store(500, Ordering::Relaxed);
        assert_eq!(post(bed, 1, "/in/x", "late").await, 202);

        let raft = bed.node(1).key_replacement().raft;
        raft.transfer_leadership(Duration::from_secs(2)).await;
        within(5, "a new leader", async || raft.leader().filter(|it| *it != bed.node(1).id)).await;
        status.store(200, Ordering::Relaxed);
        await_states(bed, 10, &[State::Kept]).await;
        assert_eq!(arrivals(&port), ["forged", "good", "straight", "late"]);
        assert!(bed.problem("WEBHOOKS_KEPT").await.is_some());
    });
}

#[test]
fn kept_junk_fills_the_queue_visibly_until_an_operator_discards_it() {
    run(async |bed| {
        bed.create_fleet("f").await;
        create(bed).await;
        let junk = "x".repeat(65_000);
        while post(bed, 1, "/in/x?401", &junk).await == 202 {
            sleep(Duration::from_secs(1)).await;
        }
        let (_port, status) = listen(bed).await;
        await_states(bed, 30, &[State::Kept; 64]).await;
        assert!(bed.problem("WEBHOOKS_KEPT").await.unwrap().message.contains("(64)"));
        assert_eq!(post(bed, 1, "/in/x", &junk).await, 200);
        status.store(500, Ordering::Relaxed);
        assert_eq!(post(bed, 1, "/in/x", &junk).await, 503);

        let (name, ids) = (agent_name("f/a"), ids(bed, "f/a").await);
        let discard = v1::DiscardWebhooksRequest { name, ids, request_id: "once".into() };
        let with_role = async |name: &str, role: GrantRole, fleet: &str| {
            AgentServiceClient::new(bed.node(1).with_token(&bed.grant(name, role, &[fleet]).await))
        };
        for (name, role, fleet) in
            [("viewer", GrantRole::Viewer, "f"), ("other", GrantRole::Operator, "g")]
        {
            let refused =
                with_role(name, role, fleet).await.discard_webhooks(discard.clone()).await;
            assert_refused(&refused.unwrap_err(), Code::PermissionDenied, "NOT_ALLOWED");
        }
        let mut operator = with_role("ops", GrantRole::Operator, "f").await;
        operator.discard_webhooks(discard.clone()).await.unwrap();
        assert_eq!(bed.problem("WEBHOOKS_KEPT").await, None);
        assert_eq!(post(bed, 1, "/in/x", &junk).await, 202);
        operator.discard_webhooks(discard).await.unwrap();
        counts_when(bed, 1, |it| (it.dropped, it.kept, it.waiting) == (64, 0, 1)).await;
        let request = v1::ListAuditEntriesRequest::default();
        let audit = AuditServiceClient::new(bed.admin()).list_audit_entries(request).await.unwrap();
        let by_operator = audit.into_inner().entries.into_iter().filter(|it| it.caller == "ops");
        assert_eq!(by_operator.map(|it| it.action).collect::<Vec<_>>(), ["DiscardWebhooks"]);
    });
}

#[test]
fn a_replay_needs_an_agent_and_a_bounded_list_of_ids() {
    run(async |bed| {
        for ids in [Vec::new(), vec![1; 1_025]] {
            let refused = bed.agents().replay_webhooks(replay_request(ids)).await.unwrap_err();
            assert_refused(&refused, Code::InvalidArgument, "WEBHOOK_IDS_INVALID");
        }
        let refused = bed.agents().replay_webhooks(replay_request(vec![1])).await.unwrap_err();
        assert_refused(&refused, Code::NotFound, "AGENT_NOT_FOUND");
    });
}

#[test]
fn an_agent_with_requests_is_deleted_only_after_a_discard_or_by_a_purge() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let is_gone = async || {
            let request = v1::ListWebhooksRequest { name: agent_name("f/a") };
            bed.agents().list_webhooks(request).await.err()
        };
        let fill = async || {
            create(bed).await;
            assert_eq!(list(bed, "f/a").await, []);
            assert_eq!(post(bed, 1, "/in/x", "order").await, 202);
        };
        fill().await;
        assert_has_webhooks(&delete(bed).await.unwrap_err());
        let batch =
            v1::BatchDeleteAgentsRequest { names: vec![agent_name("f/a")], ..Default::default() };
        assert_has_webhooks(&bed.agents().batch_delete_agents(batch).await.unwrap_err());
        let manifest = "fleets: {f: {agents: {b: {runtime: command, command: [/bin/cat]}}}}".into();
        let prune = v1::ApplyManifestRequest { manifest, prune: Some(1), ..Default::default() };
        let mut manifests = ManifestServiceClient::new(bed.admin());
        assert_has_webhooks(&manifests.apply_manifest(prune.clone()).await.unwrap_err());
        await_states(bed, 1, &[State::Queued]).await;
        discard_all(bed, "f/a").await;
        manifests.apply_manifest(prune).await.unwrap();
        within(10, "the prune", is_gone).await;

        fill().await;
        let purge = v1::PurgeHomeRequest { name: agent_name("f/a"), ..Default::default() };
        HomeServiceClient::new(bed.admin()).purge_home(purge).await.unwrap();
        within(10, "the purge of the agent", is_gone).await;

        fill().await;
        let purge =
            v1::PurgeFleetRequest { name: "fleets/f".into(), agents: 2, ..Default::default() };
        FleetServiceClient::new(bed.admin()).purge_fleet(purge).await.unwrap();
        within(10, "the purge of the fleet", is_gone).await;
    });
}

#[test]
fn nothing_is_dropped_or_blocked_while_a_voter_has_older_rules() {
    run(async |bed| {
        bed.join(Role::Voter).await;
        bed.join(Role::Voter).await;
        let raft = bed.node(1).key_replacement().raft;
        let register = async |has_older_rules: bool| {
            bed.node(3).set_sickness(Sickness { has_older_rules, ..Sickness::default() });
            bed.node(3).fall_silent();
            sleep(Duration::from_secs(10)).await;
            bed.node(3).come_back();
            let rules = fleet_core::RULES - u32::from(has_older_rules);
            within(30, "the rules", async || (raft.rules() == rules).then_some(())).await;
        };
        register(true).await;
        bed.create_fleet("f").await;
        create(bed).await;
        for (path, body) in [("/in/x?401", "forged"), ("/in/x", "good")] {
            assert_eq!(post(bed, 1, path, body).await, 202);
        }
        let (port, _) = listen(bed).await;
        counts_when(bed, 5, |it| (it.delivered, it.waiting, it.dropped) == (1, 1, 0)).await;
        assert_eq!(bodies(&port), ["forged", "good"]);
        assert_has_webhooks(&delete(bed).await.unwrap_err());

        register(false).await;
        await_states(bed, 70, &[State::Kept]).await;
    });
}
