//! A round reads what the kernel has reported, and walks through HOME when reports are missing.

use std::{
    cell::RefCell,
    fs, io,
    num::NonZeroUsize,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    time::{Duration, Instant, SystemTime},
};

use fleet_proto::home::{SyncEnd, SyncResponse};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    fixture::{Fixture, Running, settle},
    syncing::edit,
};
use crate::{
    Freezer, Index, SourceError, Watcher, Watchers, journal, store::Work, unwatched::Unwatched,
};

/// An agent that does something just before each freeze.
struct Busy<F>(RefCell<F>);

impl<F: FnMut() -> io::Result<()>> Freezer for Busy<F> {
    fn freeze(&self) -> io::Result<()> {
        self.0.borrow_mut()()
    }

    fn thaw(&self) {}

    fn processes(&self) -> io::Result<Vec<u32>> {
        Ok(Vec::new())
    }
}

/// Makes a round during which HOME changes. Applies its changes twice, as after a crash.
fn sync_during_edits(fixture: &mut Fixture, random: &mut StdRng) {
    let mut receiver = fixture.receive();
    let mut index = std::mem::take(&mut fixture.index);
    let mut freezes = 0;
    let agent = Busy(RefCell::new(|| {
        (0..random.random_range(0..6)).for_each(|_| edit(fixture, random));
        freezes += 1;
        if freezes < 3 && random.random() { Err(io::Error::other("late")) } else { Ok(()) }
    }));
    let mut send = |changes| {
        receiver.add(SyncResponse { changes, ..SyncResponse::default() }).unwrap();
        Ok(())
    };
    fixture.source().sync(&mut index, Some(&agent), &mut send).unwrap();
    (fixture.index, fixture.base) = (index, fixture.base + 1);
    let end = Some(SyncEnd { base: fixture.base, generation: 1, ..SyncEnd::default() });
    receiver.add(SyncResponse { end, ..SyncResponse::default() }).unwrap();
    let Some(journal) = receiver.journal.take() else {
        receiver.finish().unwrap();
        return;
    };
    journal.complete(&Work::start(&fixture.store).unwrap(), receiver.began).unwrap();
    let path = fixture.copy().with_file_name(journal::COMPLETE);
    let saved = fs::read(&path).unwrap();
    fixture.store.recover().unwrap();
    fs::write(&path, saved).unwrap();
    fixture.store.recover().unwrap();
}

#[test]
fn events_alone_keep_a_copy_equal() {
    for seed in 0..40 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut fixture = Fixture::watched();
        for round in 0..40 {
            (0..random.random_range(0..8)).for_each(|_| edit(&fixture, &mut random));
            if round % 4 == 0 {
                settle();
            }
            match random.random_range(0..10) {
                0 => fixture.base = 0,
                1 => {
                    let now = SystemTime::now() + Duration::from_secs(round * 4_000);
                    fixture.store.update_points(now).unwrap();
                }
                2 => {
                    let late = Busy(RefCell::new(|| Err(io::Error::other("late"))));
                    drop(fixture.read(Some(&late)));
                }
                _ => {}
            }
            sync_during_edits(&mut fixture, &mut random);
            let result = catch_unwind(AssertUnwindSafe(|| fixture.assert_equal()));
            assert!(result.is_ok(), "seed {seed}, round {round}");
        }
    }
}

/// Makes a fixture blind to writes by a name outside HOME. They then stand for the writes of a
/// process that the node does not know.
fn forget_unwatched(fixture: &mut Fixture) {
    fixture.index.tracking.unwatched = Unwatched::default();
}

/// Returns a fixture whose copy is current, and a function that changes a file without an event.
fn with_hidden_write() -> (Fixture, impl Fn(&str)) {
    let mut fixture = Fixture::watched();
    fixture.write("dir/hidden", "old");
    let outside = fixture.home.with_file_name("outside");
    fs::hard_link(fixture.home.join("dir/hidden"), &outside).unwrap();
    settle();
    assert!(fixture.sync_with(Some(&Running)).0.is_watched);
    forget_unwatched(&mut fixture);
    (fixture, move |text| fs::write(&outside, text).unwrap())
}

fn hidden(fixture: &Fixture) -> String {
    fs::read_to_string(fixture.copy().join("dir/hidden")).unwrap()
}

#[test]
fn a_round_looks_only_at_reported_paths_until_the_agent_stops() {
    let (mut fixture, write) = with_hidden_write();
    write("new");
    fixture.write("dir/reported", "1");
    assert!(fixture.sync_with(Some(&Running)).0.changed);
    assert_eq!(hidden(&fixture), "old");
    fixture.sync();
    fixture.assert_equal();
}

#[test]
fn the_sweep_finds_a_change_without_an_event() {
    let (mut fixture, write) = with_hidden_write();
    fixture.limits.sweep_rounds = NonZeroUsize::new(3);
    for text in ["second", "third"] {
        forget_unwatched(&mut fixture);
        write(text);
        (0..3).for_each(|_| drop(fixture.sync_with(Some(&Running))));
        assert_eq!(hidden(&fixture), text);
    }
}

