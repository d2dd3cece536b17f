//! Binds and serves the listeners of a node.

use std::{
    future::Future,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use fleet_client::{
    Identity, STREAMS_MAX,
    addresses::machine,
    network::{self, Incoming, Socket},
};
use fleet_control::{
    auth::{gate::Gate, leader_link::LeaderLink},
    lease::{service as lease_service, table::Leases},
    network::{connection_limits::LimitedConnection, forwarding::Forwarder, methods::takes_secret},
    registration::{self, VoterContext},
};
use fleet_ingress::{
    Backend,
    http_api::{HttpApi, PublicApi, SecretRules},
    models::Entry,
    webhooks,
};
use fleet_proto::{
    host::{
        action_log_service_server::ActionLogServiceServer,
        inbox_service_server::InboxServiceServer, leader_service_server::LeaderServiceServer,
        model_entry_service_server::ModelEntryServiceServer,
        registration_service_server::RegistrationServiceServer,
    },
    lease::lease_service_server::LeaseServiceServer,
    raft::raft_service_server::RaftServiceServer,
};
use fleet_raft::{Node, Threads};
use fleet_runtime::shares::Pool;
use fleet_types::{HostPort, limits};
use futures::FutureExt;
use tokio::{net::TcpListener, runtime::Handle};
use tokio_stream::{StreamExt, wrappers::TcpListenerStream};
use tonic::{
    service::{Routes, RoutesBuilder},
    transport::{Server, server::Connected},
};

use super::{Daemon, host_services::HostServices, listen_ip, reflection, voter::VoterServices};
use crate::{
    access::{self, Agents},
    domain, inbox,
};

/// Most connections of clients that need no certificate, agents among them. Each connection takes
/// about 50 KB.
const CLIENTS_MAX: usize = 4_096;
const CLIENTS_PER_MACHINE_MAX: usize = 1_024;
/// Most streams that a client may cancel before this node has accepted them. One more closes the
/// connection, because an attacker could keep the node busy that way.
const CLIENT_RESETS_MAX: usize = 20;
/// The same limit for the cluster's own nodes. A leader cancels each heartbeat that is late, so a
/// follower that stood still for a minute finds a thousand cancelled streams.
const NODE_RESETS_MAX: usize = 4_096;
/// Most bytes of one client's stream that may wait for their reader. An agent may read nothing for
/// a while, so this amount may wait in many streams at once.
const STREAM_OF_CLIENTS_BYTES: u32 = 128 * 1024;
/// The same for the cluster's own nodes.
const STREAM_OF_NODES_BYTES: u32 = 1024 * 1024;
/// Most bytes of all streams of a connection that may wait for their readers. This is room for all
/// streams of a client, so that agents that read nothing block no other stream.
const CONNECTION_BYTES: u32 = STREAMS_MAX * STREAM_OF_CLIENTS_BYTES;
/// Shortest pause between two log lines about too many connections.
const LOG_PAUSE: Duration = Duration::from_secs(60);

/// Pause between two signs of life of the thread that grants leases.
const PULSE: Duration = Duration::from_secs(1);

/// Binds a listener.
///
/// # Errors
/// When the address is taken or not of this machine; the message says which listener wants it.
async fn bind(what: &'static str, address: SocketAddr) -> Result<Incoming> {
    if let Some(network) = network::replacement() {
        return Ok(network.listen(address));
    }
    let listener = TcpListener::bind(address).await.map(accept);
    listener.with_context(|| format!("the {what} listener cannot bind {address}"))
}

fn accept(listener: TcpListener) -> Incoming {
    Box::pin(TcpListenerStream::new(listener).map(|stream| {
        let stream = stream?;
        // Send small answers at once. Ignore an error, because a closed socket fails at its next
        // use.
        let _ = stream.set_nodelay(true);
        let ends = stream.connect_info();
        Ok((Box::new(stream) as Box<dyn Socket>, ends))
    }))
}

/// Serves `routes` behind `gate` until `stop`.
///
/// # Errors
/// When the certificate is not usable or the listener fails.
async fn serve(
    listener: Incoming,
    identity: &Identity,
    clients_optional: bool,
    gate: Gate,
    routes: Routes,
    stop: impl Future<Output = ()> + Send,
) -> Result<()> {
    let (slots, resets_max, stream_bytes) = if clients_optional {
        let slots: Pool<IpAddr> = Pool::new(CLIENTS_MAX, CLIENTS_PER_MACHINE_MAX);
        (slots, CLIENT_RESETS_MAX, STREAM_OF_CLIENTS_BYTES)
    } else {
        // The connections of the cluster's own nodes are not limited.
        (Pool::per_key(usize::MAX), NODE_RESETS_MAX, STREAM_OF_NODES_BYTES)
    };
    let mut logged: Option<Instant> = None;
    let incoming = listener.filter_map(move |accepted| {
        let (stream, ends) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => return Some(Err(error)),
        };
        // A connection that is closed by now has no peer address.
        let from = ends.remote_addr()?.ip();
        let slot = slots.take(machine(from));
        if slot.is_none() && logged.is_none_or(|at| at.elapsed() > LOG_PAUSE) {
            logged = Some(Instant::now());
            tracing::warn!(%from, "refused a client, because too many clients are connected");
        }
        slot.map(|slot| Ok(LimitedConnection::new(stream, ends, slot)))
    });
    Server::builder()
        .tls_config(identity.server_tls(clients_optional))?
        .max_concurrent_streams(STREAMS_MAX)
        .http2_max_pending_accept_reset_streams(Some(resets_max))
        .http2_max_local_error_reset_streams(Some(256))
        .http2_max_header_list_size(16 * 1024)
        .initial_stream_window_size(stream_bytes)
        .initial_connection_window_size(CONNECTION_BYTES)
        .http2_keepalive_interval(Some(Duration::from_secs(10)))
        .http2_keepalive_timeout(Some(Duration::from_secs(5)))
        .layer(gate)
        .add_routes(routes)
        .serve_with_incoming_shutdown(incoming, stop)
        .await
        .context("a listener failed")
}

