//! Ends an append stream whose follower has stopped answering.
//!
//! openraft leaves this to the transport, and the keepalive sees only a dead connection.

use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use tokio::{sync::watch, time::sleep};
use tonic::Status;

/// First limit for the wait for one answer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(4);
/// The limit doubles up to this one, so that large entries get through a slow link at last.
const PATIENCE_MAX: Duration = Duration::from_secs(128);

/// Returns the `answers`, and ends them with an error if one is owed for longer than `patience`.
///
/// `sent` counts the requests, each of which gets one answer.
pub(crate) fn in_time<'a, T>(
    answers: impl Stream<Item = Result<T, Status>> + Unpin + 'a,
    sent: watch::Receiver<u64>,
    patience: &'a mut Duration,
) -> impl Stream<Item = Result<T, Status>> {
    stream::unfold(Some((answers, sent, patience, 0)), |state| async {
        let (mut answers, mut sent, patience, answered) = state?;
        let overdue = async {
            // After the last request, the follower owes the end of the stream.
            let _ = sent.wait_for(|sent| *sent > answered).await;
            sleep(*patience).await;
        };
        tokio::select! {
            biased;
            answer = answers.next() => {
                Some((answer?, Some((answers, sent, patience, answered + 1))))
            }
            () = overdue => {
                *patience = PATIENCE_MAX.min(2 * *patience);
                Some((Err(Status::deadline_exceeded("the follower answers no append")), None))
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stream_may_idle_but_ends_if_an_answer_is_overdue() {
        let (count, sent) = watch::channel(1);
        let mut patience: Duration = PATIENCE;
        let one_answer = stream::iter([Ok(())]).chain(stream::pending());
        let mut answers = Box::pin(in_time(one_answer, sent, &mut patience));
        assert!(answers.next().await.unwrap().is_ok());
        assert!(timeout(PATIENCE_MAX, answers.next()).await.is_err());
        count.send_replace(2);
        let began = Instant::now();
        assert!(timeout(PATIENCE_MAX, answers.next()).await.unwrap().unwrap().is_err());
        assert_eq!(began.elapsed(), PATIENCE);
        assert!(answers.next().await.is_none());
        drop(answers);
        assert_eq!(patience, 2 * PATIENCE);
    }
}
