//! Finds out whether files of other programs have filled a disk.
//!
//! # Problem
//! Agents should leave a disk that another program has filled. But an agent that fills the disk
//! itself would do the same on the next node. Subtracting the HOMEs from the used room proves
//! nothing, because the system's files lie there, too, and an agent can hide files.
//!
//! # Choice
//! Remember when the disk last had room. Once the disk is full, count the files that have changed
//! since. Other programs are to blame only if their visible files explain half of the lost room,
//! and the files of the agents and of the cluster cannot.
//!
//! # Guarantees
//! - Room that no file explains is never blamed on other programs.
//! - A disk with room costs one `statvfs` every 2 s.

use std::{
    collections::{HashSet, VecDeque},
    fs::{self, Metadata},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use fleet_home::room::Room;
use fleet_process::{agent_uids, walk};
use fleet_runtime::clock;

const POLL_PAUSE: Duration = Duration::from_secs(2);
/// A search without a result pauses for this multiple of its duration.
const PAUSE_PER_WORK: u32 = 20;
/// A disk is full with less than 1/`FULL_PART` of its reserve.
const FULL_PART: u64 = 4;
/// Most files that one search for foreign files visits.
const VISITS_MAX: usize = 500_000;

/// The directories in which agents or the cluster write.
#[derive(Clone)]
pub(crate) struct Places {
    pub(crate) homes: PathBuf,
    pub(crate) data: PathBuf,
    /// Further directories to which every agent may write.
    pub(crate) writable: Vec<PathBuf>,
}

/// The last moment at which a disk had room.
#[derive(Clone, Copy)]
struct Baseline {
    /// Seconds since 1970.
    time: i64,
    free: u64,
}

fn children(directory: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

fn is_of_agent(file: &Metadata) -> bool {
    agent_uids().any(|uids| uids.contains(&file.uid()))
}

impl Places {
    /// Returns the directories in which no file is foreign, even if root owns the file.
    fn own_directories(&self) -> Vec<PathBuf> {
        // The directory of a fleet has HOMEs, and the cluster's directories begin with a dot.
        let is_own = |entry: &fs::DirEntry| {
            entry.file_name().as_encoded_bytes().starts_with(b".")
                || children(&entry.path()).flat_map(|it| it.metadata()).any(|it| is_of_agent(&it))
        };
        let own = children(&self.homes).filter(is_own).chain(children(&self.data));
        own.map(|it| it.path()).chain(self.writable.clone()).filter(|it| it.is_dir()).collect()
    }
}

/// Counts the files of one disk that have changed since a moment, each file once.
struct Census {
    device: u64,
    /// Seconds since 1970. No agent can set the `ctime` of a file back.
    since: i64,
    seen: HashSet<u64>,
}

impl Census {
    fn bytes_of(&mut self, file: &Metadata) -> u64 {
        let counts = file.dev() == self.device
            && file.ctime() >= self.since
            && (file.nlink() == 1 || file.is_dir() || self.seen.insert(file.ino()));
        if counts { file.blocks() * 512 } else { 0 }
    }

    /// Counts the files below `directories`; none if some are nested too deeply.
    fn own_bytes(&mut self, directories: &[PathBuf]) -> Option<u64> {
        let mut bytes = 0;
        for directory in directories {
            let Ok(about) = fs::metadata(directory) else { continue };
            if about.dev() != self.device || !self.seen.insert(about.ino()) {
                continue;
            }
            let counted = walk(directory, &mut |path| match path {
                Ok(path) => fs::symlink_metadata(path).map(|it| bytes += self.bytes_of(&it)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                Err(error) => Err(error),
            });
            counted.ok()?;
        }
        Some(bytes)
    }

    /// Counts the deleted files that agents hold open or have mapped.
    fn deleted_bytes(&mut self) -> u64 {
        let processes = children(Path::new("/proc"))
            .filter(|process| process.metadata().is_ok_and(|it| is_of_agent(&it)));
        let lists = processes.flat_map(|it| ["fd", "map_files"].map(|list| it.path().join(list)));
        let files = lists.flat_map(|it| children(&it)).flat_map(|it| fs::metadata(it.path()));
        files.filter(|file| file.nlink() == 0).map(|file| self.bytes_of(&file)).sum()
    }

    /// Searches until foreign files add up to `wanted` bytes, and returns the largest of them.
    /// Skips the directories that [`Census::own_bytes`] has counted.
    fn find_foreign(&mut self, roots: Vec<PathBuf>, wanted: u64) -> Option<PathBuf> {
        // Search level by level, because logs and dumps lie near the root.
        let mut directories = VecDeque::from(roots);
        let mut largest = (0, PathBuf::new());
        let mut sum = 0;
        let mut visits_left = VISITS_MAX;
        while let Some(directory) = directories.pop_front() {
            if !fs::metadata(&directory).is_ok_and(|it| self.seen.insert(it.ino())) {
                continue;
            }
            for entry in children(&directory) {
                visits_left = visits_left.checked_sub(1)?;
                let Ok(file) = entry.metadata() else { continue };
                if file.dev() != self.device || is_of_agent(&file) {
                    continue;
                }
                if file.is_dir() {
                    directories.push_back(entry.path());
                }
                let bytes = self.bytes_of(&file);
                sum += bytes;
                largest = largest.max((bytes, entry.path()));
            }
            if sum >= wanted {
                return Some(largest.1);
            }
        }
        None
    }
}

/// Returns the topmost directory of the disk above `path`, and the disk's other mount points.
fn roots_of(path: &Path, device: u64) -> Vec<PathBuf> {
    let is_on_disk = |path: &&Path| fs::metadata(path).is_ok_and(|it| it.dev() == device);
    let number = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mounts = mounts.lines().filter(|line| line.split(' ').nth(2) == Some(&number));
    let mounts = mounts.filter_map(|line| line.split(' ').nth(4)).map(Path::new).filter(is_on_disk);
    let top = path.ancestors().take_while(is_on_disk).last();
    top.into_iter().chain(mounts).map(Path::to_owned).collect()
}

/// Returns the largest foreign file, if such files have taken the `lost` bytes.
fn blame(mut census: Census, places: &Places, roots: Vec<PathBuf>, lost: u64) -> Option<PathBuf> {
    let own = census.own_bytes(&places.own_directories())? + census.deleted_bytes();
    (own < lost / 2).then(|| census.find_foreign(roots, lost / 2))?
}

/// Describes a full disk if other programs have filled it. This blocks for long.
fn examine(path: &Path, places: &Places, room: &Room, before: Option<Baseline>) -> Option<String> {
    // If the daemon has never seen room, all files count, and the reserve is the lost room.
    let before = before.unwrap_or(Baseline { time: 0, free: room.reserve });
    let device = fs::metadata(path).ok()?.dev();
    let census = Census { device, since: before.time, seen: HashSet::new() };
    let file =
        blame(census, places, roots_of(path, device), before.free.saturating_sub(room.free))?;
    Some(format!("{} shares its disk with {file:?}", path.display()))
}

/// The description of a disk that foreign files have filled. It stays until the disk has room.
type Finding = Arc<Mutex<Option<String>>>;

fn watch(path: &Path, places: &Places, finding: &Finding) -> ! {
    let finding = || finding.lock().expect("no holder panics");
    let mut baseline = None;
    let mut next_search = Instant::now();
    loop {
        // A write sets `ctime` when it begins, and from a coarse clock.
        let time = (clock::now().0 / 1_000).cast_signed() - 2;
        let room = Room::at(path);
        let began = Instant::now();
        if !room.is_short(true) {
            baseline = Some(Baseline { time, free: room.free });
            next_search = began;
            *finding() = None;
        } else if room.free < room.reserve / FULL_PART
            && began >= next_search
            && finding().is_none()
        {
            let found = examine(path, places, &room, baseline);
            *finding() = found;
            next_search = began + began.elapsed() * PAUSE_PER_WORK;
        }
        std::thread::sleep(POLL_PAUSE);
    }
}

/// Handle to the threads that watch the disk of the HOMEs and the disk of the data directory.
#[derive(Clone)]
pub(crate) struct ForeignFiles(Vec<Finding>);

impl ForeignFiles {
    pub(crate) fn start(places: &Places) -> Self {
        let mut paths = vec![places.homes.clone(), places.data.clone()];
        paths.dedup_by(|one, other| Room::at(one).is_same_disk(&Room::at(other)));
        let start = |path: PathBuf| {
            let finding = Finding::default();
            let shared = finding.clone();
            let places = places.clone();
            let thread = std::thread::Builder::new().name("foreign-files".into());
            if let Err(error) = thread.spawn(move || watch(&path, &places, &shared)) {
                tracing::warn!(%error, "this node cannot notice that other programs fill a disk");
            }
            finding
        };
        Self(paths.into_iter().map(start).collect())
    }

    /// Returns the description of a disk that other programs have filled.
    pub(crate) fn full_disk(&self) -> Option<String> {
        self.0.iter().find_map(|it| it.lock().expect("no holder panics").clone())
    }
}

#[cfg(test)]
mod tests {
    use std::{
        os::unix::{fs::chown, process::CommandExt},
        process::{Command, Stdio},
    };

    use fleet_types::limits::AGENT_UIDS;

    use super::*;

    const LOST: usize = 1 << 20;

    struct Disk(tempfile::TempDir);

    impl Disk {
        fn new() -> Self {
            Self(tempfile::tempdir().unwrap())
        }

        fn fill(&self, name: &str) -> PathBuf {
            let path = self.0.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, vec![1; LOST]).unwrap();
            path
        }

        fn blamed(&self, since: i64) -> Option<PathBuf> {
            let root = self.0.path();
            let writable = vec![root.join("shared")];
            let places = Places { homes: root.join("homes"), data: root.join("data"), writable };
            let device = root.metadata().unwrap().dev();
            let census = Census { device, since, seen: HashSet::new() };
            blame(census, &places, vec![root.to_owned()], LOST as u64)
        }
    }

    #[test]
    fn only_a_visible_and_new_foreign_file_is_blamed() {
        for name in ["log/syslog", "homes/dump", "homes/dumps/1", "data/dump"] {
            let disk = Disk::new();
            assert_eq!(disk.blamed(0), None, "hidden files have taken the room");
            let foreign = disk.fill(name);
            assert_eq!(disk.blamed(foreign.metadata().unwrap().ctime() + 1), None);
            assert_eq!(disk.blamed(0), Some(foreign));
        }
    }

    #[test]
    fn a_busy_foreign_file_is_not_blamed_for_copies_and_logs() {
        for name in ["homes/.homes/f/a/copy/file", "data/logs/f/a.log", "shared/file"] {
            let disk = Disk::new();
            disk.fill("database");
            disk.fill(name);
            assert_eq!(disk.blamed(0), None, "{name}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_busy_foreign_file_is_not_blamed_for_a_home_or_a_deleted_open_file() {
        // No other test may see the deleted file, so it lies on another file system.
        let disk = Disk(tempfile::tempdir_in("/dev/shm").unwrap());
        let foreign = disk.fill("database");
        let own = disk.fill("homes/f/a/file");
        let uid = *AGENT_UIDS.end();
        chown(own.parent().unwrap(), Some(uid), None).unwrap();
        assert_eq!(disk.blamed(0), None);
        let open = fs::File::options().append(true).open(&own).unwrap();
        let mut agent =
            Command::new("cat").uid(uid).stdin(Stdio::piped()).stdout(open).spawn().unwrap();
        fs::remove_file(own).unwrap();
        assert_eq!(disk.blamed(0), None);
        agent.wait().unwrap();
        assert_eq!(disk.blamed(0), Some(foreign));
    }
}