impl Daemon {
    fn address(&self, advertised: &str) -> Result<SocketAddr> {
        let address = HostPort::parse_stored(advertised);
        let address = address.context("this node's address in node.json is not usable")?;
        Ok(SocketAddr::new(listen_ip(&self.me)?, address.port()))
    }

    /// Binds the three listeners, and serves them until the daemon stops. Returns access to all
    /// agents, the entry for models, and the way to the stored webhooks.
    pub(super) async fn listen(
        &self,
        voter: Option<&VoterServices>,
        mut services: HostServices,
        leases: &Arc<Leases>,
        threads: Threads,
    ) -> Result<(Arc<Agents>, Arc<Entry>, Arc<inbox::Client>)> {
        let raft = voter.map(|voter| voter.raft.clone());
        let (members, identity) = (services.host.members(), self.identity.clone());
        let routes = Arc::new(access::Routes::new(self.me.node, raft.clone(), members, identity));
        let agents = Agents::new(services.host.clone(), routes.clone());
        let backend: Arc<Agents> = Arc::new(agents.clone());
        let entry = Arc::new(Entry::new(backend.clone(), self.data.path()));
        agents.use_entry(&entry);
        let mut peer: RoutesBuilder = std::mem::take(&mut services.peer);
        peer.add_service(
            ModelEntryServiceServer::from_arc(entry.clone())
                .max_decoding_message_size(limits::ASSIGNMENT_BYTES_MAX),
        );
        self.listen_for_peers(peer, voter, &services, leases).await?;
        let mut api: RoutesBuilder = std::mem::take(&mut services.api);
        api.add_service(ActionLogServiceServer::from_arc(entry.clone()));
        let queues: Option<Arc<inbox::Service>> = voter.map(|voter| {
            Arc::new(inbox::Service::new(voter.api.clone(), voter.tasks.clone(), routes.clone()))
        });
        if let Some((voter, queues)) = voter.zip(queues.clone()) {
            api.add_service(InboxServiceServer::from_arc(queues));
            let courier: inbox::Courier =
                inbox::Courier { api: voter.api.clone(), backend: backend.clone() };
            fleet_runtime::spawn(self.stop.clone().run_until_cancelled_owned(courier.run()));
        }
        self.listen_for_operators(api, voter, &services, &agents).await?;
        let (leases, identity) = (leases.clone(), self.identity.clone());
        let service = lease_service::Service::new(raft, leases, self.timing, identity);
        let address = self.address(&self.me.address.lease)?;
        let mut lease: RoutesBuilder = RoutesBuilder::default();
        lease.add_service(LeaseServiceServer::new(service));
        let gate: Gate = Gate::for_nodes(self.me.cluster.clone());
        match threads {
            Threads::Own => self.listen_for_leases(address, gate, lease)?,
            Threads::Shared => {
                self.spawn(&Handle::current(), bind("lease", address).await?, false, gate, lease)
            }
        }
        let members = services.host.members();
        let news = crate::membership::news::run(self.identity.clone(), self.me.node, members);
        fleet_runtime::spawn(self.stop.clone().run_until_cancelled_owned(news));
        Ok((backend, entry, inbox::Client::start(queues, routes, services.host.members())))
    }

