//! One call replaces the key that encrypts secrets, texts, stored webhooks and targets.

use fleet_control::auth::{keyring::Keyring, sealing};
use fleet_core::model::TextKey;
use fleet_proto::{
    error::reason,
    host::{ExchangeKeysRequest, registration_service_client::RegistrationServiceClient},
    v1::{
        self, ReplaceSealingKeyRequest, ReplaceSealingKeyResponse, Role, notifier::Kind,
        notifier_service_client::NotifierServiceClient,
        schedule_service_client::ScheduleServiceClient, secret_service_client::SecretServiceClient,
        token_service_client::TokenServiceClient,
    },
};
use fleet_testbed::{Testbed, agent_request, http::Server, run, task_request, within};
use hyper::{Request, Response};
use tonic::Status;

async fn replace(bed: &Testbed, id: &str) -> Result<ReplaceSealingKeyResponse, Status> {
    let request = ReplaceSealingKeyRequest { request_id: id.into() };
    Ok(SecretServiceClient::new(bed.admin()).replace_sealing_key(request).await?.into_inner())
}

async fn set_secret(bed: &Testbed, fleet: &str, value: &str) {
    let name = format!("fleets/{fleet}/secrets/key");
    let request = v1::SetSecretRequest { name, value: value.into(), ..Default::default() };
    SecretServiceClient::new(bed.admin()).set_secret(request).await.unwrap();
}

fn key_of(bed: &Testbed, node: usize) -> [u8; 32] {
    bed.node(node).key_replacement().keyring.current()
}

/// Counts the values in the state of a voter that `key` alone decrypts.
fn opened_by(bed: &Testbed, node: usize, key: [u8; 32]) -> usize {
    let (key, agent) = (&Keyring::new(key), &"f/a".parse::<fleet_types::AgentId>().unwrap());
    bed.node(node).key_replacement().raft.read(|state| {
        let secrets = state.secrets().values().flat_map(|it| [1, 2].map(|n| it.with_version(n)));
        let tasks = state.tasks_before(u64::MAX).map(|it| it.id);
        let texts = tasks.flat_map(|id| [TextKey::Prompt(id.submission()), TextKey::Result(id)]);
        let texts = texts.map(|it| &*state.task_text(it).unwrap().sealed);
        let texts = texts.chain(state.schedules().values().map(|it| &*it.terms.sealed));
        let webhooks = state.webhooks_of(agent);
        secrets.filter_map(|it| sealing::open(key, &it?)).count()
            + texts.filter_map(|it| sealing::open_text(key, &agent.fleet, it)).count()
            + state.notifiers().values().filter_map(|it| sealing::open_target(key, it)).count()
            + webhooks.filter_map(|it| sealing::open_webhook(key, agent, &it.sealed)).count()
    })
}

/// Stores a schedule, a notifier, a webhook, and a secret with two values.
async fn store_each_kind(bed: &Testbed, server: &Server) {
    set_secret(bed, "f", "first").await;
    bed.create_fleet_with("f", v1::Fleet { secrets: vec!["key".into()], ..Default::default() })
        .await;
    let request = agent_request("f/a", |it| {
        it.public_paths = [("/in".into(), 0)].into();
        it.stored_paths = vec!["/in".into()];
    });
    bed.agents().create_agent(request).await.unwrap();
    bed.wait_ready("f/a").await;
    set_secret(bed, "f", "second").await;
    let schedule = Some(v1::Schedule {
        name: "fleets/f/schedules/s".into(),
        recipient: "a".into(),
        cron: "0 0 29 2 *".into(),
        text: "report".into(),
        ..Default::default()
    });
    let request = v1::SetScheduleRequest { schedule, ..Default::default() };
    ScheduleServiceClient::new(bed.admin()).set_schedule(request).await.unwrap();
    let url = format!("http://{}/", server.address);
    let target = Some(v1::NotifierTarget { kind: Kind::Webhook.into(), url, ..Default::default() });
    let request =
        v1::CreateNotifierRequest { notifier_id: "n".into(), target, ..Default::default() };
    NotifierServiceClient::new(bed.admin()).create_notifier(request).await.unwrap();
    assert_eq!(
        bed.node(1).public.send(Request::post("/a/f/a/in"), "hook".into()).await.status,
        202
    );
}

