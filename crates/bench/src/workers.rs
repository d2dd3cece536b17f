//! Simulated workers.
//!
//! Each worker has a certificate, a connection and an epoch of its own, and renews its lease
//! through the real lease service. The workers' agent hosts answer all calls but run no agents.

use std::{
    collections::HashMap,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, Result};
use fleet_client::{Identity, Token, connect_node};
use fleet_proto::{
    error::reason,
    host::{
        AssignRequest, AssignResponse, BackUpHomesRequest, BackUpHomesResponse,
        CheckRepositoryRequest, CheckRepositoryResponse, DownloadHomeRequest, DownloadHomeResponse,
        DropBackupFilesRequest, DropBackupFilesResponse, ExportHomeRequest, ExportHomeResponse,
        ImportHomeRequest, ImportHomeResponse, ListPointsRequest, ListPointsResponse,
        RegisterRequest, RestorePointRequest, RestorePointResponse, SyncHomesRequest,
        SyncHomesResponse, TailLogsRequest, TailLogsResponse, TidyHomeRequest, TidyHomeResponse,
        WatchObservedRequest, WatchObservedResponse,
        agent_host_service_server::{AgentHostService, AgentHostServiceServer},
        registration_service_client::RegistrationServiceClient,
    },
    lease::{RenewRequest, lease_service_client::LeaseServiceClient},
    v1::{
        ClusterStatus, CreateTokenRequest, JoinClusterRequest, PortRange, Resources, Role,
        join_service_client::JoinServiceClient, node::State,
        token_service_client::TokenServiceClient,
    },
};
use fleet_types::{LeaseProfile, LeaseTiming, NodeId, limits::TOKEN_USES_MAX};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use tokio::{net::TcpListener, task::JoinSet, time::MissedTickBehavior};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        crypto::ring::sign::any_supported_type,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
        server::{ClientHello, ResolvesServerCert},
        sign::CertifiedKey,
    },
};
use tonic::{
    Request, Response, Status, Streaming,
    transport::{Channel, Server},
};

use crate::fleet;

/// Number of workers that join at the same time. A node admits no more joins from one machine.
const AT_ONCE: usize = 8;
/// Ports for agents on each worker.
const PORTS: PortRange = PortRange { first: 10_240, last: 32_767 };

/// Selects the certificate of the worker that the caller names in its TLS handshake.
#[derive(Debug, Default)]
struct Faces(Mutex<HashMap<String, Arc<CertifiedKey>>>);

impl ResolvesServerCert for Faces {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.lock().ok()?.get(hello.server_name()?).cloned()
    }
}

impl Faces {
    fn add(&self, name: String, identity: &Identity) -> Result<()> {
        let chain = CertificateDer::pem_slice_iter(identity.certificate_pem.as_bytes());
        let chain = chain.collect::<Result<Vec<_>, _>>()?;
        let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes())?;
        let face = CertifiedKey::new(chain, any_supported_type(&key)?);
        self.0.lock().expect("no holder panics").insert(name, Arc::new(face));
        Ok(())
    }
}

/// An agent host that accepts assignments and reports nothing.
struct Quiet;

#[fleet_proto::service]
impl AgentHostService for Quiet {
    async fn assign(&self, _: Request<AssignRequest>) -> Result<Response<AssignResponse>, Status> {
        Ok(Response::new(AssignResponse {}))
    }

    type WatchObservedStream =
        Pin<Box<dyn Stream<Item = Result<WatchObservedResponse, Status>> + Send>>;

    async fn watch_observed(
        &self,
        _: Request<WatchObservedRequest>,
    ) -> Result<Response<Self::WatchObservedStream>, Status> {
        Ok(Response::new(Box::pin(stream::pending())))
    }

    type TailLogsStream = Pin<Box<dyn Stream<Item = Result<TailLogsResponse, Status>> + Send>>;

    async fn tail_logs(
        &self,
        _: Request<TailLogsRequest>,
    ) -> Result<Response<Self::TailLogsStream>, Status> {
        Err(Status::unimplemented("there are no logs"))
    }

    async fn sync_homes(
        &self,
        _: Request<SyncHomesRequest>,
    ) -> Result<Response<SyncHomesResponse>, Status> {
        Ok(Response::new(SyncHomesResponse::default()))
    }

    async fn list_points(
        &self,
        _: Request<ListPointsRequest>,
    ) -> Result<Response<ListPointsResponse>, Status> {
        Err(Status::unimplemented("there are no HOMEs"))
    }

    async fn tidy_home(
        &self,
        _: Request<TidyHomeRequest>,
    ) -> Result<Response<TidyHomeResponse>, Status> {
        Err(Status::unimplemented("there are no HOMEs"))
    }