    /// Adds the services for consensus and for registration to `peer`, and serves them all.
    async fn listen_for_peers(
        &self,
        mut peer: RoutesBuilder,
        voter: Option<&VoterServices>,
        services: &HostServices,
        leases: &Arc<Leases>,
    ) -> Result<()> {
        let raft = voter.map(|voter| voter.raft.clone());
        let proposer = voter.map(|voter| voter.proposer.clone());
        let context = voter.map(|voter| VoterContext {
            raft: voter.raft.clone(),
            secrets: voter.api.secrets.clone(),
            authority: voter.api.authority.clone(),
        });
        let register = registration::Service {
            proposer,
            leases: leases.clone(),
            voter: context,
            identity: self.identity.clone(),
            members: services.host.members(),
            host: services.membership.clone(),
            recovery: self.me.recovery,
        };
        peer.add_service(RegistrationServiceServer::new(register));
        if let Some(raft) = &raft {
            peer.add_service(
                RaftServiceServer::new(raft.service())
                    .max_decoding_message_size(4 * limits::MESSAGE_BYTES_MAX)
                    .max_encoding_message_size(limits::MESSAGE_BYTES_MAX),
            );
        }
        // Raft and the service that its peers call run on the same thread.
        let here = Handle::current();
        let on = raft.as_ref().map_or(&here, Node::thread);
        let address = self.address(&self.me.address.peer)?;
        let listener = on.spawn(bind("peer", address)).await??;
        let gate = Gate::for_nodes(self.me.cluster.clone())
            .with_nodes_of(raft.clone(), services.membership.clone());
        self.spawn(on, listener, false, gate, peer);
        Ok(())
    }

    /// Adds the services of the public API to `api`, and serves them all.
    async fn listen_for_operators(
        &self,
        mut api: RoutesBuilder,
        voter: Option<&VoterServices>,
        services: &HostServices,
        agents: &Agents,
    ) -> Result<()> {
        let raft = voter.map(|voter| voter.raft.clone());
        reflection::add_services(&mut api).await?;
        access::add_services(&mut api, agents);
        let (members, identity) = (services.host.members(), self.identity.clone());
        let forwarder = Arc::new(Forwarder::new(self.me.node, raft.clone(), members, identity));
        let of_voter = voter.map(|voter| (voter.raft.clone(), voter.proposer.clone()));
        let leader = Arc::new(LeaderLink::new(forwarder.clone(), of_voter));
        if let Some(voter) = voter {
            fleet_api::add_services(&mut api, &voter.api);
            voter.tasks.add_services(&mut api);
            fleet_models::add_services(&mut api, &voter.api);
            fleet_bots::add_services(&mut api, &voter.api);
            api.add_service(LeaderServiceServer::from_arc(leader.clone()));
            let proving = leader.clone().stay_current(services.confirmed.clone());
            fleet_runtime::spawn(self.stop.clone().run_until_cancelled_owned(proving));
        }
        let listener = bind("API", self.address(&self.me.address.api)?).await?;
        let gate = Gate::for_api(self.me.cluster.clone(), forwarder, leader);
        self.spawn(
            &Handle::current(),
            listener,
            true,
            gate.with_nodes_of(raft, services.membership.clone()),
            api,
        );
        Ok(())
    }

