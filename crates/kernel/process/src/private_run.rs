//! Gives an agent with a limited network a `/run` without the node's Unix sockets.
//!
//! The resolvers, the message bus and the databases of a node listen there, and would reach the
//! network for the agent. Landlock checks a `connect` to a path only from its version 9 on.

use std::{
    fs::{self, File},
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

use nix::{
    mount::{MsFlags, mount},
    sys::stat::{Mode, umask},
};

/// The settings of the resolver, which are often a link into `/run`.
pub(crate) const RESOLVER: &str = "/etc/resolv.conf";
const RUN: &str = "/run";
/// Most symbolic links between [`RESOLVER`] and its file.
const LINKS_MAX: usize = 8;

/// Replaces `/run` in the current mount namespace, which must be new. Only the resolver's settings
/// and the `kept` directories remain.
pub(crate) fn replace<'a>(kept: impl Iterator<Item = &'a PathBuf>) -> io::Result<()> {
    let below = kept.filter_map(|it| it.canonicalize().ok()).filter(|it| it.starts_with(RUN));
    let kept: Vec<(File, PathBuf)> = below
        .filter(|it| it.is_dir())
        .map(|path| Ok((File::open(&path)?, path)))
        .collect::<io::Result<_>>()?;
    let resolver = fs::read(RESOLVER);
    let inert = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("tmpfs"), RUN, Some("tmpfs"), inert, Some("mode=755,size=1m"))?;
    // The agent must be able to enter the new directories. It gets its own mask later.
    umask(Mode::from_bits_truncate(0o022));
    for (directory, path) in kept {
        fs::create_dir_all(&path)?;
        let source = format!("/proc/self/fd/{}", directory.as_raw_fd());
        let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
        mount(Some(source.as_str()), &path, None::<&str>, flags, None::<&str>)?;
    }
    resolver.map_or(Ok(()), |content| restore(Path::new(RESOLVER), &content))
}

/// Writes the target of a link again if the link now leads nowhere.
///
/// The file is a copy, because the directory of systemd's resolver also has its sockets.
fn restore(link: &Path, content: &[u8]) -> io::Result<()> {
    if link.exists() {
        return Ok(());
    }
    let follow = |path: &PathBuf| Some(path.parent()?.join(fs::read_link(path).ok()?));
    let target = std::iter::successors(Some(link.to_owned()), follow).take(LINKS_MAX).last();
    if let Some(directory) = target.as_deref().and_then(Path::parent) {
        fs::create_dir_all(directory)?;
    }
    fs::write(link, content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_into_the_empty_directory_gets_its_file_again() {
        let root = tempfile::tempdir().unwrap();
        let link = root.path().join("etc/resolv.conf");
        fs::create_dir(root.path().join("etc")).unwrap();
        std::os::unix::fs::symlink("../run/systemd/resolve/stub.conf", &link).unwrap();
        restore(&link, b"first").unwrap();
        restore(&link, b"second").unwrap();
        assert_eq!(fs::read(root.path().join("run/systemd/resolve/stub.conf")).unwrap(), b"first");
    }
}
