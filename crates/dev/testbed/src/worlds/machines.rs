//! Founds a cluster, and boots copies of its machines for each world.

use std::{
    collections::BTreeMap,
    path::Path,
    process::Command,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use fleet_client::Identity;
use fleet_control::data_dir::{DataDir, NodeFile};
use fleet_proto::v1::{
    Fleet, Member, ModelRoute, PlacementPolicy, Role, SetPlacementPolicyRequest,
    cluster_service_client::ClusterServiceClient, model_route::Api,
};
use fleet_runtime::clock;
use fleet_server::Embedded;
use fleet_types::NodeId;
use futures::FutureExt;
use tempfile::TempDir;
use tokio::time::sleep;

use super::{
    plot::{FLEETS, VOTERS},
    stage::Stage,
};
use crate::{
    cluster::{HAS_PANICKED, Testbed, run},
    host::ScriptedHost,
    http::Client,
    node::settings,
    ports::Ports,
    time::{Lockstep, Stepped},
};

/// Time by which the founding has ended.
const FOUNDED: Duration = Duration::from_secs(60);

/// Rounds of the copies between two readings of their files, as with `home_check_pause_ms` of 2
/// min.
const ROUNDS_PER_CHECK: u32 = 60;

/// The data directories of a cluster that has fleets, and is switched off.
pub(super) struct Founding {
    folder: TempDir,
    pub(super) nodes: Vec<NodeFile>,
    pub(super) operator: Identity,
    ports: Vec<Ports>,
}

fn folder_in_memory() -> TempDir {
    TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).expect("a folder")
}

fn copy_tree(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("cp").success());
}

fn member(node: &NodeFile) -> Member {
    Member {
        node_id: node.node.0,
        api_address: node.address.api.clone(),
        peer_address: node.address.peer.clone(),
        lease_address: node.address.lease.clone(),
        ..Member::default()
    }
}

/// Writes the file of the real host from which a daemon learns for how long it was off.
fn note_downtime(data: &DataDir, downtime: Duration) {
    let ended = UNIX_EPOCH.elapsed().expect("a clock after 1970").saturating_sub(downtime);
    let bytes = [&[0; 8][..], &ended.as_millis().to_le_bytes()].concat();
    std::fs::write(data.path().join("disk-probe"), bytes).expect("a writable folder");
}

/// Runs the daemon of a machine until the machine has shut down.
async fn boot(stage: Arc<Stage>, me: NodeFile, data: DataDir, listener: Client) {
    let node = me.node;
    data.save(&me).expect("a writable folder");
    let off_ms =
        stage.notes().off_ms.get(&node).map_or(0, |at_ms| clock::raw_ms().saturating_sub(*at_ms));
    note_downtime(&data, Duration::from_millis(off_ms));
    let identity = data.identity(&me.cluster).expect("the node's keys");
    let host = ScriptedHost::new(me, listener, stage.world.clone(), data.path()).adopting();
    let daemon =
        Box::pin(Embedded::start(settings(&data), host.services())).await.expect("a daemon");
    tokio::spawn(host.clone().hold_lease(identity));
    for round in (1_u32..).take_while(|_| !stage.notes().closing.contains(&node)) {
        if round.is_multiple_of(ROUNDS_PER_CHECK) {
            host.read_back();
        }
        host.update_copies();
        sleep(Duration::from_secs(2)).await;
    }
    let (epoch, stop_agents) = host.close();
    daemon.hand_over(epoch, stop_agents).await;
    stage.switch_off(node, true);
}

async fn allow_voters(bed: &Testbed, count: usize) {
    let policy = PlacementPolicy {
        memory_percent: 100,
        cpu_percent: 100,
        moves_at_once: 2,
        voters: u32::try_from(count).expect("a few voters"),
        ..PlacementPolicy::default()
    };
    let request =
        SetPlacementPolicyRequest { placement_policy: Some(policy), ..Default::default() };
    ClusterServiceClient::new(bed.admin()).set_placement_policy(request).await.expect("a policy");
}

impl Founding {
    pub(super) fn new(count: usize, voters: usize) -> Self {
        let mut founding = None;
        run(async |bed| {
            if voters != VOTERS {
                allow_voters(bed, voters).await;
            }
            for position in 1..count {
                bed.join(if position < voters { Role::Voter } else { Role::Worker }).await;
            }
            for name in FLEETS {
                let url = format!("https://{name}.invalid");
                let route = ModelRoute { api: Api::Openai.into(), url, ..Default::default() };
                let models = [("main".into(), route)].into();
                bed.create_fleet_with(name, Fleet { models, ..Fleet::default() }).await;
            }
            let folder = folder_in_memory();
            let mut nodes = Vec::new();
            let mut ports = Vec::new();
            for node in std::mem::take(&mut bed.nodes) {
                node.stop().await;
                copy_tree(node.data.path(), folder.path());
                nodes.push(node.data.load().expect("a node"));
                ports.push(node.ports);
            }
            let members: Vec<Member> = nodes[..voters].iter().map(member).collect();
            nodes.iter_mut().for_each(|node| node.members.clone_from(&members));
            founding = Some(Self { folder, nodes, operator: bed.operator.clone(), ports });
        });
        founding.expect("a cluster")
    }

    /// Runs the machines that have power, until `play` ends on the operator's machine.
    pub(super) fn run(
        &self,
        stage: &Arc<Stage>,
        play: impl Future<Output = Result<(), String>> + Send + 'static,
    ) -> Result<(), String> {
        let folder = folder_in_memory();
        copy_tree(&self.folder.path().join("."), folder.path());
        stage.notes().folder = folder.path().to_owned();
        let switch = &stage.world.switch;
        let mut clock = Lockstep::resume_at(FOUNDED);
        let operator = clock.add(switch.plug(NodeId(0)));
        let playing = operator.spawn(play);
        let mut machines: BTreeMap<NodeId, Stepped> = BTreeMap::new();
        HAS_PANICKED.set(false);
        while !playing.is_finished() && !HAS_PANICKED.get() {
            for node in std::mem::take(&mut stage.notes().switched_off) {
                machines.remove(&node);
            }
            for (me, ports) in self.nodes.iter().zip(&self.ports) {
                if !machines.contains_key(&me.node)
                    && switch.is_on(me.node)
                    && !stage.notes().daemonless.contains(&me.node)
                {
                    let machine = clock.add(switch.plug(me.node));
                    let data = DataDir::new(&folder.path().join(me.name.as_str()));
                    machine.spawn(boot(
                        stage.clone(),
                        me.clone(),
                        data,
                        Client::plain(ports.models()),
                    ));
                    machines.insert(me.node, machine);
                }
            }
            let ahead: BTreeMap<NodeId, Duration> = stage.notes().calendars_ahead.clone();
            let all = machines.iter().chain([(&NodeId(0), &operator)]);
            clock.tick(all.map(|(id, it)| (it, ahead.get(id).copied().unwrap_or_default())));
        }
        playing.now_or_never().and_then(Result::ok).unwrap_or(Err("a task has panicked".into()))
    }
}