    async fn restore_point(
        &self,
        _: Request<RestorePointRequest>,
    ) -> Result<Response<RestorePointResponse>, Status> {
        Err(Status::unimplemented("there are no HOMEs"))
    }

    async fn check_repository(
        &self,
        _: Request<CheckRepositoryRequest>,
    ) -> Result<Response<CheckRepositoryResponse>, Status> {
        Err(Status::unimplemented("there are no HOMEs"))
    }

    async fn back_up_homes(
        &self,
        _: Request<BackUpHomesRequest>,
    ) -> Result<Response<BackUpHomesResponse>, Status> {
        Err(Status::unimplemented("there are no HOMEs"))
    }

    async fn download_home(
        &self,
        _: Request<DownloadHomeRequest>,
    ) -> Result<Response<DownloadHomeResponse>, Status> {
        Err(Status::unimplemented("there are no HOMEs"))
    }

    async fn drop_backup_files(
        &self,
        _: Request<DropBackupFilesRequest>,
    ) -> Result<Response<DropBackupFilesResponse>, Status> {
        Err(Status::unimplemented("there are no HOMEs"))
    }

    type ExportHomeStream = Pin<Box<dyn Stream<Item = Result<ExportHomeResponse, Status>> + Send>>;

    async fn export_home(
        &self,
        _: Request<ExportHomeRequest>,
    ) -> Result<Response<Self::ExportHomeStream>, Status> {
        Err(Status::unimplemented("there are no HOMEs"))
    }

    async fn import_home(
        &self,
        _: Request<Streaming<ImportHomeRequest>>,
    ) -> Result<Response<ImportHomeResponse>, Status> {
        Err(Status::unimplemented("there are no HOMEs"))
    }
}

/// Serves the agent hosts of all workers on one port, and returns the port.
async fn serve_hosts(faces: Arc<Faces>) -> Result<u16> {
    let mut config = ServerConfig::builder().with_no_client_auth().with_cert_resolver(faces);
    config.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    // Each worker has a loopback address of its own, because no two nodes can share one.
    let listener = TcpListener::bind("0.0.0.0:0").await?;
    let port = listener.local_addr()?.port();
    let accepted = stream::unfold(listener, move |listener| {
        let acceptor = acceptor.clone();
        async move {
            let stream = listener.accept().await.map(|(stream, _)| stream);
            Some((async move { acceptor.accept(stream?).await }, listener))
        }
    });
    // Skip failed handshakes, because the caller connects again.
    let incoming =
        accepted.buffer_unordered(64).filter(|done| futures::future::ready(done.is_ok()));
    let incoming = Box::pin(incoming);
    tokio::spawn(async move {
        let served = Server::builder().add_service(AgentHostServiceServer::new(Quiet));
        served.serve_with_incoming(incoming).await
    });
    Ok(port)
}

/// Data that all workers share.
struct Site {
    api: Channel,
    leader: NodeId,
    /// Address at which the leader registers nodes. The next field is the address at which the
    /// leader grants leases.
    registrations: String,
    leases: String,
    tokens: Vec<Token>,
    faces: Arc<Faces>,
    hosts: u16,
    granted: AtomicU64,
    refused: AtomicU64,
}

impl Site {
    async fn join(&self, number: usize) -> Result<(NodeId, Identity, String)> {
        let token = &self.tokens[number / TOKEN_USES_MAX as usize];
        let key = rcgen::KeyPair::generate()?;
        let certificate_request = rcgen::CertificateParams::default().serialize_request(&key)?;
        let storage_id = format!("{number:032x}");
        let [_, high, middle, low] = u32::try_from(number)?.to_be_bytes();
        let address = format!("127.{}.{middle}.{low}:{}", high + 1, self.hosts);
        let request = JoinClusterRequest {
            rules: fleet_core::RULES,
            token_id: token.id.to_string(),
            token_secret: hex(&token.secret),
            node_name: format!("w{number}"),
            api_address: address.clone(),
            peer_address: address.clone(),
            lease_address: address,
            storage_id: storage_id.clone(),
            certificate_request_pem: certificate_request.pem()?,
        };
        let mut client = JoinServiceClient::new(self.api.clone());
        let answer = client.join_cluster(request).await?.into_inner();
        let identity = Identity {
            cluster: answer.cluster_id.parse()?,
            ca_pem: answer.ca_certificate_pem,
            certificate_pem: answer.certificate_pem,
            key_pem: key.serialize_pem(),
            own: None,
        };
        let node = NodeId(answer.node_id);
        self.faces.add(format!("node-{node}.{}.fleet", identity.cluster), &identity)?;
        Ok((node, identity, storage_id))
    }

