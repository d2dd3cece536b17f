//! Follows a wait from one leader to the next, and does the waiting for a leader that is full.

use std::{
    collections::BTreeMap,
    error::Error,
    time::{Duration, UNIX_EPOCH},
};

use fleet_proto::v1::{
    Agent, Change, GetAgentRequest, GetChangeRequest, ListAgentsRequest, PurgeFleetRequest,
    PurgeFleetResponse, PurgeHomeRequest, WaitForPurgeRequest, WatchWaitRequest, WatchWaitResponse,
    agent_service_client::AgentServiceClient, change_service_client::ChangeServiceClient,
    fleet_service_client::FleetServiceClient, home_service_client::HomeServiceClient,
    wait_service_client::WaitServiceClient,
};
use fleet_types::limits::MESSAGE_BYTES_MAX;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status, Streaming};

use super::{Source, Standing, Verdict, Visit, Wait, Waiting, duration, shorten};
use crate::{Client, call, is_unanswered};

/// Pause before a caller opens a broken stream again.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);

/// The request that has begun a purge. Its repetition shows the progress.
pub enum Purge {
    /// The purge of a fleet.
    Fleet(PurgeFleetRequest),
    /// The purge of an agent.
    Home(PurgeHomeRequest),
}

/// Asks the leader again and again, while that leader has no room for another wait.
struct Polling<'a> {
    client: &'a Client,
    purge: Option<&'a Purge>,
}

/// Takes a missing fleet or agent for an empty answer.
fn or_empty<T: Default>(answer: Result<T, Status>) -> Result<T, Status> {
    answer.or_else(|it| if it.code() == Code::NotFound { Ok(T::default()) } else { Err(it) })
}

/// Fails an agent with host names, because most callers may not read the state of certificates.
fn uncertified(agent: &Agent) -> Option<Standing> {
    let name: &String = agent.spec.as_ref()?.host_names.keys().next()?;
    Some(Standing::Failed(format!(
        "the leader has too many waits to check the certificate of {name}: repeat the call"
    )))
}

impl Polling<'_> {
    async fn list(&self, parent: &str) -> Result<BTreeMap<String, Agent>, Status> {
        let mut request = ListAgentsRequest { parent: parent.into(), ..Default::default() };
        let mut all = BTreeMap::new();
        loop {
            let list = |link| {
                let request = request.clone();
                let mut service =
                    AgentServiceClient::new(link).max_decoding_message_size(4 * MESSAGE_BYTES_MAX);
                async move { service.list_agents(request).await }
            };
            let page = self.client.call(list).await?;
            all.extend(page.agents.into_iter().map(|agent| (agent.name.clone(), agent)));
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                return Ok(all);
            }
        }
    }
}

impl Source for Polling<'_> {
    const PAUSE: Duration = Duration::from_millis(200);

    fn now_seconds(&self) -> u64 {
        UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
    }

    async fn names(&self, parent: &str) -> Result<Vec<String>, Status> {
        Ok(self.list(parent).await?.into_keys().collect())
    }

    async fn agents(&self, names: &[String], visit: &mut Visit<'_>) -> Result<(), Status> {
        if let [name] = names {
            let request = GetAgentRequest { name: name.clone() };
            let found = or_empty(call!(self.client, AgentServiceClient::get_agent, request).await)?;
            return visit(name, found.agent.as_ref(), found.agent.as_ref().and_then(uncertified));
        }
        // A list of all fleets would silently lack those that the caller may not see.
        let mut listed_fleet = "";
        let mut listed = BTreeMap::new();
        for name in names {
            let fleet = name.rsplit_once("/agents/").map_or("", |(fleet, _)| fleet);
            if fleet != listed_fleet {
                listed = or_empty(self.list(fleet).await)?;
                listed_fleet = fleet;
            }
            visit(name, listed.get(name), listed.get(name).and_then(uncertified))?;
        }
        Ok(())
    }

    async fn change(&self, request: GetChangeRequest) -> Result<Option<Change>, Status> {
        Ok(call!(self.client, ChangeServiceClient::get_change, request).await?.change)
    }

    async fn purge(&self, _: &str) -> Result<PurgeFleetResponse, Status> {
        match self.purge.ok_or_else(|| Status::invalid_argument("call `follow_purge`"))? {
            Purge::Fleet(it) => call!(self.client, FleetServiceClient::purge_fleet, it).await,
            Purge::Home(it) => {
                let home = call!(self.client, HomeServiceClient::purge_home, it).await?;
                Ok(PurgeFleetResponse {
                    erasing_nodes: home.erasing_nodes,
                    down_nodes: home.down_nodes,
                    backup_location: home.backup_location,
                    ..PurgeFleetResponse::default()
                })
            }
        }
    }
}

async fn read_to_verdict(
    mut stream: Streaming<WatchWaitResponse>,
    progress: &mut impl FnMut(&WatchWaitResponse),
) -> Result<WatchWaitResponse, Status> {
    while let Some(response) = stream.message().await? {
        if response.verdict() != Verdict::Waiting {
            return Ok(response);
        }
        progress(&response);
    }
    Err(Status::unavailable("the leader was lost during the wait"))
}

async fn run(
    leader: Polling<'_>,
    mut wait: Wait,
    mut progress: impl FnMut(&WatchWaitResponse),
) -> Result<WatchWaitResponse, Status> {
    loop {
        let began = Instant::now();
        let request = WatchWaitRequest { wait: Some(wait.clone()) };
        let stream = match call!(leader.client, WaitServiceClient::watch_wait, request).await {
            // A script with very many commands at once gets slower waits, and no failures.
            Err(it) if it.code() == Code::ResourceExhausted => break,
            stream => stream?,
        };
        let broken = match read_to_verdict(stream, &mut progress).await {
            Err(it) if is_broken(&it) => it,
            verdict => return verdict,
        };
        if shorten(&mut wait, Duration::ZERO)?.is_zero() {
            return Err(broken);
        }
        sleep(REOPEN_PAUSE).await;
        shorten(&mut wait, began.elapsed())?;
    }
    let mut waiting = Waiting::begin(leader, wait).await?;
    loop {
        let response = waiting.next().await?;
        if response.verdict() != Verdict::Waiting {
            return Ok(response);
        }
        progress(&response);
    }
}

fn is_broken(status: &Status) -> bool {
    status.source().is_some() || is_unanswered(status) || status.code() == Code::Internal
}

/// Returns the message with the verdict of a wait, and hands the earlier messages to `progress`.
///
/// # Errors
/// When the cluster refuses the request or has no leader, or if the replacement of a HOME fails.
pub async fn follow(
    client: &Client,
    wait: Wait,
    progress: impl FnMut(&WatchWaitResponse),
) -> Result<WatchWaitResponse, Status> {
    Box::pin(run(Polling { client, purge: None }, wait, progress)).await
}

/// Like [`follow`], for a purge that the caller has begun.
pub async fn follow_purge(
    client: &Client,
    purge: Purge,
    timeout_seconds: u64,
    progress: impl FnMut(&WatchWaitResponse),
) -> Result<WatchWaitResponse, Status> {
    let name = match &purge {
        Purge::Fleet(request) => request.name.clone(),
        Purge::Home(request) => request.name.clone(),
    };
    let wait = Wait::Purge(WaitForPurgeRequest { name, timeout: duration(timeout_seconds) });
    Box::pin(run(Polling { client, purge: Some(&purge) }, wait, progress)).await
}
