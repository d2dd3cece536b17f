//! Keeps the grants and the audit.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, VecDeque},
};

use fleet_types::{GrantName, NodeId, Timestamp, limits::AUDIT_ENTRIES_MAX};

use crate::{
    model::{AuditEntry, AuditNote, Grant},
    state::State,
};

impl State {
    /// Returns the grants by name.
    pub fn grants(&self) -> &BTreeMap<GrantName, Box<Grant>> {
        &self.tables.grants
    }

    /// Returns the time from which on the certificates of operators are refused; none while they
    /// work.
    pub fn certificates_ended(&self) -> Option<Timestamp> {
        self.cluster()?.certificates_ended
    }

    /// Returns a node that knows only rules before `first`, if there is one. Workers count, too.
    pub fn node_before_rules(&self, first: u32) -> Option<NodeId> {
        let mut nodes = self.nodes().values();
        nodes.find(|it| it.report.as_ref().is_some_and(|it| it.rules < first)).map(|it| it.id)
    }

    /// Returns the entries of the audit by their serial number, the newest last.
    pub fn audit_entries(&self) -> &BTreeMap<u64, Box<AuditEntry>> {
        &self.tables.audit
    }

    pub(crate) fn put_grant(&mut self, grant: Grant) {
        self.tables.grants.insert(grant.name.clone(), Box::new(grant));
    }

    pub(crate) fn remove_grant(&mut self, name: &GrantName) -> Option<Box<Grant>> {
        self.tables.grants.remove(name)
    }

    /// Adds an entry to the audit.
    ///
    /// A full audit forgets the oldest entry of the caller with the most entries, so that a busy
    /// program does not push out the entries of people.
    pub(crate) fn record_audit(&mut self, at: Timestamp, note: AuditNote) {
        if self.tables.audit.len() >= AUDIT_ENTRIES_MAX {
            self.forget_audit_entry();
        }
        let serial = self.tables.audit.last_key_value().map_or(0, |(last, _)| last + 1);
        self.audit_by_caller.entry(note.caller.clone()).or_default().push_back(serial);
        self.tables.audit.insert(serial, Box::new(AuditEntry { serial, at, note }));
    }

    fn forget_audit_entry(&mut self) {
        // Among equals the oldest entry goes, so that the latest serial number always stays.
        let weight = |serials: &&mut VecDeque<u64>| {
            (serials.len(), core::cmp::Reverse(serials.front().copied()))
        };
        let largest = self.audit_by_caller.values_mut().max_by_key(weight);
        if let Some(oldest) = largest.and_then(VecDeque::pop_front) {
            self.tables.audit.remove(&oldest);
            self.audit_by_caller.retain(|_, serials| !serials.is_empty());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_caller_pushes_out_only_its_own_entries() {
        let by = |caller: &str| AuditNote { caller: caller.into(), ..AuditNote::default() };
        let mut state = State::default();
        state.record_audit(Timestamp(1), by("ana"));
        for _ in 0..AUDIT_ENTRIES_MAX + 5 {
            state.record_audit(Timestamp(2), by("robot"));
        }
        let entries = state.audit_entries();
        assert_eq!(entries.len(), AUDIT_ENTRIES_MAX);
        assert_eq!(entries.keys().take(2).copied().collect::<Vec<_>>(), [0, 7]);
        state.take_changed();
        assert!(State::restore(state.records()) == state);
    }
}
