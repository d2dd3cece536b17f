//! Joins the reports of a host that have arrived while its session was busy.
//!
//! A host sends a message every few milliseconds while agents start or stop. Between two messages,
//! the session may wait for a log entry, for the host's disk, or for a report on HOMEs. One by one,
//! the messages would queue up, and each stop would take a log entry of its own.

use fleet_proto::host::WatchObservedResponse;
use futures::{Stream, StreamExt, stream};
use tonic::Status;

type Report = Result<WatchObservedResponse, Status>;

/// Most observations in a joined report, as in a message of a host.
const OBSERVATIONS_MAX: usize = 500;

/// Returns the same observations in the same order, in fewer reports. Waits for no further report.
pub(super) fn joined(
    reports: impl Stream<Item = Report> + Send + Unpin,
) -> impl Stream<Item = Report> + Send + Unpin {
    reports.ready_chunks(OBSERVATIONS_MAX).map(join).flat_map(stream::iter)
}

fn join(mut reports: Vec<Report>) -> Vec<Report> {
    reports.dedup_by(|next, last| {
        let (Ok(next), Ok(last)) = (next, last) else { return false };
        let counts: [usize; 2] = [last.observations.len(), next.observations.len()];
        // A report without observations is about the node, and ends the first list.
        let fits: bool = !counts.contains(&0) && counts[0] + counts[1] <= OBSERVATIONS_MAX;
        if fits {
            last.observations.append(&mut next.observations);
            last.paces.append(&mut next.paces);
        }
        fits
    });
    reports
}

#[cfg(test)]
mod tests {
    use fleet_proto::host::Observation;

    use super::*;

    #[tokio::test]
    async fn waiting_reports_become_one_and_keep_their_order() {
        let report = |starts: &[u32]| -> Report {
            let observe = |starts: &u32| Observation { starts: *starts, ..Observation::default() };
            let observations: Vec<Observation> = starts.iter().map(observe).collect();
            Ok(WatchObservedResponse { observations, ..WatchObservedResponse::default() })
        };
        let full: [u32; OBSERVATIONS_MAX] = [0; OBSERVATIONS_MAX];
        let mut sent: Vec<Report> = vec![report(&full), report(&[1]), report(&[2, 3]), report(&[])];
        sent.extend([report(&[4]), Err(Status::aborted("")), report(&[5])]);
        let expected = [&full[..], &[1, 2, 3], &[], &[4]].map(|it| report(it).ok());
        let got: Vec<_> = joined(stream::iter(sent)).map(Result::ok).collect().await;
        assert_eq!(got[..4], expected);
        assert_eq!(got[4..], [None, report(&[5]).ok()]);
    }
}
