//! The RocksDB database that holds both the log and the applied state.
//!
//! There are three column families: `log` holds entries by index, `meta` holds a few single values,
//! and `state` holds the records. All three share one write-ahead log. A crash can therefore only
//! lose the last writes, and the applied state on disk is never newer than the log on disk.

use std::{io, path::Path, sync::Arc};

use fleet_runtime::is_in_memory;
use prost::Message;
use rocksdb::{
    BlockBasedOptions, ColumnFamily, DB, DBRecoveryMode, MemtableFactory, Options, WriteBatch,
    WriteOptions,
};

use crate::{codec::malformed, error::OpenError};

/// Size of the memtable of each column family, in bytes.
///
/// A starting node reads the content of the memtables back from the write-ahead log. Memtables of
/// four times this size make a start take a third longer, and do not make writes faster.
const IN_MEMORY_MAX: usize = 16 << 20;

/// Returns the options of each column family.
fn families() -> [(&'static str, Options); 3] {
    let mut common = Options::default();
    common.set_write_buffer_size(IN_MEMORY_MAX);
    // A cache is of no use, because tables are read from start to end and then not again.
    let mut tables = BlockBasedOptions::default();
    tables.disable_cache();
    common.set_block_based_table_factory(&tables);
    // Records are only read all at once, for a snapshot or when the node starts. Sorting them then
    // is cheaper than at each write.
    let mut state = common.clone();
    state.set_memtable_factory(MemtableFactory::Vector);
    [("log", common.clone()), ("meta", common), ("state", state)]
}

/// Keys of the `meta` column family.
pub(crate) mod key {
    /// The last vote.
    pub(crate) const VOTE: &[u8] = b"vote";
    /// The last log entry that was removed after a snapshot.
    pub(crate) const PURGED: &[u8] = b"purged";
    /// The last log entry that the records contain.
    pub(crate) const APPLIED: &[u8] = b"applied";
    /// The members as of the last applied entry.
    pub(crate) const MEMBERSHIP: &[u8] = b"membership";
    /// The latest digest of the records.
    pub(crate) const DIGEST: &[u8] = b"digest";
}

/// The open database.
#[derive(Clone)]
pub(crate) struct Store {
    pub(crate) db: Arc<DB>,
}

/// Converts an error of RocksDB.
pub(crate) fn io_error(error: rocksdb::Error) -> io::Error {
    io::Error::other(error)
}

/// Returns the index of the log entry that is stored under `key`.
pub(crate) fn index_of(key: &[u8]) -> io::Result<u64> {
    let bytes = key.try_into().map_err(|_| malformed("log key"))?;
    Ok(u64::from_be_bytes(bytes))
}

/// Returns the damage that keeps the database below Raft's directory from opening. Changes no file.
pub fn find_damage(raft_dir: &Path) -> Option<String> {
    find_corruption(raft_dir).map(rocksdb::Error::into_string)
}

/// Replaces an error of reading by the damage behind it, whose message has the way out.
pub(crate) fn name_damage(raft_dir: &Path, error: OpenError) -> OpenError {
    find_corruption(raft_dir)
        .map_or(error, |damage| OpenError::Damaged { path: raft_dir.join("db"), damage })
}

fn find_corruption(raft_dir: &Path) -> Option<rocksdb::Error> {
    let dir = &raft_dir.join("db");
    let look = || {
        let mut options = Options::default();
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        let error = match DB::open_cf_with_opts_for_read_only(&options, dir, families(), false) {
            // Only a read checks the blocks of a table.
            Ok(db) => families().into_iter().find_map(|(name, _)| {
                db.iterator_cf(&db.cf_handle(name)?, rocksdb::IteratorMode::Start)
                    .find_map(Result::err)
            })?,
            Err(error) => error,
        };
        (error.kind() == rocksdb::ErrorKind::Corruption).then_some(error)
    };
    // A daemon that starts replaces files, which looks like damage for a moment.
    dir.exists().then(look)?.filter(|first| look().as_ref() == Some(first))
}

impl Store {
    /// Opens the database in `dir`, or creates it.
    pub(crate) fn open(dir: &Path) -> Result<Self, OpenError> {
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        // Recovery stops at the first incomplete or damaged record, so that no write in between is
        // missing. A power cut leaves an incomplete record, which was never acknowledged.
        // `integrity` checks whether acknowledged entries were dropped too.
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        options.set_track_and_verify_wals_in_manifest(true);
        options.set_paranoid_checks(true);
        options.set_max_total_wal_size(64 << 20);
        // Write data out little by little. Otherwise syncing a whole file delays the sync of the
        // next entry.
        options.set_bytes_per_sync(512 << 10);
        // RocksDB appends statistics to its text log every 10 minutes. By default only a restart
        // begins a new text log, and the list of changes to the tables grows to 1 GiB.
        options.set_max_log_file_size(1 << 20);
        options.set_keep_log_file_num(5);
        options.set_max_manifest_file_size(16 << 20);
        options.set_max_background_jobs(2);
        // The unsorted memtable of `state` supports only one writer at a time.
        options.set_allow_concurrent_memtable_write(false);
        // RocksDB reserves 72 MiB for its logs, which makes syncs on a disk faster. In memory,
        // where tests start thousands of nodes, the kernel would only clear these pages.
        if dir.parent().is_some_and(|parent| is_in_memory(parent).unwrap_or(false)) {
            options = options
                .get_options_from_string("allow_fallocate=false")
                .expect("RocksDB knows this option");
        }
        let db = DB::open_cf_with_opts(&options, dir, families()).map_err(|source| match source
            .kind()
        {
            rocksdb::ErrorKind::Corruption => {
                OpenError::Damaged { path: dir.to_owned(), damage: source }
            }
            _ => OpenError::Database { path: dir.to_owned(), source },
        })?;
        Ok(Self { db: Arc::new(db) })
    }

    fn family(&self, name: &str) -> &ColumnFamily {
        self.db.cf_handle(name).expect("opening the database creates every column family")
    }

    pub(crate) fn log(&self) -> &ColumnFamily {
        self.family("log")
    }

    pub(crate) fn meta(&self) -> &ColumnFamily {
        self.family("meta")
    }

    pub(crate) fn state(&self) -> &ColumnFamily {
        self.family("state")
    }

    /// Returns a message from the `meta` column family.
    pub(crate) fn get_meta<M: Message + Default>(&self, key: &[u8]) -> io::Result<Option<M>> {
        let bytes = self.db.get_pinned_cf(self.meta(), key).map_err(io_error)?;
        bytes.map(|bytes| M::decode(&*bytes).map_err(io::Error::other)).transpose()
    }

    /// Writes a batch. With `sync`, the batch is on disk when this returns.
    pub(crate) fn write(&self, batch: WriteBatch, sync: bool) -> io::Result<()> {
        let mut options = WriteOptions::default();
        options.set_sync(sync);
        self.db.write_opt(batch, &options).map_err(io_error)
    }
}
