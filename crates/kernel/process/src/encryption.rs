//! Finds out whether dm-crypt encrypts the disks below a folder or a block device.
//!
//! The mount table leads from a folder to its block devices, and sysfs leads from there through
//! LVM and RAID to the disks. `dmsetup` shows the cipher. Whatever these cannot explain does not
//! count as encrypted.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Mutex,
};

use procfs::process::MountInfo;

/// Deepest stack of block devices that is searched for encryption.
const DEVICE_DEPTH_MAX: usize = 8;
/// File systems whose files lie on the one device that the mount table names.
const ON_ONE_DEVICE: [&str; 4] = ["ext2", "ext3", "ext4", "xfs"];
/// Devices that write only to the devices below them. DRBD, for one, also writes to a peer.
const LOCAL_LAYERS: [&str; 3] = ["dm-", "md", "bcache"];

/// Checks the cipher of the device of cryptsetup that has a UUID.
type CheckCipher<'a> = &'a dyn Fn(&str) -> Result<(), Doubt>;

/// The reason why data does not count as encrypted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Doubt {
    /// The disk with this name gets the data in plain text.
    #[error("the disk {0} gets the data without dm-crypt")]
    Plain(String),
    /// Nothing shows where the data goes, for this reason.
    #[error("{0}")]
    Unknown(String),
}

/// A folder that does not count as encrypted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Unencrypted {
    /// The reason.
    pub doubt: Doubt,
    /// The mount or link in the folder to which the reason applies; none for the folder itself.
    pub below: Option<PathBuf>,
}

/// Checks that a folder is encrypted, or would be once it exists.
///
/// The check includes all mounts below the folder, and the links directly in it. Deeper links do
/// not count, because agents can make those.
///
/// # Errors
/// A plain disk if there is one, or else the first thing that cannot be told.
pub fn check_encrypted(folder: &Path) -> Result<(), Unencrypted> {
    let folder: PathBuf = std::path::absolute(folder).unwrap_or_else(|_| folder.into());
    Machine { root: Path::new("/"), cipher: &ask_dmsetup }.check(&folder)
}

/// Remembers a good answer, because a report on a stalled disk must not wait for a program.
fn ask_dmsetup(uuid: &str) -> Result<(), Doubt> {
    static SOUND: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let sound = || SOUND.lock().expect("no holder panics");
    if sound().contains(uuid) {
        return Ok(());
    }
    // The program hides the key, which the kernel's own answer may have.
    let output = Command::new("dmsetup").args(["table", "--uuid", uuid]).output();
    let table: Vec<u8> = output.map(|it| it.stdout).unwrap_or_default();
    check_table(&String::from_utf8_lossy(&table))?;
    sound().insert(uuid.into());
    Ok(())
}

/// Checks the output of `dmsetup table`, whose lines begin with `START LENGTH TARGET CIPHER`.
fn check_table(table: &str) -> Result<(), Doubt> {
    let encrypts = |line: &str| {
        let mut words = line.split_whitespace().skip(2);
        words.next() == Some("crypt") && words.next().is_some_and(|it| !it.contains("cipher_null"))
    };
    let why: &str = if table.trim().is_empty() {
        "only root with the program dmsetup sees the cipher"
    } else if table.trim().lines().all(encrypts) {
        return Ok(());
    } else {
        "dm-crypt has a null cipher, or does not cover its whole device"
    };
    Err(Doubt::Unknown(why.into()))
}

