//! Stores the leader's judgement of a node, with an event for each change that operators notice.

use alloc::vec::Vec;

use fleet_types::NodeId;

use crate::{
    commands::{Apply, Context, Outcome},
    model::{EventKind, Health, Phase},
    rejection::Rejection,
    state::State,
};

/// Replaces the health of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetHealth {
    /// The node.
    pub node: NodeId,
    /// The new health. The node keeps its bans, because another task of the leader sets those.
    pub health: Health,
}

fn events(old: &Health, new: &Health) -> Vec<EventKind> {
    let ended = old.conditions.iter().filter(|it| new.condition(it.kind).is_none());
    let begun = new.conditions.iter().filter(|it| old.condition(it.kind).is_none());
    let begins_probation = new.phase == Phase::Probation && old.phase != Phase::Probation;
    ended
        .map(|it| EventKind::ConditionEnded { kind: it.kind })
        .chain(begun.cloned().map(EventKind::ConditionBegan))
        .chain(begins_probation.then_some(EventKind::Probation { length_ms: new.probation_ms }))
        .collect()
}

impl Apply for SetHealth {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let mut node = state.require_node(self.node)?.clone();
        for event in events(&node.health, &self.health) {
            state.record_event(context.now(), Some(self.node), None, event);
        }
        let Health { bans, ban_counts, .. } = node.health;
        node.health = Health { bans, ban_counts, ..self.health.clone() };
        node.revision = context.revision;
        state.put_node(node);
        Ok(Outcome::Done(context.revision))
    }
}