#[test]
fn the_previous_key_opens_no_value_and_repeated_requests_are_still_recognised() {
    run(async |bed| {
        let server = Server::start(|_| Response::new(String::new())).await;
        store_each_kind(bed, &server).await;
        let pay = v1::SubmitTaskRequest { request_id: "pay".into(), ..task_request("f/a", "pay") };
        let task = bed.wait_ended(&bed.submit(pay.clone()).await).await;
        let token = async || {
            let request = v1::CreateTokenRequest { request_id: "t".into(), ..Default::default() };
            TokenServiceClient::new(bed.admin()).create_token(request).await.unwrap().into_inner()
        };
        let first_token = token().await;
        for id in ["one", "two"] {
            let previous = key_of(bed, 1);
            assert_eq!(opened_by(bed, 1, previous), 7);
            let answer = replace(bed, id).await.unwrap();
            assert_eq!((answer.values, answer.unreadable_values), (7, 0));
            assert_eq!([previous, key_of(bed, 1)].map(|key| opened_by(bed, 1, key)), [0, 7]);
            assert!(replace(bed, "t").await.is_err(), "the id of another request");
            assert_eq!(replace(bed, id).await.unwrap(), answer);
        }
        assert_eq!(token().await, first_token);
        assert_eq!(bed.get_task(&bed.submit(pay).await).await, task);
        bed.serve_port("f/a", 0, &server);
        let hook = async || server.requests().into_iter().find(|it| it.body() == "hook");
        within(60, "the stored webhook", hook).await;
        bed.join(Role::Voter).await;
        assert_eq!(key_of(bed, 2), key_of(bed, 1));
    });
}

#[test]
fn the_next_leader_completes_a_replacement_in_small_entries() {
    run(async |bed| {
        bed.join(Role::Voter).await;
        bed.join(Role::Voter).await;
        for fleet in 0..80 {
            set_secret(bed, &format!("f{fleet}"), &"x".repeat(16 << 10)).await;
        }
        let previous = key_of(bed, 1);
        let replacement = bed.node(1).key_replacement();
        replacement.begin().await.unwrap();
        // The leader dies after the first entry with values.
        let mut applied = replacement.raft.applied_index();
        let first_entry = async {
            while opened_by(bed, 1, previous) == 80 {
                applied.changed().await.unwrap();
            }
        };
        tokio::select! {
            biased;
            () = first_entry => {}
            _ = replacement.complete() => panic!("one entry had all values"),
        }
        let new = key_of(bed, 1);
        bed.node(1).stop().await;
        assert!(opened_by(bed, 2, previous) >= 48);
        for node in [2, 3] {
            let is_complete = async || {
                tokio::time::sleep(std::time::Duration::from_secs(2)).await;
                (opened_by(bed, node, new) == 80).then_some(())
            };
            within(60, "all values under the new key", is_complete).await;
            assert_eq!(key_of(bed, node), new);
        }
    });
}

#[test]
fn no_key_changes_while_a_voter_is_away_and_no_worker_gets_a_key() {
    run(async |bed| {
        for role in [Role::Voter, Role::Voter, Role::Worker] {
            bed.join(role).await;
        }
        let mut as_worker = RegistrationServiceClient::new(bed.node(1).peer_for(bed.node(4)));
        let refused = as_worker.exchange_keys(ExchangeKeysRequest::default()).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::PermissionDenied);
        bed.node(3).stop().await;
        let refused = replace(bed, "").await.unwrap_err();
        assert_eq!(reason(&refused).as_deref(), Some("KEY_NOT_REPLACED"));
        assert!(refused.message().contains("node remove n3"), "{refused}");
        assert_eq!(bed.node(1).key_replacement().keyring.all().len(), 1);
    });
}
