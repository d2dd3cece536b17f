//! The results of builds on this node. They lie beside the HOMEs, in `.builds`.
//!
//! | path below `.builds/FLEET/DIGEST-PLATFORM` | content |
//! |---|---|
//! | `result` | belongs to the build's user during the run, and to root afterwards |
//! | `work` | HOME of the build, with its inputs; only during the run |
//! | `done` | nothing; exists once the whole result is on disk |
//!
//! A result has the same path during its build and on every node, because tools such as Python's
//! `venv` store absolute paths. No user can list the folders above a result, and nobody can guess a
//! digest. So fleets stay apart even on a node without Landlock.

use std::{
    fs::{self, DirBuilder, File, Permissions},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt, PermissionsExt, lchown},
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
};

use fleet_proto::convert::{api::HOMES, files::digest};
use fleet_types::FleetName;
use rustix::{
    fs::{AtFlags, OFlags, syncfs, unlinkat},
    process::geteuid,
};

use super::{HomeStore, StoreError, unless_missing, work::Work};
use crate::{
    IndexMemory, Limits, Skip, Source, SourceError, archive,
    attributes::{self, Attributes, Kind},
    error::{At, FileError},
    room::{ENTRY_BYTES, Purpose},
    tree::{Tree, split},
};

const BUILDS: &str = ".builds";
const DONE: &str = "done";

/// Returns the platform of a machine with this processor and this file `os-release`.
fn platform_of(processor: &str, os_release: &str) -> String {
    let counts = |line: &&str| line.starts_with("ID=") || line.starts_with("VERSION_ID=");
    let parts = os_release.lines().filter(counts).chain([processor]);
    digest(parts.map(str::as_bytes))[..8].to_owned()
}

/// Returns a digest of this machine's processor and distribution.
pub fn platform() -> &'static str {
    static PLATFORM: LazyLock<String> = LazyLock::new(|| {
        let read = |path: &str| fs::read_to_string(path);
        let text = read("/etc/os-release").or_else(|_| read("/usr/lib/os-release"));
        platform_of(std::env::consts::ARCH, &text.unwrap_or_default())
    });
    &PLATFORM
}

/// The folder of one build. It need not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuildFolder(PathBuf);

impl BuildFolder {
    /// Returns the folder for this node's platform. `name` is `FLEET/DIGEST`, from the leader.
    pub fn of(name: &str) -> Self {
        Self(format!("{HOMES}/{BUILDS}/{name}-{}", platform()).into())
    }

    /// Returns all folders with the names of their builds, also those of earlier platforms.
    pub fn all() -> Vec<(String, Self)> {
        let children = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
        let root: PathBuf = Path::new(HOMES).join(BUILDS);
        let named = |entry: fs::DirEntry| {
            let path: PathBuf = entry.path();
            let name = path.strip_prefix(&root).ok()?.to_str()?.rsplit_once('-')?.0.to_owned();
            Some((name, Self(path)))
        };
        children(root.clone()).flat_map(|fleet| children(fleet.path())).filter_map(named).collect()
    }

    /// Returns the folder that agents read.
    pub fn result(&self) -> PathBuf {
        self.0.join("result")
    }

    /// Returns the HOME of the running build.
    pub fn work(&self) -> PathBuf {
        self.0.join("work")
    }

    /// Returns whether the whole result is on disk.
    pub fn is_complete(&self) -> bool {
        self.0.join(DONE).exists()
    }

    /// Creates the folder, and waits for other operations on it.
    fn lock(&self) -> Result<Work, StoreError> {
        let (home, store) = (self.result(), self.0.clone());
        Work::start_unrecovered(&HomeStore { home, store, cluster: 0, purpose: Purpose::Cluster })
    }

    /// Deletes everything in the folder.
    fn emptied(&self) -> Result<Work, StoreError> {
        let mut work: Work = self.lock()?;
        // A power cut must not leave the mark beside a part of the result.
        work.delete(DONE)?;
        File::open(&self.0).and_then(|it| it.sync_all()).at(&self.0)?;
        work.discard(&self.result())?;
        work.discard(&self.work())?;
        work.empty_trash()?;
        Ok(work)
    }

    /// Deletes the folder, and that of its fleet if it is the last.
    pub fn remove(&self) -> Result<(), StoreError> {
        let _work: Work = self.emptied()?;
        unless_missing(fs::remove_dir_all(&self.0)).at(&self.0)?;
        // The folder of a fleet stays while it has other builds.
        let _ = self.0.parent().map(fs::remove_dir);
        Ok(())
    }

    /// Creates the empty folders for a run under `uid`.
    pub fn begin(&self, uid: u32) -> Result<(), StoreError> {
        let _work: Work = self.emptied()?;
        for (above, mode) in self.0.ancestors().zip([0o711, 0o711, 0o711, 0o755]) {
            fs::set_permissions(above, Permissions::from_mode(mode)).at(above)?;
        }
        for path in [self.result(), self.work()] {
            let made = DirBuilder::new().mode(0o700).create(&path);
            made.and_then(|()| lchown(&path, Some(uid), None)).at(&path)?;
        }
        Ok(())
    }

    /// Returns whether the files have more than `bytes_max`, or are too many for a transfer. Holes
    /// and hard links count as on the next node, which stores them as content.
    pub fn exceeds(&self, bytes_max: u64) -> bool {
        let (mut bytes, mut entries) = (0_u64, 0_u64);
        let Ok(tree) = Tree::new(&self.0) else { return false };
        // After an error, the part that was seen counts.
        let _ = tree.walk::<FileError>(&Skip::default(), &mut |_, about| {
            (bytes, entries) = (bytes.saturating_add(about.size.max(ENTRY_BYTES)), entries + 1);
            Ok(())
        });
        bytes > bytes_max || entries > Limits::default().entries
    }

