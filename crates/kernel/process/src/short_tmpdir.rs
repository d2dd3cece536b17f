//! Gives an agent with a long name a short `TMPDIR`.
//!
//! The path of a Unix socket has at most 107 bytes, of which Chromium needs 46 below `TMPDIR`. The
//! agent's `/tmp` may be too small for temporary files, so a link there leads to HOME.

use std::{collections::BTreeMap, io, os::unix::fs::symlink, path::Path};

/// Longest `TMPDIR` that stays as it is, in bytes.
const TMPDIR_BYTES_MAX: usize = 48;
/// The link to HOME. Its name is hidden, so that `rm -r /tmp/*` spares the link.
const LINK: &str = "/tmp/.home";

/// Returns the short path for a long `TMPDIR` below `home`.
fn short_path(environment: &BTreeMap<String, String>, home: &Path) -> Option<String> {
    let path: &String = environment.get("TMPDIR").filter(|it| it.len() > TMPDIR_BYTES_MAX)?;
    Some(format!("{LINK}/{}", Path::new(path).strip_prefix(home).ok()?.display()))
}

/// Returns `environment` with a short path in place of a long `TMPDIR` below `home`.
pub(crate) fn shortened(
    environment: &BTreeMap<String, String>,
    home: &Path,
) -> BTreeMap<String, String> {
    let short = short_path(environment, home).map(|path| ("TMPDIR".to_owned(), path));
    environment.clone().into_iter().chain(short).collect()
}

/// Creates the link that the short path needs. The process must have the agent's uid, and a new
/// `/tmp`.
pub(crate) fn link(environment: &BTreeMap<String, String>, home: &Path) -> io::Result<()> {
    short_path(environment, home).map_or(Ok(()), |_| symlink(home, LINK))
}
