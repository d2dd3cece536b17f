//! Downloads HOMEs into a directory, so that a HOME that fails costs no other HOME.
//!
//! One call of restic restores many HOMEs, because each call takes half a second to start. After a
//! failure, no file of that call is trusted. The HOMEs that restic has named fail, and the others
//! get a new call. If restic has named none, each half gets a new call.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    process::Command,
};

use fleet_home::room::{self, Admitted};
use fleet_proto::host::Point;
use fleet_restic::{Effort, Restic, ResticError, fresh_directory, remove_directory};
use fleet_types::AgentId;

/// Most HOMEs in one call of restic, which compares each file with each name.
const BATCH_HOMES_MAX: usize = 200;
/// Largest size of several HOMEs in one call, in bytes. A failure repeats at most this much.
const BATCH_BYTES_MAX: u64 = 4 << 30;
/// Name of the directory into which restic writes. The name is short, see [`fetch`].
const TARGET: &str = "t";

/// A HOME in a backup.
pub struct SavedHome {
    /// Name of the agent.
    pub agent: AgentId,
    /// Id of the snapshot that has the files.
    pub snapshot: String,
    /// Owner, generation, time and size of the HOME.
    pub state: Point,
}

/// Function that receives a HOME with its directory, or with the reason of its failure. The
/// directory is deleted afterwards, unless the function moves the directory.
pub type Take<'a> = dyn FnMut(&SavedHome, Result<PathBuf, String>) + 'a;

/// Returns the agents whose files restic has named in its errors.
pub(super) fn blamed(error: &ResticError) -> BTreeSet<AgentId> {
    let ResticError::Files { messages, .. } = error else { return BTreeSet::new() };
    let agent = |line: &str| -> Option<AgentId> {
        let path: String = match line.strip_prefix("ignoring error for ") {
            Some(rest) => rest.into(),
            None => serde_json::from_str::<serde_json::Value>(line).ok()?["item"].as_str()?.into(),
        };
        let (fleet, rest) = path.split_once("homes/")?.1.split_once('/')?;
        format!("{fleet}/{}", rest.split(['/', ':']).next()?).parse().ok()
    };
    // An interrupted restic also names the files that it was working on.
    messages.lines().filter(|line| !line.contains("context canceled")).filter_map(agent).collect()
}

/// Describes an error for a terminal. The error may have file names that an agent has chosen.
pub(super) fn shown(error: &ResticError) -> String {
    error.to_string().replace(char::is_control, "?")
}

/// Lets a user other than root change a directory whose modes an agent has chosen.
fn open_up(directory: &Path) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        Command::new("chmod").args(["-R", "u+rwX", "--"]).arg(directory).output()?;
    }
    Ok(())
}

/// Deletes a directory with downloaded HOMEs.
pub(super) fn clear(directory: &Path) -> io::Result<()> {
    remove_directory(directory).or_else(|_| {
        open_up(directory)?;
        // The standard library needs a file descriptor for each level, and `rm` does not.
        Command::new("rm").args(["-rf", "--"]).arg(directory).output()?;
        remove_directory(directory)
    })
}

fn size(homes: &[&SavedHome]) -> u64 {
    homes.iter().fold(0, |sum, home| sum.saturating_add(home.state.bytes))
}

/// Restores one or more HOMEs of the same snapshot below `to`.
pub(super) fn fetch(restic: &Restic, homes: &[&SavedHome], to: &Path) -> Result<(), ResticError> {
    let paths: Vec<String> = homes.iter().map(|home| format!("/homes/{}", home.agent)).collect();
    clear(to)?;
    fresh_directory(to)?;
    let _room: Admitted = room::admit(to, size(homes)).map_err(io::Error::from)?;
    // Release 0.3.0 stored every path that fitted below `/var/lib/fleets/.backup`, without folding.
    // Those paths also fit below this name of the target, which is no longer.
    let parent: File = File::open(to)?;
    let target: String = format!("/proc/{}/fd/{}/{TARGET}", std::process::id(), parent.as_raw_fd());
    let mut arguments: Vec<&str> =
        vec!["restore", &homes[0].snapshot, "--no-lock", "--quiet", "--target", &target];
    arguments.extend(paths.iter().flat_map(|path| ["--include", path.as_str()]));
    restic.run(Effort::Transfer, &arguments)?;
    Ok(open_up(to)?)
}

