//! Lets the bytes of a server wait for a copy of its HOME, whatever their protocol.
//!
//! # Guarantees
//! - A byte leaves only after a barrier that began after the byte was read. So does the end of the
//!   stream, which can be an acknowledgement, too.
//! - The reading goes on during a barrier, and all bytes that it finds share the next barrier.
//! - A connection has at most two batches in memory.

use std::{io, mem, pin::pin, sync::LazyLock};

use fleet_runtime::shares::{Part, Pool};
use fleet_types::FleetName;
use futures::{FutureExt, Stream, stream};
use prost::bytes::{BufMut, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::homes::demands::Outcome;

/// Room for one read. Most answers are smaller.
const READ_BYTES: usize = 16 << 10;
/// Most bytes of one part of the stream, and of a batch without a permit.
const PART_BYTES: usize = 64 << 10;
/// Most bytes of a batch with a permit.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Permits for the large batches of this node. A connection without one needs more barriers.
static LARGE_BATCHES: LazyLock<Pool<FleetName>> = LazyLock::new(|| Pool::with_reserve(128));

/// Bytes that share a barrier.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    /// Set if the stream has ended behind these bytes.
    end: Option<io::Result<()>>,
    permit: Option<Part<FleetName>>,
}

impl Batch {
    /// Returns the number of bytes that the batch can still take.
    fn room(&mut self, fleet: &FleetName) -> usize {
        if self.bytes.len() >= PART_BYTES && self.permit.is_none() {
            self.permit = LARGE_BATCHES.take(fleet.clone());
        }
        let most: usize = if self.permit.is_some() { BATCH_BYTES_MAX } else { PART_BYTES };
        if self.end.is_some() { 0 } else { most - self.bytes.len() }
    }

    /// Reads once. Never returns if the batch has no room, and loses nothing when cancelled.
    async fn read(&mut self, server: &mut (impl AsyncRead + Unpin), fleet: &FleetName) {
        let room: usize = self.room(fleet);
        if room == 0 {
            return std::future::pending().await;
        }
        self.bytes.reserve(room.min(READ_BYTES));
        match server.read_buf(&mut (&mut self.bytes).limit(room)).await {
            Ok(0) => self.end = Some(Ok(())),
            Ok(_) => {}
            Err(error) => self.end = Some(Err(error)),
        }
    }
}

struct Holder<R, P> {
    fleet: FleetName,
    server: R,
    pass: P,
    /// The bytes that no barrier covers yet.
    next: Batch,
    /// The batch whose barrier has passed, and the number of its bytes that have left.
    passed: Batch,
    left: usize,
}

impl<R: AsyncRead + Unpin, P: Fn() -> F, F: Future<Output = Outcome>> Holder<R, P> {
    async fn release_batch(&mut self) -> io::Result<()> {
        // An idle connection keeps neither a large buffer nor a permit.
        (self.passed, self.left) = Default::default();
        if self.next.bytes.is_empty() && self.next.end.is_none() {
            self.next.read(&mut self.server, &self.fleet).await;
        }
        while self.next.read(&mut self.server, &self.fleet).now_or_never().is_some() {}
        let batch: Batch = mem::take(&mut self.next);
        let mut barrier = pin!((self.pass)());
        let outcome: Outcome = loop {
            tokio::select! {
                biased;
                outcome = &mut barrier => break outcome,
                () = self.next.read(&mut self.server, &self.fleet), if batch.end.is_none() => {}
            }
        };
        if outcome == Outcome::Lost {
            return Err(io::Error::other("the node has lost the agent"));
        }
        self.passed = batch;
        Ok(())
    }

    async fn part(&mut self) -> io::Result<Option<Bytes>> {
        while self.left == self.passed.bytes.len() {
            if let Some(end) = self.passed.end.take() {
                return end.map(|()| None);
            }
            self.release_batch().await?;
        }
        let rest: &[u8] = &self.passed.bytes[self.left..];
        // A slice would keep the whole batch in memory beyond its permit.
        let part: Bytes = Bytes::copy_from_slice(&rest[..rest.len().min(PART_BYTES)]);
        self.left += part.len();
        Ok(Some(part))
    }
}

