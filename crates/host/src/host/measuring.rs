//! Measures the agents and the memory of this node for the leader.

use fleet_process::Load;
use fleet_proto::{
    host::{Assignment, MeasuredAgent, ReadLoadResponse, ReadWorkResponse},
    v1::agent_load::Rest,
};
use fleet_types::AgentId;

use crate::{
    agent::work,
    host::{Host, class_of},
    node::rest::{Paging, Phase},
};

impl Host {
    /// Returns the work that the end of an agent's process would interrupt.
    pub(crate) async fn work_of(&self, id: &AgentId) -> Option<ReadWorkResponse> {
        tokio::spawn(work::find(self.shared.clone(), id.clone(), self.assigned(id)?)).await.ok()?
    }

    fn measure_agent(&self, id: &AgentId, assignment: &Assignment) -> Option<MeasuredAgent> {
        let rest = self.shared.rests.of(id)?;
        let group = self.agent_group(class_of(assignment), id);
        let Load { charge, cpu_time_us } = group.load(rest.memory.as_ref())?;
        let resting = rest.now();
        let rest = match resting.phase {
            Phase::Awake | Phase::Waking => Rest::Unspecified,
            // On a crowded node, a working agent gets too little time to leave its doze.
            Phase::Dozing if resting.paging != Paging::Quiet => Rest::Unspecified,
            Phase::Dozing | Phase::FallingAsleep => Rest::Dozing,
            Phase::Asleep => Rest::Asleep,
        };
        Some(MeasuredAgent {
            agent: id.to_string(),
            memory_bytes: charge.memory_bytes,
            swap_bytes: charge.swap_bytes,
            cpu_time_us,
            rest: rest.into(),
            rest_seconds: resting.since.elapsed().as_secs(),
            waiting_seconds: resting.waits_since.map_or(0, |at| at.elapsed().as_secs() + 1),
            sleep_obstacle: if rest == Rest::Dozing { resting.obstacle } else { String::new() },
        })
    }

    /// Measures the memory of the node, and the agents that have processes. This blocks.
    pub fn measure(&self) -> ReadLoadResponse {
        let assigned = self.state.lock().expect("no holder panics").assignments.agents.clone();
        let measured = assigned.iter().filter_map(|(id, it)| self.measure_agent(id, it));
        let agents: Vec<MeasuredAgent> = measured.collect();
        let mut memory = self.shared.memory.report();
        for agent in &agents {
            match agent.rest() {
                Rest::Unspecified => memory.agents_awake += 1,
                Rest::Dozing => memory.agents_dozing += 1,
                Rest::Asleep => memory.agents_asleep += 1,
            }
        }
        let waiting = agents.iter().filter(|agent| agent.waiting_seconds > 0);
        memory.agents_waiting = u32::try_from(waiting.count()).unwrap_or(u32::MAX);
        ReadLoadResponse { agents, memory: Some(memory), ..ReadLoadResponse::default() }
    }
}
