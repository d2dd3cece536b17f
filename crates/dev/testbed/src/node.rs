//! Starts one node, and connects tests to its listeners.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use fleet_client::{GrantToken, Identity, Link, connect_any_member, connect_node, with_token};
use fleet_control::{
    data_dir::{DataDir, NodeFile},
    leader::{cluster::keys::Replacement, driver::Driver},
};
use fleet_core::{NodeAddress, scheduler::healing::Signs};
use fleet_definition::models::entry_key;
use fleet_host::rules::CopyOutcome;
use fleet_runtime::{Config, Webhooks};
use fleet_server::Embedded;
use fleet_types::{AgentId, NodeId};
use rcgen::{CertifiedKey, KeyPair};
use tonic::transport::Channel;

use crate::{
    host::{ScriptedHost, Sickness, World},
    http::Client,
    ports::Ports,
};

/// A real daemon with a scripted host.
pub struct Node {
    /// The node's number in the cluster.
    pub id: NodeId,
    /// Calls the public listener, which serves webhooks and the HTTP API.
    pub public: Client,
    /// File with the certificate of that listener, for clients in other processes.
    pub public_certificate: PathBuf,
    pub(crate) daemon: Embedded,
    pub(crate) ports: Ports,
    /// The node's certificate and key.
    pub identity: Identity,
    /// The node's data directory.
    pub data: DataDir,
    host: ScriptedHost,
}

/// Creates a certificate for the public listener. Returns the listener's settings, and its client.
fn public_listener(folder: &Path, ports: &Ports) -> (Webhooks, Client) {
    let made: CertifiedKey<KeyPair> =
        rcgen::generate_simple_self_signed(["127.0.0.1".into()]).expect("a certificate");
    let settings: Webhooks = Webhooks {
        address: ports.webhooks(),
        certificate: folder.join("public.crt"),
        key: folder.join("public.key"),
        api: true,
        management: true,
        proxies: vec![std::net::Ipv4Addr::LOCALHOST.into()],
    };
    fs::write(&settings.certificate, made.cert.pem()).expect("a writable folder");
    fs::write(&settings.key, made.signing_key.serialize_pem()).expect("a writable folder");
    (settings, Client::trusting(ports.webhooks(), made.cert.der().clone()))
}

/// Returns the settings that all nodes of the testbed have.
pub(crate) fn settings(data: &DataDir) -> Config {
    let mut config =
        Config { data_dir: data.path().to_owned(), runtime_dirs: Vec::new(), ..Config::default() };
    // Roles must stay, because a daemon needs a new process for a new role.
    config.timers.voter_steady_leases = 15_000;
    config.timers.voter_gone_leases = 15_000;
    config
}

impl Node {
    /// Starts the node that is set up in `data`.
    pub(crate) async fn start(
        data: &DataDir,
        ports: Ports,
        world: Arc<World>,
        configure: fn(&mut Config),
    ) -> Self {
        let (webhooks, public) = public_listener(data.path(), &ports);
        let public_certificate: PathBuf = webhooks.certificate.clone();
        let mut config: Config = Config { webhooks: Some(webhooks), ..settings(data) };

        configure(&mut config);
        let me: NodeFile = data.load().expect("a node");
        let identity: Identity = data.identity(&me.cluster).expect("the node's keys");
        let host: ScriptedHost =
            ScriptedHost::new(me, Client::plain(ports.models()), world, data.path());
        let daemon: Embedded =
            Box::pin(Embedded::start(config, host.services())).await.expect("a daemon");
        tokio::spawn(host.clone().hold_lease(identity.clone()));
        Self {
            id: host.me.node,
            public,
            public_certificate,
            daemon,
            ports,
            identity,
            data: data.clone(),
            host,
        }
    }

    /// Returns the node's name in the API.
    pub fn name(&self) -> String {
        format!("nodes/{}", self.id)
    }

    /// Returns the HOME of an agent on this node, which has only the files of tasks.
    pub fn home(&self, agent: &str) -> std::path::PathBuf {
        self.host.files.home(&agent.parse().expect("FLEET/NAME"))
    }

