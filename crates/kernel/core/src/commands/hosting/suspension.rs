//! Suspends a fleet, and ends the suspension.
//!
//! # Problem
//! An owner can start a bot that the operator has stopped, for example for an unpaid bill.
//!
//! # Choice
//! A suspension stops the agents in the usual way, so hosts and the scheduler need not know it. The
//! state then refuses every command that would start an agent, whoever sends the command.
//!
//! # Guarantees
//! - No agent of a suspended fleet is to run.
//! - The end of a suspension starts only the agents that the suspension has stopped.

use alloc::{collections::BTreeSet, string::String, vec::Vec};

use fleet_types::{AgentId, FleetName};

use crate::{
    commands::{AgentDraft, Apply, Context, Operation, Outcome, SetAgentDesired},
    model::{Agent, Desired, LifeStep, Suspension},
    rejection::{FleetRejection, Rejection},
    state::State,
};

/// Suspends a fleet, or ends its suspension. A second suspension only replaces the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetSuspension {
    /// The fleet.
    pub fleet: FleetName,
    /// Text for the owner; none to end the suspension.
    pub message: Option<String>,
}

/// Returns whether an agent is to run, now or once it has its new HOME.
fn is_to_run(agent: &Agent) -> bool {
    let replacement = agent.replacement.as_ref().filter(|_| agent.is_getting_home());
    agent.desired == Desired::Running || replacement.is_some_and(|it| it.runs_after_success)
}

impl Apply for SetSuspension {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let mut tenancy = state.tenancy_or_new(&self.fleet);
        if tenancy.suspension.is_none() {
            state.require_fleet(&self.fleet)?;
        }
        let was_suspended: bool = tenancy.suspension.is_some();
        let switched: Vec<&Agent> = match (tenancy.suspension.take(), self.message.clone()) {
            (None, None) => return Ok(Outcome::Done(context.revision)),
            (Some(ended), None) => state
                .live_agents(&self.fleet)
                .filter(|it| ended.stopped.contains(&it.uid))
                .collect(),
            (earlier, Some(message)) => {
                let running: Vec<&Agent> =
                    state.live_agents(&self.fleet).filter(|it| is_to_run(it)).collect();
                let stopped: BTreeSet<u32> = running.iter().map(|it| it.uid).collect();
                tenancy.suspension = Some(match earlier {
                    Some(earlier) => Suspension { message, ..earlier },
                    None => Suspension { since: context.at, message, stopped },
                });
                running
            }
        };
        let switched: Vec<AgentId> = switched.into_iter().map(|it| it.id.clone()).collect();
        let desired = if self.message.is_some() { Desired::Stopped } else { Desired::Running };
        for agent in switched {
            SetAgentDesired { agent, desired }.apply(state, context)?;
        }
        state.put_tenancy(tenancy);
        if self.message.is_none() {
            state.announce(&self.fleet, LifeStep::Resumed, context.at);
            if state.fleets().contains_key(&self.fleet) {
                state.withdraw_readiness(&self.fleet);
                state.announce(&self.fleet, LifeStep::Ready, context.at);
            }
        } else if !was_suspended {
            state.withdraw_readiness(&self.fleet);
            state.announce(&self.fleet, LifeStep::Suspended, context.at);
        }
        Ok(Outcome::Done(context.revision))
    }
}

/// Refuses an operation that would start an agent of a suspended fleet.
///
/// # Errors
/// Returns the [`Rejection`] with the operator's text.
pub fn check_not_suspended(state: &State, operation: &Operation) -> Result<(), Rejection> {
    let check = |fleet: &FleetName| match state.suspension(fleet) {
        Some(suspension) => Err(FleetRejection::Suspended(suspension.message.clone()).of(fleet)),
        None => Ok(()),
    };
    let starts = |drafts: &[AgentDraft]| drafts.iter().any(|it| it.desired == Desired::Running);
    match operation {
        Operation::SetAgentDesired(op) if op.desired == Desired::Running => check(&op.agent.fleet),
        Operation::RestartAgent(op) => check(&op.agent.fleet),
        Operation::ReplaceHome(op) if op.starts => check(&op.agent.fleet),
        Operation::CreateAgents(op) if starts(&op.agents) => check(&op.fleet),
        Operation::CreateAll(op) => {
            let mut starting = op.agents.iter().filter(|(_, drafts)| starts(drafts));
            starting.try_for_each(|(fleet, _)| check(fleet))
        }
        _ => Ok(()),
    }
}
