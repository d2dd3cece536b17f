//! Forms a cluster for one test, by the product's own `init` and `join`.

use std::{
    cell::Cell,
    net::Ipv4Addr,
    panic,
    path::{Path, PathBuf},
    sync::{Arc, Once},
    time::Duration,
};

use fleet_client::{Context, Identity, Token, connect_any_member};
use fleet_control::data_dir::DataDir;
use fleet_core::{Command, Operation, commands::SetBackupTarget};
use fleet_proto::v1::{
    self, CreateTokenRequest, Role, node::State, token_service_client::TokenServiceClient,
};
use fleet_runtime::Config;
use fleet_server::setup::{self, Place};
use fleet_types::{HostPort, LeaseProfile};
use futures::FutureExt;
use tempfile::TempDir;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::{
    host::World,
    http::Server,
    node::Node,
    ports::Ports,
    script::{Defect, Message, Outcome, Script},
    time::{run_paused, within},
};

/// Longest time of a test on the paused clock.
const TEST_MAX: Duration = Duration::from_secs(3_600);

thread_local! {
    /// True once a task of this thread has panicked. Tokio would hide such a panic from the test.
    pub(crate) static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// A cluster in this process, with the default leases. The nodes are `n1`, `n2` and so on, and `n1`
/// leads.
pub struct Testbed {
    folder: PathBuf,
    world: Arc<World>,
    pub(crate) nodes: Vec<Node>,
    admin: Channel,
    pub(crate) operator: Identity,
}

/// Shows the daemons' logs, and notes panics.
fn observe_process() {
    let filter: String = std::env::var("RUST_LOG").unwrap_or_else(|_| Config::default().log);
    tracing_subscriber::fmt().with_env_filter(filter).without_time().with_test_writer().init();
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        HAS_PANICKED.set(true);
        print(panic);
    }));
}

/// Runs a test on a new cluster of one node. A panic in any task fails the test.
pub fn run(test: impl AsyncFnOnce(&mut Testbed)) {
    run_with(|_| {}, test);
}

/// Does [`run`] with other settings of the first node.
pub fn run_with(configure: fn(&mut Config), test: impl AsyncFnOnce(&mut Testbed)) {
    run_formed(configure, true, test);
}

/// Does [`run`] with an operator who has not yet stated that she wants no backups.
pub fn run_undecided(test: impl AsyncFnOnce(&mut Testbed)) {
    run_formed(|_| {}, false, test);
}

fn run_formed(
    configure: fn(&mut Config),
    declines_backups: bool,
    test: impl AsyncFnOnce(&mut Testbed),
) {
    static OBSERVING: Once = Once::new();
    OBSERVING.call_once(observe_process);
    HAS_PANICKED.set(false);
    // Syncs to memory do not wait for the disk of a busy machine.
    let folder: TempDir =
        TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).expect("a folder");
    run_paused(Box::pin(async {
        let mut bed: Testbed = Testbed::form(folder.path(), configure).await;
        if declines_backups {
            bed.decline_backups().await;
        }
        timeout(TEST_MAX, Box::pin(test(&mut bed))).await.expect("the test ends within an hour");
        assert!(!HAS_PANICKED.get(), "a task has panicked");
        for node in &bed.nodes {
            node.daemon.stop().await;
        }
    }));
}

/// Chooses the folder, the ports and the name of a node.
fn prepare(folder: &Path, number: usize) -> (DataDir, Ports, Place) {
    let name: String = format!("n{number}");
    let ports: Ports = Ports::reserve();
    let address: String = ports.api().to_string();
    let place: Place =
        Place::new(name.parse().expect("a name"), &address, Some(Ipv4Addr::LOCALHOST.into()))
            .expect("an address");
    (DataDir::new(&folder.join(name)), ports, place)
}

impl Testbed {
    async fn form(folder: &Path, configure: fn(&mut Config)) -> Self {
        let (data, ports, place) = prepare(folder, 1);
        let context: Context = setup::init(&data, &place, LeaseProfile::Default).expect("init");
        let operator: Identity = context.identity(folder).expect("the operator's keys");
        let admin: Channel = connect_any_member(&operator, &place.address.api).expect("an address");
        let world: Arc<World> = Arc::default();
        let first: Node = Node::start(&data, ports, world.clone(), configure).await;
        let bed: Self =
            Self { folder: folder.to_owned(), world, nodes: vec![first], admin, operator };
        bed.wait_joined(Role::Voter).await;
        bed
    }

