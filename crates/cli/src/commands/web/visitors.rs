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

use fleet_client::{Client, Context, GrantToken};
use fleet_proto::v1::{
    GetCallerRequest, GetCallerResponse, grant_service_client::GrantServiceClient,
};
use sha2::{Digest, Sha256};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit},
    time::{Instant, timeout},
};
use tonic::Status;

use super::CONNECTIONS_MAX;
use crate::{client::call, commands::access::context_for_grant};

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
pub(super) fn permit(of: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Status> {
    of.clone().try_acquire_owned().map_err(|_| busy())
}

fn busy() -> Status {
    Status::resource_exhausted("Too much is open at once. Close other tabs, and try again.")
}

/// The holder of one credential, with any number of browsers.
pub(super) struct Visitor {
    pub(super) client: Client,
    pub(super) requests: Arc<Semaphore>,
    pub(super) streams: Arc<Semaphore>,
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

    /// Returns the latest known rights.
    pub(super) fn known(&self) -> Option<GetCallerResponse> {
        self.caller.lock().expect("no holder panics").clone()
    }

    /// Asks the cluster for the rights.
    pub(super) async fn identify(&self) -> Result<GetCallerResponse, Status> {
        let request: GetCallerRequest = GetCallerRequest {};
        let caller: GetCallerResponse =
            call!(self.client, GrantServiceClient::get_caller, request).await?;
        *self.caller.lock().expect("no holder panics") = Some(caller.clone());
        Ok(caller)
    }

    /// Returns false if the cluster is known to refuse a method. Older leaders list no methods.
    pub(super) fn may_call(&self, method: &str) -> bool {
        self.known()
            .is_none_or(|it| it.methods.is_empty() || it.methods.iter().any(|it| it == method))
    }

    /// Returns the fleets of the grant: empty for the whole cluster, and none while unknown.
    pub(super) fn fleets(&self) -> Option<Vec<String>> {
        self.known().map(|caller| caller.grant.unwrap_or_default().fleet_ids)
    }
}

/// Visitors with the times of their latest requests, by the hashes of their tokens.
type Cache = BTreeMap<[u8; 32], (Arc<Visitor>, Instant)>;

/// All holders of credentials that use the page.
pub(super) struct Visitors {
    /// The holder of the context with which the page is served.
    pub(super) own: Arc<Visitor>,
    /// The addresses and the CA of the cluster, without a credential.
    cluster: Context,
    /// True if the own context has a certificate, so that its addresses may include workers.
    has_certificate: bool,
    grants: Mutex<Cache>,
    checks: Semaphore,
}

impl Visitors {
    /// Begins with the page's own context and its client.
    pub(super) fn new(client: Client, context: Context) -> Self {
        // A certificate has all rights, which is known even while no leader answers.
        let caller: Option<GetCallerResponse> = context.token.is_empty().then(Default::default);
        let own: Visitor = Visitor::new(client, CONNECTIONS_MAX, OWN_STREAMS_MAX);
        Self {
            own: Arc::new(Visitor { caller: Mutex::new(caller), ..own }),
            has_certificate: context.token.is_empty(),
            cluster: Context {
                certificate_pem: String::new(),
                key_pem: String::new(),
                token: String::new(),
                ..context
            },
            grants: Mutex::default(),
            checks: Semaphore::new(CHECKS_MAX),
        }
    }

    fn grants(&self) -> MutexGuard<'_, Cache> {
        self.grants.lock().expect("no holder panics")
    }

    /// Connects to the voters alone, because the node that gets a call sees the token.
    async fn connect(&self, token: &GrantToken) -> anyhow::Result<Client> {
        let mut context: Context = self.cluster.clone();
        if self.has_certificate {
            context = context_for_grant(&self.own.client, context).await?;
        }
        context.token = token.reveal();
        Ok(Client::new(&context, &context.identity(Path::new(""))?, PATIENCE)?)
    }

    /// Returns the holder of a token. A token enters the cache once the cluster has accepted it.
    pub(super) async fn of(&self, token: &GrantToken) -> Result<Arc<Visitor>, Status> {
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
        let client: Client =
            self.connect(token).await.map_err(|error| Status::unavailable(error.to_string()))?;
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
