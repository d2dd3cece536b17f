//! A small process that thaws the frozen control groups of a daemon that died.
//!
//! The daemon writes to a pipe which groups it is about to freeze and which ones it has thawed. The
//! kernel closes the pipe when the daemon dies, and keeps what the daemon wrote before.

use std::{
    collections::HashSet,
    ffi::{OsStr, OsString},
    io::{self, BufRead, PipeWriter, Write},
    os::unix::ffi::{OsStrExt, OsStringExt},
    process::{Command, ExitCode, Stdio},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use nix::{
    sys::{prctl, signal::SigSet},
    unistd::{daemon, dup2_stdin},
};
use rustix::{io::ioctl_fionbio, process::setpriority_process};

use crate::{Group, freezes::Freezes};

/// Argument that makes `fleet-launch` call [`thaw_at_the_end`].
pub const THAW: &str = "thaw";

/// First byte of a message about a group that is about to be frozen. The path of the group and
/// [`END`] follow.
const FROZEN: u8 = b'+';
/// First byte of a message about a group that has been thawed.
const THAWED: u8 = b'-';
/// Last byte of each message. A path cannot contain this byte.
const END: u8 = 0;

/// Connection to the process that thaws groups after the death of this process. Clones share the
/// connection. The other process ends when the last clone is dropped.
///
/// The default value has no such process.
#[derive(Clone, Default)]
pub struct Thawer {
    /// `None` if there is no such process.
    pipe: Arc<Mutex<Option<PipeWriter>>>,
    freezes: Arc<Mutex<Freezes>>,
}

impl Thawer {
    /// Starts the process. A daemon calls this once.
    ///
    /// Logs a warning if the process cannot be started, because groups can be frozen without the
    /// process, too.
    #[must_use]
    pub fn start() -> Self {
        let pipe = start().inspect_err(|error| {
            tracing::warn!(%error, "if this daemon dies, only the next one thaws agents");
        });
        Self { pipe: Arc::new(Mutex::new(pipe.ok())), freezes: Arc::default() }
    }

    /// Replaces [`crate::FREEZE_MAX`] before the first freeze. Only tests need another limit.
    #[must_use]
    pub fn with_freeze_max(self, limit: Duration) -> Self {
        self.freezes().limit = limit;
        self
    }

    /// Locks the table of freezes. The holder of this lock alone may thaw a group.
    pub(crate) fn freezes(&self) -> MutexGuard<'_, Freezes> {
        self.freezes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes sure that `group` is thawed if this process dies from now on.
    pub(crate) fn note(&self, group: &Group) {
        self.tell(FROZEN, group);
    }

    /// Takes back [`Thawer::note`].
    pub(crate) fn forget(&self, group: &Group) {
        self.tell(THAWED, group);
    }

    fn tell(&self, what: u8, group: &Group) {
        let message = [&[what], group.path().as_os_str().as_bytes(), &[END]].concat();
        let mut pipe = self.pipe.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Err(error)) = pipe.as_mut().map(|pipe| pipe.write_all(&message)) {
            tracing::warn!(%error, "nothing thaws agents any more if this daemon dies");
            *pipe = None;
        }
    }
}

/// Starts `fleet-launch` for [`thaw_at_the_end`] and returns the pipe to the new process.
fn start() -> io::Result<PipeWriter> {
    let program = std::env::current_exe()?.with_file_name("fleet-launch");
    let (reader, writer) = io::pipe()?;
    // A stopped reader must not stop this process as well.
    ioctl_fionbio(&writer, true)?;
    // `fleet-launch` expects the pipe as its standard output.
    let status = Command::new(&program)
        .arg(THAW)
        .env_clear()
        .stdin(Stdio::null())
        .stdout(reader)
        .stderr(Stdio::null())
        .status();
    let failed = |why: String| io::Error::other(format!("{} {THAW}: {why}", program.display()));
    match status {
        Ok(status) if status.success() => Ok(writer),
        Ok(status) => Err(failed(status.to_string())),
        Err(error) => Err(failed(error.to_string())),
    }
}

/// Closes everything that this process inherited except its standard streams.
#[allow(unsafe_code, reason = "no library offers close_range")]
fn close_inherited() -> io::Result<()> {
    // SAFETY: this process has just started and has not opened any file that it still uses.
    match unsafe { libc::close_range(3, libc::c_uint::MAX, 0) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Waits in the background until the daemon dies, and then thaws the groups that the daemon has
/// left frozen.
///
/// The calling process ends at once and successfully. Its copy goes on, so that the daemon has no
/// child to wait for.
///
/// # Errors
/// When the process cannot be copied.
pub fn thaw_at_the_end() -> io::Result<ExitCode> {
    close_inherited()?;
    prctl::set_name(c"fleet-thaw")?;
    // Signals that end the daemon may reach this process as well.
    SigSet::all().thread_block()?;
    // The service manager kills this process soon after the daemon's death. A failure only makes
    // this process slower on a busy machine.
    let _ = setpriority_process(None, -20);
    dup2_stdin(io::stdout())?;
    let (keeps_directory, keeps_streams) = (false, true);
    daemon(keeps_directory, keeps_streams)?;
    let frozen = left_frozen(io::stdin().lock()).into_iter().map(|path| Group::new(path.into()));
    for group in frozen.filter(|group| group.sleep_note().is_none()) {
        // Nobody is left to hear of an error. The next daemon tries again.
        let _ = group.thaw();
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads all messages and returns the groups that were not thawed.
fn left_frozen(messages: impl BufRead) -> HashSet<OsString> {
    let mut frozen = HashSet::new();
    for message in messages.split(END).map_while(Result::ok) {
        match message.split_first() {
            Some((&FROZEN, group)) => frozen.insert(OsString::from_vec(group.to_vec())),
            Some((&THAWED, group)) => frozen.remove(OsStr::from_bytes(group)),
            _ => false,
        };
    }
    frozen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_groups_that_were_not_thawed_are_left() {
        let said = b"+/a\0+/b c\0-/a\0+/d\0+/a\0-/d\0-/never\0";
        let left = left_frozen(&said[..]);
        assert_eq!(left, HashSet::from(["/a", "/b c"].map(OsString::from)));
    }
}
