//! Removes old logs and copies once a day, however often the daemon restarts.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use fleet_types::AgentId;

use super::Host;
use crate::node::log_cleanup;

/// Pause between two cleanups.
const CLEANUP_PAUSE: Duration = Duration::from_secs(24 * 3_600);
/// Time after its start for which a daemon cleans nothing. By then, the leader has named the files
/// that may go.
const FIRST_PAUSE: Duration = Duration::from_secs(600);

/// Writes a note on the progress of the upkeep. Without the note, some work is only repeated. This
/// blocks.
pub(super) fn note(path: &Path, text: &str) {
    let written =
        path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(path, text));
    if let Err(error) = written {
        tracing::warn!(%error, path = %path.display(), "the progress of the upkeep is not stored");
    }
}

/// Returns sorted names in a circle that begins after `last`.
pub(super) fn beginning_after(mut names: Vec<AgentId>, last: Option<&AgentId>) -> Vec<AgentId> {
    let next: usize = names.partition_point(|name| Some(name) <= last);
    names.rotate_left(next);
    names
}

/// Returns how long a daemon that starts `now` waits, if the last cleanup was at the time `cleaned`.
fn first_pause(cleaned: Option<SystemTime>, now: SystemTime) -> Duration {
    // A time in the future comes from a wrong clock, and must not stop the cleanups.
    let since: Option<Duration> = cleaned.and_then(|at| now.duration_since(at).ok());
    CLEANUP_PAUSE.saturating_sub(since.unwrap_or(CLEANUP_PAUSE)).max(FIRST_PAUSE)
}

impl Host {
    /// Removes the logs and copies of agents that left long ago. Never returns.
    pub(super) async fn remove_old_logs(self) {
        let path: PathBuf = self.shared.upkeep.join("cleaned");
        let cleaned = tokio::fs::metadata(&path).await.and_then(|about| about.modified());
        tokio::time::sleep(first_pause(cleaned.ok(), SystemTime::now())).await;
        loop {
            let host = self.clone();
            let path: PathBuf = path.clone();
            let removing = tokio::task::spawn_blocking(move || {
                log_cleanup::remove_old(&host.shared.logs, |agent| {
                    host.state.lock().expect("no holder panics").agents.contains_key(agent)
                });
                host.homes().clean(|agent| host.assigned(agent).is_some());
                note(&path, "");
            });
            if let Err(error) = removing.await {
                tracing::warn!(%error, "cannot remove old logs and copies");
            }
            tokio::time::sleep(CLEANUP_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_that_restarts_often_still_cleans_once_a_day() {
        let now = SystemTime::now();
        let hours = |count: u64| Duration::from_secs(count * 3_600);
        assert_eq!(first_pause(Some(now - hours(20)), now), hours(4));
        for cleaned in [None, Some(now - hours(30)), Some(now + hours(1_000))] {
            assert_eq!(first_pause(cleaned, now), FIRST_PAUSE);
        }
    }

    #[test]
    fn the_reading_goes_on_after_the_last_name_even_if_that_is_gone() {
        let [a, b, c]: [AgentId; 3] = ["f/a", "f/b", "f/c"].map(|it| it.parse().unwrap());
        let names = vec![a.clone(), c.clone()];
        assert_eq!(beginning_after(names.clone(), Some(&b)), [c.clone(), a]);
        assert_eq!(beginning_after(names.clone(), Some(&c)), names);
        assert_eq!(beginning_after(names.clone(), None), names);
    }
}
