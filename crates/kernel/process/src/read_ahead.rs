//! Reads pages back from swap before an agent asks for them.
//!
//! Problem: an agent that works from swap waits for the disk once for each page, and a gateway
//! needs some 55,000 pages for an answer.
//!
//! Choice: an answer needs nearly the same pages as the previous answers. So note the mapped pages
//! after each work, and queue their reads when the next work begins. The kernel maps such a page
//! only when the agent touches the page, so unused pages drop out of the notes.

use std::{
    collections::{BTreeMap, VecDeque},
    fs::{self, File},
    io,
    ops::Range,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::FileExt,
    },
    sync::{Mutex, MutexGuard, PoisonError},
};

use procfs::process::{MMPermissions, MemoryMaps, Process};
use rustix::{
    param::page_size,
    process::{Pid, PidfdFlags, pidfd_open},
};

use crate::Group;

/// Number of works whose pages are read ahead.
const NOTES_MAX: usize = 2;
/// Most small works in a row that the note of a large work outlasts.
const OUTLASTED_MAX: u32 = 8;
/// Most memory in a note, in bytes. An agent with more has hardly been in swap, so its mapped pages
/// say little about its work.
const NOTED_BYTES_MAX: usize = 512 << 20;
/// Most processes of an agent that get a note.
const PROCESSES_MAX: usize = 16;
/// Most address space of a process that is searched for pages, in bytes.
const SEARCHED_BYTES_MAX: u64 = 16 << 30;
/// Most ranges that the kernel takes in one call (`UIO_MAXIOV`).
const RANGES_MAX: usize = 1_024;

/// Number of pages in a block, each with one bit of a `u64`.
const BLOCK_PAGES: usize = 64;
/// Number of entries that one read takes from `/proc/PID/pagemap`.
const READ_PAGES: usize = 4_096;

// Bits of an entry of `/proc/PID/pagemap`.
const PRESENT: u64 = 1 << 63;
const SWAPPED: u64 = 1 << 62;
const FILE_OR_SHARED: u64 = 1 << 61;
const SWAP_SLOT: u64 = (1 << 55) - 1;

/// Pages of one process: the bits of each block, by the number of the block's first page.
type Pages = BTreeMap<usize, u64>;

/// Pages of an agent, by pid. A reused pid at worst causes needless reads for the same agent.
type Note = BTreeMap<i32, Pages>;

#[derive(Debug, Default)]
struct History {
    /// The newest note comes first.
    notes: VecDeque<Note>,
    /// True if work has begun since the last note.
    has_worked: bool,
    /// Number of newer notes that were dropped in place of the oldest note.
    outlasted: u32,
}

/// Remembers the pages that the recent work of a control group has needed.
#[derive(Debug)]
pub struct ReadAhead {
    group: Group,
    history: Mutex<History>,
}

impl ReadAhead {
    /// Begins without notes, so the first work from swap reads its pages on demand.
    pub fn new(group: Group) -> Self {
        Self { group, history: Mutex::default() }
    }

    /// Queues the reads of the noted pages that are in swap, and returns their size in bytes.
    ///
    /// Call this when work begins. Further calls do nothing until [`ReadAhead::note`]. This blocks.
    pub fn read(&self) -> u64 {
        let note: Note = self.history().begin_work();
        if note.is_empty() {
            return 0;
        }
        let read = |pid: i32| logged(pid, read_pages(pid, note.get(&pid)?));
        (self.pids().into_iter().filter_map(read).sum::<usize>() * page_size()) as u64
    }

    /// Notes the mapped pages, if work has begun since the last note.
    ///
    /// Call this before the group's memory goes to swap. This blocks.
    pub fn note(&self) {
        if !std::mem::take(&mut self.history().has_worked) {
            return;
        }
        let find = |pid: i32| Some((pid, logged(pid, mapped_pages(pid))?));
        let note: Note = self.pids().into_iter().filter_map(find).collect();
        self.history().add(note);
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the first processes of the group; none if the group is missing.
    fn pids(&self) -> Vec<i32> {
        let list: String =
            fs::read_to_string(self.group.path().join("cgroup.procs")).unwrap_or_default();
        list.lines().filter_map(|pid| pid.parse().ok()).take(PROCESSES_MAX).collect()
    }
}

impl History {
    /// Returns the pages of all notes; none if work has begun already.
    fn begin_work(&mut self) -> Note {
        let mut all: Note = Note::new();
        if std::mem::replace(&mut self.has_worked, true) {
            return all;
        }
        for (pid, pages) in self.notes.iter().flatten() {
            let merged: &mut Pages = all.entry(*pid).or_default();
            for (first, bits) in pages {
                *merged.entry(*first).or_default() |= bits;
            }
        }
        all
    }

