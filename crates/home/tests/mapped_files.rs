//! A program can change a file through a memory mapping without changing the file's times.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    time::{Duration, SystemTime},
};

use fleet_home::{Freezer, Index, Skip, Source, Watcher};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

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

#[test]
fn such_changes_are_found_in_every_round() {
    // In memory, a page stays dirty after a round has synced it, as under a program that never
    // rests.
    let home = tempfile::tempdir_in("/dev/shm").unwrap();
    let path = home.path().join("mapped");
    fs::write(&path, vec![0; 4096]).unwrap();
    let file = File::options().read(true).write(true).open(&path).unwrap();
    let access = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: the kernel chooses the address, and the file keeps its size.
    let page = unsafe { mmap(std::ptr::null_mut(), 4096, access, MapFlags::SHARED, &file, 0) };
    let page = page.unwrap().cast::<u8>();
    // SAFETY: the test writes nothing after it has unmapped the page.
    let write = |value| unsafe { page.write_volatile(value) };

    write(1);
    let written = SystemTime::now();
    while written.elapsed().unwrap() < Duration::from_millis(20) {
        std::thread::yield_now();
    }
    let (skip, uid) = (Skip::default(), file.metadata().unwrap().uid());
    let (mut index, watcher) = (Index::default(), Watcher::start().unwrap());
    let mut sync = |freezer: Option<&dyn Freezer>| {
        let mut source = Source::new(home.path(), &skip, uid);
        source.watcher = Some(&watcher);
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
