//! Calls the public API through any node that answers.

use std::{error::Error, future::Future, iter::successors, time::Duration, vec};

use fleet_proto::error::{is_outcome_unknown, is_parked, is_stored, metadata, reason};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::{
    certificate_errors::is_refused_by_clock,
    channel::{cause, connect_any_member},
    context::Context,
    grant::{Link, with_token},
    identity::Identity,
    liveness::Liveness,
};

/// Longest time that one attempt may take, unless the caller allows more.
const ATTEMPT: Duration = Duration::from_secs(5);
/// Further time of an attempt for each agent of a large call.
const ATTEMPT_PER_AGENT: Duration = Duration::from_millis(4);
/// Pause after all endpoints were tried.
const PAUSE: Duration = Duration::from_millis(200);
/// Most endpoints that an error message names.
const NAMED_MAX: usize = 8;

/// The end of the message of a failed call that may have taken effect.
pub const OUTCOME_WARNING: &str = ". It is unknown whether the cluster has carried out the call, \
    and it may still do so: look at the result before you repeat the call";

/// A client for the public API, which knows several endpoints of the cluster.
#[derive(Clone)]
pub struct Client {
    channels: Vec<(String, Link)>,
    liveness: Liveness,
    patience: Duration,
    attempt: Duration,
}

/// Returns whether a call failed because its connection broke, for example because the daemon
/// restarts.
///
/// The status of a broken connection has a source, and the status of an answer has none. A refused
/// certificate is an answer although it has a source: with TLS 1.3 the server refuses it with an
/// alert on an open connection, which rustls reports in the words below.
fn broke_off(status: &Status) -> bool {
    let mut causes = successors(status.source(), |cause| (*cause).source());
    status.source().is_some() && !causes.any(|it| it.to_string().contains("received fatal alert"))
}

/// Returns whether a failed attempt has certainly changed nothing.
pub(crate) fn had_no_effect(status: &Status) -> bool {
    let mut causes = successors(status.source(), |cause| (*cause).source());
    let is_refused: bool = match reason(status).as_deref() {
        // The named node did not answer. The metadata says whether the call was sent.
        Some("AGENT_AWAY") if metadata(status, "node").is_some() => {
            metadata(status, "outcome").is_some_and(|outcome| outcome == "none")
        }
        Some("NO_LEADER" | "NOT_LEADER" | "OVERLOADED") => true,
        Some("AGENT_AWAY" | "AGENT_MOVED" | "AGENT_WAKING" | "AGENT_NOT_NOW") => true,
        _ => false,
    };
    let is_certificate_refused = status.source().is_some() && !broke_off(status);
    is_refused && !is_outcome_unknown(status)
        || is_certificate_refused
        || causes.any(|cause| cause.is::<tonic::ConnectError>())
}

/// Returns an error with the same code and reason, whose message says that the outcome is unknown.
/// The error of a stored change stays as it is.
pub fn with_unknown_outcome(status: &Status) -> Status {
    if is_stored(status) {
        return status.clone();
    }
    let message: String =
        format!("{}{OUTCOME_WARNING}", status.message().trim_end_matches(OUTCOME_WARNING));
    let details = status.details().to_vec().into();
    Status::with_details_and_metadata(status.code(), message, details, status.metadata().clone())
}

/// Returns the status for a call that no endpoint answered.
///
/// `silent` holds the address of each endpoint and the reason why it did not answer.
fn out_of_reach(silent: &[(&str, String)]) -> Status {
    let mut causes: Vec<&str> = Vec::new();
    for (_, cause) in silent {
        if !causes.contains(&cause.as_str()) {
            causes.push(cause);
        }
    }
    let causes = causes.join("; ");
    let named: Vec<&str> = silent.iter().take(NAMED_MAX).map(|(address, _)| *address).collect();
    let named = named.join(", ");
    Status::unavailable(match silent.len() {
        0 => "the context names no endpoint; create a new one with `fleet-cluster context`".into(),
        1 => format!("{named} does not answer ({causes})"),
        count if count > NAMED_MAX => {
            format!("none of {named} and {} more answers ({causes})", count - NAMED_MAX)
        }
        _ => format!("none of {named} answers ({causes})"),
    })
}

