//! The work of one day. The agent `f/a` stays, and each other name is used only once.

use std::time::Duration;

use fleet_core::{Command, CreateToken, Operation, Role};
use fleet_proto::v1::{
    self, Fleet, fleet_service_client::FleetServiceClient,
    grant_service_client::GrantServiceClient, home_service_client::HomeServiceClient,
    notifier_service_client::NotifierServiceClient, schedule_service_client::ScheduleServiceClient,
    secret_service_client::SecretServiceClient, token_service_client::TokenServiceClient,
    usage_service_client::UsageServiceClient,
};
use fleet_runtime::clock;
use fleet_testbed::{Testbed, agent_name, agent_request, http::Server, task_request, within};
use hyper::{Request, Response};
use serde_json::json;
use tokio::time::sleep;

use super::{GUEST_DAYS, GUESTS, today};
use crate::health::{add_notifier, titles};
use crate::kept_webhooks::discard_all;

/// Tokens of one call, and the daily budget of a fleet.
const CALL_TOKENS: u64 = 60;
/// Days for which the monthly budget lasts.
const PAID_DAYS: u64 = 25;
/// Join tokens of a day. So many fill the table of request ids, and cause a snapshot.
const JOIN_TOKENS: u32 = 42;

pub struct Life {
    /// The provider of models, and the target of short-lived notifiers.
    provider: Server,
    notified: Server,
}

async fn call_model(bed: &Testbed, agent: &str) -> u16 {
    let node = bed.node(bed.wait_ready(agent).await);
    let client = node.for_agents().with_bearer(&node.key_of(agent));
    let question = json!({"model": "m", "messages": []});
    client.post("/models/main/chat/completions", &question).await.status
}

/// Commits requests directly, because so many calls of the API would take most of the test's time.
async fn fill_log(bed: &Testbed, day: u32) {
    let raft = bed.node(1).key_replacement().raft;
    for number in 0..JOIN_TOKENS {
        let id = format!("{day:06}{number:06}");
        let request = Some(fleet_core::Request { id: id.parse().unwrap(), fingerprint: 0 });
        let operation = Operation::CreateToken(CreateToken {
            token: id.parse().unwrap(),
            secret_sha256: [0; 32],
            role: Role::Worker,
            ttl_ms: 1_000,
            uses: 1,
        });
        let command = Command { request, by_admin: true, ..Command::new(clock::now(), operation) };
        let results = raft.propose(raft.status().term, raft.rules(), &[command]).await.unwrap();
        assert!(results[0].is_ok(), "{results:?}");
    }
}

async fn issue_credentials(bed: &Testbed, day: u32) {
    let ttl = Some(prost_types::Duration { seconds: 3_600, nanos: 0 });
    let role = v1::Role::Worker.into();
    let request = v1::CreateTokenRequest { role, ttl, uses: 1, request_id: format!("token-{day}") };
    TokenServiceClient::new(bed.admin()).create_token(request).await.unwrap();
    let role = v1::GrantRole::Deployer.into();
    let request =
        v1::CreateGrantRequest { grant_id: format!("g{day}"), role, ttl, ..Default::default() };
    let grant = GrantServiceClient::new(bed.admin()).create_grant(request).await.unwrap();
    let mut holder = FleetServiceClient::new(bed.node(2).with_token(&grant.get_ref().token));
    holder.list_fleets(v1::ListFleetsRequest::default()).await.unwrap();
}

/// Removes the fleet of a guest, in turn by a purge and by two kinds of deletion.
async fn dismiss(bed: &Testbed, guest: u32) {
    let mut fleets = FleetServiceClient::new(bed.admin());
    let fleet = format!("fleets/d{guest}");
    let name = agent_name(&format!("d{guest}/a"));
    if guest.is_multiple_of(3) {
        let request = v1::PurgeFleetRequest { name: fleet, agents: 1, ..Default::default() };
        fleets.purge_fleet(request).await.unwrap();
        return;
    }
    discard_all(bed, &format!("d{guest}/a")).await;
    let request = v1::DeleteAgentRequest { name: name.clone(), ..Default::default() };
    bed.agents().delete_agent(request).await.unwrap();
    if guest % 3 == 1 {
        let request = v1::PurgeHomeRequest { name, ..Default::default() };
        HomeServiceClient::new(bed.admin()).purge_home(request).await.unwrap();
    }
    sleep(Duration::from_millis(400)).await;
    let request = v1::DeleteFleetRequest { name: fleet, ..Default::default() };
    within(10, "an empty fleet", async || fleets.delete_fleet(request.clone()).await.ok()).await;
}

async fn lose_worker(bed: &Testbed) {
    let is_active = async || bed.get_node(2).await.state() == v1::node::State::Active;
    bed.node(2).fall_silent();
    sleep(Duration::from_secs(8)).await;
    assert!(!is_active().await);
    bed.node(2).come_back();
    within(10, "the worker", async || is_active().await.then_some(())).await;
}

impl Life {
    pub async fn begin(bed: &Testbed) -> Self {
        let provider = Server::start(|_| {
            let body = json!({"usage": {"prompt_tokens": CALL_TOKENS - 1, "completion_tokens": 1}});
            let head = Response::builder().header("content-type", "application/json");
            head.body(body.to_string()).unwrap()
        })
        .await;
        let life = Self { provider, notified: add_notifier(bed).await };
        life.take_on(bed, "f").await;
        life.take_on(bed, "d0").await;
        life
    }

