//! The parts of the daemon that only voters have.

use std::{sync::Arc, time::Duration};

use anyhow::{Result, bail};
use fleet_api::{Api, store::Store};
use fleet_client::connect_node;
use fleet_control::{
    auth::pki::Authority,
    leader::{Leader, driver::Driver},
    lease::table::Leases,
    proposer::Proposer,
};
use fleet_core::{InitCluster, Operation};
use fleet_definition::Runtimes;
use fleet_host::disk::previous_daemon;
use fleet_raft::{LogLimits, Node, RaftConfig, Threads};
use fleet_tasks::Tasks;
use fleet_types::NodeId;

use super::{Daemon, platform::Finders};

/// Raft and everything that depends on it; voters only.
pub(super) struct VoterServices {
    pub(super) raft: Node,
    pub(super) proposer: Proposer,
    pub(super) api: Arc<Api>,
    pub(super) tasks: Arc<Tasks>,
}

/// Shortest pause between two checks for nodes that the log does not know by name.
const NAMES_POLL: Duration = Duration::from_millis(500);

/// Tells the log the name of each node that joins, until Raft stops.
///
/// The log cannot look names up by itself, because code may log while it reads the state.
async fn name_nodes_in_log(raft: Node) {
    let mut last_named = NodeId(0);
    let mut index = raft.applied_index();
    loop {
        // Later nodes have higher numbers.
        let new: Vec<_> = raft.read(|state| {
            let new = state.nodes().values().rev().take_while(|node| node.id > last_named);
            new.map(|node| (node.id, node.name.clone())).collect()
        });
        last_named = new.first().map_or(last_named, |(id, _)| *id);
        fleet_runtime::journal::name_nodes(new);
        tokio::time::sleep(NAMES_POLL).await;
        let Ok(()) = index.changed().await else { return };
    }
}

impl Daemon {
    /// Opens Raft, and starts the tasks that run whenever this node leads.
    pub(super) async fn start_voter(
        &self,
        leases: &Arc<Leases>,
        runtimes: &Runtimes,
        threads: Threads,
    ) -> Result<VoterServices> {
        let secrets = self.data.voter_secrets()?;
        let authority = self.data.authority(&self.me.cluster)?;
        let identity = self.identity.clone();
        let downtime = previous_daemon(self.data.path()).and_then(|until| until.elapsed().ok());
        let config: RaftConfig = RaftConfig {
            downtime: downtime.unwrap_or_default(),
            id: self.me.node,
            dir: self.data.raft(),
            acknowledged: self.data.path().join("acknowledged"),
            timing: self.timing,
            address: self.me.address.peer.clone(),
            dial: Arc::new(move |node, address| connect_node(&identity, node, address)),
            log: LogLimits::default(),
        };
        let raft = Node::open_on(threads, config).await?;
        self.note_moved_voters(&raft);
        let leader = Leader {
            raft: raft.clone(),
            proposer: Proposer::start(raft.clone()),
            leases: leases.clone(),
            timing: self.timing,
            timers: self.config.timers,
            identity: self.identity.clone(),
            agent_token_key: secrets.agent_token_key,
            secrets,
            data_dir: self.data.path().to_owned(),
            runtimes: runtimes.clone(),
            observed: Arc::default(),
            driver: Arc::new(Driver::new(self.watchdog.clone())),
            copies: Arc::default(),
            links: Arc::default(),
            meters: Arc::default(),
            start_platform: fleet_tasks::start_loops,
        };
        let proposer: Proposer = leader.proposer.clone();
        let api: Arc<Api> = Arc::new(self.api(&leader, authority));
        let tasks: Arc<Tasks> = Arc::new(Tasks::new(&api));
        fleet_runtime::spawn(name_nodes_in_log(raft.clone()));
        fleet_runtime::spawn(leader.run());
        fleet_api::start_watching(&api, self.config.timers);
        tasks.start_delivering();
        fleet_api::start_notifying(&api, self.config.timers);
        Ok(VoterServices { raft, proposer, api, tasks })
    }

    /// Returns the API, which shares the knowledge of the leader's loops.
    fn api(&self, leader: &Leader, authority: Authority) -> Api {
        Api {
            store: Store::new(leader.raft.clone(), leader.proposer.clone()),
            raft: leader.raft.clone(),
            proposer: leader.proposer.clone(),
            leases: leader.leases.clone(),
            observed: leader.observed.clone(),
            copies: leader.copies.clone(),
            links: leader.links.clone(),
            meters: leader.meters.clone(),
            driver: leader.driver.clone(),
            runtimes: leader.runtimes.clone(),
            authority,
            secrets: leader.secrets.clone(),
            identity: self.identity.clone(),
            unreached: self.unreached.subscribe(),
            change_turns: Default::default(),
            board: Default::default(),
            deliveries: Default::default(),
            schemas: Default::default(),
            site: Default::default(),
            platform: Box::new(Finders::new(leader)),
        }
    }

    /// Prefers the addresses from `set-address` while the state does not know of this node's move.
    fn note_moved_voters(&self, raft: &Node) {
        if raft.read(|state| {
            state.nodes().get(&self.me.node).is_some_and(|it| it.address != self.me.address)
        }) {
            for voter in &self.me.members {
                raft.note_address(NodeId(voter.node_id), voter.peer_address.clone());
            }
        }
    }

    /// Creates the cluster, on the node on which `init` was run.
    pub(super) async fn bootstrap(&self, voter: &VoterServices) -> Result<()> {
        if !self.me.first || voter.raft.read(|state| state.cluster().is_some()) {
            return Ok(());
        }
        voter.raft.initialize(&self.me.address.peer).await?;
        let operation = Operation::InitCluster(InitCluster {
            cluster: self.me.cluster.clone(),
            profile: self.me.profile,
            node: self.me.node,
            name: self.me.name.clone(),
            address: self.me.address.clone(),
            storage: self.me.storage.clone(),
        });
        while voter.raft.read(|state| state.cluster().is_none()) {
            if let Err(status) = voter.proposer.submit(operation.clone()).await
                && status.code() != tonic::Code::Unavailable
            {
                bail!("creating the cluster failed: {}", status.message());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        tracing::info!(cluster = %self.me.cluster, "created the cluster");
        Ok(())
    }
}
