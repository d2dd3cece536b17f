//! Polls the hosts for the memory and the processor time of their agents.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fleet_core::{Agent, State, scheduler::healing::Signs};
use fleet_proto::{
    convert::api::count,
    host::{ReadLoadRequest, ReadLoadResponse, machine_service_client::MachineServiceClient},
    v1::{AgentLoad, NodeFolder, NodeMemory},
};
use fleet_types::{AgentId, FleetName, NodeId};
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::leader::{Leader, driver::Topic};

/// Shortest pause between two measurements of a host.
const PAUSE: Duration = Duration::from_secs(5);
/// Pause for each agent in a measurement, which visits them all, and the limit of that pause. The
/// limit lies below the age at which the signs of disks are outdated.
const PAUSE_PER_AGENT: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(15);
/// Pause between two calls to a vacant host.
pub(super) const VACANT_PAUSE: Duration = Duration::from_secs(30);

/// Returns whether a node of a large cluster has neither agents nor files, and is sound.
pub(super) fn is_vacant(leader: &Leader, state: &State, node: NodeId) -> bool {
    Leader::is_large(state)
        && state.placed_on(node).len() == 0
        && state.nodes().get(&node).is_some_and(|it| it.health.conditions.is_empty())
        && leader.copies.has_nothing_on(node)
}

/// The latest measurement of a host.
struct NodeLoad {
    at: Instant,
    agents: BTreeMap<AgentId, AgentLoad>,
    /// Reasons why agents do not sleep.
    sleep_obstacles: BTreeMap<String, String>,
    disks_free: BTreeMap<String, f64>,
    folders: Vec<NodeFolder>,
    memory: Option<NodeMemory>,
    full_disk: Option<String>,
    sync_ms: Option<u64>,
    are_homes_slowest: bool,
    held_back: BTreeMap<String, String>,
}

/// The latest measurements of all hosts.
#[derive(Default)]
pub struct Loads(Mutex<BTreeMap<NodeId, NodeLoad>>);

impl Loads {
    fn all(&self) -> MutexGuard<'_, BTreeMap<NodeId, NodeLoad>> {
        self.0.lock().expect("no holder panics")
    }

    fn note(&self, node: NodeId, answer: ReadLoadResponse) {
        let mut all = self.all();
        let previous = all.get(&node);
        let agents = answer.agents.iter().filter_map(|measured| {
            let id: AgentId = measured.agent.parse().ok()?;
            let cpu_time_ms = measured.cpu_time_us / 1_000;
            // The time begins at 0 with each start, so a restarted agent has no rate yet.
            let rate = previous.and_then(|previous| {
                let used_ms = cpu_time_ms.checked_sub(previous.agents.get(&id)?.cpu_time_ms)?;
                let rate =
                    (u128::from(used_ms) * 1_000).checked_div(previous.at.elapsed().as_millis());
                u32::try_from(rate?).ok()
            });
            let cpu_millis = rate.unwrap_or(0);
            Some((
                id,
                AgentLoad {
                    memory_bytes: measured.memory_bytes,
                    cpu_millis,
                    cpu_time_ms,
                    swap_bytes: measured.swap_bytes,
                    cached_bytes: measured.cached_bytes,
                    rest: measured.rest,
                    rest_seconds: measured.rest_seconds,
                    waiting_seconds: measured.waiting_seconds,
                },
            ))
        });
        let agents = agents.collect();
        let hindered = answer.agents.into_iter().filter(|it| !it.sleep_obstacle.is_empty());
        let sleep_obstacles = hindered.map(|it| (it.agent, it.sleep_obstacle)).collect();
        all.insert(
            node,
            NodeLoad {
                at: Instant::now(),
                agents,
                sleep_obstacles,
                disks_free: answer.disks_free,
                folders: answer.folders,
                memory: answer.memory,
                full_disk: answer.full_disk,
                sync_ms: answer.sync_ms,
                are_homes_slowest: answer.are_homes_slowest,
                held_back: answer.held_back,
            },
        );
    }

    /// Returns the pause before the next measurement of a host whose disks are sound.
    fn pause(&self, node: NodeId) -> Duration {
        let agents: usize = self.all().get(&node).map_or(0, |load| load.agents.len());
        (PAUSE_PER_AGENT * count(agents)).clamp(PAUSE, PAUSE_MAX)
    }

    /// Returns the load of an agent on its present node.
    pub fn of(&self, agent: &Agent) -> Option<AgentLoad> {
        self.all().get(&agent.placement.as_ref()?.node)?.agents.get(&agent.id).copied()
    }

    /// Returns why an agent that should sleep only dozes.
    pub(crate) fn sleep_obstacle(&self, agent: &Agent) -> Option<String> {
        let all = self.all();
        all.get(&agent.placement.as_ref()?.node)?
            .sleep_obstacles
            .get(&agent.id.to_string())
            .cloned()
    }

    /// Returns the use of a node's memory and swap.
    pub fn memory(&self, node: NodeId) -> Option<NodeMemory> {
        self.all().get(&node)?.memory.clone()
    }

    /// Returns the fleets that nodes hold back, each with these nodes and their pools in words.
    pub fn held_back(&self) -> BTreeMap<FleetName, Vec<(NodeId, String)>> {
        let mut by_fleet: BTreeMap<FleetName, Vec<(NodeId, String)>> = BTreeMap::new();
        for (node, load) in self.all().iter() {
            for (fleet, pools) in &load.held_back {
                let Ok(fleet) = fleet.parse() else { continue };
                by_fleet.entry(fleet).or_default().push((*node, pools.clone()));
            }
        }
        by_fleet
    }

    /// Returns the folders in which a node stores data.
    pub fn folders(&self, node: NodeId) -> Vec<NodeFolder> {
        self.all().get(&node).map(|load| load.folders.clone()).unwrap_or_default()
    }

    /// Returns the signs of a node's disks, unless the measurement is outdated.
    pub(crate) fn disk_signs(&self, node: NodeId) -> Option<Signs> {
        let all = self.all();
        let load = all.get(&node).filter(|load| load.at.elapsed() < 4 * PAUSE)?;
        Some(Signs {
            full_disk: load.full_disk.clone(),
            sync_ms: load.sync_ms,
            are_homes_slowest: load.are_homes_slowest,
            ..Signs::default()
        })
    }

    /// Returns the free share of each disk of a node.
    pub fn disks_free(&self, node: NodeId) -> BTreeMap<String, f64> {
        self.all().get(&node).map(|load| load.disks_free.clone()).unwrap_or_default()
    }
}

