//! Applies committed log entries to the state in memory.
//!
//! Each entry's changed records and its log position are also written to RocksDB, in one write.
//! This write is not synced, because the log is. After a crash, the node applies the missing
//! entries again.

use std::{collections::BTreeSet, fs, io, path::PathBuf, sync::Arc, time::Duration};

use fleet_core::{Key, RULES, RULES_OF_FIRST_RELEASE, Record, State, apply_by};
use fleet_proto::{
    convert::storage::{decode_batch, decode_record, encode_key, encode_record, encode_record_in},
    storage as wire,
};
use futures::{Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend,
    storage::{EntryResponder, RaftStateMachine},
};
use parking_lot::Mutex;
use prost::Message;
use rocksdb::{IteratorMode, WriteBatch};
use tokio::{
    sync::{broadcast, watch},
    time::Instant,
};

use crate::{
    applied::{Applied, SharedState},
    changes::Changes,
    codec::{get_log_id, get_stored_membership, put_log_id, put_stored_membership},
    digest::Digester,
    snapshot::{self, Builder},
    snapshot_file::SnapshotFile,
    store::{Store, io_error, key},
    type_config::{Entry, LogId, Results, Snapshot, SnapshotMeta, StoredMembership, TypeConfig},
};

/// Debug builds audit the state after each entry up to this number of agents. Larger audits take
/// too long.
#[cfg(debug_assertions)]
const AUDITED_AGENTS_MAX: usize = 500;

/// File beside the folder of snapshots that names the last rise of the apply rules, and its entry.
const RULES_RAISED: &str = "rules-raised";

static LONGEST_APPLY: Mutex<Duration> = Mutex::new(Duration::ZERO);

/// Returns the longest time for one entry since this process started. The time includes the wait
/// for readers of the state, and the write of the changed records.
pub fn longest_apply() -> Duration {
    *LONGEST_APPLY.lock()
}

fn note_apply(took: Duration) {
    let longest: &mut Duration = &mut LONGEST_APPLY.lock();
    *longest = took.max(*longest);
}

/// The state machine that openraft calls.
pub(crate) struct StateMachine {
    store: Store,
    snapshots: PathBuf,
    applied: Arc<SharedState>,
    changes: broadcast::Sender<Changes>,
    index: watch::Sender<u64>,
    pub(crate) digester: Digester,
}

/// Decodes stored records on all processor cores, because a starting node waits for this.
fn decode(stored: &[Box<[u8]>]) -> io::Result<Vec<Record>> {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let part = |part: &[Box<[u8]>]| {
        let records = part.iter().map(|bytes| decode_record(bytes).map_err(io::Error::other));
        records.collect::<io::Result<Vec<_>>>()
    };
    std::thread::scope(|scope| {
        let parts: Vec<_> = stored
            .chunks(stored.len().div_ceil(cores).max(1))
            .map(|stored| scope.spawn(move || part(stored)))
            .collect();
        let mut all = Vec::with_capacity(stored.len());
        for part in parts {
            all.extend(part.join().expect("decoding does not panic")?);
        }
        Ok(all)
    })
}

impl StateMachine {
    /// Loads the state that was applied before the last stop.
    pub(crate) fn open(
        store: Store,
        snapshots: PathBuf,
        changes: broadcast::Sender<Changes>,
    ) -> io::Result<Self> {
        let stored = store.db.iterator_cf(store.state(), IteratorMode::Start);
        let stored = stored.map(|item| item.map(|(_, value)| value).map_err(io_error));
        let records = decode(&stored.collect::<io::Result<Vec<_>>>()?)?;
        let last = store.get_meta::<wire::LogId>(key::APPLIED)?.map(get_log_id);
        let membership = get_stored_membership(store.get_meta(key::MEMBERSHIP)?)?;
        let (index, _) = watch::channel(last.map_or(0, |id| id.index()));
        let applied = Applied { state: State::restore(records), last, membership, at: None };
        let applied = Arc::new(SharedState::new(applied));
        let digester = Digester::open(store.clone())?;
        Ok(Self { store, snapshots, applied, changes, index, digester })
    }