#[test]
fn lost_events_cause_a_walk_outside_the_freeze() {
    let (mut fixture, write) = with_hidden_write();
    (0..1_001).for_each(|index| fixture.write(&format!("many/{index}"), ""));
    fixture.sync_with(Some(&Running));
    fixture.write("reported", "1");
    let queued = fs::read_to_string("/proc/sys/fs/inotify/max_queued_events").unwrap();
    let files = ["many/0", "many/1"].map(|name| fs::File::open(fixture.home.join(name)).unwrap());
    let mut freezes = 0;
    let agent = Busy(RefCell::new(|| {
        freezes += 1;
        if freezes == 1 {
            write("new");
            // The kernel merges equal events that follow each other.
            for file in files.iter().cycle().take(queued.trim().parse::<usize>().unwrap() + 1) {
                file.set_modified(SystemTime::now())?;
            }
        }
        Ok(())
    }));
    fixture.sync_with(Some(&agent));
    assert_eq!(freezes, 2);
    fixture.assert_equal();
}

#[test]
fn a_home_with_too_many_directories_is_walked() {
    let mut fixture = Fixture::new();
    fixture.watcher = Some(Watcher::without_threads(3, 0).unwrap());
    fixture.write("a/b/file", "1");
    assert!(fixture.sync_with(Some(&Running)).0.is_watched);
    for text in ["1", "2"] {
        fixture.write("a/b/c/d/file", text);
        assert!(!fixture.sync_with(Some(&Running)).0.is_watched);
        fixture.assert_equal();
    }
}

#[test]
fn a_stopped_home_is_quiet_until_it_changes_or_is_replaced() {
    let mut fixture = Fixture::watched();
    fixture.write("dir/file", "1");
    settle();
    fixture.sync_with(Some(&Running));
    assert!(!fixture.index.is_quiet());
    fixture.sync();
    assert!(fixture.index.is_quiet());
    fixture.write("dir/file", "2");
    assert!(!fixture.index.is_quiet());
    settle();
    fixture.sync();
    assert!(fixture.index.is_quiet());

    fs::rename(&fixture.home, fixture.home.with_file_name("left")).unwrap();
    fixture.write("imported", "3");
    assert!(!fixture.index.is_quiet());
    fixture.sync_with(Some(&Running));
    fixture.write("imported", "4");
    fixture.sync_with(Some(&Running));
    fixture.assert_equal();
}

#[test]
fn two_copies_of_a_home_get_all_events() {
    let mut fixture = Fixture::watched();
    fixture.write("dir/file", "1");
    settle();
    fixture.sync_with(Some(&Running));
    let mut second = Index::default();
    let mut sync_second = |fixture: &Fixture| -> Result<bool, SourceError> {
        Ok(fixture.source().sync(&mut second, Some(&Running), &mut |_| Ok(()))?.changed)
    };
    assert!(sync_second(&fixture).unwrap());
    fixture.write("dir/file", "2");
    settle();
    fixture.sync_with(Some(&Running));
    assert!(sync_second(&fixture).unwrap());
    drop(second);
    fixture.write("dir/file", "3");
    fixture.sync_with(Some(&Running));
    fixture.assert_equal();
}

#[test]
fn a_running_agent_needs_a_round_only_after_a_change() {
    let mut fixture = Fixture::watched();
    (0..30).for_each(|number| fixture.write(&number.to_string(), "1"));
    let outside = fixture.home.with_file_name("outside");
    fs::hard_link(fixture.home.join("7"), &outside).unwrap();
    settle();
    fixture.sync_with(Some(&Running));
    forget_unwatched(&mut fixture);
    let passes_120_rounds = |fixture: &mut Fixture| (0..10).all(|_| fixture.index.verify(12));
    assert!(passes_120_rounds(&mut fixture));

    fs::write(outside, "without an event").unwrap();
    assert!(fixture.index.has_no_events() && !passes_120_rounds(&mut fixture));
    settle();
    fixture.sync_with(Some(&Running));
    fixture.assert_equal();

    assert!(fixture.index.verify(0));
    fixture.write("8", "with an event");
    assert!(!fixture.index.verify(0));
}

/// Returns a fixture with a current copy of `count` files, and a further name of one outside HOME.
fn with_files(count: usize, watches_max: usize) -> (Fixture, PathBuf) {
    let mut fixture = Fixture::new();
    fixture.watcher = Some(Watcher::without_threads(usize::MAX, watches_max).unwrap());
    fixture.write("dir/hidden", "old");
    (1..count).for_each(|number| fixture.write(&number.to_string(), ""));
    let outside: PathBuf = fixture.home.with_file_name("outside");
    fs::hard_link(fixture.home.join("dir/hidden"), &outside).unwrap();
    settle();
    fixture.sync_with(Some(&Running));
    (fixture, outside)
}