/// Forgets the measurement of a host when it is dropped.
struct Measured<'a>(&'a Loads, NodeId);

impl Drop for Measured<'_> {
    fn drop(&mut self) {
        self.0.all().remove(&self.1);
    }
}

/// Keeps the measurement of a host current. Never returns.
pub(super) async fn run(leader: &Leader, node: NodeId, channel: Channel) -> ! {
    let mut client = MachineServiceClient::new(channel);
    let loads = &leader.observed.loads;
    let _measured = Measured(loads, node);
    loop {
        match client.read_load(ReadLoadRequest {}).await {
            Ok(answer) => loads.note(node, answer.into_inner()),
            Err(_) => drop(loads.all().remove(&node)),
        }
        let (mut pause, mut latest) = (loads.pause(node), Instant::now() + VACANT_PAUSE);
        if loads.disk_signs(node).is_some_and(|signs| signs.are_suspicious()) {
            leader.driver.wake(&[Topic::Signs]);
            (pause, latest) = (PAUSE, Instant::now());
        }
        tokio::time::sleep(pause).await;
        while Instant::now() < latest && leader.raft.read(|state| is_vacant(leader, state, node)) {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::host::MeasuredAgent;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_host_with_many_agents_is_measured_less_often_but_keeps_its_signs() {
        let (loads, node) = (Loads::default(), NodeId(1));
        assert_eq!(loads.pause(node), PAUSE);
        for (agents, seconds) in [(0, 5), (100, 5), (200, 10), (1_000, 15)] {
            let measured =
                |number: u32| MeasuredAgent { agent: format!("f/a{number}"), ..Default::default() };
            let agents: Vec<MeasuredAgent> = (0..agents).map(measured).collect();
            loads.note(node, ReadLoadResponse { agents, ..Default::default() });
            assert_eq!(loads.pause(node), Duration::from_secs(seconds));
            tokio::time::advance(loads.pause(node)).await;
            assert!(loads.disk_signs(node).is_some());
        }
    }
}
