//! Compares what became of the agents with what the world allows. The judge knows no causes.
//!
//! The scripted host itself panics if an agent runs twice.

use std::time::Duration;

use fleet_control::data_dir::NodeFile;
use fleet_proto::{
    resource,
    v1::{ClusterStatus, problem::Severity},
};
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId};
use tokio::time::{Instant, sleep};

use super::{
    plot::{PORTS, Port, VOTERS},
    stage::{Stage, address},
};
use crate::host::Record;

/// Time after the last event in which each agent must get what the world allows.
const HEALING_MAX: Duration = Duration::from_secs(300);
/// Time after the last event in which the moves must end.
const MOVING_MAX: Duration = Duration::from_secs(900);
/// Time without a move that counts as their end. It exceeds the wait of the balance.
const CALM: Duration = Duration::from_secs(100);
/// Age up to which an answer or a copy is current, in milliseconds.
const CURRENT_MS: u64 = 15_000;
/// Age of a copy that the default rule certainly allows, in milliseconds. The rest of the rule's
/// minute is for the leader's doubt about the time of a death.
const ALLOWED_MS: u64 = 30_000;

type Nodes<'a> = Vec<&'a NodeFile>;

fn is_current(at_ms: u64) -> bool {
    clock::raw_ms().saturating_sub(at_ms) <= CURRENT_MS
}

impl Stage {
    pub(super) fn are_linked(&self, one: &NodeFile, other: &NodeFile, ports: &[Port]) -> bool {
        let reaches =
            |from: &NodeFile, to, port| self.world.switch.reaches(from.node, address(to, port));
        ports.iter().all(|port| reaches(one, other, *port) && reaches(other, one, *port))
    }

