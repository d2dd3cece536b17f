//! Records the machine that acts as each node, as far as this leader saw.
//!
//! Two machines with copies of one data directory have the same certificate, so both can act as the
//! same node. Each registration ends the lease of the other machine, and with the lease its agents.
//! So the leader refuses a machine while another one holds the lease.
//!
//! The record is in memory only, because a new leader soon sees who registers.

use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    sync::Mutex,
};

use fleet_core::Node;
use fleet_runtime::clock::raw_ms;
use fleet_types::NodeId;

/// Time for which a refused machine and the epochs of a node are remembered, in milliseconds. A
/// refused machine retries every five seconds.
const REMEMBERED_MS: u64 = 60_000;
/// Time within which a running daemon renews its lease or tries to register, in milliseconds.
pub const CALLS_WITHIN_MS: u64 = 30_000;
/// A node that begins this many epochs within that time does not recover by itself.
const EPOCHS_MAX: usize = 5;

/// A machine that acts as a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machine {
    /// The boot id of the machine's kernel.
    pub boot: String,
    /// The address from which the machine calls; none when the address is not known.
    pub address: Option<IpAddr>,
}

impl Machine {
    /// Returns whether both may be the same machine. A copy of a suspended virtual machine has the
    /// same boot id, so the addresses count, too.
    fn may_be(&self, other: &Self) -> bool {
        self.boot == other.boot && !self.is_apart_from(other)
    }

    /// Returns whether both are known to call from different addresses.
    fn is_apart_from(&self, other: &Self) -> bool {
        self.address.zip(other.address).is_some_and(|(one, other)| one != other)
    }
}

impl std::fmt::Display for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.address {
            Some(address) => write!(f, "the machine at {address}"),
            None => f.write_str("a machine"),
        }
    }
}

/// The state of the lease of a node's present epoch, as this leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseState {
    /// A machine renews the lease.
    Renewed,
    /// Nobody renews the lease, but agents may still run under it, as while a daemon restarts.
    Lasting,
    /// No strict agent runs under the lease any more.
    Ended,
}

/// The reason why a node keeps losing its lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Instability {
    /// Two machines act as the node.
    Copied {
        /// The machine that has the lease.
        holder: Machine,
        /// The machine that is refused.
        refused: Machine,
    },
    /// The node lost its lease and registered again this many times within a minute.
    Flapping(usize),
}

#[derive(Default)]
struct NodeHistory {
    /// The machine that registered last.
    holder: Option<Machine>,
    /// The times at which the node's last epochs began.
    epochs_ms: VecDeque<u64>,
    /// The time of the last refusal, and both machines.
    refused: Option<(u64, Instability)>,
    /// The time of the latest registration or renewal that has arrived, and its source.
    called: Option<(u64, IpAddr)>,
}

/// The leader's record of machines.
#[derive(Default)]
pub struct Machines {
    nodes: Mutex<BTreeMap<NodeId, NodeHistory>>,
}

impl Machines {
    fn with<T>(&self, node: NodeId, act: impl FnOnce(&mut NodeHistory) -> T) -> T {
        act(self.nodes.lock().expect("no holder panics").entry(node).or_default())
    }

    /// Checks whether `machine` may begin a new epoch of `node`.
    ///
    /// # Errors
    /// Returns the machine that holds the lease, if that is another machine.
    pub(crate) fn check(
        &self,
        node: &Node,
        machine: &Machine,
        lease: LeaseState,
    ) -> Result<(), Machine> {
        let Some(report) = node.report.as_ref() else { return Ok(()) };
        self.with(node.id, |known| {
            // This leader's record is outdated if the node has registered with another leader
            // since.
            let seen = known.holder.clone().filter(|holder| holder.boot == report.boot);
            let holder =
                seen.unwrap_or_else(|| Machine { boot: report.boot.clone(), address: None });
            let is_refused = match lease {
                LeaseState::Renewed => !holder.may_be(machine),
                // One difference alone stems from a reboot or from `set-address`.
                LeaseState::Lasting => holder.boot != machine.boot && holder.is_apart_from(machine),
                LeaseState::Ended => false,
            };
            if !is_refused {
                return Ok(());
            }
            let copied = Instability::Copied { holder: holder.clone(), refused: machine.clone() };
            // A machine that reboots quickly meets its own lease, and has only to wait.
            if holder.address.is_none() || holder.address != machine.address {
                known.refused = Some((raw_ms(), copied));
            }
            Err(holder)
        })
    }

