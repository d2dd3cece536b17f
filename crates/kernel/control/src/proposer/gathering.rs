//! Lets a log entry wait briefly for more commands while many callers write.
//!
//! An entry costs the voters as much processor time as several commands. With fast disks, entries
//! would stay small, because most callers are still busy with their last answers. So an entry waits
//! for half of the callers. The other half keeps the API busy while the voters store the entry.

use std::time::Duration;

use fleet_types::limits::BATCH_COMMANDS_MAX;
use tokio::{
    sync::mpsc::Receiver,
    time::{Instant, timeout_at},
};

/// Longest wait, counted from the commit of the previous entry.
const WAIT_MAX: Duration = Duration::from_millis(5);

/// The proposer's estimate of its callers.
pub(super) struct Gathering {
    /// Most commands that were under way at once, since a wait last reached its limit.
    callers: usize,
    /// End of the next entry's wait.
    deadline: Instant,
}

impl Gathering {
    pub(super) fn new() -> Self {
        Self { callers: 0, deadline: Instant::now() }
    }

    /// Notes the end of an entry. `under_way` counts its commands and those that wait.
    pub(super) fn note_entry(&mut self, under_way: usize) {
        self.callers = self.callers.max(under_way).min(BATCH_COMMANDS_MAX);
        self.deadline = Instant::now() + WAIT_MAX;
    }

    /// Fills the empty `jobs` for the next entry. Returns false when the queue has ended.
    pub(super) async fn receive<T>(&mut self, queue: &mut Receiver<T>, jobs: &mut Vec<T>) -> bool {
        queue.recv_many(jobs, BATCH_COMMANDS_MAX).await;
        while jobs.len() < self.callers / 2 {
            let room: usize = BATCH_COMMANDS_MAX - jobs.len();
            let more: usize =
                timeout_at(self.deadline, queue.recv_many(jobs, room)).await.unwrap_or(0);
            if more == 0 {
                self.callers = jobs.len();
            }
        }
        !jobs.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use tokio::{sync::mpsc, time::sleep};

    use super::*;

    /// Sends jobs with pauses of 1 ms. Returns the size of the entry, and its wait in milliseconds.
    async fn entry(gathering: &mut Gathering, under_way: usize, sent: usize) -> (usize, u128) {
        let (sender, mut queue) = mpsc::channel(16);
        let (mut jobs, began) = (Vec::new(), Instant::now());
        gathering.note_entry(under_way);
        let send = async {
            for job in 0..sent {
                sender.send(job).await.unwrap();
                sleep(Duration::from_millis(1)).await;
            }
        };
        let receive = async {
            assert!(gathering.receive(&mut queue, &mut jobs).await);
            (jobs.len(), began.elapsed().as_millis())
        };
        tokio::join!(send, receive).1
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_waits_for_half_of_the_callers_and_only_once_for_those_who_left() {
        let mut gathering = Gathering::new();
        assert_eq!(entry(&mut gathering, 3, 3).await, (1, 0));
        assert_eq!(entry(&mut gathering, 8, 8).await, (4, 3));
        assert_eq!(entry(&mut gathering, 4, 8).await, (4, 3));
        assert_eq!(entry(&mut gathering, 4, 1).await, (1, 5));
        assert_eq!(entry(&mut gathering, 1, 1).await, (1, 0));
        gathering.note_entry(8);
        let mut ended = mpsc::channel::<()>(1).1;
        assert!(!gathering.receive(&mut ended, &mut Vec::new()).await);
    }
}
