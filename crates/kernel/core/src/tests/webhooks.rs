//! A stored webhook leaves the state only by its delivery, a discard or a purge.

use fleet_types::{AgentId, Timestamp};

use super::fixtures::{PLAIN, Size, asking, cluster, command, create, fleet};
use crate::{
    commands::{ContinuePurge, PurgeFleet, SteerWebhooks, StoreWebhook, WebhookStep},
    model::{Webhook, WebhookStage},
    *,
};

/// A cluster whose agents `a` and `b` run. `b` has two stored webhooks.
#[derive(Clone)]
struct Shop {
    state: State,
    rules: u32,
    index: u64,
    a: AgentId,
    b: AgentId,
}

impl Shop {
    fn new() -> Self {
        let (mut state, nodes) = cluster(&[Size { ports: 64, memory_gib: 8, rack: 0, version: 1 }]);
        let [a, b] = [(2_000, "a"), (2_001, "b")].map(|(index, name)| {
            let node = Some(nodes[0]);
            create(&mut state, index, fleet(0), name, node, asking(PLAIN), Admission::Unchecked)
                .unwrap();
            AgentId { fleet: fleet(0), agent: name.parse().unwrap() }
        });
        let mut shop = Self { state, rules: RULES, index: 2_001, a, b: b.clone() };
        shop.store(&b).unwrap();
        shop.store(&b).unwrap();
        shop
    }

    fn apply(&mut self, operation: Operation) -> Result<(), &'static str> {
        self.index += 1;
        let command = Command { at: Timestamp(self.index), by_admin: true, ..command(operation) };
        apply_by(self.rules, &mut self.state, self.index, &command)
            .map(drop)
            .map_err(|it| it.reason())
    }

    fn store(&mut self, agent: &AgentId) -> Result<(), &'static str> {
        self.apply(Operation::StoreWebhook(StoreWebhook {
            agent: agent.clone(),
            sealed: vec![1],
            sender: None,
        }))
    }

    fn webhooks(&self) -> Vec<Webhook> {
        self.state.webhooks_of(&self.b).cloned().collect()
    }

    fn steer(&mut self, webhooks: &[Webhook], step: WebhookStep) {
        let serials = webhooks.iter().map(|it| it.serial).collect();
        let steer = SteerWebhooks { agent: self.b.clone(), serials, step, why: String::new() };
        self.apply(Operation::SteerWebhooks(steer)).unwrap();
    }

    fn deletions(&self) -> [Operation; 3] {
        let together = |finish_ms| {
            Operation::DeleteAgents(DeleteAgents {
                agents: vec![self.a.clone(), self.b.clone()],
                finish_ms,
            })
        };
        [Operation::DeleteAgent(DeleteAgent { agent: self.b.clone() }), together(0), together(9)]
    }

    fn is_deleted(&self) -> bool {
        self.state.agent(&self.b).is_none_or(|it| it.lifecycle == Lifecycle::Deleting)
    }
}

#[test]
fn a_replay_keeps_position_and_content_and_begins_a_new_day() {
    let mut shop = Shop::new();
    let stored = shop.webhooks();
    shop.steer(&stored[..1], WebhookStep::Keep);
    assert!(shop.state.waiting_webhooks(&shop.b).eq(&stored[1..]));
    shop.steer(&stored[1..], WebhookStep::Defer);
    assert_eq!(shop.state.queued_webhooks(&shop.b).count(), 0);
    assert_eq!(shop.state.waiting_webhooks(&shop.b).count(), 1);

    shop.steer(&stored, WebhookStep::Replay);
    let now = Timestamp(shop.index);
    let expected: Vec<_> = stored.into_iter().map(|it| Webhook { replayed: now, ..it }).collect();
    assert_eq!(shop.webhooks(), expected);
    assert_eq!((expected[0].stage, expected[0].due_since()), (WebhookStage::Queued, now));
}

#[test]
fn no_deletion_takes_a_webhook_until_somebody_has_discarded_it() {
    for step in [WebhookStep::Replay, WebhookStep::Defer, WebhookStep::Keep] {
        for deletion in Shop::new().deletions() {
            let mut shop = Shop::new();
            let stored = shop.webhooks();
            shop.steer(&stored, step);
            let before = shop.state.digest();
            assert_eq!(shop.apply(deletion.clone()), Err("AGENT_HAS_WEBHOOKS"));
            assert_eq!(shop.state.digest(), before);

            shop.steer(&stored, WebhookStep::Discard);
            shop.steer(&stored, WebhookStep::Discard);
            assert_eq!(shop.state.webhook_counts()[&shop.b].dropped, 2);
            shop.apply(deletion).unwrap();
            assert_eq!(shop.store(&shop.b.clone()), Err("AGENT_DELETING"));
        }
    }
}

#[test]
fn a_purge_deletes_an_agent_with_webhooks() {
    let mut shop = Shop::new();
    shop.apply(Operation::PurgeHome(PurgeHome { agent: shop.b.clone() })).unwrap();
    assert!(shop.is_deleted());
    shop.deletions().into_iter().try_for_each(|it| shop.apply(it)).unwrap();

    let mut shop = Shop::new();
    shop.apply(Operation::PurgeFleet(PurgeFleet { fleet: fleet(0), agents: 2 })).unwrap();
    shop.apply(Operation::ContinuePurge(ContinuePurge { fleet: fleet(0) })).unwrap();
    assert!(shop.is_deleted());
}

#[test]
fn an_entry_of_rules_13_still_deletes_an_agent_with_webhooks() {
    for deletion in Shop::new().deletions() {
        let mut shop = Shop { rules: 13, ..Shop::new() };
        shop.apply(deletion).unwrap();
        assert!(shop.is_deleted());
        shop.store(&shop.b.clone()).unwrap();
    }
}

#[test]
fn kept_webhooks_of_other_fleets_leave_a_fleet_its_share() {
    let mut shop = Shop::new();
    let agent = AgentId { fleet: fleet(1), ..shop.a.clone() };
    let (sealed, stage) = (vec![0; fleet_types::limits::WEBHOOKS_BYTES_MAX], WebhookStage::Kept);
    shop.state.put_webhook(Webhook { agent, sealed, stage, ..shop.webhooks()[0].clone() });
    assert!(shop.state.check_webhook_room(&shop.a, 1, 13).is_err());
    shop.store(&shop.a.clone()).unwrap();
}
