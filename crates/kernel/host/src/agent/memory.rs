//! Decides how much memory and swap an agent's processes may have.

use std::sync::Arc;

use fleet_definition::{
    idle::IdleMode,
    launch_plan::{Plan, Refusal},
};
use fleet_process::{Child, MemoryGroup, MemoryWatch};
use fleet_proto::{host::Assignment, v1::agent_spec::Idle};
use fleet_supervision::Fault;
use fleet_types::{AgentId, limits::RESTING_REQUESTS_MAX};
use tokio::time::Instant;

use crate::{
    agent::{
        Task,
        context::{ClassContext, NodeState},
    },
    node::rest::Process,
};

/// Smallest default limit of an agent that may rest, in bytes.
const DEFAULT_LIMIT_BYTES_MIN: u64 = 2 << 30;

/// Returns twice the size at which `status` warns of a resting agent; none without a request.
fn default_limit(assignment: &Assignment) -> Option<u64> {
    let requested: u64 = assignment.spec.as_ref()?.requests?.memory_bytes;
    (requested > 0).then(|| (2 * RESTING_REQUESTS_MAX * requested).max(DEFAULT_LIMIT_BYTES_MIN))
}

/// Gives an agent that may rest in swap a limit, so that a leak cannot push all others into swap.
pub(super) fn with_default_limit(
    node: &NodeState,
    assignment: &Assignment,
    mut plan: Plan,
) -> Plan {
    if plan.limits.memory_bytes == 0 && plan.idle != IdleMode::Stay && node.context.has_swap {
        plan.limits.memory_bytes = default_limit(assignment).unwrap_or(0);
    }
    plan
}

/// Returns the swap that an agent may have unless the node refuses its swap; none for any amount.
fn swap_bytes(assignment: &Assignment, plan: &Plan) -> Option<u64> {
    let must_stay: bool = assignment.spec.as_ref().is_some_and(|spec| spec.idle() == Idle::Stay);
    let limit_bytes: u64 = match (plan.idle, plan.limits.memory_bytes) {
        (IdleMode::Stay, 0) if !must_stay => return None,
        (IdleMode::Stay, _) => 0,
        (_, 0) => default_limit(assignment).unwrap_or(DEFAULT_LIMIT_BYTES_MIN),
        (_, stated) => stated,
    };
    // Above half of a group's limit for swap, Linux writes unchanged pages again.
    Some(2 * limit_bytes)
}

/// Limits the swap of the next process in the agent's control group.
pub(super) fn limit_swap(
    node: &NodeState,
    class: &ClassContext,
    id: &AgentId,
    assignment: &Assignment,
    plan: &Plan,
) -> Result<(), Refusal> {
    let Some(group) = class.limiter.memory(&class.group_name(id)) else { return Ok(()) };
    group
        .limit_swap(node.memory.swap_state(), swap_bytes(assignment, plan))
        .map_err(|error| Refusal::new(Fault::Node, format!("limiting its swap: {error}")))
}

impl Task {
    /// Lets the node watch the memory of a launched or adopted process.
    pub(super) fn watch_memory(&self) {
        let pid: u32 = self.child.as_ref().map_or(0, Child::pid);
        let swap: Option<u64> = self.plan.as_ref().and_then(|it| swap_bytes(&self.assignment, it));
        let memory: Option<MemoryGroup> = self.idling.rest.memory.clone();
        let watch: Option<Arc<MemoryWatch>> =
            memory.map(|memory| Arc::new(MemoryWatch::new(self.group.clone(), memory, pid, swap)));
        let started_at: Option<Instant> = self.stopper().map(|_| self.launched_at);
        *self.idling.rest.process() = Process { pid, watch, started_at, obstacle: String::new() };
        self.idling.rest.join_ticks();
    }

    /// Takes over the memory of a process that an earlier daemon started.
    pub(super) fn adopt_memory(&self) {
        if let Some(Err(error)) = self.idling.rest.memory.as_ref().map(MemoryGroup::adopt) {
            tracing::warn!(agent = %self.id, %error, "the agent may have a lowered memory limit");
        }
        self.watch_memory();
    }
}