impl Client {
    /// Returns a client for the endpoints of a context. Connections are opened on first use.
    ///
    /// A call tries the endpoints in turn, again and again, until one answers or `patience` is
    /// over.
    ///
    /// # Errors
    /// When an endpoint or the token is malformed.
    pub fn new(context: &Context, identity: &Identity, patience: Duration) -> Result<Self, Status> {
        let token = context.token().map_err(|error| Status::invalid_argument(error.to_string()))?;
        let open = |address: &String| {
            Ok((
                address.clone(),
                with_token(connect_any_member(identity, address)?, token.as_ref()),
            ))
        };
        let mut known: Vec<&String> = Vec::new();
        for address in context.members.iter().chain(&context.endpoints) {
            if !known.contains(&address) {
                known.push(address);
            }
        }
        let channels = known.into_iter().map(open).collect::<Result<_, Status>>()?;
        Ok(Self { channels, liveness: Liveness::default(), patience, attempt: ATTEMPT })
    }

    /// Returns a client for open connections. `liveness` may be shared with other clients.
    pub(crate) fn over(
        channels: Vec<(String, Link)>,
        liveness: Liveness,
        patience: Duration,
    ) -> Self {
        Self { channels, liveness, patience, attempt: ATTEMPT }
    }

    /// Returns a client that tries each endpoint once, for a caller that repeats calls itself.
    #[must_use]
    pub fn without_patience(&self) -> Self {
        Self { patience: Duration::ZERO, ..self.clone() }
    }

    /// Returns a client for calls that take long. One attempt may last for `limit`.
    #[must_use]
    pub fn with_attempt(&self, limit: Duration) -> Self {
        Self { attempt: limit, ..self.clone() }
    }

    /// Returns a client for a call about this number of agents. A busy leader needs seconds for
    /// thousands of them, and each repeat of the call would only add to its work.
    #[must_use]
    pub fn for_agents(&self, count: usize) -> Self {
        let count: u32 = u32::try_from(count).unwrap_or(u32::MAX);
        self.with_attempt(self.attempt + ATTEMPT_PER_AGENT * count)
    }

    /// Returns the endpoint that answered last. Before the first answer, this is the one tried
    /// first.
    pub fn endpoint(&self) -> Option<&str> {
        let (address, _) = self.channels.get(self.liveness.answered_last())?;
        Some(address)
    }

    /// Returns the connection to the endpoint that answered last.
    ///
    /// Use this connection for a call that must not be repeated, right after another call.
    ///
    /// # Errors
    /// When the context names no endpoint.
    pub fn channel(&self) -> Result<Link, Status> {
        let answered = self.channels.get(self.liveness.answered_last());
        answered.map(|(_, channel)| channel.clone()).ok_or_else(|| out_of_reach(&[]))
    }

    /// Makes a call, and retries on the next endpoint when one cannot serve it.
    ///
    /// The call must be safe to repeat, so it must only read or carry a request id. The next
    /// endpoint is tried when an endpoint is unreachable, breaks the connection, has no leader, or
    /// does not know the outcome.
    ///
    /// # Errors
    /// Returns the error that an endpoint answered. When no endpoint answered in time, the error
    /// names the addresses that were tried.
    pub async fn call<T, F>(&self, call: impl FnMut(Link) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let mut may_have_arrived = false;
        self.attempts(call, &mut may_have_arrived).await
    }

