//! Random histories of submissions, operators' commands and faults.

use fleet_core::{
    Agent, ConfirmStopped, DeleteAgent, DeleteAgents, Evidence, Node, Operation, State,
    commands::{CancelTasks, RetryTasks},
    model::{Task, TaskState},
    scheduler::{failover, pending},
};
use fleet_types::{AgentClass, AgentId, FleetName, NodeId, TaskId};
use rand::{RngExt, SeedableRng, seq::IteratorRandom};
use rand_chacha::ChaCha8Rng;

use super::{Mistake, Work, World};
use crate::{Broken, founding};

/// Simulates one cluster for `steps` seconds, and returns the number of tasks that have succeeded.
///
/// # Errors
/// Returns the first broken promise.
pub fn run(seed: u64, steps: u32, mistake: Option<Mistake>) -> Result<usize, Broken> {
    let mut rng: ChaCha8Rng = ChaCha8Rng::seed_from_u64(seed);
    let idle_ms: Option<u64> = (seed % 2 == 1).then_some(10_000);
    let mut world: World = World { mistake, idle_ms, ..World::new(5) };
    for _ in 0..steps {
        world.act(&mut rng);
        world.go_wrong(&mut rng);
        world.confirm_deletions();
        world.step()?;
    }
    let mut restored: State = State::restore(world.state.records());
    restored.take_changed();
    world.state.take_changed();
    if restored != world.state {
        return Err(Broken { promise: "replicas agree", seen: "a restored state differs".into() });
    }
    Ok(world.state.tasks_before(u64::MAX).filter(|it| it.state == TaskState::Succeeded).count())
}

impl World {
    /// Submits, cancels and retries tasks. Users also make calls that the state refuses.
    fn act(&mut self, rng: &mut ChaCha8Rng) {
        let fleet: FleetName = "f".parse().expect("a fleet name");
        let recent: Option<TaskId> =
            self.state.tasks_before(u64::MAX).take(8).choose(rng).map(|task: &Task| task.id);
        let recipient: &str = ["f/m-*", "f/m-*", "f/*", "f/m-1*", "f/m-2"][rng.random_range(0..5)];
        let work: Work = match rng.random_range(0..10) {
            0 => Work::Poison,
            1 | 2 => Work::Takes(200),
            seconds => Work::Takes(seconds),
        };
        let _ = match (rng.random_range(0..100), recent) {
            (0, Some(id)) => self.propose(Operation::CancelTasks(CancelTasks { fleet, id })),
            (1..4, Some(id)) => self.propose(Operation::RetryTasks(RetryTasks { fleet, id })),
            (4..14, _) => self
                .submit(recipient, work, |submit| {
                    submit.terms.session.extend(rng.random_bool(0.25).then_some('s'));
                    submit.terms.after.extend(recent.filter(|_| rng.random_bool(0.15)));
                    submit.terms.priority = rng.random_range(-1..=1);
                    submit.terms.failures_max = rng.random_range(1..=4);
                    submit.terms.attempt_ms = 30_000;
                    submit.terms.lifetime_ms = 180_000;
                })
                .map(drop),
            _ => Ok(()),
        };
    }

    fn go_wrong(&mut self, rng: &mut ChaCha8Rng) {
        let node: Node = self.state.nodes().values().choose(rng).expect("three nodes").clone();
        let agent: Option<AgentId> = self.state.agents().keys().choose(rng).cloned();
        match (rng.random_range(0..1_000), agent) {
            (0..3, _) => self.outage_ends = self.now.plus_ms(rng.random_range(0..90_000)),
            (3..7, _) => {
                self.deaf.entry(node.id).or_insert(self.now);
            }
            (7..15, _) => {
                self.deaf.remove(&node.id);
            }
            (15..18, _) => self.lose(&node),
            (18..22, _) => self.add_member(self.entries),
            (22, Some(agent)) => self.commit(Operation::DeleteAgent(DeleteAgent { agent })),
            (23..25, Some(agent)) => {
                let prune: DeleteAgents = DeleteAgents { agents: vec![agent], finish_ms: 20_000 };
                self.commit(Operation::DeleteAgents(prune));
            }
            (25..29, Some(agent)) => self.broken = [agent].into(),
            (29..60, Some(agent)) => {
                self.chats.insert(agent, self.now.plus_ms(15_000));
            }
            _ => {}
        }
    }

    /// Fences a node whose agents have ended with its lease, and lets the node return.
    fn lose(&mut self, node: &Node) {
        self.jobs.retain(|_, job| job.attempt.node != node.id);
        let evidence: Evidence = Evidence::LeaseExpired { waited_ms: 60_000 };
        self.commit(Operation::FenceNode(failover::fence(
            &self.state,
            node.id,
            node.epoch,
            evidence,
            AgentClass::Strict,
            0,
            None,
        )));
        self.commit(founding::register(node));
        self.commit(Operation::PlaceAgents(pending::place(&self.state, None, 100, false)));
    }

    /// Lets the host of one deleted agent confirm its stop.
    pub fn confirm_deletions(&mut self) {
        let stopped = |agent: &Agent| -> Option<ConfirmStopped> {
            let node: NodeId = agent.placement.as_ref()?.node;
            (agent.is_ending() && !self.deaf.contains_key(&node)).then(|| ConfirmStopped {
                agent: agent.id.clone(),
                generation: agent.generation,
                node,
                epoch: self.state.nodes()[&node].epoch,
                next: None,
                has_not_arrived: false,
                home_number: fleet_types::StateNumber::default(),
            })
        };
        if let Some(confirm) = self.state.agents().values().find_map(|agent| stopped(agent)) {
            self.jobs.remove(&confirm.agent);
            self.commit(Operation::ConfirmStopped(confirm));
        }
    }
}
