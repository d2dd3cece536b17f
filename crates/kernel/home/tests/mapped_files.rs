//! A program can change a file through a memory mapping without changing the file's times.
#![allow(clippy::unwrap_used, reason = "a test may")]

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::Path,
    time::{Duration, SystemTime},
};

use fleet_home::{Freezer, Index, Skip, Source, Watchers};
use fleet_proto::home::Change;
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

/// A limit for freezes that no round reaches, even if a busy machine stalls the round.
const FROZEN: Duration = Duration::from_secs(60);

/// An agent, with the process that a round knows of.
struct Running(Option<u32>);

impl Freezer for Running {
    fn freeze(&self) -> io::Result<()> {
        Ok(())
    }

    fn thaw(&self) {}

    fn processes(&self) -> io::Result<Vec<u32>> {
        Ok(self.0.into_iter().collect())
    }
}

/// Creates a file of one page, and maps it for writing.
fn mapped_file(home: &Path) -> (File, *mut u8) {
    let path = home.join("mapped");
    fs::write(&path, vec![0; 4096]).unwrap();
    let file = File::options().read(true).write(true).open(&path).unwrap();
    let access = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: the kernel chooses the address, and the file keeps its size.
    let page = unsafe { mmap(std::ptr::null_mut(), 4096, access, MapFlags::SHARED, &file, 0) };
    (file, page.unwrap().cast::<u8>())
}

fn let_clock_tick() {
    let began = SystemTime::now();
    while began.elapsed().unwrap() < Duration::from_millis(20) {
        std::thread::yield_now();
    }
}

#[test]
fn such_changes_are_found_in_every_round() {
    // In memory, a page stays dirty after a round has synced it, as under a program that never
    // rests.
    let home = tempfile::tempdir_in("/dev/shm").unwrap();
    let (file, page) = mapped_file(home.path());
    // SAFETY: the test writes nothing after it has unmapped the page.
    let write = |value| unsafe { page.write_volatile(value) };

    write(1);
    let_clock_tick();
    let (skip, uid) = (Skip::default(), file.metadata().unwrap().uid());
    let watchers = Watchers::start().unwrap();
    let (mut index, watcher) = (Index::default(), watchers.of(&"f".parse().unwrap()));
    let mut sync = |freezer: Option<&dyn Freezer>| {
        let mut source = Source::new(home.path(), &skip, uid);
        source.watcher = Some(&watcher);
        source.limits.frozen = FROZEN;
        source.sync(&mut index, freezer, &mut |_| Ok(())).unwrap().changed
    };
    let (known, unknown) = (Running(Some(std::process::id())), Running(None));
    assert!(sync(Some(&known)));
    let times = |about: fs::Metadata| (about.mtime_nsec(), about.ctime_nsec());
    let before = times(file.metadata().unwrap());
    for value in 2..5 {
        write(value);
        assert!(sync(Some(&known)));
        assert!(!sync(Some(&known)));
    }
    assert_eq!(times(file.metadata().unwrap()), before, "the change shows in the times");

    // The mapping ends between two rounds.
    write(5);
    assert!(sync(Some(&unknown)));
    // No round has seen the mapping, and the agent stops.
    write(6);
    assert!(!sync(Some(&unknown)));
    // SAFETY: nothing uses the page any more.
    unsafe { munmap(page.cast(), 4096) }.unwrap();
    assert!(sync(None));
    assert!(!sync(None));
}

/// An agent that the node cannot examine, and that ends a write when it is frozen.
struct EndsWrite<'a>(&'a dyn Fn());

impl Freezer for EndsWrite<'_> {
    fn freeze(&self) -> io::Result<()> {
        (self.0)();
        Ok(())
    }

    fn thaw(&self) {}

    fn processes(&self) -> io::Result<Vec<u32>> {
        Ok(Vec::new())
    }
}

#[test]
fn a_file_that_has_changed_without_an_event_is_read_again_in_the_freeze() {
    let home = tempfile::tempdir_in("/dev/shm").unwrap();
    let (file, page) = mapped_file(home.path());
    // SAFETY: the page stays mapped.
    let write = |value| unsafe { page.write_volatile(value) };
    let (skip, uid) = (Skip::default(), file.metadata().unwrap().uid());
    let watchers = Watchers::start().unwrap();
    let (mut index, watcher) = (Index::default(), watchers.of(&"f".parse().unwrap()));
    let mut source = Source::new(home.path(), &skip, uid);
    source.watcher = Some(&watcher);
    source.limits.frozen = FROZEN;
    let_clock_tick();
    source.sync(&mut index, Some(&Running(None)), &mut |_| Ok(())).unwrap();

    // Only the first write changes the times, as only the start of a direct write does.
    write(1);
    let_clock_tick();
    let mut last: u8 = 0;
    let mut send = |changes: Vec<Change>| {
        changes.iter().flat_map(|it| &it.blocks).for_each(|block| last = block.data[0]);
        Ok(())
    };
    source.sync(&mut index, Some(&EndsWrite(&|| write(2))), &mut send).unwrap();
    assert_eq!(last, 2);
}