    fn add(&mut self, note: Note) {
        if page_count(&note) * page_size() > NOTED_BYTES_MAX {
            return;
        }
        self.notes.push_front(note);
        let Some(oldest) = self.notes.get(NOTES_MAX).map(page_count) else { return };
        // Timers and cheap calls are work, too, and must not displace the pages of the last answer.
        let keeps_oldest: bool = self.outlasted < OUTLASTED_MAX
            && self.notes.iter().take(NOTES_MAX).all(|newer| 2 * page_count(newer) < oldest);
        self.outlasted = if keeps_oldest { self.outlasted + 1 } else { 0 };
        self.notes.remove(NOTES_MAX - usize::from(keeps_oldest));
    }
}

fn page_count(note: &Note) -> usize {
    note.values().flat_map(Pages::values).map(|bits| bits.count_ones() as usize).sum()
}

/// Logs a failure, which costs only time. A process may end at any moment.
fn logged<T>(pid: i32, result: io::Result<T>) -> Option<T> {
    result.inspect_err(|error| tracing::debug!(pid, %error, "cannot read pages ahead")).ok()
}

/// The file that tells where each page of a process is.
struct PageMap(File);

impl PageMap {
    fn open(pid: i32) -> io::Result<Self> {
        File::open(format!("/proc/{pid}/pagemap")).map(Self)
    }

    /// Calls `visit` with the number and the entry of each of these pages.
    fn visit(&self, pages: Range<usize>, mut visit: impl FnMut(usize, u64)) -> io::Result<()> {
        for first in pages.clone().step_by(READ_PAGES) {
            let mut entries: Vec<[u8; 8]> = vec![[0; 8]; READ_PAGES.min(pages.end - first)];
            self.0.read_exact_at(entries.as_flattened_mut(), first as u64 * 8)?;
            for (page, entry) in (first..).zip(entries) {
                visit(page, u64::from_ne_bytes(entry));
            }
        }
        Ok(())
    }
}

/// Returns the anonymous pages that a process has mapped.
fn mapped_pages(pid: i32) -> io::Result<Pages> {
    let areas: MemoryMaps = Process::new(pid).and_then(|it| it.maps()).map_err(io::Error::other)?;
    let map: PageMap = PageMap::open(pid)?;
    let page_at = |address: u64| usize::try_from(address).unwrap_or(0) / page_size();
    let private: MMPermissions = MMPermissions::WRITE | MMPermissions::PRIVATE;
    let mut left_bytes: u64 = SEARCHED_BYTES_MAX;
    let mut pages: Pages = Pages::new();
    for (start, end) in areas.iter().filter(|it| it.perms.contains(private)).map(|it| it.address) {
        let Some(left) = left_bytes.checked_sub(end - start) else { continue };
        left_bytes = left;
        map.visit(page_at(start)..page_at(end), |page, entry| {
            if entry & (PRESENT | FILE_OR_SHARED) == PRESENT {
                *pages.entry(page - page % BLOCK_PAGES).or_default() |= 1 << (page % BLOCK_PAGES);
            }
        })?;
    }
    Ok(pages)
}

/// Queues the reads of the `pages` that are in swap, and returns their number.
fn read_pages(pid: i32, pages: &Pages) -> io::Result<usize> {
    let process: OwnedFd =
        pidfd_open(Pid::from_raw(pid).ok_or(io::ErrorKind::NotFound)?, PidfdFlags::empty())?;
    let map: PageMap = PageMap::open(pid)?;
    let mut swapped: Vec<(u64, usize)> = Vec::new();
    for (&first, bits) in pages {
        map.visit(first..first + BLOCK_PAGES, |page, entry| {
            if entry & SWAPPED != 0 && bits & (1 << (page - first)) != 0 {
                swapped.push((entry & SWAP_SLOT, page));
            }
        })?;
    }
    advise_all(&process, &in_order_of_slots(swapped))
}

/// Turns pairs of a swap slot and a page into ranges of pages, so that the disk can merge reads.
fn in_order_of_slots(mut swapped: Vec<(u64, usize)>) -> Vec<Range<usize>> {
    swapped.sort_unstable();
    let runs = swapped.chunk_by(|(_, page), (_, next)| page + 1 == *next);
    runs.map(|run| run[0].1..run[0].1 + run.len()).collect()
}

/// Announces ranges of pages to the kernel, and returns the number of accepted pages.
fn advise_all(process: &OwnedFd, mut ranges: &[Range<usize>]) -> io::Result<usize> {
    let mut accepted: usize = 0;
    while !ranges.is_empty() {
        let mut pages: usize = match advise(process, &ranges[..ranges.len().min(RANGES_MAX)]) {
            // The running process has unmapped the first range meanwhile.
            Err(error) if error.kind() == io::ErrorKind::OutOfMemory => 0,
            advised => advised?,
        };
        accepted += pages;
        let is_done = |range: &&Range<usize>| {
            pages.checked_sub(range.len()).inspect(|left| pages = *left).is_some()
        };
        ranges = &ranges[ranges.iter().take_while(is_done).count().max(1)..];
    }
    Ok(accepted)
}

/// Makes one call, and returns the number of pages before the first range that fails.
#[allow(unsafe_code, reason = "no library offers process_madvise")]
fn advise(process: &OwnedFd, ranges: &[Range<usize>]) -> io::Result<usize> {
    let vector = |pages: &Range<usize>| libc::iovec {
        iov_base: std::ptr::without_provenance_mut(pages.start * page_size()),
        iov_len: pages.len() * page_size(),
    };
    let vectors: Vec<libc::iovec> = ranges.iter().map(vector).collect();
    // SAFETY: the kernel only reads `vectors`, which outlives the call. This advice changes the
    // content of no memory.
    let bytes: libc::c_long = unsafe {
        libc::syscall(
            libc::SYS_process_madvise,
            process.as_raw_fd(),
            vectors.as_ptr(),
            vectors.len(),
            libc::MADV_WILLNEED,
            0,
        )
    };
    usize::try_from(bytes).map(|bytes| bytes / page_size()).map_err(|_| io::Error::last_os_error())
}

#[cfg(test)]
mod tests {
    use rustix::process::getpid;