    /// Makes a call that changes something, in the same way as [`Client::call`].
    ///
    /// # Errors
    /// As [`Client::call`]. The message also says if the cluster may have carried out the call.
    pub async fn change<T, F>(&self, call: impl FnMut(Link) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let mut may_have_arrived = false;
        let result = self.attempts(call, &mut may_have_arrived).await;
        result
            .map_err(|status| if may_have_arrived { with_unknown_outcome(&status) } else { status })
    }

    /// Repeats a call until an endpoint answers. Sets `may_have_arrived` if the last answer leaves
    /// open whether an attempt has taken effect.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn attempts<T, F>(
        &self,
        mut call: impl FnMut(Link) -> F,
        may_have_arrived: &mut bool,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let mut attempts = Attempts::new(self, may_have_arrived);
        loop {
            let Some(channel) = attempts.next_endpoint()? else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            // The box keeps the futures of all callers small.
            match tokio::time::timeout(self.attempt, Box::pin(call(channel))).await {
                Ok(Ok(answer)) => {
                    attempts.note_success();
                    return Ok(answer.into_inner());
                }
                Ok(Err(status)) => attempts.note_failure(status)?,
                Err(_) => attempts.note_timeout(),
            }
        }
    }
}

/// Chooses the endpoints for one call, and decides when the call has failed.
///
/// The type has no type parameters, so that its code is not compiled again for each call.
struct Attempts<'a> {
    client: &'a Client,
    may_have_arrived: &'a mut bool,
    deadline: Instant,
    /// Positions of the endpoints that this round has not tried. `None` between two rounds.
    untried: Option<vec::IntoIter<usize>>,
    /// Position of the endpoint of the latest attempt.
    position: usize,
    /// The latest error that an endpoint has answered in this round.
    answered: Option<Status>,
    /// The endpoints that have not answered in this round, each with the cause.
    silent: Vec<(&'a str, String)>,
}

impl<'a> Attempts<'a> {
    fn new(client: &'a Client, may_have_arrived: &'a mut bool) -> Self {
        Self {
            client,
            may_have_arrived,
            deadline: Instant::now() + client.patience,
            untried: None,
            position: 0,
            answered: None,
            silent: Vec::new(),
        }
    }

    /// Returns the next endpoint, or `None` if a pause is due. Fails when the patience is over.
    fn next_endpoint(&mut self) -> Result<Option<Link>, Status> {
        let Client { channels, liveness, .. } = self.client;
        let all = || liveness.order(channels.len()).into_iter();
        for position in self.untried.get_or_insert_with(all) {
            let channel: Link = channels[position].1.clone();
            // The cause of the refusal may end while the call waits for a dead node.
            if self.answered.is_some() && liveness.is_silent(position) {
                liveness.probe(position, channel);
                continue;
            }
            self.position = position;
            return Ok(Some(channel));
        }
        let answered: Option<Status> = self.answered.take();
        if Instant::now() + PAUSE >= self.deadline {
            // An error from an endpoint explains more than silence.
            return Err(answered.unwrap_or_else(|| out_of_reach(&self.silent)));
        }
        self.untried = None;
        self.silent.clear();
        Ok(None)
    }

