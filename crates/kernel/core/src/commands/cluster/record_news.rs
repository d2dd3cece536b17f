//! Records an election, the start of a daemon, or the step of a clock.

use fleet_types::NodeId;

use crate::{
    commands::{Apply, Context, Outcome},
    model::{EventKind, NodeNews},
    rejection::Rejection,
    state::State,
};

/// Adds an event of a node, and changes nothing else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordNews {
    /// The node.
    pub node: NodeId,
    /// The event.
    pub news: NodeNews,
}

impl Apply for RecordNews {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        state.require_node(self.node)?;
        state.record_event(context.now(), Some(self.node), None, EventKind::NodeNews(self.news));
        Ok(Outcome::Done(context.revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        commands::{Operation, RegisterNode, apply_by},
        rules::RULES_OF_NEWS,
        tests::fixtures::{Size, cluster, command},
    };

    #[test]
    fn a_new_boot_id_is_a_reboot_under_the_new_rules_only() {
        let (mut state, nodes) =
            cluster(&[Size { ports: 399, memory_gib: 8, rack: 0, version: 1 }]);
        let steps = [(RULES_OF_NEWS - 1, "b", 0), (RULES_OF_NEWS, "b", 0), (RULES_OF_NEWS, "c", 1)];
        for (index, (rules, boot, reboots)) in (2_000..).zip(steps) {
            let node = state.nodes()[&nodes[0]].clone();
            let report = crate::NodeReport { boot: boot.into(), ..node.report.unwrap() };
            let op = RegisterNode { node: node.id, storage: node.storage, held: None, report };
            apply_by(rules, &mut state, index, &command(Operation::RegisterNode(op))).unwrap();
            let rebooted = EventKind::NodeNews(NodeNews::Rebooted);
            assert_eq!(state.events().values().filter(|it| it.what == rebooted).count(), reboots);
        }
    }
}