/// Returns the bytes of `server` in parts that are never empty. `pass` begins a barrier.
pub(super) fn held<R, P, F>(
    fleet: FleetName,
    server: R,
    pass: P,
) -> impl Stream<Item = io::Result<Bytes>>
where
    R: AsyncRead + Unpin,
    P: Fn() -> F,
    F: Future<Output = Outcome>,
{
    let holder: Holder<R, P> =
        Holder { fleet, server, pass, next: Batch::default(), passed: Batch::default(), left: 0 };
    stream::try_unfold(holder, |mut holder| async move {
        Ok(holder.part().await?.map(|part| (part, holder)))
    })
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt, stream::BoxStream};
    use tokio::{
        io::{AsyncWriteExt, DuplexStream, duplex},
        sync::{mpsc, oneshot},
    };

    use super::*;

    /// A server whose barriers pass when the test says so.
    struct Scene {
        server: DuplexStream,
        parts: BoxStream<'static, io::Result<Bytes>>,
        barriers: mpsc::Receiver<oneshot::Sender<Outcome>>,
    }

    impl Scene {
        fn new() -> Self {
            let (server, node) = duplex(PART_BYTES);
            let (begun, barriers) = mpsc::channel(8);
            let pass = move || {
                let (end, ended) = oneshot::channel();
                begun.try_send(end).unwrap();
                ended.map(Result::unwrap)
            };
            Self { server, parts: held("f".parse().unwrap(), node, pass).boxed(), barriers }
        }

        /// Asserts that nothing leaves, and returns the barrier that has begun instead.
        fn barrier(&mut self) -> oneshot::Sender<Outcome> {
            assert!(self.parts.next().now_or_never().is_none());
            self.barriers.try_recv().unwrap()
        }

        async fn part(&mut self) -> Bytes {
            self.parts.next().await.unwrap().unwrap()
        }
    }

    #[tokio::test]
    async fn bytes_that_arrive_during_a_barrier_share_the_next_one() {
        let mut scene = Scene::new();
        scene.server.write_all(b"a").await.unwrap();
        let first = scene.barrier();
        for late in [b"b", b"c"] {
            scene.server.write_all(late).await.unwrap();
            assert!(scene.parts.next().now_or_never().is_none());
        }
        first.send(Outcome::Copied).unwrap();
        assert_eq!(scene.part().await, "a");
        scene.barrier().send(Outcome::Uncopied).unwrap();
        assert_eq!(scene.part().await, "bc");
        scene.server.shutdown().await.unwrap();
        scene.barrier().send(Outcome::Copied).unwrap();
        assert!(scene.parts.next().await.is_none());
    }

    #[tokio::test]
    async fn nothing_leaves_a_node_that_has_lost_the_agent() {
        let mut scene = Scene::new();
        scene.server.write_all(b"committed").await.unwrap();
        scene.server.shutdown().await.unwrap();
        scene.barrier().send(Outcome::Lost).unwrap();
        assert!(scene.parts.next().await.unwrap().is_err());
        assert!(scene.parts.next().await.is_none());
    }

    #[tokio::test]
    async fn a_large_result_takes_bounded_memory_and_few_barriers() {
        let greedy: FleetName = "greedy".parse().unwrap();
        let _others: Vec<Part<FleetName>> =
            std::iter::from_fn(|| LARGE_BATCHES.take(greedy.clone())).collect();
        let mut scene = Scene::new();
        let result = Vec::from_iter((0..251_u8).cycle().take(8 * BATCH_BYTES_MAX));
        let mut unsent: &[u8] = &result;
        let mut received: Vec<u8> = Vec::new();
        let mut barriers: usize = 0;
        let mut was_still: bool = false;
        while received.len() < result.len() {
            // The server writes until it is blocked, and only then does the barrier pass.
            tokio::task::yield_now().await;
            let written = scene.server.write(unsent).now_or_never().map_or(0, Result::unwrap);
            unsent = &unsent[written..];
            assert!(
                result.len() - unsent.len() - received.len() <= 2 * BATCH_BYTES_MAX + PART_BYTES
            );
            let part = scene.parts.next().now_or_never();
            let is_still: bool = written == 0 && part.is_none();
            received.extend(part.into_iter().flat_map(|it| it.unwrap().unwrap()));
            if mem::replace(&mut was_still, is_still) && is_still {
                scene.barriers.try_recv().unwrap().send(Outcome::Copied).unwrap();
                barriers += 1;
            }
        }
        assert!(received == result);
        assert!(barriers <= 10, "{barriers} barriers");
    }
}
