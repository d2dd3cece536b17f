//! Tells the public listener about the cluster's domain, and passes its calls on to the leader.
//!
//! A voter reads the domain from its own state, so it serves HTTPS without a leader. A worker asks
//! the leader, and keeps the last answer in memory.

use std::{error::Error, sync::Arc, time::Duration};

use fleet_api::Api;
use fleet_client::{GrantToken, is_unanswered};
use fleet_control::proposer::not_leader;
use fleet_ingress::webhooks::{DomainSource, Logins};
use fleet_proto::{
    host::{
        BeginLoginRequest, EndLoginRequest, FinishLoginRequest, GetChallengeRequest,
        GetSiteRequest, GetSiteResponse, site_service_client::SiteServiceClient,
    },
    v1::Member,
};
use fleet_types::NodeId;
use futures::future::select_all;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tonic::{Response, Status, transport::Channel};

use crate::access::Routes;

/// Longest time for a call, which outlasts an election.
const CALL_MAX: Duration = Duration::from_secs(10);
/// Longest time for a call that includes requests to the login provider.
const LOGIN_MAX: Duration = Duration::from_secs(40);
/// Pause before a voter is asked again, and between two readings of a voter's own state.
const PAUSE: Duration = Duration::from_millis(200);

/// The way from one node to the domain.
pub(crate) struct Source {
    routes: Routes,
    voters: watch::Receiver<Vec<Member>>,
    settings: watch::Sender<Option<GetSiteResponse>>,
}

impl Source {
    pub(crate) fn new(routes: Routes, voters: watch::Receiver<Vec<Member>>) -> Arc<Self> {
        Arc::new(Self { routes, voters, settings: watch::Sender::new(None) })
    }

    fn publish(&self, new: GetSiteResponse) {
        self.settings.send_if_modified(|known| known.replace(new.clone()) != Some(new));
    }

    /// Reads a voter's state now, and returns the task that follows its changes.
    pub(crate) fn follow(self: Arc<Self>, api: Arc<Api>) -> impl Future<Output = ()> {
        let mut applied = api.raft.applied_index();
        self.publish(api.site_for(api.raft.id()));
        async move {
            while applied.changed().await.is_ok() {
                self.publish(api.site_for(api.raft.id()));
                sleep(PAUSE).await;
            }
        }
    }

    /// Asks the leader for a worker after each `pause`. Never returns.
    pub(crate) async fn poll(self: Arc<Self>, pause: Duration) {
        loop {
            let ask =
                |mut it: SiteServiceClient<_>| async move { it.get_site(GetSiteRequest {}).await };
            if let Ok(settings) = self.ask_leader(CALL_MAX, ask).await {
                self.publish(settings);
            }
            sleep(pause).await;
        }
    }

    /// Calls all voters at once, so that a dead one delays nothing. Only the leader answers.
    async fn ask_leader<T, F>(
        &self,
        limit: Duration,
        call: impl Fn(SiteServiceClient<Channel>) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let voters = self.voters.borrow().clone();
        let call = &call;
        let mut attempts = Vec::new();
        for voter in voters {
            let link = self.routes.link(NodeId(voter.node_id), &voter.api_address)?;
            attempts.push(Box::pin(async move {
                loop {
                    match call(SiteServiceClient::new(link.clone())).await {
                        Err(it) if is_unanswered(&it) || it.source().is_some() => {}
                        answer => return answer,
                    }
                    sleep(PAUSE).await;
                }
            }));
        }
        if attempts.is_empty() {
            return Err(not_leader(None));
        }
        let (answer, ..) =
            timeout(limit, select_all(attempts)).await.map_err(|_| not_leader(None))?;
        answer.map(Response::into_inner)
    }
}

#[tonic::async_trait]
impl Logins for Source {
    async fn begin(&self, secret: &str) -> Result<String, Status> {
        let asking = self.ask_leader(LOGIN_MAX, |mut it| async move {
            it.begin_login(BeginLoginRequest { secret: secret.into() }).await
        });
        Ok(asking.await?.url)
    }

    async fn finish(&self, request: FinishLoginRequest) -> Result<String, Status> {
        let request = &request;
        let asking = self
            .ask_leader(LOGIN_MAX, |mut it| async move { it.finish_login(request.clone()).await });
        Ok(asking.await?.token)
    }

    async fn end(&self, token: &GrantToken) -> Result<(), Status> {
        let asking = self.ask_leader(CALL_MAX, |mut it| async move {
            it.end_login(EndLoginRequest { token: token.reveal() }).await
        });
        asking.await.map(drop)
    }
}

#[tonic::async_trait]
impl DomainSource for Source {
    fn settings(&self) -> watch::Receiver<Option<GetSiteResponse>> {
        self.settings.subscribe()
    }

    async fn challenge(&self) -> String {
        let asking = self.ask_leader(CALL_MAX, |mut it| async move {
            it.get_challenge(GetChallengeRequest {}).await
        });
        asking.await.unwrap_or_default().certificate_pem
    }
}
