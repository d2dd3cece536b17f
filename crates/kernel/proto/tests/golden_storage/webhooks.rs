//! Examples of stored webhooks, their counts and their commands.

use fleet_core::{
    Admission, AgentDraft, AgentSpec, CreateAgents, Desired, Operation as Op, Record,
    commands::{CountWebhooks, RemoveWebhook, SteerWebhooks, StoreWebhook, WebhookStep},
    model::{Webhook, WebhookCounts, WebhookFailures, WebhookFate, WebhookStage},
};
use fleet_proto::convert::storage::{encode_key, is_queued_work};
use fleet_types::Timestamp;

use super::{agent, spec};

fn webhook() -> Webhook {
    Webhook {
        agent: agent(),
        serial: 1_024,
        sealed: vec![5; 40],
        stored: Timestamp(9),
        sender: None,
        stage: WebhookStage::Queued,
        why: String::new(),
        replayed: Timestamp(0),
    }
}

/// Returns a deferred and a kept webhook.
pub fn set_aside() -> [Record; 2] {
    [WebhookStage::Deferred, WebhookStage::Kept].map(|stage| {
        Record::Webhook(Webhook { stage, why: "401".into(), replayed: Timestamp(10), ..webhook() })
    })
}

pub fn records() -> [Record; 2] {
    let counts = WebhookCounts {
        delivered: 1,
        dropped: 2,
        expired: 3,
        refused: 4,
        failed: 5,
        in_a_row: 6,
        last_failure: "away".into(),
        failed_at: Timestamp(7),
        last_loss: "old".into(),
        lost_at: Timestamp(8),
    };
    [Record::Webhook(webhook()), Record::WebhookCounts(agent(), Box::new(counts))]
}

pub fn operations() -> Vec<Op> {
    let failures =
        WebhookFailures { refused: 1, failed: 2, since_success: Some(0), why: "away".into() };
    let remove = |fate| {
        Op::RemoveWebhook(RemoveWebhook { agent: agent(), serial: 1_024, fate, why: "old".into() })
    };
    let steer = |step| {
        Op::SteerWebhooks(SteerWebhooks {
            agent: agent(),
            serials: vec![1_024],
            step,
            why: "401".into(),
        })
    };
    let spec = AgentSpec { stored_paths: ["/in".into()].into(), ..spec() };
    let agents =
        vec![AgentDraft { name: agent().agent, spec, desired: Desired::Running, node: None }];
    vec![
        Op::StoreWebhook(StoreWebhook { agent: agent(), sealed: vec![5; 40], sender: None }),
        remove(WebhookFate::Delivered),
        remove(WebhookFate::Dropped),
        remove(WebhookFate::Expired),
        Op::CountWebhooks(CountWebhooks { agents: [(agent(), failures)].into() }),
        Op::CreateAgents(CreateAgents {
            fleet: agent().fleet,
            agents,
            admission: Admission::Unchecked,
        }),
        steer(WebhookStep::Defer),
        steer(WebhookStep::Keep),
        steer(WebhookStep::Replay),
        steer(WebhookStep::Discard),
    ]
}

/// Returns a webhook with a sender, its command, and an agent that limits its senders.
pub fn limited() -> (Record, [Op; 2]) {
    let sender = Some(7);
    let webhook = Webhook { sealed: vec![5], sender, ..webhook() };
    let store = StoreWebhook { agent: agent(), sealed: vec![5], sender };
    let spec = AgentSpec { limit_senders: true, ..spec() };
    let agents =
        vec![AgentDraft { name: agent().agent, spec, desired: Desired::Running, node: None }];
    let create = CreateAgents { fleet: agent().fleet, agents, admission: Admission::Unchecked };
    (Record::Webhook(webhook), [Op::StoreWebhook(store), Op::CreateAgents(create)])
}

/// Creates an agent with a public WebSocket.
pub fn with_sockets() -> Op {
    let spec = AgentSpec { public_sockets: [("/live".into(), 1)].into(), ..spec() };
    let agents =
        vec![AgentDraft { name: agent().agent, spec, desired: Desired::Running, node: None }];
    Op::CreateAgents(CreateAgents { fleet: agent().fleet, agents, admission: Admission::Unchecked })
}

#[test]
fn a_backup_has_the_counts_but_no_stored_webhook() {
    assert_eq!(records().map(|it| is_queued_work(&encode_key(&it.key()))), [true, false]);
}