    /// Makes the result read-only and complete. No process of `uid`, which has written it, may run.
    pub fn seal(&self, uid: u32) -> Result<(), StoreError> {
        let mut work: Work = self.lock()?;
        work.discard(&self.work())?;
        work.empty_trash()?;
        let tree: Tree = Tree::new(&self.result()).at(&self.0)?;
        // A hard link to another user's file must not make that file readable.
        tree.walk::<FileError>(&Skip::default(), &mut |path, about| match about.uid == uid {
            true => Ok(()),
            false => Err(io::Error::other("belongs to another user: copy it")).at_inner(path),
        })?;
        tree.walk::<FileError>(&Skip::default(), &mut |path, about| {
            protect(&tree, path, about).at_inner(path)
        })?;
        let finish = || -> io::Result<()> {
            syncfs(tree.root())?;
            File::create(self.0.join(DONE))?;
            File::open(&self.0)?.sync_all()
        };
        Ok(finish().at(&self.0)?)
    }

    /// Writes the result to `to` as a tar archive. `memory` is as in [`Source::memory`].
    pub fn pack(
        &self,
        to: &mut dyn Write,
        memory: Option<(&Arc<IndexMemory>, &FleetName)>,
    ) -> Result<(), SourceError> {
        let (result, skip) = (self.result(), Skip::default());
        let mut source = Source::new(&result, &skip, geteuid().as_raw());
        source.memory = memory;
        source.export(to).map(drop)
    }

    /// Makes the archive of another node the complete result.
    pub fn unpack(&self, from: &mut dyn Read, bytes_max: u64) -> Result<(), StoreError> {
        let owner: u32 = geteuid().as_raw();
        self.begin(owner)?;
        archive::import(&mut self.lock()?, &self.result(), from, bytes_max, owner)?;
        self.seal(owner)
    }
}

/// Gives one entry of a result to the daemon's user, and lets all others only read the entry.
fn protect(tree: &Tree, path: &[u8], about: &Attributes) -> io::Result<()> {
    let (owner, (parent, name)) = (geteuid().as_raw(), split(path));
    let mode: u32 = match about.kind {
        Kind::Link => {
            return attributes::set_link(tree.directory(parent)?, name, owner, about.modified_ns);
        }
        Kind::Other => return Ok(unlinkat(tree.directory(parent)?, name, AtFlags::empty())?),
        Kind::File if about.mode & 0o100 == 0 => 0o644,
        Kind::File | Kind::Directory => 0o755,
    };
    attributes::set(tree.open(path, OFlags::RDONLY)?, owner, mode, about.modified_ns)
}

#[cfg(test)]
mod tests {
    use std::os::unix::{
        fs::{MetadataExt, symlink},
        net::UnixListener,
    };

    use super::*;

    #[test]
    fn only_the_processor_and_the_release_of_the_distribution_make_another_platform() {
        let debian = platform_of("x86_64", "NAME=a\nID=debian\nVERSION_ID=13\n");
        assert_eq!(debian, platform_of("x86_64", "NAME=b\nID=debian\nVERSION_ID=13\nBUILD_ID=2"));
        assert_ne!(debian, platform_of("aarch64", "ID=debian\nVERSION_ID=13"));
        assert_ne!(debian, platform_of("x86_64", "ID=debian\nVERSION_ID=14"));
        assert_ne!(debian, platform_of("x86_64", "ID=ubuntu\nVERSION_ID=13"));
    }

    #[test]
    fn a_result_is_read_only_on_both_nodes_and_a_cut_archive_is_no_result() {
        let (root, uid) = (tempfile::tempdir().unwrap(), geteuid().as_raw());
        let [here, there] = ["a", "b"].map(|it| BuildFolder(root.path().join(it).join(".b/f/1-2")));
        here.begin(uid).unwrap();
        fs::write(here.work().join("download"), "").unwrap();
        for (name, mode) in [("tool", 0o4777), ("library", 0o600)] {
            fs::write(here.result().join(name), name).unwrap();
            fs::set_permissions(here.result().join(name), Permissions::from_mode(mode)).unwrap();
        }
        symlink("/usr/bin/python3", here.result().join("python")).unwrap();
        UnixListener::bind(here.result().join("socket")).unwrap();
        assert!(!here.is_complete() && here.seal(uid + 1).is_err());
        assert!(here.exceeds(10_000) && !here.exceeds(100_000));
        here.seal(uid).unwrap();
        let mut archive: Vec<u8> = Vec::new();
        here.pack(&mut archive, None).unwrap();
        assert!(there.unpack(&mut &archive[..1_024], 100).is_err() && !there.is_complete());
        assert!(there.unpack(&mut &archive[..], 10).is_err() && !there.is_complete());
        there.unpack(&mut &archive[..], 100).unwrap();
        for folder in [here, there] {
            let about = |name: &str| fs::symlink_metadata(folder.result().join(name));
            let modes = ["", "tool", "library"].map(|name| about(name).unwrap().mode() & 0o7777);
            assert_eq!(modes, [0o755, 0o755, 0o644]);
            assert!(about("python").unwrap().is_symlink() && about("socket").is_err());
            assert!(folder.is_complete() && !folder.work().exists());
            folder.remove().unwrap();
            assert!(!folder.0.parent().unwrap().exists());
        }
    }
}
