//! Files with the secrets of the node's agents.
//!
//! The files are in memory, outside HOME, so that no disk, copy or archive holds a secret. Each
//! agent has a directory of its own there, which belongs to root. The agent may read the file in
//! it. A new value replaces the file, and the directory stays, because the running agent's
//! permission is for this directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, Permissions},
    io::{self, Write},
    os::unix::fs::{OpenOptionsExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    sync::Mutex,
};

use fleet_proto::convert::host::{SECRETS, secrets_file};
use fleet_runtime::is_in_memory;

/// A file that could not be written.
struct Unwritten {
    content: String,
    why: String,
}

/// Writes and removes the files.
pub(crate) struct SecretFiles {
    /// Directory above the agents' directories.
    root: PathBuf,
    /// Files to write again, by the uids of their agents.
    unwritten: Mutex<BTreeMap<u32, Unwritten>>,
}

impl SecretFiles {
    /// Opens the directory for the agents' secrets, and creates it if there is none.
    pub(crate) fn open(root: &Path) -> Self {
        let made = fs::create_dir_all(root);
        // Agents may pass through the directory, but not list it.
        let made = made.and_then(|()| fs::set_permissions(root, Permissions::from_mode(0o711)));
        if let Err(error) = made {
            tracing::warn!(path = %root.display(), %error, "no directory for the agents' secrets");
        }
        Self { root: root.to_owned(), unwritten: Mutex::default() }
    }

    fn directory(&self, uid: u32) -> PathBuf {
        self.root.join(uid.to_string())
    }

    fn file(&self, uid: u32) -> PathBuf {
        let name = PathBuf::from(secrets_file(uid));
        self.root.join(name.strip_prefix(SECRETS).expect("the file is below the directory"))
    }

    /// Stores the secrets of an agent. A file that cannot be written is tried again by
    /// [`SecretFiles::keep_only`].
    pub(crate) fn store(&self, uid: u32, values: &BTreeMap<String, String>) {
        let content = serde_json::to_string(values).expect("texts are JSON");
        let mut unwritten = self.unwritten.lock().expect("no holder panics");
        match self.write(uid, &content) {
            Ok(()) => drop(unwritten.remove(&uid)),
            Err(error) => {
                tracing::warn!(uid, %error, "cannot write an agent's secrets; retrying");
                let why = error.to_string();
                unwritten.insert(uid, Unwritten { content, why });
            }
        }
    }

    fn write(&self, uid: u32, content: &str) -> io::Result<()> {
        let (directory, file) = (self.directory(uid), self.file(uid));
        if fs::read(&file).is_ok_and(|held| held == content.as_bytes()) {
            return Ok(());
        }
        if !is_in_memory(&self.root)? {
            let root = self.root.display();
            let why = format!("{root} is on a disk: mount a tmpfs there, or at /run");
            return Err(io::Error::other(why));
        }
        match fs::create_dir(&directory) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        // Only the agent's group, which has no other members, may enter.
        chown(&directory, None, Some(uid))?;
        fs::set_permissions(&directory, Permissions::from_mode(0o750))?;
        let new = file.with_extension("new");
        match fs::remove_file(&new) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut options = fs::OpenOptions::new();
        let options = options.write(true).create_new(true).mode(0o400);
        options.open(&new)?.write_all(content.as_bytes())?;
        chown(&new, Some(uid), Some(uid))?;
        fs::rename(&new, &file)
    }

    /// Returns why an agent cannot start yet; none if its file is there.
    pub(crate) fn missing(&self, uid: u32) -> Option<String> {
        if let Some(file) = self.unwritten.lock().expect("no holder panics").get(&uid) {
            return Some(format!("its secrets cannot be written: {}", file.why));
        }
        let is_there = self.file(uid).exists();
        (!is_there).then(|| "the leader has not sent its secrets yet".into())
    }

    /// Returns the value of a secret of an agent; none if it has no value.
    pub(crate) fn value(&self, uid: u32, name: &str) -> Option<String> {
        let text = fs::read(self.file(uid)).ok()?;
        serde_json::from_slice::<BTreeMap<String, String>>(&text).ok()?.remove(name)
    }

    /// Removes the secrets of all agents but these, and tries to write missing files again.
    pub(crate) fn keep_only(&self, uids: &BTreeSet<u32>) {
        self.unwritten
            .lock()
            .expect("no holder panics")
            .retain(|uid, file| uids.contains(uid) && self.write(*uid, &file.content).is_err());
        let entries = fs::read_dir(&self.root).into_iter().flatten().flatten();
        let uid = |entry: fs::DirEntry| entry.file_name().to_str()?.parse::<u32>().ok();
        for gone in entries.filter_map(uid).filter(|uid| !uids.contains(uid)) {
            if let Err(error) = fs::remove_dir_all(self.directory(gone)) {
                tracing::warn!(uid = gone, %error, "cannot remove the secrets of an agent");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    fn values(value: &str) -> BTreeMap<String, String> {
        [("openai".to_owned(), value.to_owned())].into()
    }

    /// Returns the uid of the test, which may change the owner of a file to itself only.
    fn own_uid(directory: &Path) -> u32 {
        fs::metadata(directory).unwrap().uid()
    }

    #[test]
    fn a_new_value_replaces_the_file_and_not_its_directory() {
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let (files, uid) = (SecretFiles::open(memory.path()), own_uid(memory.path()));
        assert!(files.missing(uid).unwrap().contains("not sent"));
        files.store(uid, &values("one"));
        assert_eq!(files.missing(uid), None);
        let inode = |path: PathBuf| fs::metadata(path).unwrap().ino();
        let (directory, file) = (inode(files.directory(uid)), inode(files.file(uid)));
        files.store(uid, &values("one"));
        assert_eq!(inode(files.file(uid)), file, "an equal value changes nothing");
        files.store(uid, &values("two"));
        assert_eq!(fs::read_to_string(files.file(uid)).unwrap(), r#"{"openai":"two"}"#);
        assert_eq!(files.value(uid, "openai").as_deref(), Some("two"));
        assert_eq!(files.value(uid, "other"), None);
        assert_eq!(inode(files.directory(uid)), directory);
        let mode = |path: PathBuf| fs::metadata(path).unwrap().mode() & 0o777;
        assert_eq!((mode(files.directory(uid)), mode(files.file(uid))), (0o750, 0o400));
        files.keep_only(&[uid].into());
        assert_eq!(files.missing(uid), None);
        files.keep_only(&BTreeSet::new());
        assert!(!files.directory(uid).exists());
    }

    #[test]
    fn a_secret_is_not_written_to_a_disk() {
        let disk = tempfile::tempdir_in("/var/tmp").unwrap();
        let (files, uid) = (SecretFiles::open(disk.path()), own_uid(disk.path()));
        files.store(uid, &values("one"));
        assert!(files.missing(uid).unwrap().contains("mount a tmpfs"));
        files.keep_only(&[uid].into());
        assert!(files.missing(uid).is_some() && !files.directory(uid).exists());
    }
}
