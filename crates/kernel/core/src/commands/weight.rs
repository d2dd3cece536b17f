//! Estimates the work of a command, so that the leader puts few large commands into one log entry.
//!
//! The estimate covers the records that a command must change at once. All further work has the
//! allowance of `state/leftovers.rs`.

use fleet_types::{FleetName, NodeId, TaskId, limits::ENTRY_WEIGHT_MAX};

use crate::{
    commands::{Operation, SubmitTasks},
    state::State,
};

/// Number of members of a group that a submission can compare in the time of one write.
const MEMBERS_PER_WRITE: usize = 16;
/// Size of a new text that counts as one write, in bytes, because the text may displace others.
const BYTES_PER_WRITE: usize = 512;
/// Cost of the longest search for a circle of delegations, in writes.
const CIRCLE_SEARCH: usize = 200;

fn of_submission(submit: &SubmitTasks) -> usize {
    let tasks: usize = if submit.terms.at_once > 0 { submit.agents.len() } else { 1 };
    tasks * submit.terms.weight()
        + submit.caller.as_ref().map_or(0, |_| CIRCLE_SEARCH)
        + submit.agents.len() / MEMBERS_PER_WRITE
        + submit.sealed.len() / BYTES_PER_WRITE
}

impl Operation {
    /// Returns roughly how many tasks, agents or other records the operation changes; at least 1.
    pub fn weight(&self, state: &State) -> usize {
        let of_tasks =
            |id: TaskId| -> usize { state.tasks_named(id).map(|it| it.terms.weight()).sum() };
        let of_fleet = |name: &FleetName| state.fleet_agents(name).take(ENTRY_WEIGHT_MAX).count();
        let of_node = |id: NodeId| state.placed_on(id).len();
        let records: usize = match self {
            Self::SubmitTasks(op) => of_submission(op),
            Self::FireSchedule(op) => op.submit.as_ref().map_or(1, of_submission),
            Self::StartAttempt(op) => of_tasks(op.task),
            Self::EndAttempt(op) => of_tasks(op.task) + op.sealed.len() / BYTES_PER_WRITE,
            Self::CancelTasks(op) => of_tasks(op.id),
            Self::RetryTasks(op) => of_tasks(op.id),
            Self::CreateAgents(op) => op.agents.len(),
            Self::CreateAll(op) => {
                op.fleets.len() + op.agents.iter().map(|(_, drafts)| drafts.len()).sum::<usize>()
            }
            Self::DeleteAgents(op) => op.agents.len(),
            Self::PlaceAgents(op) => op.moves.len() + op.homes.waiting.len(),
            Self::EvictAgents(op) => op.agents.len(),
            Self::ShutDownNode(op) => op.agents.len(),
            Self::ReportHomesLost(op) => op.agents.len(),
            Self::NoteTroubles(op) => op.notes.len(),
            Self::NoteWrites(op) => op.agents.len(),
            Self::SetCopyLists(op) => op.lists.len(),
            Self::NoteNewerStates(op) => op.states.len(),
            Self::ReportParked(op) => op.agents.len(),
            Self::ReportRestarted(op) => op.agents.len(),
            Self::ReportVersions(op) => op.running.len(),
            Self::ReleasePorts(op) => op.blocks.len(),
            Self::ConfirmPurged(op) => op.purged.len(),
            Self::SteerWebhooks(op) => op.serials.len(),
            Self::CountWebhooks(op) => op.agents.len(),
            Self::StoreBundles(op) => op.bundles.len(),
            Self::Reseal(op) => op.values.len(),
            Self::FenceNode(op) => of_node(op.node).max(op.moves.len()),
            Self::RegisterNode(op) => of_node(op.node),
            Self::SetSchedulable(op) => of_node(op.node),
            Self::ChangeFleet(op) => of_fleet(&op.fleet),
            Self::SteerChange(op) => of_fleet(&op.fleet),
            Self::SetSecret(op) => of_fleet(&op.fleet),
            Self::SetSuspension(op) => of_fleet(&op.fleet),
            Self::EditBot(op) => of_fleet(&op.agent.fleet),
            Self::RollAgents(op) => {
                op.agents.len() + op.agents.first().map_or(0, |it| of_fleet(&it.agent.fleet))
            }
            // These operations search whole tables.
            Self::PurgeFleet(_)
            | Self::ContinuePurge(_)
            | Self::RemoveNode(_)
            | Self::RecordOutage(_)
            | Self::RecordUsage(_) => ENTRY_WEIGHT_MAX,
            _ => 1,
        };
        records.max(1)
    }
}
