//! Takes a digest of the stored records once an hour, at the same entry on every voter.
//!
//! # Problem
//! A voter loads its state from its own database, and never replays the whole log. So a record that
//! has gone wrong stays unseen until that voter leads.
//!
//! # Choice
//! The log decides when: at each entry whose time lies in another hour than that of the entry
//! before. So no election and no restart puts a digest off. The digest reads a RocksDB view at the
//! lowest priority, and never takes the lock of the state. `differences` compares the results.

use std::{io, sync::Arc};

use fleet_proto::{
    convert::storage::{decode_record, encode_record},
    raft::StateDigest,
};
use fleet_types::Timestamp;
use parking_lot::Mutex;
use prost::Message;
use rocksdb::{IteratorMode, WriteBatch};
use tokio::sync::oneshot;

use crate::{
    snapshot::{View, step_back},
    store::{Store, io_error, key},
};

const HOUR_MS: u64 = 3_600_000;

/// The latest finished digest of this node. A restart keeps it.
pub(crate) type LatestDigest = Arc<Mutex<Option<StateDigest>>>;

/// The index whose digest is still wanted. A newer entry or a snapshot cancels the digest.
type Wanted = Arc<Mutex<Option<u64>>>;

/// Takes the digests of one state machine.
pub(crate) struct Digester {
    store: Store,
    pub(crate) latest: LatestDigest,
    wanted: Wanted,
    /// The hour of the latest digest that has begun.
    hour: Option<u64>,
}

/// Returns the checksum of all records; none if `is_wanted` says no before the end.
fn checksum(store: &Store, view: &View, is_wanted: impl Fn() -> bool) -> io::Result<Option<u32>> {
    let mut crc = crc32fast::Hasher::new();
    for item in view.iterator_cf(store.state(), IteratorMode::Start) {
        if !is_wanted() {
            return Ok(None);
        }
        let (key, stored) = item.map_err(io_error)?;
        crc.update(&key);
        // An earlier release may have written the same record in other bytes.
        let record = decode_record(&stored).map(|record| encode_record(&record));
        crc.update(record.as_deref().unwrap_or(&stored));
    }
    Ok(Some(crc.finalize()))
}

impl Digester {
    pub(crate) fn open(store: Store) -> io::Result<Self> {
        let latest: Option<StateDigest> = store.get_meta(key::DIGEST)?;
        let hour: Option<u64> = latest.as_ref().map(|it| it.hour);
        Ok(Self { store, latest: Arc::new(Mutex::new(latest)), wanted: Wanted::default(), hour })
    }

    /// Drops the digest of a state that `batch` replaces.
    pub(crate) fn forget(&self, batch: &mut WriteBatch) {
        *self.wanted.lock() = None;
        *self.latest.lock() = None;
        batch.delete_cf(self.store.meta(), key::DIGEST);
    }

    /// Begins a digest if one is due. The database must be at the entry `index`, of the time `at`.
    pub(crate) async fn after_entry(&mut self, index: u64, at: Timestamp) {
        let hour: u64 = at.0 / HOUR_MS;
        if self.hour.replace(hour) == Some(hour) {
            return;
        }
        *self.wanted.lock() = Some(index);
        let store: Store = self.store.clone();
        let wanted: Wanted = self.wanted.clone();
        let latest: LatestDigest = self.latest.clone();
        let (viewing, has_view) = oneshot::channel::<()>();
        let take = move || -> io::Result<()> {
            let view: View = store.db.snapshot();
            drop(viewing);
            step_back();
            let found = checksum(&store, &view, || *wanted.lock() == Some(index))?;
            let still_wanted = wanted.lock();
            let Some(checksum) = found.filter(|_| *still_wanted == Some(index)) else {
                return Ok(());
            };
            let release: String = env!("CARGO_PKG_VERSION").into();
            let digest = StateDigest { release, index, checksum, hour };
            store.db.put_cf(store.meta(), key::DIGEST, digest.encode_to_vec()).map_err(io_error)?;
            *latest.lock() = Some(digest);
            Ok(())
        };
        // A thread of the pool would keep the low priority. The pool lets a shutdown wait.
        tokio::task::spawn_blocking(|| {
            if let Ok(Err(error)) = std::thread::spawn(take).join() {
                tracing::warn!(%error, "cannot take the digest of the state");
            }
        });
        let _ = has_view.await;
    }
}

impl Drop for Digester {
    fn drop(&mut self) {
        *self.wanted.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stored_digest_stands_for_its_hour_until_a_snapshot_arrives() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let stored: &[u8] = b"\x0a\x050.7.0\x10\x09\x1d\x01\x00\x00\x00\x20\x02";
        store.db.put_cf(store.meta(), key::DIGEST, stored).unwrap();
        let mut digester = Digester::open(store.clone()).unwrap();
        digester.after_entry(10, Timestamp(3 * HOUR_MS - 1)).await;
        let expected = StateDigest { release: "0.7.0".into(), index: 9, checksum: 1, hour: 2 };
        assert_eq!((&*digester.latest.lock(), *digester.wanted.lock()), (&Some(expected), None));

        let mut batch = WriteBatch::default();
        digester.forget(&mut batch);
        store.write(batch, false).unwrap();
        assert_eq!(*digester.latest.lock(), None);
        assert_eq!(*Digester::open(store).unwrap().latest.lock(), None);
    }
}
