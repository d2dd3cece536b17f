//! Keeps the variables with which an agent started, for commands that run beside it later.
//!
//! `/proc/PID/environ` does not serve, because servers write their title over that memory. The
//! record is a file in the agent's own `/dev/shm`, so it lies in memory, outlasts the daemon, and
//! ends with the process. Only root can read it, and the agent cannot remove it.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::Path,
};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};

/// Path of the record below the agent's root. It has the format of `/proc/PID/environ`.
const RECORD: &str = "dev/shm/.fleet-environment";

/// Writes the record. The process must be root, in new mounts that no agent has seen yet.
pub(crate) fn write(environment: &BTreeMap<String, String>) -> io::Result<()> {
    let entries: String = environment.iter().flat_map(|(k, v)| [k, "=", v, "\0"]).collect();
    let path = Path::new("/").join(RECORD);
    match File::options().write(true).create_new(true).mode(0o400).open(path) {
        // The machine has no `/dev/shm`.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        opened => opened?.write_all(entries.as_bytes()),
    }
}

/// Opens the record of a process; none if the process has no record.
fn open(pid: u32) -> Option<File> {
    let root = File::open(format!("/proc/{pid}/root")).ok()?;
    // Such a process may have put a link or a pipe there.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let opened = openat2(root, RECORD, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS);
    let file = File::from(opened.ok()?);
    file.metadata().is_ok_and(|it| it.is_file() && it.uid() == 0).then_some(file)
}

/// Returns the variables of an agent's main process. This blocks.
pub(crate) fn read(pid: u32) -> io::Result<BTreeMap<String, String>> {
    let mut entries: Vec<u8> = Vec::new();
    match open(pid) {
        Some(mut record) => drop(record.read_to_end(&mut entries)?),
        None => entries = fs::read(format!("/proc/{pid}/environ"))?,
    }
    Ok(parse(&entries))
}

/// Leaves out entries that are no variables, such as the remains of a title.
fn parse(entries: &[u8]) -> BTreeMap<String, String> {
    let entries = entries.split(|byte| *byte == 0).filter_map(|entry| str::from_utf8(entry).ok());
    let pairs = entries.filter_map(|entry| entry.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_that_are_no_variables_are_left_out() {
        let found = parse(b"server: worker\0A=b=c\0\0\xff=1\0EMPTY=\0");
        let expected = [("A", "b=c"), ("EMPTY", "")];
        assert_eq!(found, expected.map(|(name, value)| (name.into(), value.into())).into());
    }
}
