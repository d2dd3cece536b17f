//! Limits how many copies a node reads or writes at once, without letting small ones wait for large
//! ones.
//!
//! Nobody knows beforehand whether a round is large. So each round begins with one of a few turns,
//! and gives that turn to the next round once it has proved to be long.
//!
//! After the loss of a node, many first copies queue at once. One more turn is reserved for rounds
//! that an acknowledgement or a start waits for, so that these rounds overtake the queue.

use std::time::Duration;

use tokio::{sync::Semaphore, task::spawn_blocking, time::sleep};

/// Time after which a round counts as long.
const SHORT: Duration = Duration::from_millis(250);

/// The turns of one kind of work.
pub(crate) struct Turns {
    short: Semaphore,
    long: Semaphore,
    reserved: Semaphore,
}

impl Turns {
    /// Allows `short` rounds at once, and `long` rounds besides them.
    pub(crate) fn new(short: usize, long: usize) -> Self {
        Self {
            short: Semaphore::new(short),
            long: Semaphore::new(long),
            reserved: Semaphore::new(1),
        }
    }

    /// Waits for a turn, and runs `round` on a thread that may block. Returns none if the node
    /// stops. `awaited` ends once somebody waits for the round.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        awaited: impl Future<Output = ()>,
        round: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let reserved = async {
            awaited.await;
            self.reserved.acquire().await
        };
        let short = tokio::select! {
            biased;
            turn = self.short.acquire() => turn.ok()?,
            turn = reserved => turn.ok()?,
        };
        let mut running = spawn_blocking(round);
        let proves_long = async {
            sleep(SHORT).await;
            self.long.acquire().await
        };
        let _long = tokio::select! {
            done = &mut running => return done.ok(),
            long = proves_long => long,
        };
        drop(short);
        running.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::{pending, ready},
        sync::mpsc,
    };

    use super::*;

    #[tokio::test]
    async fn an_awaited_round_passes_a_full_queue() {
        let turns = Turns::new(1, 0);
        let (awaited_is_done, wait) = mpsc::channel();
        let first_copy = turns.run(pending(), move || wait.recv_timeout(Duration::from_secs(30)));
        let awaited = turns.run(ready(()), move || awaited_is_done.send(()));
        assert_eq!(tokio::join!(biased; first_copy, awaited), (Some(Ok(())), Some(Ok(()))));
    }

    #[tokio::test]
    async fn a_small_round_passes_a_long_one() {
        let turns = Turns::new(1, 1);
        let (small_is_done, wait) = mpsc::channel();
        let long = turns.run(pending(), move || wait.recv_timeout(Duration::from_secs(30)));
        let small = turns.run(pending(), move || small_is_done.send(()));
        assert_eq!(tokio::join!(biased; long, small), (Some(Ok(())), Some(Ok(()))));
    }
}
