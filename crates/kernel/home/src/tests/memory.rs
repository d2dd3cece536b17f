//! The indexes of copies have a limit, and a share of the node's memory.

use std::{fs, sync::Arc};

use fleet_types::{FleetName, limits::HOME_INDEX_PATH_BYTES};

use super::fixture::{Fixture, Running};
use crate::{
    Index, IndexMemory, SourceError,
    index::{Draft, Entry, Files, Name},
};

fn with_files(count: usize) -> Fixture {
    let fixture = Fixture::new();
    (0..count).for_each(|number| fixture.write(&number.to_string(), ""));
    fixture
}

fn read(fixture: &mut Fixture, memory: &Arc<IndexMemory>, fleet: &str) -> Result<(), SourceError> {
    let (mut index, fleet): (Index, FleetName) =
        (std::mem::take(&mut fixture.index), fleet.parse().unwrap());
    let mut source = fixture.source();
    source.memory = Some((memory, &fleet));
    let round = source.sync(&mut index, None, &mut |_| Ok(()));
    fixture.index = index;
    round.map(drop)
}

#[test]
fn a_fleet_that_has_all_memory_leaves_a_small_fleet_its_share() {
    let memory = IndexMemory::new(100_000);
    let (mut greedy, mut large, mut small) = (with_files(257), with_files(100), with_files(2));
    read(&mut greedy, &memory, "greedy").unwrap();
    let refusal: SourceError = read(&mut large, &memory, "large").unwrap_err();
    assert!(SourceError::exceeds_limit(&refusal.to_string()), "{refusal}");
    assert!(read(&mut with_files(2), &memory, "greedy").is_err());
    read(&mut small, &memory, "small").unwrap();
    // An index that does not grow goes on in a pool that is more than full.
    read(&mut greedy, &memory, "greedy").unwrap();
    drop(greedy);
    read(&mut large, &memory, "large").unwrap();
}

#[test]
fn an_index_has_a_limit_which_a_single_transfer_does_not_have() {
    let (memory, mut fixture) = (IndexMemory::new(1 << 30), with_files(10));
    fixture.limits.index_bytes = 11 * HOME_INDEX_PATH_BYTES;
    let refusal: SourceError = read(&mut fixture, &memory, "f").unwrap_err();
    assert!(matches!(refusal, SourceError::IndexTooLarge { .. }), "{refusal}");
    assert!(SourceError::exceeds_limit(&refusal.to_string()));
    fixture.sync();
    fs::remove_file(fixture.home.join("0")).unwrap();
    read(&mut fixture, &memory, "f").unwrap();
}

#[test]
fn a_failed_round_after_a_list_still_sends_the_attributes_later() {
    let mut fixture = Fixture::new();
    fixture.write("a", "same content");
    fixture.sync();
    let file = fs::File::options().write(true).open(fixture.home.join("a")).unwrap();
    file.set_modified(std::time::UNIX_EPOCH).unwrap();
    fixture.base = 0;
    let mut receiver = fixture.receive();
    let mut index: Index = std::mem::take(&mut fixture.index);
    let failing = &mut |_| Err(std::io::Error::other("the connection broke"));
    fixture.source().sync(&mut index, None, failing).unwrap_err();
    fixture.index = index;
    for message in fixture.read(None).unwrap().1 {
        receiver.add(message).unwrap();
    }
    receiver.finish().unwrap();
    fixture.assert_equal();
}

#[test]
fn an_entry_fits_the_allocation_on_which_the_limit_relies() {
    assert!(size_of::<Entry>() <= 128);
}

#[test]
fn the_list_of_an_archive_counts_until_the_archive_ends() {
    let (memory, fleet): (_, FleetName) = (IndexMemory::new(1_000), "f".parse().unwrap());
    let export = |fixture: &Fixture| {
        let mut source = fixture.source();
        source.memory = Some((&memory, &fleet));
        source.export(&mut std::io::sink())
    };
    assert!(matches!(export(&with_files(20)), Err(SourceError::ShareUsedUp)));
    assert_eq!(export(&with_files(5)).unwrap(), 5);
}

#[test]
fn an_index_counts_only_in_the_pool_that_it_has_claimed_last() {
    let [first, second] = [(); 2].map(|()| IndexMemory::new(5_000));
    let (mut one, mut other) = (with_files(10), with_files(10));
    read(&mut one, &first, "f").unwrap();
    assert!(read(&mut other, &first, "f").is_err());
    assert!(one.index.claim(&second, &"f".parse().unwrap()));
    read(&mut other, &first, "f").unwrap();
    assert!(!other.index.claim(&second, &"f".parse().unwrap()));
}

#[test]
fn a_draft_holds_one_earlier_entry_of_a_path_and_still_finds_each_way_back() {
    let (mut files, path) = (Files::default(), Name::from(&b"file"[..]));
    let sized = |size: u64| Some(Entry { size, ..Entry::default() });
    let size_in = |files: &Files| files.get(&path).map(|it| it.size);
    let mut draft = Draft::new(&mut files);
    draft.set(&path, sized(1));
    draft.commit();
    (2..=4).for_each(|size| draft.set(&path, sized(size)));
    let savepoint: usize = draft.savepoint();
    assert_eq!(savepoint, 1);
    draft.set(&path, sized(5));
    draft.undo_after(savepoint);
    assert_eq!(size_in(draft.files()), Some(4));
    draft.set(&path, None);
    draft.set(&path, sized(6));
    drop(draft);
    assert_eq!(size_in(&files), Some(1));
}

#[test]
fn the_index_takes_the_path_of_a_new_file_over_from_its_event() {
    let mut fixture = Fixture::watched();
    fixture.sync_with(Some(&Running));
    fixture.write("new", "1");
    let mut index: Index = std::mem::take(&mut fixture.index);
    let failing = &mut |_| Err(std::io::Error::other("the connection broke"));
    fixture.source().sync(&mut index, Some(&Running), failing).unwrap_err();
    let marked: Name = index.tracking.unsent.name(b"new").unwrap().clone();
    fixture.source().sync(&mut index, Some(&Running), &mut |_| Ok(())).unwrap();
    assert!(Arc::ptr_eq(&marked, &index.files.name(b"new")));
}