    fn address(&self) -> &'a str {
        &self.client.channels[self.position].0
    }

    fn note_success(&self) {
        self.client.liveness.set_silent(self.position, false);
        self.client.liveness.prefer(self.position);
    }

    fn note_timeout(&mut self) {
        self.client.liveness.set_silent(self.position, true);
        *self.may_have_arrived = true;
        self.silent.push((self.address(), "no answer".to_owned()));
    }

    /// Notes a failed attempt. Returns the call's error if no other endpoint can do better.
    fn note_failure(&mut self, status: Status) -> Result<(), Status> {
        self.client.liveness.set_silent(self.position, broke_off(&status));
        let is_unknown = reason(&status).is_some_and(|why| why == "OUTCOME_UNKNOWN");
        *self.may_have_arrived |= !had_no_effect(&status);
        // The refusal of a worker must not hide the answer of a voter.
        let is_worker: bool = metadata(&status, "role").is_some_and(|role| role == "worker");
        // The clock of the next node may be right.
        if broke_off(&status) || is_refused_by_clock(&status) || is_worker {
            self.silent.push((self.address(), cause(&status)));
        } else if status.source().is_some() {
            let message = format!("{}: {}", self.address(), cause(&status));
            return Err(Status::new(status.code(), message));
        } else if is_parked(&status) {
            return Err(status);
        } else if status.code() == Code::Unavailable || is_unknown {
            self.answered = Some(status);
        } else {
            // A node that knows the request's id would have answered with its outcome.
            *self.may_have_arrived =
                matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled | Code::Unknown);
            return Err(status);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_about_many_agents_may_take_long() {
        let channel = tonic::transport::Endpoint::from_static("http://127.0.0.1:1").connect_lazy();
        let channels = vec![("a:1".to_owned(), with_token(channel, None))];
        let client: Client = Client::over(channels, Liveness::default(), Duration::ZERO);
        let slow = |_: Link| async {
            tokio::time::sleep(4 * ATTEMPT).await;
            Ok(tonic::Response::new(()))
        };
        assert!(client.for_agents(1).call(slow).await.is_err());
        assert!(client.for_agents(10_000).call(slow).await.is_ok());
    }

    #[test]
    fn an_unknown_outcome_keeps_code_and_reason() {
        let refusal =
            |reason| fleet_proto::error::status(Code::Unavailable, reason, "no leader", &[]);
        assert!(
            had_no_effect(&refusal("NO_LEADER")) && !had_no_effect(&refusal("OUTCOME_UNKNOWN"))
        );
        assert!(!had_no_effect(&fleet_proto::error::leader_lost("NO_LEADER", "no leader")));
        let said = with_unknown_outcome(&refusal("NO_LEADER"));
        assert_eq!((said.code(), reason(&said).as_deref()), (Code::Unavailable, Some("NO_LEADER")));
        assert!(said.message().starts_with("no leader. It is unknown whether"), "{said}");
    }

    #[test]
    fn a_stored_change_gets_no_warning_of_an_unknown_outcome() {
        let about = [("outcome", "stored")];
        let late =
            fleet_proto::error::status(Code::Unavailable, "NODE_UNREACHABLE", "late", &about);
        assert_eq!(with_unknown_outcome(&late).message(), "late");
    }

    #[test]
    fn an_absent_agent_has_not_acted_unless_its_node_may_have_got_the_call() {
        let is_certain = |metadata: &[(&str, &str)]| {
            had_no_effect(&fleet_proto::error::status(
                Code::Unavailable,
                "AGENT_AWAY",
                "",
                metadata,
            ))
        };
        assert!(is_certain(&[("subject", "f/a")]));
        assert!(is_certain(&[("node", "n3"), ("outcome", "none")]));
        assert!(!is_certain(&[("node", "n3"), ("outcome", "unknown")]));
        assert!(!is_certain(&[("node", "n3")]));
    }

    #[test]
    fn the_error_names_silent_endpoints_and_each_reason_once() {
        let message = |silent: &[(&str, &str)]| {
            let silent: Vec<_> = silent.iter().map(|(at, why)| (*at, (*why).to_owned())).collect();
            out_of_reach(&silent).message().to_owned()
        };
        assert_eq!(message(&[("a:1", "no answer")]), "a:1 does not answer (no answer)");
        let same = [("a:1", "connection refused"), ("b:1", "connection refused")];
        assert_eq!(message(&same), "none of a:1, b:1 answers (connection refused)");
        let different = [("a:1", "connection refused"), ("b:1", "no answer")];
        assert_eq!(message(&different), "none of a:1, b:1 answers (connection refused; no answer)");
        let many = message(&[("a:1", "no answer"); 10]);
        assert!(many.ends_with("a:1 and 2 more answers (no answer)"), "{many}");
        assert!(message(&[]).contains("no endpoint"));
    }
}
