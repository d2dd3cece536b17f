//! Checks, when a node opens its log, that the disk lost nothing that this node acknowledged.

use fleet_proto::storage as wire;

use crate::{
    error::OpenError,
    high_water::Mark,
    store::{Store, index_of, io_error, key},
};

/// Returns an error when an entry is missing between two others, or when the log or the vote is
/// older than `acknowledged` says.
pub(crate) fn check(store: &Store, acknowledged: Mark) -> Result<(), OpenError> {
    let path = || store.db.path().to_owned();
    let found = last_index(store)?;
    if found < acknowledged.index {
        let acknowledged = acknowledged.index;
        return Err(OpenError::LostEntries { path: path(), acknowledged, found });
    }
    let vote: Option<wire::Vote> = store.get_meta(key::VOTE)?;
    let voted_for = vote.map_or((0, 0), |vote| (vote.term, vote.node_id));
    if voted_for < acknowledged.vote {
        let (acknowledged, found) = (acknowledged.vote.0, voted_for.0);
        return Err(OpenError::LostVote { path: path(), acknowledged, found });
    }
    Ok(())
}

/// Returns the index of the last entry, after having found every entry from the first one on. The
/// log begins after what was purged.
fn last_index(store: &Store) -> Result<u64, OpenError> {
    let purged: Option<wire::LogId> = store.get_meta(key::PURGED)?;
    let mut next = purged.as_ref().map_or(0, |id| id.index + 1);
    // Unlike `iterator_cf`, a raw iterator copies no values.
    let mut entries = store.db.raw_iterator_cf(store.log());
    entries.seek_to_first();
    while let Some(key) = entries.key() {
        let found = index_of(key)?;
        if found != next {
            let path = store.db.path().to_owned();
            return Err(OpenError::MissingEntries { path, first: next, found });
        }
        next = found + 1;
        entries.next();
    }
    entries.status().map_err(io_error)?;
    Ok(next.saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use openraft::{
        EntryPayload,
        storage::{IOFlushed, RaftLogStorage, RaftLogStorageExt},
    };
    use tempfile::TempDir;

    use super::*;
    use crate::{
        log_store::LogStore,
        type_config::{Entry, LeaderId, LogId, Vote},
    };

    const LEADER: LeaderId = LeaderId { term: 3, node_id: 1 };

    fn open(dir: &Path) -> Result<(Store, LogStore), OpenError> {
        let store = Store::open(&dir.join("db"))?;
        let log = LogStore::open(store.clone(), &dir.join("mark"), 1)?;
        Ok((store, log))
    }

    fn entries(indexes: std::ops::Range<u64>) -> impl Iterator<Item = Entry> {
        indexes
            .map(|index| Entry { log_id: LogId::new(LEADER, index), payload: EntryPayload::Blank })
    }

    /// A closed log with a vote and entries 0 to 9, after `change` was made to the database.
    async fn changed(change: impl FnOnce(&Store)) -> TempDir {
        let dir = TempDir::new().unwrap();
        let (store, mut log) = open(dir.path()).unwrap();
        log.save_vote(&Vote { leader_id: LEADER, committed: false }).await.unwrap();
        log.blocking_append(entries(0..10)).await.unwrap();
        change(&store);
        dir
    }

    async fn refused(change: impl FnOnce(&Store)) -> OpenError {
        let dir = changed(change).await;
        open(dir.path()).err().expect("a damaged log was opened")
    }

    fn delete_entry(store: &Store, index: u64) {
        store.db.delete_cf(store.log(), index.to_be_bytes()).unwrap();
    }

    #[tokio::test]
    async fn a_log_that_lacks_something_is_refused() {
        let error = refused(|store| delete_entry(store, 9)).await;
        assert!(matches!(error, OpenError::LostEntries { acknowledged: 9, found: 8, .. }));
        let error = refused(|store| delete_entry(store, 4)).await;
        assert!(matches!(error, OpenError::MissingEntries { first: 4, found: 5, .. }));
        let error = refused(|store| delete_entry(store, 0)).await;
        assert!(matches!(error, OpenError::MissingEntries { first: 0, found: 1, .. }));
        let error = refused(|store| store.db.delete_cf(store.meta(), key::VOTE).unwrap()).await;
        assert!(matches!(error, OpenError::LostVote { acknowledged: 3, found: 0, .. }));
    }

    #[tokio::test]
    async fn a_log_that_was_cut_on_purpose_is_opened() {
        let dir = changed(|_| {}).await;
        let (store, mut log) = open(dir.path()).unwrap();
        log.purge(LogId::new(LEADER, 3)).await.unwrap();
        log.truncate_after(Some(LogId::new(LEADER, 6))).await.unwrap();
        drop((store, log));
        let (store, mut log) = open(dir.path()).unwrap();
        assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(LogId::new(LEADER, 6)));
        log.purge(LogId::new(LEADER, 20)).await.unwrap();
        log.blocking_append(entries(21..23)).await.unwrap();
        drop((store, log));
        open(dir.path()).unwrap();
    }

    /// A leader that loses leadership may have to remove entries that still wait for their sync.
    #[tokio::test]
    async fn entries_removed_before_their_sync_are_not_missed() {
        for _ in 0..20 {
            let dir = changed(|_| {}).await;
            let (store, mut log) = open(dir.path()).unwrap();
            for entry in entries(10..30) {
                log.append([entry], IOFlushed::noop()).await.unwrap();
            }
            log.truncate_after(Some(LogId::new(LEADER, 9))).await.unwrap();
            drop((store, log));
            open(dir.path()).unwrap();
        }
    }
}