    /// Ends the problem that each lone node has at first, without an entry in the audit.
    async fn decline_backups(&self) {
        let operation: Operation = Operation::SetBackupTarget(SetBackupTarget { target: None });
        let command: Command = Command::new(fleet_runtime::clock::now(), operation);
        let raft = self.node(1).key_replacement().raft;
        raft.propose(raft.status().term, raft.rules(), &[command]).await.expect("the node leads");
    }

    /// Adds a node, and waits until the node is active.
    pub async fn join(&mut self, role: Role) {
        self.join_with(role, |_| {}).await;
    }

    /// Does [`Testbed::join`] with other settings.
    pub async fn join_with(&mut self, role: Role, configure: fn(&mut Config)) {
        let request: CreateTokenRequest =
            CreateTokenRequest { role: role.into(), ..Default::default() };
        let created = TokenServiceClient::new(self.admin()).create_token(request).await;
        let token: Token = created.expect("a token").into_inner().secret.parse().expect("a token");
        let first: HostPort =
            setup::target(&self.node(1).ports.api().to_string()).expect("an address");
        let (data, ports, place) = prepare(&self.folder, self.nodes.len() + 1);
        Box::pin(setup::join_cluster(&data, &place, &first, &token)).await.expect("join");
        self.nodes.push(Node::start(&data, ports, self.world.clone(), configure).await);
        self.wait_joined(role).await;
    }

    async fn wait_joined(&self, role: Role) {
        within(10, "the new node", async || {
            let node: v1::Node = self.get_node(self.nodes.len()).await;
            (node.state() == State::Active && node.votes == (role == Role::Voter)).then_some(())
        })
        .await;
    }

    /// Returns the node `n{number}`.
    pub fn node(&self, number: usize) -> &Node {
        &self.nodes[number - 1]
    }

    /// Returns a connection to the API of `n1`, with the operator's certificate.
    pub fn admin(&self) -> Channel {
        self.admin.clone()
    }

    fn with_script<T>(&self, agent: &str, act: impl FnOnce(&mut Script) -> T) -> T {
        self.world.scripts.with(&agent.parse().expect("FLEET/NAME"), act)
    }

    /// Says how an agent works on messages. Without a script, an agent replies in capitals, unless
    /// the message ends with `fail`, `crash` or `hang`.
    pub fn script<F>(&self, agent: &str, react: impl Fn(Message) -> F + Send + Sync + 'static)
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        self.with_script(agent, |it| {
            it.reaction = Some(Arc::new(move |message| react(message).boxed()))
        });
    }

    /// Changes all further reports on an agent, for example to keep the agent in one state.
    pub fn amend_reports(&self, agent: &str, amend: fn(&mut fleet_proto::host::Observation)) {
        self.with_script(agent, |it| it.amendment = Some(amend));
    }

    /// Lets the host report that an agent does `work`, or is idle if the text is empty.
    pub fn set_work(&self, agent: &str, work: &str) {
        self.with_script(agent, |it| it.work = work.into());
    }

    /// Lets an agent fail on the node `n{number}`, from its next start there on.
    pub fn set_defect(&self, agent: &str, number: usize, defect: Defect) {
        self.with_script(agent, |it| it.defects.insert(self.node(number).id, defect));
    }

    /// Stalls the copies of an agent's HOME on the node `n{number}`, or on no node.
    pub fn stall_copies(&self, agent: &str, number: Option<usize>) {
        let node = number.map(|number| self.node(number).id);
        self.with_script(agent, |it| it.stalled_keeper = node);
    }

    /// Lets no node update its copy of an agent's HOME, or all again.
    pub fn stall_all_copies(&self, agent: &str, are_stalled: bool) {
        self.with_script(agent, |it| it.stalls_all_keepers = are_stalled);
    }

    /// Lets an agent's HOME exceed the limits, so that no other node can copy or fetch it.
    pub fn overfill_home(&self, agent: &str) {
        self.with_script(agent, |it| it.is_home_too_large = true);
    }

    /// Lets `server` answer on the port of an agent with this offset.
    pub fn serve_port(&self, agent: &str, offset: u32, server: &Server) {
        self.with_script(agent, |it| it.ports.insert(offset, server.address));
    }

    /// Returns the notes on the outcomes of calls that a bot has got on any node.
    pub fn notes(&self, agent: &str) -> Vec<String> {
        self.with_script(agent, |it| it.notes.values().cloned().collect())
    }

    /// Returns the messages that the cluster has asked a bot to send to its owner.
    pub fn messages_to_owner(&self, agent: &str) -> Vec<String> {
        self.with_script(agent, |it| it.to_owner.values().cloned().collect())
    }

    /// Returns the messages that an agent has received on any node, the oldest first.
    pub fn received(&self, agent: &str) -> Vec<Message> {
        self.with_script(agent, |it| it.received.clone())
    }
}
