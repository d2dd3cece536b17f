//! A program can change a file through a memory mapping without changing the file's times.
#![allow(clippy::unwrap_used, reason = "a test may")]

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Write},
    os::unix::fs::MetadataExt,
    process::{Command, Stdio},
    time::{Duration, SystemTime},
};

use fleet_home::{FaultReader, Freezer, Index, Skip, Source, Watcher};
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

/// Keeps a file open, and changes it through a short mapping after each line of its input.
const MAPS_BRIEFLY: &str = "
import mmap, sys
file = open(sys.argv[1], 'r+b')
for value in range(1, 256):
    print(flush=True)
    if not sys.stdin.readline():
        break
    with mmap.mmap(file.fileno(), 0) as page:
        page[0] = value
";

/// Changes a file with `io_submit` after each line of its input, as InnoDB does.
const WRITES_ASYNCHRONOUSLY: &str = "
import ctypes, os, platform, struct, sys
setup, submit = {'x86_64': (206, 209), 'aarch64': (0, 2)}[platform.machine()]
call, ring, data = ctypes.CDLL(None).syscall, ctypes.c_ulong(), ctypes.c_ubyte()
assert call(setup, 8, ctypes.byref(ring)) == 0
file = os.open(sys.argv[1], os.O_RDWR)
request = struct.pack('=16xHxxIQQ24x', 1, file, ctypes.addressof(data), 1)
requests = (ctypes.c_char_p * 1)(request)
for data.value in range(1, 256):
    assert call(submit, ring, ctypes.c_long(1), requests) == 1
    print(flush=True)
    if not sys.stdin.readline():
        break
";

#[test]
fn a_mapping_between_two_looks_shows_in_the_page_faults() {
    finds_each_write_of(MAPS_BRIEFLY, true);
}

#[test]
fn an_asynchronous_write_is_found_without_a_page_fault() {
    finds_each_write_of(WRITES_ASYNCHRONOUSLY, false);
}

/// `shows_in_faults` says whether equal counts prove that the `program` has written nothing.
fn finds_each_write_of(program: &str, shows_in_faults: bool) {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("mapped");
    fs::write(&path, vec![0; 4096]).unwrap();
    let mut python = Command::new("python3");
    python.args(["-c", program]).arg(&path).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut agent = python.spawn().unwrap();
    let mut lines = BufReader::new(agent.stdout.take().unwrap()).lines();
    lines.next().unwrap().unwrap();
    let (skip, uid) = (Skip::default(), fs::metadata(&path).unwrap().uid());
    let (mut index, watcher) = (Index::default(), Watcher::start().unwrap());
    let mut source = Source::new(home.path(), &skip, uid);
    source.watcher = Some(&watcher);
    source.limits.frozen = FROZEN;
    let processes = [agent.id()];
    let mut faults = FaultReader::default();
    let running = Running(Some(agent.id()));
    let sync = |index: &mut Index| source.sync(index, Some(&running), &mut |_| Ok(())).unwrap();
    for _ in 0..3 {
        // The agent may still be on its way to the next line, and the file's times may be too new.
        while !index.verify(&processes, 0)
            || shows_in_faults && !index.is_unchanged(&faults.read(&processes))
        {
            sync(&mut index);
        }
        writeln!(agent.stdin.as_ref().unwrap()).unwrap();
        lines.next().unwrap().unwrap();
        assert!(index.has_no_events() || !shows_in_faults, "the kernel has reported the write");
        assert!(!index.is_unchanged(&faults.read(&processes)));
        assert!(!index.verify(&processes, 0));
        assert!(sync(&mut index).changed);
    }
    drop(agent.stdin.take());
    agent.wait().unwrap();
}