    /// Receives webhooks, if the configuration or the cluster's domain says where.
    ///
    /// Returns a view of the entry's problem. The node's agents run nevertheless.
    pub(super) async fn receive_webhooks(
        &self,
        backend: Arc<dyn Backend>,
        inbox: Arc<inbox::Client>,
        voter: Option<&VoterServices>,
    ) -> tokio::sync::watch::Receiver<Option<String>> {
        let settings = self.config.webhooks.clone();
        if settings.is_none() && voter.is_none() {
            self.own_certificate.send_replace(Some(Default::default()));
            return tokio::sync::watch::channel(None).1;
        }
        let pause = std::time::Duration::from_millis(self.config.timers.certificate_pause_ms);
        let api = HttpApi::new(backend.clone(), self.identity.clone());
        let secrets = SecretRules { takes_secret, is_voter: self.me.voter };
        let api = PublicApi::new(api, settings.as_ref(), secrets, self.told.clone());
        let routes =
            access::Routes::new(self.me.node, None, backend.members(), self.identity.clone());
        let source = domain::Source::new(routes, backend.members());
        let learning = match voter {
            Some(voter) => source.clone().follow(voter.api.clone()).boxed(),
            None => source.clone().poll(pause).boxed(),
        };
        fleet_runtime::spawn(self.stop.clone().run_until_cancelled_owned(learning));
        let domain =
            webhooks::Domain::new(source, self.identity.clone(), self.own_certificate.clone());
        webhooks::receive(settings, backend, inbox, api, domain, pause, self.stop.clone()).await
    }

    fn spawn(
        &self,
        on: &Handle,
        listener: Incoming,
        clients_optional: bool,
        gate: Gate,
        routes: RoutesBuilder,
    ) {
        let (identity, stop) = (self.identity.clone(), self.stop.clone());
        on.spawn(async move {
            let routes = routes.routes();
            let stopped = stop.clone().cancelled_owned();
            if let Err(error) =
                serve(listener, &identity, clients_optional, gate, routes, stopped).await
            {
                tracing::error!("{error:#}");
                stop.cancel();
            }
        });
    }

    /// Answers lease renewals on a thread of their own, so that no other load can delay them.
    fn listen_for_leases(
        &self,
        address: SocketAddr,
        gate: Gate,
        routes: RoutesBuilder,
    ) -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = std::net::TcpListener::bind(address)
            .with_context(|| format!("the lease listener cannot bind {address}"))?;
        listener.set_nonblocking(true)?;
        let identity: Identity = self.identity.clone();
        let stop = self.stop.clone();
        let pulse = self.watchdog.watch("granting of leases");
        std::thread::Builder::new().name("lease-serve".into()).spawn(move || {
            runtime.spawn(pulse.beat_every(PULSE));
            let stopped = stop.clone().cancelled_owned();
            let serving = async {
                let listener = accept(TcpListener::from_std(listener)?);
                serve(listener, &identity, false, gate, routes.routes(), stopped).await
            };
            if let Err(error) = runtime.block_on(serving) {
                tracing::error!("{error:#}");
                stop.cancel();
            }
        })?;
        Ok(())
    }
}
