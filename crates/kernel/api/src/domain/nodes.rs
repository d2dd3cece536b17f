//! `fleet.internal.host.v1.SiteService`, for the nodes that serve the domain.
//!
//! With the certificate's key, root on a node can pose as the page. So only voters get the key,
//! and the workers that an admin has named.

use std::{cell::RefCell, collections::BTreeSet};

use fleet_client::GrantToken;
use fleet_control::proposer::AUDIT;
use fleet_core::{
    Operation, Role, State,
    commands::SetLoginSession,
    model::{AuditNote, Grant, LoginSession, SitePart},
};
use fleet_proto::{
    error::status,
    host::{
        BeginLoginRequest, BeginLoginResponse, EndLoginRequest, EndLoginResponse,
        FinishLoginRequest, FinishLoginResponse, GetChallengeRequest, GetChallengeResponse,
        GetSiteRequest, GetSiteResponse, ServedName, site_service_server::SiteService,
    },
};
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId, Principal, Timestamp};
use sha2::{Digest, Sha256};
use tonic::{Code, Request, Status};

use super::oidc::Settings;
use crate::Api;

impl Api {
    /// Returns the name at which nodes serve the page.
    pub(crate) fn domain_host(&self, state: &fleet_core::State) -> Option<String> {
        fleet_control::auth::sealing::page_host(&self.secrets.sealing, state)
    }

    /// Returns the domain as far as a node may know it, from this voter's own state.
    pub fn site_for(&self, node: NodeId) -> GetSiteResponse {
        self.raft.read(|state| {
            let Some(known) = self.certification(state) else { return GetSiteResponse::default() };
            let host = known.domain.host.clone();
            let is_voter = state.nodes().get(&node).is_some_and(|it| it.role == Role::Voter);
            let may_serve: bool = is_voter || known.domain.workers.contains(&node.0);
            // Every node learns the names, so that none lets another agent answer in their origin.
            let served = |(name, agent): (&String, &AgentId)| {
                let own = may_serve.then(|| self.certification_of(state, &known, name));
                let pem = own.and_then(|it| Some(it.issued()?.pem.clone()));
                ServedName {
                    name: name.clone(),
                    agent: agent.to_string(),
                    certificate_pem: pem.unwrap_or_default(),
                }
            };
            let host_names: Vec<ServedName> = state.host_names().iter().map(served).collect();
            if !may_serve {
                return GetSiteResponse { host, host_names, ..Default::default() };
            }
            GetSiteResponse {
                host,
                host_names,
                may_serve,
                without_management: known.domain.without_management,
                uses_acme: known.uses_acme(),
                certificate_pem: known.issued().map(|it| it.pem.clone()).unwrap_or_default(),
                has_login_provider: state.site(SitePart::Provider).is_some(),
            }
        })
    }

    async fn site_of_caller<T>(&self, request: &Request<T>) -> Result<GetSiteResponse, Status> {
        let Some(Principal::Node(node)) = request.extensions().get() else {
            return Err(Status::internal("the call has not passed the gate"));
        };
        self.store.linearize().await?;
        Ok(self.site_for(*node))
    }

    async fn login_settings<T>(&self, request: &Request<T>) -> Result<Settings, Status> {
        let site = self.site_of_caller(request).await?;
        let provider = self.raft.read(|state| self.open_part(state, SitePart::Provider));
        let Some((provider, revision)) = provider.filter(|_| site.may_serve) else {
            let why = "this node serves no domain with a login provider";
            return Err(status(Code::FailedPrecondition, "DOMAIN_NEEDED", why, &[]));
        };
        Ok(Settings { host: site.host, provider, revision })
    }

    /// Commits a session together with an entry of the audit.
    async fn set_session(
        &self,
        action: &str,
        grant: &Grant,
        session: LoginSession,
    ) -> Result<(), Status> {
        let caller = format!("{}:{}", grant.name, session.person);
        let subjects = [format!("grants/{}", grant.name)].into();
        let note = AuditNote::new(&caller, action, &subjects, &BTreeSet::new());
        let set =
            SetLoginSession { grant: grant.name.clone(), grant_id: grant.id.clone(), session };
        let commit =
            self.proposer.commit(None, 0, Box::new(|_| Ok(Operation::SetLoginSession(set))));
        AUDIT.scope(RefCell::new(Some(note)), commit).await.map(drop)
    }
}

#[fleet_proto::service]
impl SiteService for Api {
    async fn get_site(&self, request: Request<GetSiteRequest>) -> Result<GetSiteResponse, Status> {
        self.site_of_caller(&request).await
    }

    async fn get_challenge(&self, _: GetChallengeRequest) -> Result<GetChallengeResponse, Status> {
        // Any node may answer, because the answer helps only the cluster's own account.
        self.store.linearize().await?;
        let certificate_pem = self.site.challenge.lock().expect("no holder panics").clone();
        Ok(GetChallengeResponse { certificate_pem })
    }

    async fn begin_login(
        &self,
        request: Request<BeginLoginRequest>,
    ) -> Result<BeginLoginResponse, Status> {
        let settings = self.login_settings(&request).await?;
        let url = self.site.logins.begin(&settings, &request.get_ref().secret).await?;
        Ok(BeginLoginResponse { url })
    }

    async fn finish_login(
        &self,
        request: Request<FinishLoginRequest>,
    ) -> Result<FinishLoginResponse, Status> {
        let settings = self.login_settings(&request).await?;
        let person = self.site.logins.finish(&settings, request.get_ref()).await?;
        let wanted = &request.get_ref().grant;
        let now = clock::cluster_now();
        let choose = |state: &State| {
            let grants = state.grants().values().map(Box::as_ref).filter(|it| !it.has_expired(now));
            person
                .choose(grants.filter(|it| wanted.is_empty() || it.name.as_str() == wanted))
                .cloned()
        };
        let Some(grant) = self.raft.read(choose) else {
            let why = "no grant names the verified address or a group of the person";
            tracing::info!(person = person.name(), groups = person.groups.len(), "{why}");
            return Err(status(Code::PermissionDenied, "LOGIN_WITHOUT_GRANT", why, &[]));
        };
        let secret: [u8; 32] = rand::random();
        let session = LoginSession {
            secret_sha256: Sha256::digest(secret).into(),
            person: person.name(),
            expires: now.plus_ms(settings.provider.session_ms),
            provider: settings.revision,
        };
        self.set_session("LogIn", &grant, session).await?;
        let token = GrantToken { cluster: self.identity.cluster.clone(), name: grant.name, secret };
        Ok(FinishLoginResponse { token: token.reveal() })
    }

    async fn end_login(&self, request: EndLoginRequest) -> Result<EndLoginResponse, Status> {
        let find = |state: &State| {
            let token: GrantToken = request.token.parse().ok()?;
            let hash: [u8; 32] = Sha256::digest(token.secret).into();
            let grant = state.grants().get(&token.name)?;
            let session = grant.session(&hash)?;
            Some((grant.clone(), LoginSession { expires: Timestamp(0), ..session.clone() }))
        };
        if let Some((grant, ended)) = self.store.read(find).await? {
            self.set_session("LogOut", &grant, ended).await?;
        }
        Ok(EndLoginResponse {})
    }
}
