//! Tells a caller when its call may have taken effect although it ends without a leader.
//!
//! `NO_LEADER` and `NOT_LEADER` usually mean that nothing has happened. That is not so if the
//! leader is lost after it got the call, or between the commit and the read for the response.

use std::{cell::Cell, error::Error, iter::successors};

use fleet_proto::error::{leader_lost, reason, status};
use http::Response;
use tonic::{Code, Status, body::Body};

use crate::proposer::HAS_COMMITTED;

/// Returns the answer to a call that this node serves, and marks a refusal that follows a commit.
pub(crate) async fn of_served<E>(
    call: impl Future<Output = Result<Response<Body>, E>>,
) -> Result<Response<Body>, E> {
    let marked = async {
        let answer = call.await?;
        let refusal =
            HAS_COMMITTED.with(Cell::get).then(|| Status::from_header_map(answer.headers()));
        Ok(match refusal.flatten().as_ref().and_then(reason).as_deref() {
            Some(reason @ ("NO_LEADER" | "NOT_LEADER" | "OVERLOADED")) => {
                let message = "the leader committed the call or a part of it, and then could not \
                               finish its answer";
                leader_lost(reason, message).into_http()
            }
            _ => answer,
        })
    };
    HAS_COMMITTED.scope(Cell::new(false), marked).await
}

/// Returns the status for a call that this node forwarded to `address` without getting an answer.
pub(crate) fn of_forwarded(error: &(dyn Error + 'static), address: &str) -> Status {
    let mut causes = successors(Some(error), |cause| (*cause).source());
    if causes.any(|cause| cause.is::<tonic::ConnectError>()) {
        let message = format!("this node cannot reach the leader through {address}: {error}");
        return status(Code::Unavailable, "NO_LEADER", message, &[]);
    }
    leader_lost("NO_LEADER", format!("this node lost the leader during the call: {error}"))
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, io};

    use fleet_proto::error::is_outcome_unknown;

    use super::*;
    use crate::proposer::not_leader;

    #[tokio::test]
    async fn only_a_call_that_may_have_taken_effect_has_an_unknown_outcome() {
        for commits in [false, true] {
            let call = async {
                HAS_COMMITTED.with(|has_committed| has_committed.set(commits));
                Ok::<_, Infallible>(not_leader(None).into_http())
            };
            let answer = of_served(call).await.unwrap();
            let refusal = Status::from_header_map(answer.headers()).unwrap();
            assert_eq!(reason(&refusal).as_deref(), Some("NO_LEADER"));
            assert_eq!(is_outcome_unknown(&refusal), commits);
        }
        let broken = || io::Error::from(io::ErrorKind::ConnectionReset);
        assert!(is_outcome_unknown(&of_forwarded(&broken(), "n1:7400")));
        let unsent = of_forwarded(&tonic::ConnectError(broken().into()), "n1:7400");
        assert!(!is_outcome_unknown(&unsent) && unsent.message().contains("n1:7400"));
    }
}
