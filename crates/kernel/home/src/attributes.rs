//! Owner, permissions and times of files.

use std::{io, os::fd::AsFd};

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, Stat, Timespec, Timestamps, Uid, chownat, fchmod, fchown, fstat,
    futimens, statat, utimensat,
};
use rustix::process::geteuid;

const SECOND_NS: i64 = 1_000_000_000;

/// Kind of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Directory,
    File,
    Link,
    /// A socket, a pipe or a device. They are not copied.
    Other,
}

/// Attributes of a file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attributes {
    pub(crate) kind: Kind,
    /// Permission bits.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) inode: u64,
    /// Number of names.
    pub(crate) links: u32,
    pub(crate) size: u64,
    /// Size without holes, in bytes.
    pub(crate) stored: u64,
    /// Time of the last change of the content, in nanoseconds since 1970.
    pub(crate) modified_ns: i64,
    /// Time of the last change of content or attributes, in nanoseconds since 1970.
    pub(crate) changed_ns: i64,
}

impl Attributes {
    #[expect(clippy::unnecessary_cast, reason = "the types differ between architectures")]
    pub(crate) fn new(stat: &Stat) -> Self {
        let nanos =
            |seconds: i64, nanos: i64| seconds.saturating_mul(SECOND_NS).saturating_add(nanos);
        Self {
            kind: match FileType::from_raw_mode(stat.st_mode) {
                FileType::Directory => Kind::Directory,
                FileType::RegularFile => Kind::File,
                FileType::Symlink => Kind::Link,
                _ => Kind::Other,
            },
            mode: stat.st_mode as u32 & 0o7777,
            uid: stat.st_uid,
            inode: stat.st_ino as u64,
            links: u32::try_from(stat.st_nlink as u64).unwrap_or(u32::MAX),
            size: stat.st_size as u64,
            stored: (stat.st_blocks as u64 * 512).min(stat.st_size as u64),
            modified_ns: nanos(stat.st_mtime as i64, stat.st_mtime_nsec as i64),
            changed_ns: nanos(stat.st_ctime as i64, stat.st_ctime_nsec as i64),
        }
    }
}

/// Returns permission bits without those that let a program run as another user. On a directory,
/// the set-group-id bit only chooses the group of new files.
pub(crate) fn safe_mode(kind: Kind, mode: u32) -> u32 {
    mode & if kind == Kind::Directory { 0o3777 } else { 0o1777 }
}

/// Sets the attributes of a file or directory.
pub(crate) fn set(file: impl AsFd, owner: u32, mode: u32, modified_ns: i64) -> io::Result<()> {
    let stat = fstat(&file)?;
    let mode = safe_mode(Attributes::new(&stat).kind, mode);
    // With this bit, a directory would give a foreign group to the agent's files.
    let has_foreign_group = mode & 0o2000 != 0 && stat.st_gid != owner && geteuid().is_root();
    if stat.st_uid != owner || has_foreign_group {
        fchown(&file, Some(Uid::from_raw(owner)), Some(Gid::from_raw(owner)))?;
    }
    fchmod(&file, Mode::from_raw_mode(mode))?;
    futimens(&file, &times(modified_ns))?;
    Ok(())
}

/// Sets the attributes of a symbolic link itself.
pub(crate) fn set_link(
    parent: impl AsFd,
    name: &[u8],
    owner: u32,
    modified_ns: i64,
) -> io::Result<()> {
    let flags = AtFlags::SYMLINK_NOFOLLOW;
    if statat(&parent, name, flags)?.st_uid != owner {
        let (uid, gid) = (Uid::from_raw(owner), Gid::from_raw(owner));
        chownat(&parent, name, Some(uid), Some(gid), flags)?;
    }
    utimensat(&parent, name, &times(modified_ns), flags)?;
    Ok(())
}

fn times(modified_ns: i64) -> Timestamps {
    let time = Timespec {
        tv_sec: modified_ns.div_euclid(SECOND_NS),
        tv_nsec: modified_ns.rem_euclid(SECOND_NS),
    };
    Timestamps { last_access: time, last_modification: time }
}
