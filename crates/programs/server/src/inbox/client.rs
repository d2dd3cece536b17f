//! Connects the listener for webhooks to the service of a voter, and reports its failures.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use fleet_control::proposer::not_leader;
use fleet_core::{commands::CountWebhooks, model::WebhookFailures};
use fleet_ingress::webhooks::{Inbox, Verdict};
use fleet_proto::{
    convert::storage::put_failures,
    host::{
        CheckPathRequest, CheckPathResponse, ReportFailuresRequest, StoreRequestRequest,
        inbox_service_client::InboxServiceClient, inbox_service_server::InboxService,
    },
    storage::HttpRequest,
    v1::Member,
};
use fleet_types::{AgentId, NodeId, limits::QUOTE_CHARS_MAX};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};
use tonic::{Code, Request, Response, Status, transport::Channel};

use super::Service;
use crate::access::Routes;

/// Time after which a worker also asks the next voter, because the first may have lost its power.
const HEDGE: Duration = Duration::from_millis(400);
/// Pause between two attempts to store a request.
const STORE_PAUSE: Duration = Duration::from_millis(100);
/// Shortest pause between two reports, each of which is a log entry.
const REPORT_PAUSE: Duration = Duration::from_secs(2);
/// Most agents in one report. Without a leader, the names that strangers invent count, too.
const REPORTED_MAX: usize = 2_000;

type Answer<T> = Result<Response<T>, Status>;

/// The way from one node to the queues.
pub(crate) struct Client {
    /// This node's own service; none on a worker.
    own: Option<Arc<Service>>,
    routes: Arc<Routes>,
    members: watch::Receiver<Vec<Member>>,
    /// Position in `members` of the voter that answered last.
    voter: AtomicUsize,
    unreported: Mutex<BTreeMap<AgentId, WebhookFailures>>,
    noted: Notify,
}

/// Returns whether the leader has decided, so that no other voter and no retry can help.
fn is_final(refusal: &Status) -> bool {
    matches!(
        refusal.code(),
        Code::NotFound | Code::ResourceExhausted | Code::InvalidArgument | Code::FailedPrecondition
    )
}

impl Client {
    /// Creates the client of a node, and starts its reports.
    pub(crate) fn start(
        own: Option<Arc<Service>>,
        routes: Arc<Routes>,
        members: watch::Receiver<Vec<Member>>,
    ) -> Arc<Self> {
        let client: Arc<Self> = Arc::new(Self {
            own,
            routes,
            members,
            voter: AtomicUsize::new(0),
            unreported: Mutex::default(),
            noted: Notify::new(),
        });
        fleet_runtime::spawn(client.clone().keep_reporting());
        client
    }

    /// Makes a call at one voter after the other, and returns the first answer.
    async fn ask_voters<'c, T>(
        &self,
        call: impl Fn(InboxServiceClient<Channel>) -> BoxFuture<'c, Answer<T>>,
    ) -> Answer<T> {
        let members: Vec<Member> = self.members.borrow().clone();
        let first: usize = self.voter.load(Ordering::Relaxed);
        let mut open = FuturesUnordered::new();
        let mut failure: Status = not_leader(None);
        let mut asked: usize = 0;
        while asked < members.len() || !open.is_empty() {
            if asked < members.len() {
                let position: usize = (first + asked) % members.len();
                let Member { node_id, api_address, .. } = &members[position];
                let link: Channel = self.routes.link(NodeId(*node_id), api_address)?;
                open.push(call(InboxServiceClient::new(link)).map(move |it| (position, it)));
                asked += 1;
            }
            match tokio::time::timeout(HEDGE, open.next()).await {
                Ok(Some((_, Err(refusal)))) if !is_final(&refusal) => failure = refusal,
                Ok(Some((position, answer))) => {
                    self.voter.store(position, Ordering::Relaxed);
                    return answer;
                }
                Ok(None) | Err(_) => {}
            }
        }
        Err(failure)
    }

    async fn report(&self, call: &ReportFailuresRequest) -> Result<(), Status> {
        match &self.own {
            Some(own) => own.report_failures(Request::new(call.clone())).await?,
            None => {
                self.ask_voters(|mut it| {
                    async move { it.report_failures(call.clone()).await }.boxed()
                })
                .await?
            }
        };
        Ok(())
    }

    /// Sends the noted failures to the leader. Never returns.
    async fn keep_reporting(self: Arc<Self>) {
        loop {
            self.noted.notified().await;
            sleep(REPORT_PAUSE).await;
            let count: CountWebhooks = CountWebhooks {
                agents: std::mem::take(&mut *self.unreported.lock().expect("no holder panics")),
            };
            let call: ReportFailuresRequest = ReportFailuresRequest {
                failures: Some(put_failures(&count)),
                request_id: fleet_client::request_id(),
            };
            while self.report(&call).await.is_err_and(|it| !is_final(&it)) {
                sleep(REPORT_PAUSE).await;
            }
        }
    }
}

#[tonic::async_trait]
impl Inbox for Client {
    async fn check(&self, id: &AgentId, path: &str) -> Result<CheckPathResponse, Status> {
        let call: &CheckPathRequest =
            &CheckPathRequest { agent: id.to_string(), path: path.into() };
        let answer: Answer<CheckPathResponse> = match &self.own {
            Some(own) => own.check_path(Request::new(call.clone())).await,
            None => {
                self.ask_voters(|mut it| async move { it.check_path(call.clone()).await }.boxed())
                    .await
            }
        };
        answer.map(Response::into_inner)
    }

    async fn store(
        &self,
        id: &AgentId,
        request: HttpRequest,
        sender: Option<IpAddr>,
    ) -> Result<(), Status> {
        let call: &StoreRequestRequest = &StoreRequestRequest {
            agent: id.to_string(),
            request: Some(request),
            sender: sender.map(|it| it.to_string()).unwrap_or_default(),
            request_id: fleet_client::request_id(),
        };
        loop {
            let answer: Answer<_> = match &self.own {
                Some(own) => own.store_request(Request::new(call.clone())).await,
                None => {
                    self.ask_voters(|mut it| {
                        async move { it.store_request(call.clone()).await }.boxed()
                    })
                    .await
                }
            };
            match answer {
                Err(refusal) if !is_final(&refusal) => sleep(STORE_PAUSE).await,
                answer => return answer.map(drop),
            }
        }
    }

    fn note(&self, id: &AgentId, verdict: Verdict) {
        let mut unreported = self.unreported.lock().expect("no holder panics");
        let is_routine: bool = matches!(verdict, Verdict::Accepted { was_failing: false });
        if !unreported.contains_key(id) && (is_routine || unreported.len() >= REPORTED_MAX) {
            return;
        }
        let failures: &mut WebhookFailures = unreported.entry(id.clone()).or_default();
        self.noted.notify_one();
        let (count, why): (&mut u64, String) = match verdict {
            Verdict::Accepted { .. } => {
                failures.since_success = Some(0);
                return;
            }
            Verdict::Refused(why) => (&mut failures.refused, why),
            Verdict::Failed(why) => (&mut failures.failed, why),
        };
        *count += 1;
        failures.since_success = failures.since_success.map(|it| it + 1);
        failures.why = why.chars().take(QUOTE_CHARS_MAX).collect();
    }
}