    /// Creates a fleet with a route, budgets, a variable, a secret, a schedule and the agent `a`.
    async fn take_on(&self, bed: &Testbed, name: &str) {
        let url = format!("http://{}/v1", self.provider.address);
        let api = v1::model_route::Api::Openai.into();
        let fleet = Fleet {
            models: [("main".into(), v1::ModelRoute { api, url, ..Default::default() })].into(),
            tokens_per_day: CALL_TOKENS,
            tokens_per_month: PAID_DAYS * CALL_TOKENS,
            environment: [("CUSTOMER".into(), name.into())].into(),
            ..Fleet::default()
        };
        bed.create_fleet_with(name, fleet).await;
        let secret = v1::SetSecretRequest {
            name: format!("fleets/{name}/secrets/key"),
            value: "a-value".into(),
            ..Default::default()
        };
        SecretServiceClient::new(bed.admin()).set_secret(secret).await.unwrap();
        let agent = agent_request(&format!("{name}/a"), |it| {
            it.public_paths = [("/in".into(), 0)].into();
            it.stored_paths = vec!["/in".into()];
        });
        bed.agents().create_agent(agent).await.unwrap();
        let schedule = Some(v1::Schedule {
            name: format!("fleets/{name}/schedules/noon"),
            recipient: "a".into(),
            cron: "0 12 * * *".into(),
            text: "report".into(),
            ..Default::default()
        });
        let request = v1::SetScheduleRequest { schedule, ..Default::default() };
        ScheduleServiceClient::new(bed.admin()).set_schedule(request).await.unwrap();
    }

    async fn try_notifier(&self, bed: &Testbed, guest: u32) {
        let mut notifiers = NotifierServiceClient::new(bed.admin());
        let target = Some(v1::NotifierTarget {
            kind: v1::notifier::Kind::Webhook.into(),
            url: format!("http://{}/", self.provider.address),
            ..Default::default()
        });
        let notifier_id = format!("n{guest}");
        let name = format!("notifiers/{notifier_id}");
        let request = v1::CreateNotifierRequest { notifier_id, target, ..Default::default() };
        notifiers.create_notifier(request).await.unwrap();
        let request = v1::DeleteNotifierRequest { name, ..Default::default() };
        notifiers.delete_notifier(request).await.unwrap();
    }

    /// Replaces the guest's fleet, and gives the new agent a failing task and a webhook.
    async fn change_guest(&self, bed: &Testbed, guest: u32) {
        let agent = format!("d{guest}/a");
        self.take_on(bed, &format!("d{guest}")).await;
        bed.submit(task_request(&agent, "fail")).await;
        dismiss(bed, guest - 1).await;
        self.try_notifier(bed, guest).await;
        bed.wait_ready(&agent).await;
        // No agent listens, so each webhook stays until somebody discards it.
        discard_all(bed, "f/a").await;
        let path = format!("/a/{}/in", if guest.is_multiple_of(2) { "f/a" } else { &agent });
        assert_eq!(bed.node(1).public.send(Request::post(path), "news".into()).await.status, 202);
    }

    pub async fn pass_day(&self, bed: &Testbed, day: u32) {
        let noon_has_passed = sleep(Duration::from_millis(1_100));
        let reports = bed.received("f/a").len();
        let guest = day / GUEST_DAYS;
        if day.is_multiple_of(GUEST_DAYS) {
            self.change_guest(bed, guest).await;
        }
        issue_credentials(bed, day).await;
        fill_log(bed, day).await;
        noon_has_passed.await;

        // The first month begins on its second day.
        let earlier_days = (today().0 - today().month().first_day().0).min(day - 1);
        let is_paid = u64::from(earlier_days) < PAID_DAYS;
        // Tasks wait while a budget is spent.
        assert!(bed.received("f/a").len() > reports || !is_paid, "{}", today());
        if is_paid {
            assert_eq!(call_model(bed, "f/a").await, 200, "{}", today());
        }
        assert_eq!(call_model(bed, "f/a").await, 402, "{}", today());
        assert_eq!(call_model(bed, &format!("d{guest}/a")).await, 200, "{}", today());
        if day % 100 == 55 {
            lose_worker(bed).await;
        }
    }

    pub async fn assert_bills_and_notifications(&self, bed: &Testbed) {
        for month in (1..=12).map(|it| format!("2030-{it:02}")).chain(["2031-01".into()]) {
            let request =
                v1::ListUsageRequest { parent: "fleets/f".into(), month, ..Default::default() };
            let bill = UsageServiceClient::new(bed.admin()).list_usage(request).await.unwrap();
            let total = bill.get_ref().agents[0].total.unwrap();
            assert_eq!(
                total.input_tokens + total.output_tokens,
                PAID_DAYS * CALL_TOKENS,
                "{bill:?}"
            );
        }
        for list in ["open", "over"] {
            let told = titles(&self.notified, list);
            let is_told = |guest| told.iter().any(|title| title.contains(&format!("d{guest}")));
            assert!((GUESTS - 10..GUESTS).any(is_told), "{list}: {:?}", told.rchunks(20).next());
        }
    }
}