    /// Returns the nodes around each best connected voter; nothing if one of them lacks a majority.
    fn majorities(&self) -> Vec<Nodes<'_>> {
        let around =
            |voter| self.nodes.iter().filter(|it| self.are_linked(voter, it, PORTS)).collect();
        let mut all: Vec<Nodes<'_>> = self.nodes[..VOTERS].iter().map(around).collect();
        let most = all.iter().map(Vec::len).max();
        all.retain(|nodes| Some(nodes.len()) == most);
        let has_majority =
            |nodes: &Nodes<'_>| nodes.iter().filter(|it| it.voter).count() * 2 > VOTERS;
        if all.iter().all(has_majority) { all } else { Vec::new() }
    }

    pub(super) fn record(&self, id: &AgentId) -> Record {
        self.world.records().get(id).cloned().unwrap_or_default()
    }

    pub(super) fn suits(&self, id: &AgentId, node: NodeId) -> bool {
        self.world.scripts.with(id, |script| !script.defects.contains_key(&node))
    }

    pub(super) fn serves(&self, id: &AgentId) -> bool {
        self.world.node_of(id).is_some_and(|node| self.suits(id, node))
            && is_current(self.record(id).answered_ms)
    }

    /// Returns whether a node is open, and fetches HOMEs at the usual speed.
    fn takes_homes(&self, node: NodeId) -> bool {
        !self.notes().drained.contains(&node) && !self.world.homes().round_ms.contains_key(&node)
    }

    /// Returns the node and the time of the newest sound copy of a generation.
    fn newest_copy(&self, id: &AgentId, generation: u64) -> Option<(NodeId, u64)> {
        let homes = self.world.homes();
        let sound = homes.files.iter().filter(|((node, agent), files)| {
            agent == id
                && files.generation == generation
                && !files.is_damaged
                && self.world.switch.is_on(*node)
        });
        sound.filter_map(|(key, files)| Some((key.0, files.copied_ms?))).max_by_key(|it| it.1)
    }

    /// Returns whether one of the `nodes` can get a HOME that the agent's rules allow, and serve.
    fn could_serve(&self, id: &AgentId, nodes: &Nodes<'_>) -> bool {
        let mut able =
            nodes.iter().filter(|it| self.takes_homes(it.node) && self.suits(id, it.node));
        // The failover pauses if most nodes are lost.
        if nodes.len() * 2 < self.nodes.len() {
            return false;
        }
        let Some(last) = self.record(id).arrivals.pop() else {
            return able.next().is_some();
        };
        let holder = if self.world.switch.is_on(last.node) {
            Some(last.node)
        } else {
            let off_ms = self.notes().off_ms[&last.node];
            self.newest_copy(id, last.generation)
                .filter(|it| it.1 + ALLOWED_MS >= off_ms)
                .map(|it| it.0)
        };
        let holder = nodes.iter().find(|it| Some(it.node) == holder);
        holder.is_some_and(|holder| able.any(|it| self.are_linked(it, holder, &[Port::Api])))
    }

    fn could_be_copied(&self, home: &NodeFile, nodes: &Nodes<'_>) -> bool {
        let could_keep = |it: &&NodeFile| {
            it.node != home.node
                && self.takes_homes(it.node)
                && self.are_linked(it, home, &[Port::Api])
        };
        nodes.iter().any(|it| it.node == home.node) && nodes.iter().any(could_keep)
    }

    /// Returns whether an agent has a current copy, and its answers wait for that copy.
    pub(super) fn is_copied(&self, id: &AgentId) -> bool {
        let record = self.record(id);
        let newest = record.arrivals.last().and_then(|last| self.newest_copy(id, last.generation));
        newest.is_some_and(|it| is_current(it.1)) && !is_current(record.uncopied_ms)
    }

    /// Describes what an agent lacks, although it could have that under each of the best leaders.
    fn shortfall(&self, id: &AgentId, majorities: &[Nodes<'_>]) -> Option<String> {
        majorities.first()?;
        if !self.serves(id) {
            let could = majorities.iter().all(|nodes| self.could_serve(id, nodes));
            return could.then(|| format!("{id} does not serve, although it could"));
        }
        let last = self.record(id).arrivals.pop()?;
        let could =
            majorities.iter().all(|nodes| self.could_be_copied(self.node(last.node), nodes));
        (could && !self.is_copied(id))
            .then(|| format!("{id} has no current copy, although it could"))
    }

    /// Checks that a planned action has lost nothing, and that `status` names all other harm.
    fn check_harm(&self, id: &AgentId, status: Option<&ClusterStatus>) -> Result<(), String> {
        let mut losses = self.record(id).arrivals;
        losses.retain(|it| it.lost > 0 || it.is_damaged);
        if losses.iter().any(|it| it.is_damaged) {
            return Err(format!("{id} has started with a damaged HOME"));
        }
        if losses.iter().any(|it| it.is_planned) {
            return Err(format!("{id} has lost writes in a planned action"));
        }
        let Some(status) = status else { return Ok(()) };
        let mut own = status.problems.iter().filter(|it| it.subject == resource::agent(id));
        if !losses.is_empty() && !own.clone().any(|it| it.message.contains("may have lost")) {
            return Err(format!("{id} has lost writes, and status names no loss"));
        }
        if !self.serves(id) && !own.any(|it| it.reason.starts_with("AGENT_")) {
            return Err(format!("{id} does not serve, and status does not name it"));
        }
        Ok(())
    }

    /// Waits until no agent lacks anything, and no agent has moved for a while.
    async fn await_calm(&self, agents: &[AgentId]) -> Result<(), String> {
        let majorities = self.majorities();
        let began = Instant::now();
        let mut unhealed = agents.to_vec();
        let mut moves = 0;
        let mut moved = began;
        loop {
            sleep(Duration::from_secs(5)).await;
            let count = self.world.records().values().map(|it| it.arrivals.len()).sum::<usize>();
            if std::mem::replace(&mut moves, count) != count {
                moved = Instant::now();
            }
            // Answers from before the last event prove nothing.
            if began.elapsed() > Duration::from_millis(2 * CURRENT_MS) {
                unhealed.retain(|id| self.shortfall(id, &majorities).is_some());
            }
            let first = |all: &[AgentId]| all.iter().find_map(|id| self.shortfall(id, &majorities));
            if began.elapsed() >= HEALING_MAX
                && let Some(shortfall) = first(&unhealed)
            {
                return Err(shortfall);
            }
            if moved.elapsed() >= CALM {
                match first(agents) {
                    None => return Ok(()),
                    Some(shortfall) if moved.elapsed() >= HEALING_MAX => return Err(shortfall),
                    Some(_) => {}
                }
            } else if began.elapsed() >= MOVING_MAX {
                return Err("the moves do not end".into());
            }
        }
    }
}

/// Watches a world after its last event, and returns the first demand that the world misses.
pub(super) async fn watch(stage: &Stage) -> Result<(), String> {
    let agents = Vec::from_iter(stage.notes().agents.clone());
    let calm = stage.await_calm(&agents).await;
    let status = stage.status().await;
    match &status {
        Some(status) => {
            let leader = status.nodes.iter().find(|it| it.name == status.leader);
            stage.tell(format!("status from {}", leader.map_or("?", |it| &it.display_name)));
            let mut problems: Vec<_> =
                status.problems.iter().filter(|it| it.severity() != Severity::Hint).collect();
            problems.dedup_by_key(|it| it.reason.clone());
            problems.iter().for_each(|it| stage.tell(format!("\n           {}", it.message)));
        }
        None if stage.majorities().is_empty() => {}
        None => return Err("a majority is connected, and status fails".into()),
    }
    agents.iter().try_for_each(|id| stage.check_harm(id, status.as_ref()))?;
    calm?;
    stage.check_alarms().await
}
