//! The deadline that a caller sets for its call, and the answer when the deadline passes.

use std::{error::Error, future::Future, pin::Pin, time::Duration};

use http::{HeaderMap, Response};
use tonic::{Code, Status, TimeoutExpired, body::Body};

/// The header that says how long the caller waits.
const HEADER: &str = "grpc-timeout";
/// Margin by which a call is answered before its deadline.
///
/// Without the margin, the server's own timer or that of a connection to the leader could answer
/// first. These timers answer as if the call had been cancelled or the leader were gone.
const EARLIER: Duration = Duration::from_millis(1);

/// Returns how long the caller waits for its answer; none when it has not said.
pub(crate) fn of(headers: &HeaderMap) -> Option<Duration> {
    let text: &str = headers.get(HEADER)?.to_str().ok()?;
    let (amount, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let amount: u64 = amount.parse().ok()?;
    match unit {
        "H" => amount.checked_mul(3_600).map(Duration::from_secs),
        "M" => amount.checked_mul(60).map(Duration::from_secs),
        "S" => Some(Duration::from_secs(amount)),
        "m" => Some(Duration::from_millis(amount)),
        "u" => Some(Duration::from_micros(amount)),
        "n" => Some(Duration::from_nanos(amount)),
        _ => None,
    }
}

/// Returns the answer, or an error once the deadline has passed.
pub(crate) fn within<A, E>(limit: Duration, answer: A) -> Answer<E>
where
    A: Future<Output = Result<Response<Body>, E>> + Send + 'static,
    E: 'static,
{
    // The timer begins here, not when somebody first asks for the answer.
    let answer = tokio::time::timeout(limit.saturating_sub(EARLIER), answer);
    Box::pin(async move { answer.await.unwrap_or_else(|_| Ok(passed(limit).into_http())) })
}

type Answer<E> = Pin<Box<dyn Future<Output = Result<Response<Body>, E>> + Send>>;

/// Returns whether a connection gave up because the deadline of the call had passed. On a busy
/// machine the connection may notice that first.
pub(crate) fn is_cause(error: &(dyn Error + 'static)) -> bool {
    error.is::<TimeoutExpired>() || error.source().is_some_and(is_cause)
}

/// Returns the answer to a call whose deadline has passed.
pub(crate) fn passed(limit: Duration) -> Status {
    let message = format!(
        "the call's deadline of {limit:?} has passed, and it is not known whether the call was carried \
         out: repeat the call with the same request_id and a later deadline"
    );
    fleet_proto::error::status(Code::DeadlineExceeded, "DEADLINE_EXCEEDED", message, &[])
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    #[test]
    fn deadlines_are_read_in_every_unit() {
        let read = |text: &str| {
            let headers = HeaderMap::from_iter([(
                HEADER.parse().unwrap(),
                text.as_bytes().try_into().unwrap(),
            )]);
            of(&headers)
        };
        for (text, expected) in [
            ("2H", Some(Duration::from_secs(7_200))),
            ("3M", Some(Duration::from_secs(180))),
            ("99999999S", Some(Duration::from_secs(99_999_999))),
            ("250m", Some(Duration::from_millis(250))),
            ("250000u", Some(Duration::from_millis(250))),
            ("5n", Some(Duration::from_nanos(5))),
            ("", None),
            ("S", None),
            ("5", None),
            ("-5S", None),
            ("5é", None),
        ] {
            assert_eq!(read(text), expected, "{text:?}");
        }
        assert_eq!(of(&HeaderMap::new()), None);
    }

    #[test]
    fn a_connection_that_gave_up_in_time_is_known_by_its_cause() {
        assert!(is_cause(&TimeoutExpired(())));
        assert!(!is_cause(&std::io::Error::other("refused")));
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_takes_too_long_is_told_so() {
        let silent = std::future::pending::<Result<Response<Body>, Infallible>>();
        let answer = within(Duration::from_millis(50), silent).await.unwrap();
        let status = Status::from_header_map(answer.headers()).unwrap();
        assert_eq!(status.code(), Code::DeadlineExceeded);
        assert_eq!(fleet_proto::error::reason(&status).as_deref(), Some("DEADLINE_EXCEEDED"));
    }
}