fn count_unwatched(fixture: &Fixture) -> usize {
    fixture.index.tracking.unwatched.mark(&fixture.index.files, &mut Default::default())
}

#[test]
fn a_verdict_compares_only_the_files_that_somebody_has_opened() {
    let (mut fixture, outside) = with_files(100, usize::MAX);
    assert!(fixture.index.verify(0) && count_unwatched(&fixture) == 0);
    fs::read(&outside).unwrap();
    assert!(fixture.index.verify(0) && count_unwatched(&fixture) == 1);

    // A round watches the files again, even if it finds no change.
    fixture.assert_equal();
    assert!(!fixture.index.verify(0) && !fixture.sync_with(Some(&Running)).0.changed);
    assert!(fixture.index.verify(0) && count_unwatched(&fixture) == 0);
    fs::write(&outside, "new").unwrap();
    assert!(fixture.index.has_no_events() && !fixture.index.verify(0));
}

#[test]
fn many_files_without_watches_cost_no_write() {
    // Each file causes two events, so reading them all fills the queue.
    for watches_max in [0, usize::MAX] {
        let (mut fixture, outside) = with_files(10_100, watches_max);
        (1..10_100).for_each(|it| drop(fs::File::open(fixture.home.join(it.to_string()))));
        fs::write(&outside, "new").unwrap();
        assert!(!fixture.index.verify(0));
        fixture.write("1", "an event hurries the round");
        fixture.is_awaited = true;
        fixture.sync_with(Some(&Running));
        fixture.store.complete_copy().unwrap();
        assert_eq!(hidden(&fixture), "new");
    }
}

/// Returns a fixture of a fleet with a number of directories, and whether its HOME is watched.
fn of_fleet(watchers: &Watchers, fleet: &str, directories: usize) -> (Fixture, bool) {
    let mut fixture = Fixture::new();
    fixture.watcher = Some(watchers.of(&fleet.parse().unwrap()));
    (0..directories).for_each(|number| fixture.write(&format!("{number}/file"), ""));
    let is_watched: bool = fixture.sync_with(Some(&Running)).0.is_watched;
    (fixture, is_watched)
}

#[test]
fn a_flood_of_events_spoils_only_the_fleets_that_share_its_queue() {
    for can_raise in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let limit = folder.path().join("max_user_instances");
        if can_raise {
            fs::write(&limit, "1\n").unwrap();
        }
        let watchers = Watchers::new([1_000, 1_000], limit.clone()).unwrap();
        let [(noisy, _), (quiet, _)] = ["noisy", "quiet"].map(|it| of_fleet(&watchers, it, 2));
        let files = ["0/file", "1/file"].map(|it| fs::File::create(noisy.home.join(it)).unwrap());
        for file in files.iter().cycle().take(20_000) {
            std::os::unix::fs::FileExt::write_all_at(file, b"x", 0).unwrap();
        }
        assert_eq!(quiet.index.has_no_events(), can_raise);
        assert_eq!(fs::read_to_string(limit).ok().as_deref(), can_raise.then_some("8"));
    }
}

#[test]
fn the_thread_pauses_after_a_flood_but_a_round_misses_nothing() {
    let mut fixture = Fixture::watched();
    let files = ["one", "other"].map(|it| fs::File::create(fixture.home.join(it)).unwrap());
    fixture.sync_with(Some(&Running));
    let (queue, before) = (fixture.watcher.as_ref().unwrap().queues()[0].clone(), Instant::now());
    let queued = fs::read_to_string("/proc/sys/fs/inotify/max_queued_events").unwrap();
    for file in files.iter().cycle().take(queued.trim().parse::<usize>().unwrap() + 1) {
        std::os::unix::fs::FileExt::write_all_at(file, b"x", 0).unwrap();
    }
    fixture.sync_with(Some(&Running));
    fixture.write("during the pause", "1");
    queue.drain(before);
    assert!(!fixture.index.has_writes());
    fixture.sync_with(Some(&Running));
    fixture.assert_equal();
    fixture.write("after the pause", "1");
    queue.drain(Instant::now() + Duration::from_secs(1));
    assert!(fixture.index.has_writes());
}

#[test]
fn a_fleet_that_has_all_watches_leaves_a_small_fleet_its_share() {
    let limit = tempfile::NamedTempFile::new().unwrap();
    fs::write(&limit, "128").unwrap();
    let watchers = Watchers::new([128, 0], limit.path().into()).unwrap();
    let (greedy, is_watched) = of_fleet(&watchers, "greedy", 127);
    assert!(is_watched && !of_fleet(&watchers, "greedy", 0).1);
    assert!(of_fleet(&watchers, "small", 1).1 && !of_fleet(&watchers, "large", 100).1);
    drop(greedy);
    assert!(of_fleet(&watchers, "large", 127).1);
    assert_eq!(fs::read_to_string(&limit).unwrap(), "128", "a higher limit stays");
}
