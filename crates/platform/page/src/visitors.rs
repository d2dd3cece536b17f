//! Keeps a connection to the cluster for each grant that uses the page.
//!
//! A grant's connection has only the grant's token, and never the credential of the page. The
//! cluster checks the token at each call, so this cache cannot keep a revoked grant alive.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_client::{
    Client, Context, GrantToken, Relay, Sender, call, lookup::context_for_grant, request_id,
};
use fleet_proto::error::reason;
use fleet_proto::v1::{
    AcceptInvitationRequest, GetCallerRequest, GetCallerResponse,
    grant_service_client::GrantServiceClient,
};
use sha2::{Digest, Sha256};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit},
    time::{Instant, timeout},
};
use tonic::Status;

use crate::CONNECTIONS_MAX;

/// Most grants with a connection. A further grant replaces the least recently used idle grant.
const GRANTS_MAX: usize = 256;

/// Most open requests of one grant, including its streams.
const REQUESTS_MAX: usize = 24;

/// Most open streams of one grant.
const STREAMS_MAX: usize = 12;

/// Most open streams of all browsers with tickets, so that streams remain for the grants.
const OWN_STREAMS_MAX: usize = 256;

/// Most unknown tokens that the cluster is asked about at the same time.
const CHECKS_MAX: usize = 16;

/// Time for which a call of a grant waits for a leader, or for its turn to be checked.
const PATIENCE: Duration = Duration::from_secs(5);

/// Takes a permit without waiting.
pub(crate) fn permit(of: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Status> {
    of.clone().try_acquire_owned().map_err(|_| busy())
}

fn busy() -> Status {
    Status::resource_exhausted("Too much is open at once. Close other tabs, and try again.")
}

/// The holder of one credential, with any number of browsers.
pub(crate) struct Visitor {
    pub(crate) client: Client,
    pub(crate) requests: Arc<Semaphore>,
    pub(crate) streams: Arc<Semaphore>,
    /// The latest known rights; none before the first answer of the cluster.
    caller: Mutex<Option<GetCallerResponse>>,
}

impl Visitor {
    fn new(client: Client, requests: usize, streams: usize) -> Self {
        Self {
            client,
            requests: Arc::new(Semaphore::new(requests)),
            streams: Arc::new(Semaphore::new(streams)),
            caller: Mutex::default(),
        }
    }

    /// Returns the holder of the context with which `fleet-cluster web` runs.
    pub(crate) fn own(client: Client, context: &Context) -> Self {
        // A certificate has all rights, which is known even while no leader answers.
        let caller: Option<GetCallerResponse> = context.token.is_empty().then(Default::default);
        Self { caller: Mutex::new(caller), ..Self::new(client, CONNECTIONS_MAX, OWN_STREAMS_MAX) }
    }

    /// Returns the latest known rights.
    pub(crate) fn known(&self) -> Option<GetCallerResponse> {
        self.caller.lock().expect("no holder panics").clone()
    }

    /// Asks the cluster for the rights.
    pub(crate) async fn identify(&self) -> Result<GetCallerResponse, Status> {
        let request: GetCallerRequest = GetCallerRequest {};
        let caller: GetCallerResponse =
            call!(self.client, GrantServiceClient::get_caller, request).await?;
        *self.caller.lock().expect("no holder panics") = Some(caller.clone());
        Ok(caller)
    }

    /// Returns false if the cluster is known to refuse a method.
    pub(crate) fn may_call(&self, method: &str) -> bool {
        // The list is empty for a certificate until a leader has answered.
        self.known()
            .is_none_or(|it| it.methods.is_empty() || it.methods.iter().any(|it| it == method))
    }

    /// Returns the fleets of the grant: empty for the whole cluster, and none while unknown.
    pub(crate) fn fleets(&self) -> Option<Vec<String>> {
        self.known().map(|caller| caller.grant.unwrap_or_default().fleet_ids)
    }
}

/// Visitors with the times of their latest requests, by the hashes of their tokens.
type Cache = BTreeMap<[u8; 32], (Arc<Visitor>, Instant)>;

/// The way to the voters.
pub(crate) enum Voters {
    /// The context of `fleet-cluster web`, with its client.
    OfContext(Box<Context>, Client),
    /// The connections of a node.
    OfNode(Relay),
}

/// All holders of grants that use the page.
pub(crate) struct Visitors {
    voters: Voters,
    grants: Mutex<Cache>,
    checks: Semaphore,
}

/// Connects to the voters alone, because the node that gets a call sees the token.
async fn connect(own: &Context, client: &Client, token: &GrantToken) -> anyhow::Result<Client> {
    let mut context =
        Context { certificate_pem: String::new(), key_pem: String::new(), ..own.clone() };
    // The addresses in a context with a certificate may include workers.
    if own.token.is_empty() {
        context = context_for_grant(client, context).await?;
    }
    context.token = token.reveal();
    Ok(Client::new(&context, &context.identity(Path::new(""))?, PATIENCE)?)
}

impl Visitors {
    pub(crate) fn new(voters: Voters) -> Self {
        Self { voters, grants: Mutex::default(), checks: Semaphore::new(CHECKS_MAX) }
    }

    fn grants(&self) -> MutexGuard<'_, Cache> {
        self.grants.lock().expect("no holder panics")
    }

    async fn connect(&self, token: &GrantToken) -> Result<Client, Status> {
        match &self.voters {
            Voters::OfNode(relay) => Ok(relay.client(Sender::Grant(token), PATIENCE)),
            Voters::OfContext(own, client) => connect(own, client, token)
                .await
                .map_err(|error| Status::unavailable(error.to_string())),
        }
    }

    /// Checks the token of a link, and returns the token for the browser. Spends an invitation.
    pub(crate) async fn admit(&self, token: GrantToken) -> Result<GrantToken, Status> {
        match self.of(&token).await {
            Err(it) if reason(&it).as_deref() == Some("INVITATION_NOT_ACCEPTED") => {}
            checked => return checked.map(|_| token),
        }
        let client = self.connect(&token).await?;
        let request = AcceptInvitationRequest { request_id: request_id() };
        let accepted = call!(client, GrantServiceClient::accept_invitation, request).await?;
        accepted.token.parse().map_err(|_| Status::internal("the cluster has sent no token"))
    }

    /// Returns the holder of a token. A token enters the cache once the cluster has accepted it.
    pub(crate) async fn of(&self, token: &GrantToken) -> Result<Arc<Visitor>, Status> {
        let key: [u8; 32] = Sha256::digest(token.reveal()).into();
        if let Some((visitor, used)) = self.grants().get_mut(&key) {
            *used = Instant::now();
            return Ok(visitor.clone());
        }
        let _check: SemaphorePermit<'_> = timeout(PATIENCE, self.checks.acquire())
            .await
            .ok()
            .and_then(Result::ok)
            .ok_or_else(busy)?;
        let client: Client = self.connect(token).await?;
        let visitor: Visitor = Visitor::new(client, REQUESTS_MAX, STREAMS_MAX);
        visitor.identify().await?;
        let mut grants: MutexGuard<'_, Cache> = self.grants();
        if grants.len() >= GRANTS_MAX {
            let oldest: Option<[u8; 32]> = grants
                .iter()
                .filter(|(_, (it, _))| it.requests.available_permits() == REQUESTS_MAX)
                .min_by_key(|(_, (_, used))| *used)
                .map(|(key, _)| *key);
            grants.remove(&oldest.ok_or_else(busy)?);
        }
        Ok(grants.entry(key).or_insert((Arc::new(visitor), Instant::now())).0.clone())
    }
}