/// Checks the block device that has this directory in sysfs.
pub(crate) fn check_device(
    device: &Path,
    depth: usize,
    cipher: CheckCipher<'_>,
) -> Result<(), Doubt> {
    let unknown = |why: &str| Err(Doubt::Unknown(why.into()));
    let Some(device) = fs::canonicalize(device).ok().filter(|_| depth <= DEVICE_DEPTH_MAX) else {
        return unknown("sysfs does not show the disks");
    };
    let uuid: String = fs::read_to_string(device.join("dm/uuid")).unwrap_or_default();
    if ["CRYPT-PLAIN-", "CRYPT-LUKS"].iter().any(|kind| uuid.starts_with(kind)) {
        return cipher(uuid.trim_end());
    }
    if device.join("partition").exists() {
        return check_device(&device.join(".."), depth + 1, cipher);
    }
    if device.join("loop").exists() {
        return unknown("a loop device hides the disks");
    }
    let below: Vec<PathBuf> = entries(&device.join("slaves")).collect();
    let name: String = device.file_name().unwrap_or_default().to_string_lossy().into();
    if below.is_empty() {
        return Err(Doubt::Plain(name));
    }
    if !LOCAL_LAYERS.iter().any(|kind| name.starts_with(kind)) {
        return unknown(&format!("the device {name} may write to further disks"));
    }
    worst(below.iter().map(|device| check_device(device, depth + 1, cipher)))
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Returns the least of the errors, because a plain disk sorts before other doubts.
fn worst<E: Ord>(results: impl Iterator<Item = Result<(), E>>) -> Result<(), E> {
    results.filter_map(Result::err).min().map_or(Ok(()), Err)
}

/// Undoes the escapes of `proc_pid_mountinfo(5)`.
fn unescape(text: &str) -> String {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    escapes.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
}

/// Returns the mount that has a path. Like the kernel, it skips mounts that later mounts cover.
fn mount_of<'a>(mounts: &'a [MountInfo], path: &Path) -> Option<&'a MountInfo> {
    let on_the_way = || mounts.iter().filter(|it| path.starts_with(&it.mount_point));
    let is_child = |it: &MountInfo, of: &MountInfo| it.pid == of.mnt_id && it.mnt_id != of.mnt_id;
    let top = on_the_way().find(|it| !on_the_way().any(|other| is_child(it, other)));
    let next = |parent: &&'a MountInfo| {
        let children = on_the_way().filter(|it| is_child(it, parent));
        children.min_by_key(|it| it.mount_point.as_os_str().len())
    };
    std::iter::successors(top, next).take(mounts.len()).last()
}

/// The files of a machine, which tests replace by a recording.
struct Machine<'a> {
    root: &'a Path,
    cipher: CheckCipher<'a>,
}

