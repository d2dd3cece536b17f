//! Takes the lease from a node that renews it, without the loss of an acknowledged message.
//!
//! 1. The leader puts a random number into each grant. From then on, the node lets no answer leave
//!    without a copy.
//! 2. The node repeats the number in a renewal, if the keepers also have all earlier answers.
//! 3. The leader grants nothing more, so the node never learns of an end of the hold. The usual
//!    fence follows.
//!
//! A new leader knows nothing of this. If it grants a lease, the agents stay, which is safe, too.

use std::collections::BTreeMap;

use fleet_types::{Epoch, NodeId};

/// Longest time for which a node holds its answers without confirming, in milliseconds. After that
/// time, its customers get their answers again.
pub(crate) const CONFIRMATION_MS: u64 = 5_000;

/// Progress of a revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The leader waits for the node's confirmation.
    Asked,
    /// The node has confirmed, and gets no further lease.
    Revoked,
    /// The node has not confirmed in time, and keeps its lease.
    Abandoned,
}

struct Revocation {
    epoch: Epoch,
    number: u64,
    asked_ms: u64,
    stage: Stage,
}

/// The latest revocation of each node.
#[derive(Default)]
pub(super) struct Revocations(BTreeMap<NodeId, Revocation>);

impl Revocations {
    /// Begins the `wanted` revocations, and ends all others that are not confirmed.
    pub(super) fn pursue(&mut self, wanted: &BTreeMap<NodeId, Epoch>, now_ms: u64) {
        self.0.retain(|node, known| {
            wanted.get(node).map_or(known.stage == Stage::Revoked, |epoch| *epoch == known.epoch)
        });
        for (node, epoch) in wanted {
            self.0.entry(*node).or_insert_with(|| Revocation {
                epoch: *epoch,
                number: rand::random::<u64>().max(1),
                asked_ms: now_ms,
                stage: Stage::Asked,
            });
        }
    }

    pub(super) fn stage(&self, node: NodeId, epoch: Epoch) -> Option<Stage> {
        self.0.get(&node).filter(|known| known.epoch == epoch).map(|known| known.stage)
    }

    /// Notes the number in a renewal, and returns the number for the grant; 0 for no hold.
    pub(super) fn exchange(&mut self, node: NodeId, epoch: Epoch, held: u64, now_ms: u64) -> u64 {
        let Some(known) = self.0.get_mut(&node).filter(|it| it.epoch == epoch) else { return 0 };
        let is_late = now_ms.saturating_sub(known.asked_ms) >= CONFIRMATION_MS;
        known.stage = match known.stage {
            Stage::Asked if is_late => Stage::Abandoned,
            Stage::Asked if held == known.number => Stage::Revoked,
            stage => stage,
        };
        if known.stage == Stage::Abandoned { 0 } else { known.number }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);
    const EPOCH: Epoch = Epoch(3);

    fn ask(all: &mut Revocations) -> u64 {
        all.pursue(&[(NODE, EPOCH)].into(), 0);
        all.exchange(NODE, EPOCH, 0, 0)
    }

    #[test]
    fn only_the_confirmation_of_an_unbroken_hold_revokes_the_lease() {
        let mut all = Revocations::default();
        let broken = ask(&mut all);
        all.pursue(&BTreeMap::new(), 0);
        let present = ask(&mut all);
        all.exchange(NODE, EPOCH, broken, 1);
        assert_eq!(all.stage(NODE, EPOCH), Some(Stage::Asked));
        all.exchange(NODE, EPOCH, present, 1);
        all.pursue(&BTreeMap::new(), 2);
        assert_eq!(all.stage(NODE, EPOCH), Some(Stage::Revoked));
        assert_eq!(all.stage(NODE, EPOCH.next()), None);
    }

    #[test]
    fn a_late_confirmation_ends_the_hold() {
        let mut all = Revocations::default();
        let number = ask(&mut all);
        assert_eq!(all.exchange(NODE, EPOCH, number, CONFIRMATION_MS), 0);
        assert_eq!(ask(&mut all), 0);
    }
}