    /// Returns the client that the command line would use with a token.
    pub fn client(&self, token: &str) -> fleet_client::Client {
        let token: GrantToken = token.parse().expect("a token");
        fleet_client::Relay::new(&self.identity, &self.host.me.members)
            .expect("addresses")
            .client(fleet_client::Sender::Grant(&token), std::time::Duration::from_secs(30))
    }

    /// Connects to the API without a credential.
    pub fn anonymous(&self) -> Channel {
        let nobody: Identity = Identity { key_pem: String::new(), ..self.identity.clone() };
        connect_any_member(&nobody, &self.host.me.address.api).expect("an address")
    }

    /// Connects to the API with the token of a grant.
    pub fn with_token(&self, token: &str) -> Link {
        let token: GrantToken = token.parse().expect("a token");
        with_token(self.anonymous(), Some(&token))
    }

    /// Returns the identity with which the daemon calls others. A voter issues its own.
    fn own_identity(&self) -> Identity {
        match self.data.authority(&self.identity.cluster) {
            Ok(authority) => authority.issue_voter(self.id).expect("a certificate"),
            Err(_) => self.identity.clone(),
        }
    }

    /// Connects to a listener of the node with the node's own certificate.
    pub fn as_node(&self, listener: fn(&NodeAddress) -> &String) -> Channel {
        connect_node(&self.own_identity(), self.id, listener(&self.host.me.address))
            .expect("an address")
    }

    /// Connects to the peer listener of the node with the certificate of `caller`.
    pub fn peer_for(&self, caller: &Self) -> Channel {
        connect_node(&caller.own_identity(), self.id, &self.host.me.address.peer)
            .expect("an address")
    }

    /// Returns the state and the keys of a voter.
    pub fn key_replacement(&self) -> Replacement<'_> {
        self.daemon.key_replacement().expect("a voter")
    }

    /// Returns the driver of a voter's loops.
    pub fn driver(&self) -> &Driver {
        self.daemon.driver().expect("a voter")
    }

    /// Does [`Embedded::tend_certificate`], which a real daemon repeats every 10 minutes.
    pub async fn tend_certificate(&self, in_use: &Identity) -> bool {
        self.daemon.tend_certificate(in_use).await
    }

    /// Stops the host, the listeners and Raft for the rest of the test.
    pub async fn stop(&self) {
        self.fall_silent();
        self.daemon.stop().await;
    }

    /// Returns a client without a key for the listener at which agents call models, tasks and MCP.
    pub fn for_agents(&self) -> &Client {
        &self.host.listener
    }

    /// Returns the leader's last order for the agent `FLEET/NAME`, which must be on this node.
    pub fn assignment(&self, agent: &str) -> Arc<fleet_proto::host::Assignment> {
        self.host.assigned(&agent.parse().expect("FLEET/NAME")).expect("the agent is on this node")
    }

    /// Returns the `$FLEET_KEY` of the agent `FLEET/NAME`, which must be on this node.
    pub fn key_of(&self, agent: &str) -> String {
        let id: AgentId = agent.parse().expect("FLEET/NAME");
        entry_key(&self.host.assigned(&id).expect("the agent is on this node"))
    }

    /// Cuts the host off: it renews no lease, and calls for it hang. Its agents work until the
    /// lease ends. The node's listeners and its Raft go on.
    pub fn fall_silent(&self) {
        self.host.set_silent(true);
    }

    /// Replaces the faults of the node's machine. The default value ends all faults.
    pub fn set_sickness(&self, sickness: Sickness) {
        self.host.set_sickness(sickness);
    }

    /// Returns the signs that this node, as the leader, has of another node.
    pub fn signs_of(&self, other: &Self) -> Signs {
        self.daemon.signs().expect("a voter").remove(&other.id).expect("a member")
    }

    /// Lets an agent on this node acknowledge a message. Returns whether a keeper had the agent's
    /// files; none if the acknowledgement has not left.
    pub async fn acknowledge(&self, agent: &str) -> Option<bool> {
        let outcome = self.host.acknowledge(&agent.parse().expect("an agent's name")).await;
        (outcome != CopyOutcome::Lost).then_some(outcome == CopyOutcome::Copied)
    }

    /// Ends [`Node::fall_silent`].
    pub fn come_back(&self) {
        self.host.set_silent(false);
    }
}