/// Completes a HOME that [`fetch`] has restored below `to`, and returns its directory.
pub(super) fn finish(home: &SavedHome, to: &Path) -> Result<PathBuf, ResticError> {
    let SavedHome { agent, snapshot, .. } = home;
    let directory: PathBuf = to.join(TARGET).join("homes").join(agent.to_string());
    if !directory.is_dir() {
        return Err(ResticError::Invalid(format!("snapshot {snapshot} lacks the HOME of {agent}")));
    }
    fleet_home::unfold(&directory)?;
    Ok(directory)
}

struct Download<'a, 'b> {
    restic: &'a Restic,
    to: &'a Path,
    take: &'a mut Take<'b>,
}

impl Download<'_, '_> {
    fn halves(&mut self, homes: &[&SavedHome]) -> Result<(), ResticError> {
        homes.chunks(homes.len().div_ceil(2)).try_for_each(|half| self.batch(half))
    }

    fn batch(&mut self, homes: &[&SavedHome]) -> Result<(), ResticError> {
        clear(self.to)?;
        let bytes_max: u64 = BATCH_BYTES_MAX.min(room::available(self.to));
        if homes.len() > BATCH_HOMES_MAX || homes.len() > 1 && size(homes) > bytes_max {
            return self.halves(homes);
        }
        if let Err(error) = fetch(self.restic, homes, self.to) {
            return self.after_failure(homes, &error);
        }
        for home in homes {
            (self.take)(home, finish(home, self.to).map_err(|error| shown(&error)));
        }
        Ok(())
    }

    /// Returns whether restic can read the top of a snapshot.
    fn is_readable(&self, snapshot: &str) -> bool {
        self.restic.restore(snapshot, &["/homes/.none".into()], self.to).is_ok()
    }

    fn after_failure(
        &mut self,
        homes: &[&SavedHome],
        error: &ResticError,
    ) -> Result<(), ResticError> {
        if !matches!(error, ResticError::Io(_)) {
            // A target that has gone away is not the fault of any HOME.
            self.restic.id()?;
        }
        let blamed: BTreeSet<AgentId> = blamed(error);
        let (mut failed, mut others): (Vec<&SavedHome>, Vec<&SavedHome>) =
            homes.iter().partition(|home| blamed.contains(&home.agent));
        if failed.is_empty() {
            if homes.len() > 1 && self.is_readable(&homes[0].snapshot) {
                return self.halves(homes);
            }
            failed.append(&mut others);
        }
        let why: String = match failed.len() {
            1 => shown(error),
            count => format!("it is one of {count} HOMEs for which {}", shown(error)),
        };
        for home in failed {
            (self.take)(home, Err(why.clone()));
        }
        if others.is_empty() { Ok(()) } else { self.batch(&others) }
    }
}

/// Downloads HOMEs below the directory `to`, passes each result to `take`, and deletes `to`.
///
/// # Errors
/// When the target no longer answers. The remaining HOMEs then have no result.
pub fn download_each(
    restic: &Restic,
    saved: &[SavedHome],
    to: &Path,
    take: &mut Take<'_>,
) -> Result<(), ResticError> {
    let mut snapshots: BTreeMap<&str, Vec<&SavedHome>> = BTreeMap::new();
    for home in saved {
        snapshots.entry(&home.snapshot).or_default().push(home);
    }
    let mut download: Download<'_, '_> = Download { restic, to, take };
    let done: Result<(), ResticError> = snapshots.into_values().try_for_each(|mut homes| {
        // Small HOMEs come first, so that a lack of room costs few agents.
        homes.sort_by_key(|home| home.state.bytes);
        download.batch(&homes)
    });
    clear(to)?;
    done
}
