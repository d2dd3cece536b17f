//! The thread on which consensus runs.
//!
//! API calls and the supervision of agents run on other threads, so that many of them at once delay
//! no vote and no heartbeat. One thread is enough, and faster than several: an entry passes through
//! a dozen tasks, and none of them has to wake another processor core.

use std::{io, sync::Mutex, time::Duration};

use tokio::runtime::{Builder, Handle, Runtime};

/// Longest time that the tasks may take to end.
const GOODBYE: Duration = Duration::from_secs(1);

/// The threads on which a node does its urgent work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Threads {
    /// Threads of its own, so that no other load delays the work.
    Own,
    /// The caller's runtime, which each sync then blocks. Tests need this choice, because a paused
    /// clock does not wait for other threads. A current-thread runtime cannot install snapshots.
    Shared,
}

/// A tokio runtime with one worker thread.
pub(crate) struct Thread {
    handle: Handle,
    /// Empty once the thread was told to end, and with [`Threads::Shared`].
    runtime: Mutex<Option<Runtime>>,
}

impl Thread {
    pub(crate) fn start(threads: Threads) -> io::Result<Self> {
        if threads == Threads::Shared {
            return Ok(Self { handle: Handle::current(), runtime: Mutex::new(None) });
        }
        // A current-thread runtime does not support `block_in_place`, which installing a snapshot
        // needs.
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name("raft").enable_all().build()?;
        let handle = runtime.handle().clone();
        Ok(Self { handle, runtime: Mutex::new(Some(runtime)) })
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    fn take(&self) -> Option<Runtime> {
        self.runtime.lock().expect("no holder panics").take()
    }

    /// Ends all tasks on the thread and waits for them, because RocksDB must be closed before the
    /// process ends.
    pub(crate) async fn end(&self) {
        let Some(runtime) = self.take() else { return };
        let ended = tokio::task::spawn_blocking(move || runtime.shutdown_timeout(GOODBYE));
        if let Err(error) = ended.await {
            tracing::warn!(%error, "the Raft thread did not end cleanly");
        }
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        // Dropping a runtime waits for its tasks, which is not allowed inside a task. An orderly
        // shutdown calls `end` before.
        if let Some(runtime) = self.take() {
            runtime.shutdown_background();
        }
    }
}
