//! Hosts whose reports a test states, and a leader whose trials take no time.

use fleet_types::{FleetName, NodeId, Timestamp};

use crate::{
    scheduler::change::{Exit, Hosts, Report, Times, Watch, next},
    *,
};

/// Timers with which nothing waits, and no change gives up.
pub(crate) const NO_TRIAL: Times = Times {
    now: Timestamp(0),
    steady_ms: 0,
    trial_ms: 0,
    gather_ms: 0,
    stall_ms: 1,
    give_up_ms: 1,
};

pub(crate) struct FixedHosts<R> {
    pub(crate) report: R,
    /// Cost of another configuration or of other secrets.
    pub(crate) reload: Cost,
}

impl<R: Fn(&Agent) -> Report> Hosts for FixedHosts<R> {
    fn report(&self, agent: &Agent) -> Report {
        (self.report)(agent)
    }

    fn last_exit(&self, _: &Agent) -> Option<Exit> {
        None
    }

    fn reload_cost(&self, _: &Agent, _: &Definition, _: &Definition) -> Cost {
        self.reload
    }

    fn may_leave(&self, _: &Agent, _: NodeId) -> bool {
        true
    }
}

/// Returns the leader's next commands for the changes of a fleet.
pub(crate) fn next_commands(
    state: &State,
    fleet: &FleetName,
    report: impl Fn(&Agent) -> Report,
    reload: Cost,
) -> Vec<Operation> {
    let hosts = FixedHosts { report, reload };
    next(state, &state.fleets()[fleet], &mut Watch::default(), &hosts, &NO_TRIAL)
}

/// Returns an operator's command for the latest change of a fleet; none if there is no change.
pub(crate) fn steer_latest(
    state: &State,
    fleet: &FleetName,
    step: ChangeStep,
) -> Option<Operation> {
    let fleet = &state.fleets()[fleet];
    Some(Operation::SteerChange(SteerChange::of(fleet, state.rollouts(fleet).list.last()?, step)))
}