    pub(crate) fn shared(&self) -> Arc<SharedState> {
        self.applied.clone()
    }

    pub(crate) fn index(&self) -> watch::Receiver<u64> {
        self.index.subscribe()
    }

    /// Returns a builder that writes the state to a file in `dir`, and reports the first error.
    pub(crate) fn builder_in(&self, dir: PathBuf) -> Builder {
        Builder { store: self.store.clone(), dir, is_patient: false, omits_tasks: false }
    }

    /// Applies an entry to the state in memory. Returns the write for the disk, and the results.
    pub(crate) fn apply_entry(&self, entry: Entry) -> io::Result<(WriteBatch, Results)> {
        let rules_before: u32 = self.applied.rules();
        let index: u64 = entry.log_id.index();
        let (batch, results, changed) =
            self.applied.write(|applied| self.apply_to(applied, entry))?;
        self.note_rules(rules_before, self.applied.rules(), index)?;
        if !changed.is_empty() {
            // This fails only when nobody listens.
            let _ = self.changes.send(Arc::new(changed));
        }
        Ok((batch, results))
    }

    /// Records a rise of the apply rules, before the database has anything of the new rules.
    ///
    /// An older build would drop the fields that it does not know. So `scripts/lib/machine.sh`
    /// undoes a failed upgrade only while the file has the same content as before the upgrade.
    fn note_rules(&self, before: u32, after: u32, index: u64) -> io::Result<()> {
        if after <= before {
            return Ok(());
        }
        let path: PathBuf = self.snapshots.with_file_name(RULES_RAISED);
        fs::write(&path, format!("{after} {index}\n"))?;
        path.ancestors().take(2).try_for_each(|it| fs::File::open(it)?.sync_all())
    }

