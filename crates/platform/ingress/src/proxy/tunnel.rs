//! Copies bytes between an agent and a server, with one buffer for each direction.

use std::{
    io,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split},
    time::Instant,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::backend::Outbound;

const BUFFER_BYTES: usize = 32 << 10;

/// Silence after the server's last byte from which on a stopping daemon closes a tunnel at once.
/// The proxy cannot read a tunnel, so a shorter silence may be a pause before or in an answer.
const UNUSED_SILENCE: Duration = Duration::from_secs(60);

/// Silence after which a tunnel ends if one side has closed it, so that a dead agent holds none.
const HALF_CLOSED_SILENCE: Duration = Duration::from_secs(60);

/// The tasks of the listener, and the signals of a stopping daemon.
#[derive(Clone)]
pub(crate) struct Tunnels {
    pub(crate) tasks: TaskTracker,
    pub(crate) draining: CancellationToken,
    pub(crate) cutting: CancellationToken,
}

#[derive(Default)]
struct Traffic {
    writes: AtomicUsize,
    /// Time of the server's last byte; none if the agent has sent the last byte.
    answered: Mutex<Option<Instant>>,
    half_closed: CancellationToken,
}

impl Traffic {
    async fn copy(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        is_answer: bool,
    ) -> io::Result<()> {
        let mut buffer = Vec::<u8>::with_capacity(BUFFER_BYTES);
        while from.read_buf(&mut buffer).await? > 0 {
            to.write_all(&buffer).await?;
            buffer.clear();
            self.writes.fetch_add(1, Relaxed);
            *self.answered.lock().expect("no holder panics") = is_answer.then(Instant::now);
        }
        self.half_closed.cancel();
        to.shutdown().await
    }

    async fn is_unused_at(&self, signal: &CancellationToken) -> bool {
        signal.cancelled().await;
        let answered = *self.answered.lock().expect("no holder panics");
        answered.is_some_and(|at| at.elapsed() >= UNUSED_SILENCE)
    }

    /// Returns after `signal`, once no byte has passed for `length`.
    async fn silence(&self, signal: &CancellationToken, length: Duration) {
        signal.cancelled().await;
        loop {
            let before = self.writes.load(Relaxed);
            tokio::time::sleep(length).await;
            if self.writes.load(Relaxed) == before {
                return;
            }
        }
    }
}

impl Tunnels {
    /// Joins the two connections as soon as the agent has the proxy's answer.
    pub(super) fn spawn(&self, agent: OnUpgrade, Outbound { stream, revoked }: Outbound) {
        let Self { tasks, draining, cutting } = self.clone();
        tasks.spawn(async move {
            let traffic = Traffic::default();
            let copying = async {
                let agent = agent.await.map_err(io::Error::other)?;
                let (from_agent, to_agent) = split(TokioIo::new(agent));
                let (from_server, to_server) = split(stream);
                let upward = traffic.copy(from_agent, to_server, false);
                futures::future::try_join(upward, traffic.copy(from_server, to_agent, true)).await
            };
            tokio::select! {
                biased;
                () = revoked => {}
                () = cutting.cancelled() => {}
                // Both sides learn of an error by the end of their connection.
                _ = copying => {}
                true = traffic.is_unused_at(&draining) => {}
                () = traffic.silence(&traffic.half_closed, HALF_CLOSED_SILENCE) => {}
            }
        });
    }
}
