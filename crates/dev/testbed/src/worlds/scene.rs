//! Lets a test write the plot of a world, for faults that only the network in memory can cause.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use fleet_client::{GrantToken, Identity, Link, connect_any_member, with_token};
use fleet_control::data_dir::NodeFile;
use fleet_proto::v1::{GetClusterStatusRequest, cluster_service_client::ClusterServiceClient};
use futures::FutureExt;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::{
    machines::Founding,
    plot::{PORTS, Port},
    stage::{Stage, address},
};
use crate::{
    http::Client,
    script::{Message, Outcome},
};

const SECOND: Duration = Duration::from_secs(1);

/// A world as its operator sees it. The nodes are `n1`, `n2` and so on, and the voters come first.
pub struct Scene {
    stage: Arc<Stage>,
    operator: Identity,
}

impl Scene {
    /// Boots a cluster, and runs `test` on the operator's machine, which reaches all nodes.
    pub fn play<F>(voters: usize, workers: usize, test: impl FnOnce(Self) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let founding = Founding::new(voters + workers, voters);
        let stage = Arc::new(Stage::new(founding.nodes.clone(), founding.operator.clone()));
        let playing = test(Self { stage: stage.clone(), operator: founding.operator.clone() });
        let played = founding.run(&stage, async move {
            playing.await;
            Ok(())
        });
        played.expect("the scene ends well");
    }

    fn node(&self, number: usize) -> &NodeFile {
        &self.stage.nodes[number - 1]
    }

    /// Returns the name of a node in the API.
    pub fn node_name(&self, number: usize) -> String {
        format!("nodes/{}", self.node(number).node)
    }

    /// Connects to the API of a node with the operator's certificate.
    pub fn admin(&self, number: usize) -> Channel {
        connect_any_member(&self.operator, &self.node(number).address.api).expect("an address")
    }

    /// Connects to the API of a node with the token of a grant.
    pub fn with_token(&self, number: usize, token: &str) -> Link {
        let token: GrantToken = token.parse().expect("a token");
        let nobody = Identity { key_pem: String::new(), ..self.operator.clone() };
        let channel = connect_any_member(&nobody, &self.node(number).address.api);
        with_token(channel.expect("an address"), Some(&token))
    }

    /// Waits until the node `n{asked}` reaches a leader, and returns the leader's number.
    pub async fn leader(&self, asked: usize) -> usize {
        for _ in 0..30 {
            let mut cluster = ClusterServiceClient::new(self.admin(asked));
            let asking = cluster.get_cluster_status(GetClusterStatusRequest::default());
            if let Ok(Ok(answer)) = timeout(SECOND, asking).await {
                let leader: String = answer.into_inner().status.expect("a status").leader;
                let mut names = self.stage.nodes.iter().map(|it| format!("nodes/{}", it.node));
                return names.position(|name| name == leader).expect("a node") + 1;
            }
            sleep(SECOND).await;
        }
        panic!("n{asked} reaches no leader");
    }

    fn block(&self, from: usize, to: usize, port: Port) {
        self.stage.world.switch.block(self.node(from).node, address(self.node(to), port));
    }

    /// Drops all packets between these nodes and the others.
    pub fn cut_off(&self, numbers: &[usize]) {
        for other in (1..=self.stage.nodes.len()).filter(|it| !numbers.contains(it)) {
            for (number, port) in numbers.iter().flat_map(|it| PORTS.iter().map(move |p| (it, p))) {
                self.block(*number, other, *port);
                self.block(other, *number, *port);
            }
        }
    }

    /// Drops all packets between two nodes.
    pub fn cut_link(&self, one: usize, other: usize) {
        for port in PORTS {
            self.block(one, other, *port);
            self.block(other, one, *port);
        }
    }

    /// Takes [`Scene::cut_link`] back.
    pub fn mend_link(&self, one: usize, other: usize) {
        for port in PORTS {
            for (from, to) in [(one, other), (other, one)] {
                self.stage
                    .world
                    .switch
                    .unblock(self.node(from).node, address(self.node(to), *port));
            }
        }
    }

    /// Lets no entry of the log reach a voter. The voter's own calls still work.
    pub fn stall_log(&self, number: usize) {
        (1..=self.stage.nodes.len()).for_each(|other| self.block(other, number, Port::Peer));
    }

    /// Drops all packets from one node to the API of another.
    pub fn block_api(&self, from: usize, to: usize) {
        self.block(from, to, Port::Api);
    }

    /// Drops all packets to the ports of a node, even those of the node itself.
    pub fn close_ports(&self, number: usize) {
        for other in 1..=self.stage.nodes.len() {
            PORTS.iter().for_each(|port| self.block(other, number, *port));
        }
    }

    /// Sets the calendar of a node ahead of the true time.
    pub fn set_calendar_ahead(&self, number: usize, ahead: Duration) {
        self.stage.notes().calendars_ahead.insert(self.node(number).node, ahead);
    }

    /// Says how an agent works on messages.
    pub fn script<F>(&self, agent: &str, react: impl Fn(Message) -> F + Send + Sync + 'static)
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        self.stage.world.scripts.with(&agent.parse().expect("FLEET/NAME"), |it| {
            it.reaction = Some(Arc::new(move |message| react(message).boxed()));
        });
    }

    /// Returns the number of messages that an agent has received on any node.
    pub fn count_received(&self, agent: &str) -> usize {
        self.stage.world.scripts.with(&agent.parse().expect("FLEET/NAME"), |it| it.received.len())
    }

    /// Returns the number of notes on the outcomes of calls that a bot has got on any node.
    pub fn count_notes(&self, agent: &str) -> usize {
        self.stage.world.scripts.with(&agent.parse().expect("FLEET/NAME"), |it| it.notes.len())
    }

    /// Returns the client with which an agent calls its node; none unless that node has the agent.
    pub fn as_agent(&self, agent: &str, number: usize) -> Option<Client> {
        let node: &NodeFile = self.node(number);
        let key: String =
            self.stage.world.key_of(node.node, &agent.parse().expect("FLEET/NAME"))?;
        let mut address: SocketAddr = node.address.api.parse().expect("an address");
        address.set_port(address.port() + fleet_ingress::models::PORT_OFFSET);
        Some(Client::plain(address).with_bearer(&key))
    }

    /// Ends [`Scene::switch_off`].
    pub fn switch_on(&self, number: usize) {
        self.stage.world.switch.set_power(self.node(number).node, true);
    }

    /// Cuts the power of a node.
    pub fn switch_off(&self, number: usize) {
        self.stage.switch_off(self.node(number).node, false);
    }

    /// Cuts the power of a node for a second, and gives its daemon a second to start.
    pub async fn restart(&self, number: usize) {
        self.restart_with(number, |_| {}).await;
    }

    /// Does [`Scene::restart`], and lets `change` work on the data directory while the node is off.
    pub async fn restart_with(&self, number: usize, change: impl FnOnce(&Path)) {
        let node = self.node(number).node;
        self.stage.switch_off(node, false);
        sleep(SECOND).await;
        let data: PathBuf = self.stage.notes().folder.join(self.node(number).name.as_str());
        change(&data);
        self.stage.world.switch.set_power(node, true);
        sleep(SECOND).await;
    }
}
