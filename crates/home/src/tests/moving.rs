//! Points move to another node.

use std::{fs, os::unix::fs::MetadataExt, time::SystemTime};

use fleet_proto::home::{SyncEnd, SyncResponse};

use super::fixture::{Fixture, assert_same, contents, data_bytes};
use crate::{Index, Skip, Source, StoreError};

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
