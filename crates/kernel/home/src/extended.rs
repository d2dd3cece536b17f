//! Extended attributes of files and directories.
//!
//! Only names that begin with `user.` are copied. Others, such as capabilities and access lists,
//! grant rights.

use std::{io, os::fd::AsFd};

use fleet_proto::home::{ExtendedAttribute, ExtendedAttributes};
use rustix::{
    fs::{XattrFlags, fgetxattr, flistxattr, fremovexattr, fsetxattr, fstatvfs},
    io::Errno,
};

const PREFIX: &[u8] = b"user.";
/// Label that the node gives to every file. A copy gets the label of its own node.
const SELINUX: &[u8] = b"security.selinux";
/// Maximum size of the attributes of one file, in bytes. ext4 stores them in one block of 4 KiB.
pub(crate) const BYTES_MAX: usize = 4_000;
/// Room that an attribute takes besides its name and value, in bytes.
const OVERHEAD_BYTES: usize = 24;
/// Maximum length of a name, in bytes.
const NAME_BYTES_MAX: usize = 255;

/// The extended attributes of a file.
#[derive(Default)]
pub(crate) struct Found {
    pub(crate) copied: ExtendedAttributes,
    /// True if the `user.` attributes are too large, so that `copied` has none of them.
    pub(crate) is_too_large: bool,
    /// True if the file has attributes with other names.
    pub(crate) has_others: bool,
}

/// Returns the room that attributes take, in bytes.
pub(crate) fn bytes(all: &ExtendedAttributes) -> usize {
    all.attributes.iter().map(|it| it.name.len() + it.value.len() + OVERHEAD_BYTES).sum()
}

/// Returns whether another node may have these attributes set.
pub(crate) fn is_valid(all: &ExtendedAttributes) -> bool {
    let is_valid = |name: &[u8]| {
        let has_length = (PREFIX.len() + 1..=NAME_BYTES_MAX).contains(&name.len());
        name.starts_with(PREFIX) && has_length && !name.contains(&0)
    };
    bytes(all) <= BYTES_MAX && all.attributes.iter().all(|it| is_valid(&it.name))
}

/// Returns whether the file system of a file can store attributes.
pub(crate) fn is_supported(file: impl AsFd) -> bool {
    fgetxattr(file, "user.fleet-cluster", &mut [0_u8; 1][..]) != Err(Errno::OPNOTSUPP)
}

pub(crate) fn read(file: impl AsFd) -> io::Result<Found> {
    let too_large = Found { is_too_large: true, ..Found::default() };
    let mut names = [0_u8; BYTES_MAX];
    let length = match flistxattr(&file, &mut names[..]) {
        Err(Errno::OPNOTSUPP) => 0,
        Err(Errno::RANGE | Errno::TOOBIG) => return Ok(too_large),
        length => length?,
    };
    let mut found = Found::default();
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        if !name.starts_with(PREFIX) {
            found.has_others |= name != SELINUX;
            continue;
        }
        let mut value = [0_u8; BYTES_MAX];
        let value = match fgetxattr(&file, name, &mut value[..]) {
            Err(Errno::NODATA) => continue,
            Err(Errno::RANGE) => return Ok(too_large),
            length => value[..length?].to_vec(),
        };
        found.copied.attributes.push(ExtendedAttribute { name: name.to_vec(), value });
    }
    found.copied.attributes.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    Ok(if is_valid(&found.copied) { found } else { too_large })
}

/// Gives a file exactly the `user.` attributes in `wanted`.
pub(crate) fn write(file: impl AsFd, wanted: &ExtendedAttributes) -> io::Result<()> {
    let present = read(&file)?.copied.attributes;
    for old in present.iter().filter(|old| !wanted.attributes.contains(old)) {
        fremovexattr(&file, old.name.as_slice())?;
    }
    for new in wanted.attributes.iter().filter(|new| !present.contains(new)) {
        match fsetxattr(&file, new.name.as_slice(), &new.value, XattrFlags::empty()) {
            // A file system with small blocks has less room for attributes. Failing would end all
            // updates of the copy, because the journal can never be applied.
            Err(Errno::NOSPC) if fstatvfs(&file)?.f_bavail > 0 => {}
            Err(Errno::OPNOTSUPP | Errno::RANGE | Errno::TOOBIG) => {}
            written => written?,
        }
    }
    Ok(())
}

/// Gives `to` the `user.` attributes of `from`.
pub(crate) fn copy(from: impl AsFd, to: impl AsFd) -> io::Result<()> {
    let found = read(from)?.copied;
    if found.attributes.is_empty() { Ok(()) } else { write(to, &found) }
}
