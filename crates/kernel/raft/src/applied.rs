//! The applied state, and the lock that its readers share with the state machine.
//!
//! A waiting writer blocks new readers. A read inside another read therefore waits forever if an
//! entry arrives between the two. That timing is rare, so debug builds panic at every nested read.

use std::{
    cell::Cell,
    sync::atomic::{AtomicU32, Ordering},
};

use fleet_core::State;
use fleet_types::{NodeId, Timestamp};
use parking_lot::{RwLock, RwLockReadGuard};

use crate::type_config::{LogId, StoredMembership};

/// The applied state and its position in the log.
#[derive(Default)]
pub(crate) struct Applied {
    pub(crate) state: State,
    pub(crate) last: Option<LogId>,
    pub(crate) membership: StoredMembership,
    /// Time of the last command that was applied since the state was loaded.
    pub(crate) at: Option<Timestamp>,
}

impl Applied {
    /// Returns the newest version of the apply rules that all members know.
    pub(crate) fn rules(&self) -> u32 {
        // The state no longer counts a demoted node as a voter, but the node applies entries until
        // Raft has removed it. Learners count, too, because a learner gets its vote before the
        // entry that says so is applied.
        let members = self.membership.membership().nodes();
        self.state.rules_with(members.map(|(id, _)| NodeId(*id)))
    }
}

thread_local! {
    /// True while this thread holds the lock of a [`SharedState`]. Only debug builds set the flag.
    static HOLDS_LOCK: Cell<bool> = const { Cell::new(false) };
}

/// Marks the current thread as a holder of the lock until the mark is dropped.
struct HolderMark;

impl HolderMark {
    #[track_caller]
    fn set() -> Self {
        debug_assert!(
            !HOLDS_LOCK.replace(true),
            "nested read of the state, which can block this node forever; pass the `&State` of \
             the outer read to the inner code, or read before the outer read begins"
        );
        Self
    }
}

impl Drop for HolderMark {
    fn drop(&mut self) {
        if cfg!(debug_assertions) {
            HOLDS_LOCK.set(false);
        }
    }
}

/// The applied state behind its lock.
pub(crate) struct SharedState {
    applied: RwLock<Applied>,
    /// Copy of [`Applied::rules`], so that callers need no lock.
    rules: AtomicU32,
}

impl SharedState {
    pub(crate) fn new(applied: Applied) -> Self {
        Self { rules: AtomicU32::new(applied.rules()), applied: RwLock::new(applied) }
    }

    /// Calls `read` with the state. No entry is applied meanwhile.
    #[track_caller]
    pub(crate) fn read<T>(&self, read: impl FnOnce(&Applied) -> T) -> T {
        let _mark = HolderMark::set();
        let applied = self.applied.read();
        let found = read(&applied);
        // A fair unlock lets a waiting apply go next. Otherwise continuous reads could block it
        // forever.
        RwLockReadGuard::unlock_fair(applied);
        found
    }

    /// Calls `write` with the state, while nobody reads.
    #[track_caller]
    pub(crate) fn write<T>(&self, write: impl FnOnce(&mut Applied) -> T) -> T {
        let _mark = HolderMark::set();
        let mut applied = self.applied.write();
        let result = write(&mut applied);
        // Store the version under the lock, so that no reader sees a new state with an old version.
        self.rules.store(applied.rules(), Ordering::Release);
        result
    }

    /// Returns the newest version of the apply rules that all members know. Takes no lock.
    pub(crate) fn rules(&self) -> u32 {
        self.rules.load(Ordering::Acquire)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use fleet_core::{
        Command, InitCluster, NodeAddress, NodeReport, Operation, RULES, Record, RegisterNode,
        Role, apply,
    };
    use fleet_types::{Labels, LeaseProfile, PortRange, Resources};
    use openraft::Membership;

    use super::*;
    use crate::type_config::Address;

    /// Returns a state whose only node has the number 1, the given role and the previous rules.
    fn state_with_old_node(role: Role) -> State {
        state_with_node(role, RULES - 1)
    }

    pub(crate) fn state_with_node(role: Role, rules: u32) -> State {
        let init = InitCluster {
            cluster: "0123456789abcdef".parse().unwrap(),
            profile: LeaseProfile::Default,
            node: NodeId(1),
            name: "n1".parse().unwrap(),
            address: NodeAddress { api: "a:1".into(), peer: "a:2".into(), lease: "a:3".into() },
            storage: "s1".into(),
        };
        let report = NodeReport {
            port_range: PortRange::new(10_240, 10_500).unwrap(),
            runtimes: BTreeMap::new(),
            older_versions: BTreeMap::new(),
            capacity: Resources::default(),
            disk_bytes: 0,
            swap_bytes: 0,
            labels: Labels::default(),
            version: "0".into(),
            boot: "b".into(),
            degraded: Vec::new(),
            unfit: Vec::new(),
            rules,
        };
        let register = RegisterNode { node: NodeId(1), storage: "s1".into(), held: None, report };
        let mut state = State::default();
        let operations = [Operation::InitCluster(init), Operation::RegisterNode(register)];
        for (index, operation) in (1..).zip(operations) {
            let command = Command {
                at: Timestamp(1),
                request: None,
                operation,
                audit: None,
                by_admin: false,
                planned_at: None,
                if_ids: Vec::new(),
            };
            apply(&mut state, index, &command).unwrap();
        }
        let with_role = |mut record| {
            if let Record::Node(node) = &mut record {
                node.role = role;
            }
            record
        };
        State::restore(state.records().map(with_role))
    }

    fn membership(voter: u64, learners: &[u64]) -> StoredMembership {
        let members = learners.iter().chain([&voter]).map(|id| (*id, Address(String::new())));
        let members: BTreeMap<u64, Address> = members.collect();
        let membership = Membership::new(vec![BTreeSet::from([voter])], members).unwrap();
        StoredMembership::new(None, membership)
    }

    #[test]
    fn the_rules_follow_the_state_and_the_members() {
        let state = state_with_old_node(Role::Voter);
        let shared = SharedState::new(Applied { state, ..Applied::default() });
        assert_eq!(shared.rules(), RULES - 1);
        shared.write(|applied| applied.state = state_with_old_node(Role::Worker));
        assert_eq!(shared.rules(), RULES);
        shared.write(|applied| applied.membership = membership(1, &[]));
        assert_eq!(shared.rules(), RULES - 1, "the demoted node still votes");
        shared.write(|applied| applied.membership = membership(2, &[1]));
        assert_eq!(shared.rules(), RULES - 1, "a learner applies entries");
        shared.write(|applied| applied.membership = membership(2, &[]));
        assert_eq!(shared.rules(), RULES);
    }

    #[test]
    fn the_rules_need_no_lock() {
        let shared = SharedState::new(Applied::default());
        assert_eq!(shared.read(|_| shared.rules()), RULES);
        assert_eq!(shared.write(|_| shared.rules()), RULES);
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "nested read of the state")]
    fn a_read_inside_a_read_panics() {
        let shared = SharedState::new(Applied::default());
        shared.read(|_| shared.read(|_| ()));
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "nested read of the state")]
    fn a_read_inside_a_write_panics() {
        let shared = SharedState::new(Applied::default());
        shared.write(|_| shared.read(|_| ()));
    }

    #[test]
    fn two_threads_read_at_the_same_time() {
        let shared = SharedState::new(Applied::default());
        let read = || shared.read(|applied| applied.last);
        let last = shared.read(|_| std::thread::scope(|scope| scope.spawn(read).join().unwrap()));
        assert_eq!(last, read());
    }
}
