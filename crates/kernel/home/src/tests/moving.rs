//! Points move to another node.

use std::{fs, os::unix::fs::MetadataExt, time::SystemTime};

use fleet_proto::{
    home::{SyncEnd, SyncResponse},
    host::Point,
};

use super::fixture::{Fixture, assert_same, contents, data_bytes};
use crate::{HomeStore, Index, PointReceiver, Skip, Source, StoreError};

#[test]
fn a_point_arrives_whole_or_not_at_all_and_shares_the_files_of_the_copy() {
    let mut old = Fixture::new();
    let mut new = Fixture::new();
    for (fixture, memory) in [(&mut old, "earlier"), (&mut new, "later")] {
        fixture.write("large", vec![7; 1 << 20]);
        fixture.write("memory", memory);
        fixture.write(memory, "only here");
        let large = fs::File::open(fixture.home.join("large")).unwrap();
        large.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        fixture.sync();
    }
    old.store.update_points(SystemTime::now()).unwrap();
    let point = old.store.made_points().remove(0);
    let sent = old.store.open(&point.name).unwrap();
    let receive = |is_whole: bool| {
        let mut receiver = new.store.receive_point(&point).unwrap().unwrap();
        let mut index = Index::default();
        let mut add_known = |known| {
            index.add_known(known);
            Ok(())
        };
        receiver.known(&mut add_known).unwrap();
        let mut messages = Vec::new();
        let mut send = |changes| {
            messages.push(SyncResponse { changes, ..SyncResponse::default() });
            Ok(())
        };
        Source::new(sent.path(), &Skip::default(), old.uid)
            .sync(&mut index, None, &mut send)
            .unwrap();
        assert!(data_bytes(&messages) < 100, "the large file travels again");
        let end = is_whole.then(SyncEnd::default);
        messages.push(SyncResponse { end, ..SyncResponse::default() });
        messages.iter().for_each(|message| receiver.add(message).unwrap());
        receiver.finish()
    };
    assert!(matches!(receive(false), Err(StoreError::Incomplete)));
    assert_eq!(new.store.made_points(), []);

    receive(true).unwrap();
    assert_eq!(new.store.made_points(), std::slice::from_ref(&point));
    let arrived = new.store.open(&point.name).unwrap().path().to_owned();
    assert_same(&contents(&arrived), &contents(sent.path()));
    assert_eq!(fs::metadata(arrived.join("large")).unwrap().nlink(), 2);
    new.assert_equal();
    assert!(new.store.receive_point(&point).unwrap().is_none());
}

/// Returns a fixture with a copy, and the receiver of a point that lacks only its end.
fn during_a_transfer() -> (Fixture, PointReceiver) {
    let mut fixture = Fixture::new();
    fixture.write("memory", "earlier");
    fixture.sync();
    let point =
        Point { name: "daily-1".into(), at_ms: 1_000, uid: fixture.uid, ..Point::default() };
    let mut receiver = fixture.store.receive_point(&point).unwrap().unwrap();
    receiver.add(&SyncResponse { end: Some(SyncEnd::default()), ..Default::default() }).unwrap();
    (fixture, receiver)
}

/// Fails instead of waiting, if a round would have to wait for the lock of the agent's files.
fn assert_unlocked(fixture: &Fixture) {
    fs::File::open(fixture.store.path("")).unwrap().try_lock().unwrap();
}

#[test]
fn the_copy_goes_on_while_a_point_is_received_or_sent() {
    let (mut fixture, receiver) = during_a_transfer();
    assert_unlocked(&fixture);
    fixture.write("memory", "changed");
    fixture.sync();
    fixture.assert_equal();
    fixture.store.update_points(SystemTime::now()).unwrap();
    receiver.finish().unwrap();

    let sent = fixture.store.open("daily-1").unwrap().unlocking_point();
    assert_unlocked(&fixture);
    assert_eq!(fs::read_to_string(sent.path().join("memory")).unwrap(), "earlier");
    fixture.store.check_still_open(&sent).unwrap();
    fixture.store.remove_points().unwrap();
    assert!(matches!(fixture.store.check_still_open(&sent), Err(StoreError::NoState { .. })));
}

#[test]
fn no_point_arrives_after_a_deletion() {
    let deletions: [fn(&HomeStore); 2] =
        [|it| it.erase(u32::MAX).unwrap(), |it| assert_eq!(it.remove_points().unwrap(), 0)];
    for delete in deletions {
        let (fixture, receiver) = during_a_transfer();
        assert_unlocked(&fixture);
        delete(&fixture.store);
        assert!(receiver.finish().is_err());
        assert!(fixture.store.made_points().is_empty() && !fixture.store.path("arriving").exists());
    }
}
