//! The state of a cluster without a running node: read from a backup, or from the directory of a
//! voter whose daemon is stopped.
//!
//! A cluster that lost its majority continues from such a state, with one voter.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Read},
    path::Path,
};

use fleet_core::{LEAP, State};
use fleet_proto::{
    convert::storage::{decode_batch, encode_key, encode_record},
    storage as wire,
};
use fleet_types::{NodeId, Timestamp};
use openraft::EntryPayload;
use prost::Message;
use rocksdb::{IteratorMode, WriteBatch};
use tokio::sync::broadcast;

use crate::{
    applied::Applied,
    codec::{get_entry, get_vote, put_log_id, put_stored_membership, put_vote},
    error::OpenError,
    high_water::HighWater,
    integrity, snapshot,
    state_machine::StateMachine,
    store::{Store, io_error, key},
    type_config::{Address, Entry, LeaderId, LogId, Membership, StoredMembership, Vote},
};

/// The state of a cluster after a certain entry of its log.
pub struct Saved {
    /// The state.
    pub state: State,
    /// Time of the last command in the log; 0 if the log has none.
    pub changed: Timestamp,
    /// The voters, as Raft knows them, with the addresses at which they call each other.
    pub voters: BTreeMap<NodeId, String>,
    last: LogId,
    /// The latest term that is known.
    term: u64,
}

/// Position in the log, in the order in which voters compare it. The voter with the greatest
/// position knows most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Term of the last entry.
    pub term: u64,
    /// Index of the last entry.
    pub index: u64,
}

fn voters(membership: &StoredMembership) -> BTreeMap<NodeId, String> {
    let ids: BTreeSet<u64> = membership.membership().voter_ids().collect();
    let voters = membership.nodes().filter(|(id, _)| ids.contains(id));
    voters.map(|(id, address)| (NodeId(*id), address.0.clone())).collect()
}

/// Returns the position before the first entry of a log.
fn first() -> LogId {
    LogId::new(LeaderId { term: 0, node_id: 0 }, 0)
}

/// Returns the position after which a new log begins. No other voter can know as much.
fn leap(last: LogId, term: u64, node: NodeId) -> LogId {
    let leader = LeaderId { term: term + LEAP, node_id: node.0 };
    LogId::new(leader, last.index() + LEAP)
}

impl Saved {
    /// Reads a file that [`Node::copy_state`](crate::Node::copy_state) wrote.
    ///
    /// # Errors
    /// When the content is damaged or was written by a newer version.
    pub fn read(source: impl Read) -> io::Result<Self> {
        let (meta, records) = snapshot::read_from(source)?;
        let last = meta.last_log_id.unwrap_or_else(first);
        Ok(Self {
            state: State::restore(records),
            changed: Timestamp(0),
            voters: voters(&meta.last_membership),
            last,
            term: last.committed_leader_id().term,
        })
    }

    /// Reads the storage of a voter whose daemon is stopped.
    ///
    /// Applies all entries of its log, because each of them may have been acknowledged. `dir` and
    /// `acknowledged` are the paths in [`RaftConfig`](crate::RaftConfig).
    ///
    /// # Errors
    /// When the storage is damaged or lost acknowledged entries.
    pub fn of_stopped(dir: &Path, acknowledged: &Path) -> Result<Self, OpenError> {
        let store = Store::open(&dir.join("db"))?;
        integrity::check(&store, HighWater::open(acknowledged)?.1)?;
        let vote: Option<wire::Vote> = store.get_meta(key::VOTE)?;
        let voted = vote.map(|vote| get_vote(Some(vote))).transpose()?;
        let machine =
            StateMachine::open(store.clone(), dir.join("snapshots"), broadcast::channel(1).0)?;
        let applied = machine.shared();
        let mut changed = Timestamp(0);
        for item in store.db.iterator_cf(store.log(), IteratorMode::Start) {
            let bytes = item.map_err(io_error)?.1;
            let entry = get_entry(wire::LogEntry::decode(&*bytes).map_err(io::Error::other)?)?;
            changed = changed.max(time_of(&entry)?);
            if applied.read(|applied| applied.last).is_none_or(|last| last < entry.log_id) {
                // The stored records stay as they are. Only the state in memory changes.
                machine.apply_entry(entry)?;
            }
        }
        let Applied { state, last, membership, .. } = applied.write(std::mem::take);
        let last = last.unwrap_or_else(first);
        let term = voted.map_or(0, |vote| vote.leader_id.term);
        Ok(Self {
            state,
            changed,
            voters: voters(&membership),
            last,
            term: term.max(last.committed_leader_id().term),
        })
    }

    /// Returns the position of the last entry that the state contains.
    pub fn position(&self) -> Position {
        Position { term: self.last.committed_leader_id().term, index: self.last.index() }
    }

    /// Returns the revision of the changes with which one voter continues alone.
    pub fn next_revision(&self) -> u64 {
        self.last.index() + LEAP
    }

    /// Writes the storage of a voter that continues alone with `state`.
    ///
    /// `address` is the `host:port` of its peer listener. `dir` must not exist.
    ///
    /// # Errors
    /// When the storage cannot be written, for example because the disk is full.
    pub fn found(
        &self,
        dir: &Path,
        node: NodeId,
        address: &str,
        state: &State,
    ) -> Result<(), OpenError> {
        fs::create_dir_all(dir.join("snapshots"))?;
        let store = Store::open(&dir.join("db"))?;
        let last = leap(self.last, self.term, node);
        let address = Address(address.to_owned());
        let members = Membership::new(vec![[node.0].into()], BTreeMap::from([(node.0, address)]));
        let members = members.map_err(|error| OpenError::Raft(error.to_string()))?;
        let members = StoredMembership::new(Some(last), members);
        let leader_id = *last.committed_leader_id();
        let mut batch = WriteBatch::default();
        for record in state.records() {
            batch.put_cf(store.state(), encode_key(&record.key()), encode_record(&record));
        }
        for (name, bytes) in [
            (key::APPLIED, put_log_id(&last).encode_to_vec()),
            (key::PURGED, put_log_id(&last).encode_to_vec()),
            (key::MEMBERSHIP, put_stored_membership(&members).encode_to_vec()),
            (key::VOTE, put_vote(&Vote { leader_id, committed: false }).encode_to_vec()),
        ] {
            batch.put_cf(store.meta(), name, bytes);
        }
        Ok(store.write(batch, true)?)
    }
}

/// Returns the time of the last command of an entry; 0 if it has none.
fn time_of(entry: &Entry) -> io::Result<Timestamp> {
    let EntryPayload::Normal(batch) = &entry.payload else { return Ok(Timestamp(0)) };
    let (_, commands) = decode_batch(&batch.0).map_err(io::Error::other)?;
    Ok(commands.filter_map(Result::ok).map(|command| command.at).max().unwrap_or(Timestamp(0)))
}