    use super::*;

    fn note(bits: u64) -> Note {
        [(7, [(0, bits)].into())].into()
    }

    #[test]
    fn work_reads_the_pages_of_the_last_two_notes_once() {
        let mut history = History::default();
        for bits in [0b1, 0b10, 0b100] {
            history.add(note(bits));
        }
        let blocks = (0..=NOTED_BYTES_MAX / page_size()).step_by(BLOCK_PAGES);
        history.add([(7, blocks.map(|first| (first, u64::MAX)).collect())].into());
        assert_eq!(history.begin_work(), note(0b110), "the large note does not count");
        assert_eq!(history.begin_work(), Note::new());
    }

    #[test]
    fn the_note_of_an_answer_outlasts_some_small_works() {
        for (small_works, bits) in [(2, 0xf1), (OUTLASTED_MAX + 1, 0xf1), (OUTLASTED_MAX + 2, 1)] {
            let mut history = History::default();
            history.add(note(0xf0));
            (0..small_works).for_each(|_| history.add(note(1)));
            assert_eq!(history.begin_work(), note(bits), "{small_works}");
        }
    }

    #[test]
    fn a_note_has_the_touched_pages_only() {
        let mut memory = vec![0_u8; 64 << 20];
        memory[16 << 20] = 1;
        let address = std::hint::black_box(&memory).as_ptr().addr();
        let pages = mapped_pages(getpid().as_raw_nonzero().get()).unwrap();
        let is_noted = |offset: usize| {
            let page = (address + offset) / page_size();
            let bit = page % BLOCK_PAGES;
            pages.get(&(page - bit)).is_some_and(|bits| bits & (1 << bit) != 0)
        };
        assert_eq!([16 << 20, 48 << 20].map(is_noted), [true, false]);
    }

    #[test]
    fn reads_follow_the_slots_and_join_neighbours() {
        let ranges = in_order_of_slots(vec![(9, 1), (3, 6), (2, 5), (4, 2)]);
        assert_eq!(ranges, [5..7, 2..3, 1..2]);
    }

    #[test]
    #[ignore = "needs root"]
    fn an_unmapped_range_keeps_no_other_range_from_being_read() {
        let process = pidfd_open(getpid(), PidfdFlags::empty()).unwrap();
        let page = (&raw const process).addr() / page_size();
        let mut ranges = vec![page..page + 1; 2 * RANGES_MAX];
        ranges[5] = 1..2;
        assert_eq!(advise_all(&process, &ranges).unwrap(), ranges.len() - 1);
    }
}
