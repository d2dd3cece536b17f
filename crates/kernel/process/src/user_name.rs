//! Gives an agent's uid a name, because `ssh`, `git` and many libraries refuse a user without one.
//!
//! The node's `/etc/passwd` stays as it is. The agent sees a copy with one more line.

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path};

use nix::mount::{MsFlags, mount};

/// The file with the names of users.
pub(crate) const PASSWD: &str = "/etc/passwd";

/// Adds the agent's user to [`PASSWD`] in the current mount namespace.
///
/// The namespace must be new, with an empty `/tmp` that no process of the agent has seen yet.
pub(crate) fn add(name: &str, uid: u32, home: &Path) -> io::Result<()> {
    let users = fs::read_to_string(PASSWD)?;
    let shell = if Path::new("/bin/bash").exists() { "/bin/bash" } else { "/bin/sh" };
    let full_name = home.file_name().unwrap_or_default().display();
    let line = format!("{name}:x:{uid}:{uid}:{full_name}:{}:{shell}", home.display());
    let copy = "/tmp/passwd";
    fs::write(copy, format!("{}\n{line}\n", users.trim_end()))?;
    fs::set_permissions(copy, fs::Permissions::from_mode(0o644))?;
    let mounted = mount(Some(copy), PASSWD, None::<&str>, MsFlags::MS_BIND, None::<&str>);
    fs::remove_file(copy)?;
    Ok(mounted?)
}