    /// Does the part of [`Self::apply_entry`] that needs the lock. Also returns the changed keys.
    fn apply_to(
        &self,
        applied: &mut Applied,
        entry: Entry,
    ) -> io::Result<(WriteBatch, Results, BTreeSet<Key>)> {
        let (mut results, mut members_changed) = (Vec::new(), false);
        let index = entry.log_id.index();
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(batch) => {
                let (rules, commands) = decode_batch(&batch.0).map_err(io::Error::other)?;
                if rules > RULES {
                    return Err(io::Error::other(format!(
                        "entry {index} needs version {rules} of the apply rules, but this build \
                         knows only versions up to {RULES}; install a newer build on this node"
                    )));
                }
                if rules < RULES_OF_FIRST_RELEASE {
                    return Err(io::Error::other(format!(
                        "entry {index} has version {rules} of the apply rules, but this build \
                         knows only versions from {RULES_OF_FIRST_RELEASE} on; run the older build \
                         on this node until it has written a snapshot"
                    )));
                }
                for command in commands {
                    let command = command.map_err(io::Error::other)?;
                    applied.at = Some(command.at);
                    results.push(apply_by(rules, &mut applied.state, index, &command));
                }
            }
            EntryPayload::Membership(membership) => {
                applied.membership = StoredMembership::new(Some(entry.log_id), membership);
                members_changed = true;
            }
        }
        applied.last = Some(entry.log_id);
        #[cfg(debug_assertions)]
        if applied.state.agents().len() <= AUDITED_AGENTS_MAX {
            let violations = fleet_core::audit(&applied.state);
            assert!(violations.is_empty(), "entry {index} broke the state: {violations:?}");
        }
        let changed = applied.state.take_changed();
        let batch = self.mirror(applied, &changed, members_changed);
        Ok((batch, results, changed))
    }

    /// Returns the write that brings the records on disk up to date.
    fn mirror(
        &self,
        applied: &Applied,
        changed: &BTreeSet<Key>,
        members_changed: bool,
    ) -> WriteBatch {
        let mut batch = WriteBatch::default();
        for key in changed {
            match encode_record_in(&applied.state, key) {
                Some(record) => batch.put_cf(self.store.state(), encode_key(key), record),
                None => batch.delete_cf(self.store.state(), encode_key(key)),
            }
        }
        self.put_position(&mut batch, applied);
        if members_changed {
            self.put_members(&mut batch, applied);
        }
        batch
    }

    fn put_position(&self, batch: &mut WriteBatch, applied: &Applied) {
        if let Some(last) = &applied.last {
            batch.put_cf(self.store.meta(), key::APPLIED, put_log_id(last).encode_to_vec());
        }
    }

    fn put_members(&self, batch: &mut WriteBatch, applied: &Applied) {
        let membership = put_stored_membership(&applied.membership).encode_to_vec();
        batch.put_cf(self.store.meta(), key::MEMBERSHIP, membership);
    }

    /// Replaces the whole state with that of a snapshot.
    fn install(&self, meta: &SnapshotMeta, file: &SnapshotFile) -> io::Result<()> {
        let records = snapshot::read(&file.path)?;
        let mut batch = WriteBatch::default();
        batch.delete_range_cf(self.store.state(), [0_u8].as_slice(), [0xff_u8].as_slice());
        let state = State::restore(records);
        for record in state.records() {
            batch.put_cf(self.store.state(), encode_key(&record.key()), encode_record(&record));
        }
        let membership: StoredMembership = meta.last_membership.clone();
        let applied = Applied { state, last: meta.last_log_id, membership, at: None };
        self.digester.forget(&mut batch);
        self.put_position(&mut batch, &applied);
        self.put_members(&mut batch, &applied);
        let index: u64 = meta.last_log_id.map_or(0, |id| id.index());
        self.note_rules(self.applied.rules(), applied.rules(), index)?;
        self.store.write(batch, true)?;
        snapshot::publish(&self.snapshots, &file.path, meta)?;
        self.applied.write(|current| *current = applied);
        self.index.send_replace(index);
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok(self.applied.read(|applied| (applied.last, applied.membership.clone())))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let index = entry.log_id.index();
            let began: Instant = Instant::now();
            let (batch, results) = self.apply_entry(entry)?;
            self.index.send_replace(index);
            if let Some(responder) = responder {
                responder.send(results);
            }
            // The answer does not wait for this write, because a lost write is made again from the
            // log.
            self.store.write(batch, false)?;
            if let Some(at) = self.applied.read(|applied| applied.at) {
                self.digester.after_entry(index, at).await;
            }
            note_apply(began.elapsed());
        }
        Ok(())
    }

    /// Returns a builder that repeats failed attempts, unless openraft forces a snapshot.
    ///
    /// openraft does so while the node starts. The node must report the error then, because
    /// otherwise it would hang.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Self::SnapshotBuilder> {
        let (store, dir) = (self.store.clone(), self.snapshots.clone());
        Some(Builder { store, dir, is_patient: !force, omits_tasks: false })
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.builder_in(self.snapshots.clone())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        tokio::task::block_in_place(|| self.install(meta, &snapshot))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        snapshot::current(&self.snapshots)
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::convert::storage::encode_batch;

    use super::*;
    use crate::type_config::{Batch, LeaderId};

    #[test]
    fn an_entry_with_unknown_rules_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(&dir.path().join("db")).unwrap();
        let machine =
            StateMachine::open(store, dir.path().into(), broadcast::channel(1).0).unwrap();
        let entry = |index, rules| Entry {
            log_id: LogId::new(LeaderId { term: 1, node_id: 1 }, index),
            payload: EntryPayload::Normal(Batch(encode_batch(rules, &[]).into())),
        };
        assert!(machine.apply_entry(entry(1, RULES)).is_ok());
        let refused = machine.apply_entry(entry(2, RULES + 1)).err().unwrap();
        assert!(refused.to_string().contains("install a newer build"), "{refused}");
        assert!(machine.apply_entry(entry(2, RULES_OF_FIRST_RELEASE - 1)).is_err());
        assert_eq!(machine.shared().read(|applied| applied.last).unwrap().index(), 1);
    }
}
