//! Temporary files with private content, which disappear even if somebody kills the command.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::{
        fs::{MetadataExt, PermissionsExt},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::{
    io::{FdFlags, fcntl_setfd},
    process::geteuid,
};
use tempfile::TempDir;

/// Waits for the end of its input, and removes the path `$0`. Read-only folders stop only a user
/// who is not root.
const REMOVE: &str = r#"trap '' HUP INT TERM; read -r _
rm -rf -- "$0" || { chmod -R u+rwx -- "$0"; rm -rf -- "$0"; }"#;

/// A process that removes a path if the command ends without dropping this value.
pub struct Remover(Child);

impl Remover {
    /// Starts the process.
    pub fn of(path: &Path) -> io::Result<Self> {
        let mut shell: Command = Command::new("/bin/sh");
        shell.args(["-c", REMOVE]).arg(path).env_clear().process_group(0);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let remover: Self = Self(shell.spawn()?);
        // Children like restic inherit the pipe, so that the removal follows their last write.
        fcntl_setfd(remover.0.stdin.as_ref().expect("a pipe"), FdFlags::empty())?;
        Ok(remover)
    }
}

impl Drop for Remover {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// A temporary folder that only this user can enter.
pub struct Scratch {
    // The folder goes first, because its removal may be interrupted, too.
    folder: TempDir,
    _remover: Remover,
    _lock: File,
}

/// Removes a folder that a power cut has left. A command locks its folder before it writes there.
fn remove_abandoned(folder: &Path) -> io::Result<()> {
    let about: fs::Metadata = fs::symlink_metadata(folder)?;
    let is_own: bool = about.is_dir() && about.uid() == geteuid().as_raw();
    if is_own && fs::read_dir(folder)?.next().is_some() && File::open(folder)?.try_lock().is_ok() {
        fs::remove_dir_all(folder)?;
    }
    Ok(())
}

impl Scratch {
    /// Creates a folder in `parent`, and removes the abandoned folders with the same prefix.
    pub fn new(parent: &Path, prefix: &str) -> io::Result<Self> {
        let parent: PathBuf = parent.canonicalize()?;
        for entry in fs::read_dir(&parent).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(prefix) {
                let _ = remove_abandoned(&entry.path());
            }
        }
        let mode: Permissions = Permissions::from_mode(0o700);
        let folder =
            tempfile::Builder::new().prefix(prefix).permissions(mode).tempdir_in(parent)?;
        let lock: File = File::open(folder.path())?;
        // On a file system without locks, no other command removes the folder either.
        let _ = lock.lock();
        Ok(Self { _remover: Remover::of(folder.path())?, folder, _lock: lock })
    }

    /// Returns the path of the folder.
    pub fn path(&self) -> &Path {
        self.folder.path()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_folder_replaces_only_abandoned_folders_of_its_kind() {
        let parent = tempfile::tempdir().unwrap();
        let used: Scratch = Scratch::new(parent.path(), "check-").unwrap();
        let folders: [PathBuf; 3] =
            [used.path().into(), parent.path().join("check-old"), parent.path().join("other")];
        for folder in &folders {
            fs::create_dir_all(folder.join("homes")).unwrap();
        }
        drop(Scratch::new(parent.path(), "check-").unwrap());
        assert_eq!(folders.map(|it| it.exists()), [true, false, true]);
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 2);
    }
}