impl Machine<'_> {
    fn at(&self, path: impl AsRef<Path>) -> PathBuf {
        let path: &Path = path.as_ref();
        self.root.join(path.strip_prefix("/").unwrap_or(path))
    }

    fn name_of(&self, path: &Path) -> PathBuf {
        Path::new("/").join(path.strip_prefix(self.root).unwrap_or(path))
    }

    fn check(&self, folder: &Path) -> Result<(), Unencrypted> {
        let links = entries(&self.at(folder)).filter(|entry| entry.is_symlink());
        let links: Vec<PathBuf> = links.map(|link| self.name_of(&link)).collect();
        let mounts = self.mounts().map_err(|doubt| Unencrypted { doubt, below: None })?;
        let of_links = links.into_iter().map(|link| {
            self.check_tree(&mounts, &link).map_err(|it| Unencrypted { below: Some(link), ..it })
        });
        worst(of_links.chain([self.check_tree(&mounts, folder)]))
    }

    fn mounts(&self) -> Result<Vec<MountInfo>, Doubt> {
        let unread = || Doubt::Unknown("the mount table cannot be read".into());
        let table: Vec<u8> = fs::read(self.at("/proc/self/mountinfo")).map_err(|_| unread())?;
        let parse = |line: &str| {
            let mount = MountInfo::from_line(line).map_err(|_| unread())?;
            let mount_point = unescape(&mount.mount_point.to_string_lossy()).into();
            Ok(MountInfo { mount_point, ..mount })
        };
        String::from_utf8_lossy(&table).lines().map(parse).collect()
    }

    /// Returns a path without links. The end of the path need not exist, but a link's target must.
    fn resolve(&self, path: &Path) -> Option<PathBuf> {
        let path: PathBuf = self.at(path);
        let existing: &Path = path.ancestors().find(|it| it.symlink_metadata().is_ok())?;
        let real: PathBuf = fs::canonicalize(existing).ok()?;
        let real: PathBuf = self.name_of(&real).join(path.strip_prefix(existing).ok()?);
        // The mount table was read as UTF-8, so another name would match the wrong mount.
        real.to_str().is_some().then_some(real)
    }

    /// Checks the mount that has a path, and the mounts below the path.
    fn check_tree(&self, mounts: &[MountInfo], path: &Path) -> Result<(), Unencrypted> {
        let Some(path) = self.resolve(path) else {
            let doubt = Doubt::Unknown("a link cannot be followed".into());
            return Err(Unencrypted { doubt, below: None });
        };
        let points = mounts.iter().map(|it| &it.mount_point).filter(|it| it.starts_with(&path));
        worst(points.chain([&path]).map(|place| {
            let checked = match mount_of(mounts, place) {
                Some(mount) => self.check_mount(mount),
                None => Err(Doubt::Unknown("the mount table lacks the file system".into())),
            };
            let below: Option<PathBuf> = (*place != path).then(|| place.clone());
            checked.map_err(|doubt| Unencrypted { doubt, below })
        }))
    }

    fn check_mount(&self, mount: &MountInfo) -> Result<(), Doubt> {
        let kind: &str = &mount.fs_type;
        let has_more = ["logdev", "rtdev"].iter().any(|it| mount.super_options.contains_key(*it));
        let devices: Vec<PathBuf> = match kind {
            "btrfs" => self.btrfs_devices(mount).unwrap_or_default(),
            _ if ON_ONE_DEVICE.contains(&kind) && !has_more => {
                vec![self.at("/sys/dev/block").join(&mount.majmin)]
            }
            _ => Vec::new(),
        };
        if devices.is_empty() {
            return Err(Doubt::Unknown(format!("the file system {kind} does not show its disks")));
        }
        worst(devices.iter().map(|device| check_device(device, 0, self.cipher)))
    }

    /// Returns all devices of a btrfs, of which the mount table names only one.
    fn btrfs_devices(&self, mount: &MountInfo) -> Option<Vec<PathBuf>> {
        let source = fs::canonicalize(self.at(unescape(mount.mount_source.as_ref()?))).ok()?;
        let name = source.file_name()?;
        let mut lists = entries(&self.at("/sys/fs/btrfs")).map(|it| it.join("devices"));
        Some(entries(&lists.find(|list| list.join(name).exists())?).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const LUKS2: &str = "0 98304 crypt aes-xts-plain64 :64:logon:cryptsetup:1-d0 0 1:0 32768\n";

    /// Unpacks the recording, whose lines are `FOLDER/`, `LINK -> TARGET` and `FILE = LINE`.
    fn unpack(root: &Path, recording: &str) {
        for line in recording.lines().filter(|line| line.starts_with('/')) {
            let words: Vec<&str> = line[1..].splitn(3, ' ').collect();
            let path: PathBuf = root.join(words[0].replace("\\040", " "));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            match words[1..] {
                ["->", target] => symlink(target, path).unwrap(),
                ["=", text] => {
                    let before: String = fs::read_to_string(&path).unwrap_or_default();
                    fs::write(path, format!("{before}{text}\n")).unwrap();
                }
                _ => fs::create_dir_all(path).unwrap(),
            }
        }
    }

    fn verdict(machine: &Machine<'_>, folder: &str) -> String {
        let Err(Unencrypted { doubt, below }) = machine.check(Path::new(folder)) else {
            return "encrypted".into();
        };
        let place: String = below.map(|it| format!(" at {}", it.display())).unwrap_or_default();
        match doubt {
            Doubt::Plain(disk) => format!("plain {disk}{place}"),
            Doubt::Unknown(why) => format!("unknown{place}: {why}"),
        }
    }

    #[test]
    fn a_folder_is_encrypted_only_if_all_its_disks_are() {
        let file: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/disks.txt");
        let recording: String = fs::read_to_string(file).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let root: PathBuf = folder.path().canonicalize().unwrap();
        unpack(&root, &recording);
        let cipher = |uuid: &str| {
            let table = fs::read_to_string(root.join("dmsetup").join(uuid));
            check_table(table.as_deref().unwrap_or(LUKS2))
        };
        let machine = Machine { root: &root, cipher: &cipher };
        let cases = recording.lines().filter_map(|it| it.strip_prefix("? ")?.split_once(" is "));
        let expected: Vec<(&str, String)> = cases.map(|(path, is)| (path, is.into())).collect();
        let found = expected.iter().map(|(path, _)| (*path, verdict(&machine, path)));
        assert_eq!(found.collect::<Vec<_>>(), expected);

        // A container can lack both sources.
        let (luks, _) = expected.iter().find(|(_, is)| is == "encrypted").unwrap();
        fs::remove_dir_all(root.join("sys")).unwrap();
        assert_eq!(verdict(&machine, luks), "unknown: sysfs does not show the disks");
        fs::remove_dir_all(root.join("proc")).unwrap();
        assert_eq!(verdict(&machine, luks), "unknown: the mount table cannot be read");
    }

    #[test]
    fn a_cipher_must_cover_the_whole_device() {
        assert_eq!(check_table(LUKS2), Ok(()));
        let unfinished: String = format!("{LUKS2}98304 2048 linear 1:0 131072\n");
        for table in ["", "0 8 crypt capi:ecb(cipher_null) - 0 1:0 0\n", unfinished.as_str()] {
            assert!(check_table(table).is_err(), "{table}");
        }
    }

    #[test]
    fn an_encrypted_disk_says_nothing_about_its_replica() {
        let folder = tempfile::tempdir().unwrap();
        unpack(folder.path(), "/drbd0/slaves/dm-0/dm/uuid = CRYPT-LUKS2-1-a");
        let why: &str = "the device drbd0 may write to further disks";
        let checked = check_device(&folder.path().join("drbd0"), 0, &|_| Ok(()));
        assert_eq!(checked, Err(Doubt::Unknown(why.into())));
    }
}