    /// Notes that a node registered on a machine. `is_new` says that the node began a new epoch.
    pub(crate) fn registered(&self, node: NodeId, machine: Machine, is_new: bool) {
        self.with(node, |known| {
            known.refused.take_if(|(_, why)| {
                matches!(why, Instability::Copied { refused, .. } if refused.may_be(&machine))
            });
            known.holder = Some(machine);
            if is_new {
                known.epochs_ms.push_back(raw_ms());
            }
            if known.epochs_ms.len() > EPOCHS_MAX {
                known.epochs_ms.pop_front();
            }
        });
    }

    /// Notes that a node has called this leader, whatever the answer is.
    pub(crate) fn note_call(&self, node: NodeId, from: Option<IpAddr>) {
        if let Some(from) = from {
            self.with(node, |known| known.called = Some((raw_ms(), from.to_canonical())));
        }
    }

    /// Returns the address from which a node has called of late.
    pub fn calls_from(&self, node: NodeId) -> Option<IpAddr> {
        let (at_ms, from) = self.nodes.lock().expect("no holder panics").get(&node)?.called?;
        (raw_ms().saturating_sub(at_ms) < CALLS_WITHIN_MS).then_some(from)
    }

    /// Returns the nodes that keep losing their leases, with the reasons.
    pub fn unstable(&self) -> BTreeMap<NodeId, Instability> {
        self.unstable_at(raw_ms())
    }

    fn unstable_at(&self, now_ms: u64) -> BTreeMap<NodeId, Instability> {
        let is_recent = |at_ms: &u64| now_ms.saturating_sub(*at_ms) < REMEMBERED_MS;
        let why = |known: &NodeHistory| {
            let refused = known.refused.as_ref().filter(|(at_ms, _)| is_recent(at_ms));
            if let Some((_, copied)) = refused {
                return Some(copied.clone());
            }
            let epochs = known.epochs_ms.iter().filter(|at_ms| is_recent(at_ms)).count();
            (epochs >= EPOCHS_MAX).then_some(Instability::Flapping(epochs))
        };
        let nodes = self.nodes.lock().expect("no holder panics");
        nodes.iter().filter_map(|(node, known)| Some((*node, why(known)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::LeaseState::{Ended, Renewed};
    use super::*;
    use crate::test_records::registered_node;

    fn machine(boot: &str, address: &str) -> Machine {
        Machine { boot: boot.into(), address: address.parse().ok() }
    }

    #[test]
    fn a_second_machine_is_refused_while_the_first_renews() {
        let (machines, node) = (Machines::default(), registered_node());
        let own = node.report.as_ref().expect("a report").boot.clone();
        let (first, second) = (machine(&own, "10.0.0.3"), machine("other", "10.0.0.4"));
        assert_eq!(machines.check(&node, &second, Ended), Ok(()), "the first may be gone");
        let unknown = machine(&own, "");
        assert_eq!(machines.check(&node, &second, Renewed), Err(unknown), "a new leader");
        machines.registered(node.id, first.clone(), true);
        assert_eq!(machines.check(&node, &first, Renewed), Ok(()));
        assert_eq!(machines.check(&node, &second, Renewed), Err(first.clone()));
        let thawed = machine(&own, "10.0.0.5");
        assert_eq!(machines.check(&node, &thawed, Renewed), Err(first.clone()));
        let copied = Instability::Copied { holder: first, refused: thawed };
        assert_eq!(machines.unstable(), BTreeMap::from([(node.id, copied)]));
        assert_eq!(machines.unstable_at(raw_ms() + REMEMBERED_MS), BTreeMap::new());
    }

    #[test]
    fn a_machine_that_reboots_within_its_lease_is_no_copy() {
        let (machines, node) = (Machines::default(), registered_node());
        let own = node.report.as_ref().expect("a report").boot.clone();
        let rebooted = machine("next", "10.0.0.3");
        assert!(machines.check(&node, &rebooted, Renewed).is_err());
        machines.registered(node.id, rebooted.clone(), true);
        assert_eq!(machines.unstable(), BTreeMap::new(), "a new leader knows no address");
        machines.registered(node.id, machine(&own, "10.0.0.3"), true);
        assert!(machines.check(&node, &rebooted, Renewed).is_err());
        assert_eq!(machines.unstable(), BTreeMap::new());
    }

    #[test]
    fn a_node_that_registers_again_and_again_is_unstable() {
        let machines = Machines::default();
        for count in 1..=EPOCHS_MAX + 1 {
            machines.registered(NodeId(3), machine("b", "10.0.0.3"), true);
            let is_unstable = machines.unstable().contains_key(&NodeId(3));
            assert_eq!(is_unstable, count >= EPOCHS_MAX, "after {count} epochs");
        }
    }
}
