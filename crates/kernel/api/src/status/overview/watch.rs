//! `fleet.v1.WatchService`.
//!
//! A response is built only when the connection has room for it, so a stalled reader holds one
//! response and slows nobody.

use std::{ops::Bound, sync::Arc, time::Duration};

use fleet_control::{auth::caller::Caller, proposer::not_leader};
use fleet_proto::{
    convert::api::timestamp,
    error::{invalid_field, status},
    resource,
    v1::{ClusterStatus, WatchRequest, WatchResponse, watch_service_server::WatchService},
};
use fleet_runtime::{clock, shares::Part};
use fleet_types::{AgentId, FleetName, limits::WATCHERS_MAX, share};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::{
    sync::watch,
    time::{Instant, timeout, timeout_at},
};
use tonic::{Code, Status};

use super::{
    board::{Position, Round},
    happenings,
};
use crate::{Api, status::listing};

/// Most agents in a response.
const AGENTS_MAX: usize = 2_000;

/// Longest pause between two responses, so that a reader notices a dead connection soon.
const QUIET_MAX: Duration = Duration::from_secs(1);

/// Longest time to wait for the first survey of a new leader.
const FIRST_SURVEY_MAX: Duration = Duration::from_secs(2);

/// Pause between two statuses for a grant with fleets, because each needs a survey of its own.
const LIMITED_PAUSE: Duration = Duration::from_secs(2);

/// Serves `WatchService`.
pub(super) struct Service(pub(super) Arc<Api>);

/// The leader's side of one stream.
struct Reader {
    api: Arc<Api>,
    caller: Caller,
    surveys: watch::Receiver<()>,
    position: Position,
    /// Serial of the next event; none if the reader has had no happenings yet.
    next_event: Option<u64>,
    /// The round that needs further responses, with the last agent that was sent.
    unfinished: Option<(Round, AgentId)>,
    /// The last status that was sent, and the time at which it was last compared.
    status: Option<(Arc<ClusterStatus>, Instant)>,
    _admitted: Part<FleetName>,
}

fn parse_token(token: &str) -> Result<(Position, Option<u64>), Status> {
    let numbers: Result<Vec<u64>, _> = token.split('-').map(str::parse).collect();
    match numbers.as_deref() {
        Ok(&[term, survey, event]) => Ok((Position { term, survey }, Some(event))),
        _ if token.is_empty() => Ok((Position::default(), None)),
        _ => {
            let why = "pass a token of an earlier response, or none";
            Err(invalid_field("RESUME_TOKEN_INVALID", "resume_token", token, why))
        }
    }
}

impl Reader {
    /// Returns the status of a round if the reader lacks it.
    async fn new_status(&mut self, round: &Round) -> Result<Option<ClusterStatus>, Status> {
        let latest = match &self.status {
            _ if !self.caller.is_limited() => round.status.clone(),
            Some((_, at)) if at.elapsed() < LIMITED_PAUSE && round.after > 0 => return Ok(None),
            _ => {
                let mut status: ClusterStatus = self.api.survey(&self.caller).await.0;
                listing::shorten(&mut status);
                self.api.board.date(&mut status.problems);
                Arc::new(status)
            }
        };
        let previous = self.status.replace((latest.clone(), Instant::now()));
        let is_known = round.after > 0 && previous.is_some_and(|(sent, _)| sent == latest);
        Ok((!is_known).then(|| (*latest).clone()))
    }

    /// Adds the happenings and the token to the last response of a round.
    fn finish(&mut self, round: &Round, response: &mut WatchResponse) {
        let news = self.api.raft.read(|state| {
            let first = || happenings::first_serial(state, &self.caller);
            happenings::from(state, &self.caller, self.next_event.unwrap_or_else(first))
        });
        response.missed_events = if self.next_event.is_some() { news.missed } else { 0 };
        response.happenings = news.happenings;
        response.resume_token = format!("{}-{}-{}", round.to.term, round.to.survey, news.next);
        self.position = round.to;
        self.next_event = Some(news.next);
    }

    /// Returns the next response, even if nothing has changed.
    async fn read(&mut self) -> Result<WatchResponse, Status> {
        let mut response = WatchResponse::default();
        let (round, start) = match self.unfinished.take() {
            Some((round, last)) => (round, Bound::Excluded(last)),
            None => {
                let round = self.api.board.begin(self.position).ok_or_else(|| not_leader(None))?;
                let removed = round.removed.iter().filter(|id| self.caller.sees(&id.fleet));
                response.removed_agents = removed.map(resource::agent).collect();
                response.begins_snapshot = round.after == 0;
                response.status = self.new_status(&round).await?;
                (round, Bound::Unbounded)
            }
        };
        let is_seen = |id: &AgentId| self.caller.sees(&id.fleet);
        let agents = self.api.board.changed(&round, start, is_seen, AGENTS_MAX);
        let (mut ids, agents): (Vec<_>, Vec<_>) =
            agents.ok_or_else(|| not_leader(None))?.into_iter().unzip();
        response.agents = agents;
        match ids.pop().filter(|_| response.agents.len() == AGENTS_MAX) {
            Some(last) => self.unfinished = Some((round, last)),
            None => self.finish(&round, &mut response),
        }
        response.time = Some(timestamp(clock::cluster_now()));
        Ok(response)
    }

    /// Waits for changes, and returns them, or after a while an empty response.
    async fn next(&mut self) -> Result<WatchResponse, Status> {
        let end = Instant::now() + QUIET_MAX;
        let is_due = self.unfinished.is_some() || self.status.is_none();
        loop {
            let is_late = is_due || timeout_at(end, self.surveys.changed()).await.is_err();
            let response = self.read().await?;
            let count =
                response.agents.len() + response.removed_agents.len() + response.happenings.len();
            if is_late || count > 0 || response.status.is_some() || response.missed_events > 0 {
                return Ok(response);
            }
        }
    }
}

#[fleet_proto::service]
impl WatchService for Service {
    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(
        &self,
        caller: Caller,
        request: WatchRequest,
    ) -> Result<Self::WatchStream, Status> {
        let (position, next_event) = parse_token(&request.resume_token)?;
        let api = self.0.clone();
        let Some((admitted, mut surveys)) = api.board.admit(caller.first_fleet()) else {
            let why = format!(
                "at most {WATCHERS_MAX} streams of Watch may be open, and {} for the grants of one \
                 fleet: close some pages",
                share::most(WATCHERS_MAX)
            );
            return Err(status(Code::ResourceExhausted, "LIMIT_REACHED", why, &[]));
        };
        let surveyed = surveys.wait_for(|()| api.board.is_fresh());
        // After the timeout, an older picture must do.
        drop(timeout(FIRST_SURVEY_MAX, surveyed).await);
        api.board.status().ok_or_else(|| not_leader(None))?;
        let reader = Reader {
            api,
            caller,
            surveys,
            position,
            next_event,
            unfinished: None,
            status: None,
            _admitted: admitted,
        };
        let responses = stream::try_unfold(reader, |mut reader| async move {
            Ok(Some((reader.next().await?, reader)))
        });
        Ok(responses.boxed())
    }
}
