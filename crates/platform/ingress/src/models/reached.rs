//! Keeps trying a provider that this node has reached before, while names or routes fail.
//!
//! Such errors come at once. An agent would use up its retries within seconds, and apologise to its
//! guests before the cluster has moved the agent off the sick node. A host that was never reached
//! still fails at once, because its name is probably mistyped.

use std::{
    collections::HashSet,
    io::{self, ErrorKind},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_client::outbound::Unresolved;
use tokio::time::{Instant, sleep};

use super::Error;

/// Time of all attempts. They end before the connection's timeout, which would hide their error.
const RETRYING_MAX: Duration = Duration::from_secs(13);
const PAUSE: Duration = Duration::from_secs(1);
/// Number of hosts at which the node forgets them all.
const HOSTS_MAX: usize = 4_096;

/// The hosts to which this daemon has had a connection.
#[derive(Default)]
pub(super) struct Reached(Mutex<HashSet<String>>);

/// Returns whether the node's own network may have caused an error.
fn may_be_local(error: &Error) -> bool {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    error.is::<Unresolved>()
        || matches!(
            kind,
            Some(
                ErrorKind::NetworkDown | ErrorKind::NetworkUnreachable | ErrorKind::HostUnreachable
            )
        )
}

impl Reached {
    fn hosts(&self) -> MutexGuard<'_, HashSet<String>> {
        self.0.lock().expect("no holder panics")
    }

    fn remember(&self, host: &str) {
        let mut hosts = self.hosts();
        if hosts.len() >= HOSTS_MAX {
            hosts.clear();
        }
        hosts.insert(host.to_owned());
    }

    /// Returns the connection that `attempt` opens to a host, or the last error.
    pub(super) async fn connect<T, F: Future<Output = Result<T, Error>>>(
        &self,
        host: &str,
        attempt: impl Fn() -> F,
    ) -> Result<T, Error> {
        let is_known = self.hosts().contains(host);
        let end = Instant::now() + RETRYING_MAX;
        loop {
            match attempt().await {
                Err(error) if is_known && may_be_local(&error) && Instant::now() < end => {}
                outcome => return outcome.inspect(|_| self.remember(host)),
            }
            sleep(PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, future::ready};

    use super::*;

    async fn outlasts(reached: &Reached, failures: u32, error: fn() -> Error) -> bool {
        let count = Cell::new(0);
        let attempt = || {
            count.set(count.get() + 1);
            ready(if count.get() > failures { Ok(()) } else { Err(error()) })
        };
        reached.connect("provider", attempt).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_known_host_is_tried_again_and_only_after_a_local_error() {
        let reached = Reached::default();
        let no_name: fn() -> Error = || Unresolved(ErrorKind::Other.into()).into();
        let no_route: fn() -> Error = || io::Error::from(ErrorKind::NetworkUnreachable).into();
        let refusal: fn() -> Error = || io::Error::from(ErrorKind::ConnectionRefused).into();
        assert!(!outlasts(&reached, 1, no_name).await);
        assert!(outlasts(&reached, 0, no_name).await);
        assert!(outlasts(&reached, 10, no_name).await);
        assert!(outlasts(&reached, 10, no_route).await);
        assert!(!outlasts(&reached, 20, no_name).await);
        assert!(!outlasts(&reached, 1, refusal).await);
    }
}
