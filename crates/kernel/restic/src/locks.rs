//! Removes the locks that dead nodes have left.
//!
//! Restic takes the lock of another machine for dead only after 30 minutes. But a cluster locks the
//! repository only on its leader's order, so the leader knows sooner. A lock tells nothing but the
//! host name of its owner. Therefore restic runs under a host name that has the cluster's id.

use std::{
    thread,
    time::{Duration, Instant},
};

use nix::{
    sched::{CloneFlags, unshare},
    unistd::{gethostname, sethostname},
};

use crate::{Effort, POLL, Restic, ResticError, objects::Action, text_field};

/// Time without a quorum after which a leader must cancel its calls of restic.
pub const QUORUM_LOST_MAX: Duration = Duration::from_secs(10);
/// Time within which the calls of a former leader have ended.
const GRACE: Duration = QUORUM_LOST_MAX.saturating_mul(2);

fn prefix(cluster: &str) -> String {
    format!("fleet-{cluster}-")
}

/// Gives this thread and its future processes a host name with the cluster's id.
///
/// Without the privilege, the name stays, and the locks last for restic's 30 minutes.
pub(crate) fn rename_host(cluster: &str) -> nix::Result<()> {
    // The old name stays at the end, because resolvers search its domain.
    let name: String = prefix(cluster) + &gethostname()?.to_string_lossy();
    unshare(CloneFlags::CLONE_NEWUTS)?;
    sethostname(format!("{name:.64}"))
}

impl Restic {
    /// Removes the locks of this cluster, and locks that nobody can read.
    ///
    /// Only the leader may call this, and only while it awaits no other call of restic.
    ///
    /// # Errors
    /// When the locks cannot be read or removed.
    pub fn remove_abandoned_locks(&self) -> Result<(), ResticError> {
        let began: Instant = Instant::now();
        let Some(own) = self.cluster.as_deref().map(prefix) else { return Ok(()) };
        for id in self.list("locks")? {
            let path: String = format!("locks/{id}");
            // Restic 0.14 would ask for 45 s for a lock that has ended meanwhile.
            let is_abandoned: bool = self.wrong_content(&path)?.is_some()
                || self.object(&path, Action::Find)?.is_some()
                    && self
                        .run(Effort::Probe, &["cat", "lock", &id, "--no-lock"])
                        .and_then(|lock| text_field(&lock, "hostname"))
                        .is_ok_and(|host| host.starts_with(&own));
            if is_abandoned {
                while began.elapsed() < GRACE && !self.is_cancelled() {
                    thread::sleep(POLL);
                }
                self.object(&path, Action::Remove)?;
            }
        }
        Ok(())
    }
}
