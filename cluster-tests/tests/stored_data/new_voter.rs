//! A new voter replays a release's log from its first entry, and must get the same records.
//!
//! The old voters hold records that the release has computed, and the new voter computes them with
//! the present build. The daemons compare their digests only once an hour and report only a
//! difference, so a silent status would prove nothing. The test therefore reads the input of the
//! digest from each database, which also lets it name the record that differs.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use cluster_tests::{Cluster, until};
use fleet_core::model::Record;
use fleet_proto::{convert::storage::decode_record, v1::node::State};
use rocksdb::{DB, IteratorMode, Options};
use tempfile::TempDir;

use super::CLOCK_LIBRARY;

/// The host that has no stored data.
pub const NEW_HOST: u32 = 4;

/// The content of a voter's database at one moment.
struct Applied {
    /// The encoded id of the last entry that the records contain.
    entry: Vec<u8>,
    records: BTreeMap<Vec<u8>, Record>,
}

/// Reads the database of a running voter. Returns `None` while the voter replaces its files.
fn applied_by(cluster: &Cluster, host: u32) -> Option<Applied> {
    let folder = cluster.folder(host, "data").join("raft/db");
    let db: DB =
        DB::open_cf_for_read_only(&Options::default(), folder, ["meta", "state"], false).ok()?;
    let entry: Vec<u8> = db.get_cf(db.cf_handle("meta").unwrap(), "applied").unwrap()?;
    let stored = db.iterator_cf(db.cf_handle("state").unwrap(), IteratorMode::Start);
    // A release may have written the same record in other bytes.
    let records =
        stored.map(Result::unwrap).map(|(key, bytes)| (key.into(), decode_record(&bytes).unwrap()));
    Some(Applied { entry, records: records.collect() })
}

/// Describes each record in which a voter differs from the new voter, after the same entry.
fn differences_from(cluster: &Cluster, host: u32) -> Vec<String> {
    let (old, new) = until(60, &format!("the same entry on n{host} and on the new voter"), || {
        let both = (applied_by(cluster, host)?, applied_by(cluster, NEW_HOST)?);
        (both.0.entry == both.1.entry).then_some(both)
    });
    assert!(!old.records.is_empty(), "n{host} has no records");
    let keys: BTreeSet<&Vec<u8>> = old.records.keys().chain(new.records.keys()).collect();
    let pairs = keys.into_iter().map(|key| (old.records.get(key), new.records.get(key)));
    pairs
        .filter(|(stored, replayed)| stored != replayed)
        .map(|(stored, replayed)| format!("stored:   {stored:?}\nreplayed: {replayed:?}"))
        .collect()
}

/// Adds a fourth voter that takes no agents, with the calendar of the other nodes.
fn join(cluster: &mut Cluster, stored: &TempDir) {
    let library = stored.path().join(CLOCK_LIBRARY);
    let clock = library.exists().then(|| ("LD_PRELOAD", library.to_str().unwrap()));
    cluster.ok(&["placement", "set", "--voters", "5"]);
    let join = ["join", "10.86.0.1:7400", "--token-file", "-", "--no-start"];
    let place = ["--advertise", "10.86.0.4", "--name", "n4"];
    let token: String = cluster.token(&[]);
    let joined = cluster.on_with(NEW_HOST, clock.as_slice(), &[&join[..], &place].concat(), &token);
    assert_eq!(joined.code, 0, "{joined:?}");
    cluster.ok(&["node", "cordon", "n4"]);
    cluster.start_with(NEW_HOST, |daemon| {
        daemon.envs(clock);
    });
    until(60, "the vote of n4", || {
        let node = cluster.nodes()?.into_iter().find(|it| it.display_name == "n4")?;
        (node.votes && node.state() == State::Active).then_some(())
    });
}

/// Lets a voter join by the log, and compares its records with those of each old voter.
///
/// Call this early, because a later change of a record could hide a difference.
pub fn assert_new_voter_agrees(cluster: &mut Cluster, stored: &TempDir) {
    join(cluster, stored);
    for host in 1..NEW_HOST {
        let differs: Vec<String> = differences_from(cluster, host);
        assert!(differs.is_empty(), "n{host} and the new voter differ:\n{}", differs.join("\n\n"));
    }
    let snapshots = fs::read_dir(cluster.folder(NEW_HOST, "data").join("raft/snapshots"));
    assert_eq!(snapshots.unwrap().count(), 0, "the new voter has got a snapshot, and not the log");
}
