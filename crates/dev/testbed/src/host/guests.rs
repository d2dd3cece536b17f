//! Lets a guest write to each agent, and notes the acknowledged writes that a later start lacks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, MutexGuard},
    time::Duration,
};

use fleet_host::rules::{CopyOutcome, Demands, Need};
use fleet_proto::v1::home_policy::Mode;
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId};
use futures::FutureExt;
use tokio::time::sleep;

use super::{ScriptedHost, World, agent::Process};

/// Pause between two writes to an agent.
pub(super) const WRITE_PAUSE: Duration = Duration::from_secs(3);
/// Longest wait of an acknowledgement for its copy, as on a real host.
const COPY_WAIT: Duration = Duration::from_secs(10);

/// An agent's first start under a generation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    pub(crate) at_ms: u64,
    pub(crate) node: NodeId,
    pub(crate) generation: u64,
    /// Number of acknowledged writes that the HOME lacks.
    pub(crate) lost: usize,
    pub(crate) is_damaged: bool,
    /// True if the previous process has stopped as ordered, and no machine has died since.
    pub(crate) is_planned: bool,
}

/// The truth about one agent.
#[derive(Clone, Debug, Default)]
pub(crate) struct Record {
    writes: usize,
    acknowledged: BTreeSet<usize>,
    /// Time of the latest acknowledgement, and of the latest one without a copy.
    pub(crate) answered_ms: u64,
    pub(crate) uncopied_ms: u64,
    pub(crate) arrivals: Vec<Arrival>,
    pub(super) has_stopped_in_order: bool,
}

impl World {
    /// Creates a world in which guests write to all agents.
    pub(crate) fn with_guests() -> Self {
        Self { has_guests: true, ..Self::default() }
    }

    pub(crate) fn records(&self) -> MutexGuard<'_, BTreeMap<AgentId, Record>> {
        self.records.lock().expect("no holder panics")
    }

    /// Returns the node on which a process of the agent lives.
    pub(crate) fn node_of(&self, id: &AgentId) -> Option<NodeId> {
        let latest = self.latest.lock().expect("no holder panics");
        latest.get(id).filter(|it| !it.ended.is_cancelled()).map(|it| it.node)
    }

    /// Switches a machine off, with its agents.
    pub(crate) fn switch_off(&self, node: NodeId, is_planned: bool) {
        self.switch.set_power(node, false);
        self.homes().forget_orders(node);
        self.states.lock().expect("no holder panics").remove(&node);
        let latest = self.latest.lock().expect("no holder panics");
        latest.values().filter(|it| it.node == node).for_each(|it| it.ended.cancel());
        self.records().values_mut().for_each(|it| it.has_stopped_in_order &= is_planned);
    }

    /// Returns the table with which a node asks its keepers for rounds.
    pub(super) fn demands_of(self: &Arc<Self>, node: NodeId) -> Arc<Demands> {
        let world = self.clone();
        let ask = Box::new(move |keeper: &(NodeId, String), run: &(AgentId, u64), _| {
            let world = world.clone();
            let (keeper, address) = keeper.clone();
            let (id, generation) = run.clone();
            let asked_ms = clock::raw_ms();
            let round = async move {
                while world.switch.reaches(node, &address)
                    && let Some(copy) = world.update_copy(keeper, &id)
                {
                    if copy >= (generation, asked_ms) {
                        return true;
                    }
                    sleep(Duration::from_millis(500)).await;
                }
                false
            };
            round.boxed()
        });
        let demands = Arc::new(Demands::new(ask, BTreeSet::new()));
        let daemon = (Arc::downgrade(&demands), clock::raw_ms());
        self.daemons.lock().expect("no holder panics").insert(node, daemon);
        demands
    }

    /// Tells the daemon on `source` that a keeper has applied a round which began at `began_ms`.
    pub(super) fn note_applied(
        &self,
        source: NodeId,
        run: &(AgentId, u64),
        keeper: NodeId,
        began_ms: u64,
    ) {
        let daemon = self.daemons.lock().expect("no holder panics").get(&source).cloned();
        let daemon = daemon.filter(|(_, started_ms)| *started_ms <= began_ms);
        if let Some(demands) = daemon.and_then(|(demands, _)| demands.upgrade()) {
            demands.note_applied_round(run, keeper);
        }
    }
}

impl ScriptedHost {
    /// Compares the HOME of a starting agent with the acknowledgements.
    pub(super) fn note_start(&self, id: &AgentId) {
        let node = self.me.node;
        let home = self.world.homes().files[&(node, id.clone())].clone();
        let mut records = self.world.records();
        let record = records.entry(id.clone()).or_default();
        let lost = record.acknowledged.extract_if(.., |it| !home.writes.contains(it)).count();
        let is_planned = std::mem::take(&mut record.has_stopped_in_order);
        if lost > 0 || record.arrivals.last().is_none_or(|it| it.generation != home.generation) {
            record.arrivals.push(Arrival {
                at_ms: clock::raw_ms(),
                node,
                generation: home.generation,
                lost,
                is_damaged: home.is_damaged,
                is_planned,
            });
        }
    }

    /// Lets an acknowledgement of an agent wait by the rules of the real host.
    pub(crate) async fn acknowledge(&self, id: &AgentId) -> CopyOutcome {
        let Some(first) = self.assigned(id) else { return CopyOutcome::Lost };
        let need = || {
            let now = self.assigned(id).filter(|it| it.generation == first.generation)?;
            let home = now.spec.as_ref().and_then(|it| it.home).unwrap_or_default();
            Some(if home.mode() == Mode::Loose { Need::List } else { Need::Copy })
        };
        self.demands.copy_now(&(id.clone(), first.generation), COPY_WAIT, None, need).await
    }

    /// Makes one write, and acknowledges it by the rules of the real host.
    pub(super) async fn write(self, id: AgentId, process: Process) -> Option<()> {
        let number = self.world.records().get_mut(&id).map(|record| {
            record.writes += 1;
            record.writes
        })?;
        self.world.homes().files.get_mut(&(self.me.node, id.clone()))?.writes.insert(number);
        let outcome = process.ended.run_until_cancelled(self.acknowledge(&id)).await?;
        (outcome != CopyOutcome::Lost).then_some(())?;
        let mut records = self.world.records();
        let record = records.get_mut(&id)?;
        record.acknowledged.insert(number);
        record.answered_ms = clock::raw_ms();
        if outcome != CopyOutcome::Copied {
            record.uncopied_ms = record.answered_ms;
        }
        Some(())
    }
}