    async fn register(&self, node: NodeId, identity: &Identity, storage: String) -> Result<u64> {
        let channel = connect_node(identity, self.leader, &self.registrations)?;
        let about = RegisterRequest {
            node_id: node.0,
            storage_id: storage,
            port_range: Some(PORTS),
            runtimes: [("exec".to_owned(), "-".to_owned())].into(),
            version: "bench".into(),
            capacity: Some(Resources {
                memory_bytes: 1 << 36,
                cpu_millis: 16_000,
                resting_memory_bytes: 0,
            }),
            ..RegisterRequest::default()
        };
        Ok(RegistrationServiceClient::new(channel).register(about).await?.into_inner().epoch)
    }

    /// Renews the lease once per period, forever. Registers again after the lease has ended.
    async fn renew(&self, node: NodeId, identity: Identity, storage: String, period: Duration) {
        let Ok(channel) = connect_node(&identity, self.leader, &self.leases) else { return };
        let mut client = LeaseServiceClient::new(channel);
        let mut ticks = tokio::time::interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut epoch = 0;
        loop {
            ticks.tick().await;
            if epoch == 0 {
                epoch = self.register(node, &identity, storage.clone()).await.unwrap_or(0);
                continue;
            }
            let nonce = self.granted.load(Ordering::Relaxed);
            let renew = RenewRequest { node_id: node.0, epoch, nonce, ..Default::default() };
            match client.renew(renew).await {
                Ok(_) => self.granted.fetch_add(1, Ordering::Relaxed),
                Err(status) => {
                    let over = reason(&status).as_deref() == Some("LEASE_REFUSED");
                    epoch = if over { 0 } else { epoch };
                    self.refused.fetch_add(1, Ordering::Relaxed)
                }
            };
        }
    }
}

/// Workers that renew their leases as long as this value exists.
pub(crate) struct Workers {
    site: Arc<Site>,
    _renewing: JoinSet<()>,
}

impl Workers {
    /// Lets `count` workers join, and waits until all of them have a lease. The workers renew their
    /// leases at the pace of the default profile.
    pub(crate) async fn join(cluster: &fleet::Cluster, count: usize) -> Result<Self> {
        let leader = cluster.leader_node().await?;
        let api = cluster.channel(leader)?;
        let status = fleet::status(&api).await?;
        let mut tokens = Vec::new();
        for _ in 0..count.div_ceil(TOKEN_USES_MAX as usize) {
            let request = CreateTokenRequest {
                role: Role::Worker.into(),
                uses: TOKEN_USES_MAX,
                ..Default::default()
            };
            let made = TokenServiceClient::new(api.clone()).create_token(request).await?;
            tokens.push(made.into_inner().secret.parse()?);
        }
        let faces = Arc::new(Faces::default());
        let site = Arc::new(Site {
            api,
            leader: NodeId(status.leader.trim_start_matches("nodes/").parse()?),
            registrations: fleet::address(leader, 1),
            leases: fleet::address(leader, 2),
            tokens,
            hosts: serve_hosts(faces.clone()).await?,
            faces,
            granted: AtomicU64::new(0),
            refused: AtomicU64::new(0),
        });
        let period = Duration::from_millis(LeaseTiming::of(LeaseProfile::Default).renew_ms);
        let joined = stream::iter(0..count).map(|number| site.join(number));
        let mut joined = joined.buffer_unordered(AT_ONCE);
        let mut renewing = JoinSet::new();
        while let Some((node, identity, storage)) = joined.try_next().await? {
            let site = site.clone();
            renewing.spawn(async move { site.renew(node, identity, storage, period).await });
        }
        drop(joined);
        let active = |status: &ClusterStatus| {
            status.nodes.iter().filter(|node| node.state() == State::Active).count()
        };
        let all = async || Ok((active(&fleet::status(&site.api).await?) > count).then_some(()));
        fleet::until(all).await.context("workers without a lease")?;
        Ok(Self { site, _renewing: renewing })
    }

    /// Adds enough workers for `agents` agents, as far as ports are concerned.
    pub(crate) async fn for_agents(cluster: &fleet::Cluster, agents: usize) -> Result<Self> {
        Self::join(cluster, agents / (PORTS.last - PORTS.first + 1) as usize).await
    }

    /// Returns the numbers of granted and refused renewals so far.
    pub(crate) fn renewals(&self) -> (u64, u64) {
        let Site { granted, refused, .. } = &*self.site;
        (granted.load(Ordering::Relaxed), refused.load(Ordering::Relaxed))
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
