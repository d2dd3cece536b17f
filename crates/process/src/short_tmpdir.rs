//! Gives an agent with a long name a short `TMPDIR`.
//!
//! The path of a Unix socket has at most 107 bytes, of which Chromium needs 46 below `TMPDIR`. The
//! agent's `/tmp` is too small for temporary files, so a link there leads to HOME.

use std::{collections::BTreeMap, io, os::unix::fs::symlink, path::Path};

/// Longest `TMPDIR` that stays as it is, in bytes.
const TMPDIR_BYTES_MAX: usize = 48;
/// The link to HOME. Its name is hidden, so that `rm -r /tmp/*` spares the link.
const LINK: &str = "/tmp/.home";

/// Returns `environment` with a short path in place of a long `TMPDIR` below `home`.
///
/// The process must have the agent's uid, and a new `/tmp`.
pub(crate) fn shorten(
    mut environment: BTreeMap<String, String>,
    home: &Path,
) -> io::Result<BTreeMap<String, String>> {
    if let Some(path) = environment.get_mut("TMPDIR").filter(|it| it.len() > TMPDIR_BYTES_MAX)
        && let Ok(below) = Path::new(path).strip_prefix(home)
    {
        symlink(home, LINK)?;
        *path = format!("{LINK}/{}", below.display());
    }
    Ok(environment)
}
