//! Shows changes with their progress.

use std::collections::{BTreeMap, BTreeSet};

use fleet_control::leader::HostView;
use fleet_core::{ChangeState, Desired, FleetDraft, Rejection, State, model::Rollout};
use fleet_proto::{
    convert::{api::count, change as convert},
    error::from_rejection,
    v1::{self, agent::State as Seen},
};
use fleet_types::{FleetName, Revision};
use tonic::Status;

use crate::Api;

/// Returns the number of the change that a command began at `revision`; 0 for none.
pub(super) fn number_at(state: &State, fleet: &FleetName, revision: Revision) -> u64 {
    let Some(fleet) = state.fleets().get(fleet) else { return 0 };
    let rollouts = state.rollouts(fleet);
    rollouts.list.iter().rfind(|change| change.since == revision).map_or(0, |change| change.number)
}

impl Api {
    pub(super) fn host_view<'a>(&'a self, state: &'a State) -> HostView<'a> {
        let Self { observed, copies, leases, meters, runtimes, .. } = self;
        HostView { state, observed, copies, leases, meters, runtimes }
    }

    /// Returns the changes for which `is_shown` returns true, sorted by number.
    pub(super) fn show_changes(
        &self,
        state: &State,
        draft: &FleetDraft<'_>,
        is_shown: impl Fn(&Rollout) -> bool,
    ) -> Vec<v1::Change> {
        let fleet = &draft.fleet.name;
        let changes = draft.rollouts.list.iter().filter(|change| is_shown(change));
        let mut shown: BTreeMap<u64, v1::Change> =
            changes.map(|change| (change.number, convert::change(fleet, change))).collect();
        if shown.is_empty() {
            return Vec::new();
        }
        for agent in &draft.agents {
            let awaited: BTreeSet<u64> = draft.pending(agent).iter().map(|it| it.1).collect();
            let trials = draft.trials(agent);
            let is_up = agent.desired == Desired::Stopped
                || self.observed.state(state, agent) == Seen::Ready;
            for number in draft.changes_of(agent) {
                let Some(change) = shown.get_mut(&number) else { continue };
                if awaited.contains(&number) {
                    change.waiting += 1;
                } else if trials.contains(&number) && !is_up {
                    change.starting += 1;
                } else {
                    change.changed += 1;
                    change.unready += u32::from(!is_up && !self.is_unreported(state, agent));
                }
            }
        }
        let runs = |number: &u64| draft.rollouts.state_of(*number) == ChangeState::Running;
        for (number, change) in shown.iter_mut().filter(|(number, _)| runs(number)) {
            let progress = self.observed.progress(fleet, *number).unwrap_or_default();
            // An agent that is ready counts as changed only after its trial.
            let proving = count(progress.on_trial).saturating_sub(change.starting);
            let proving = proving.min(change.changed);
            (change.starting, change.changed) =
                (change.starting + proving, change.changed - proving);
            change.waits_for = progress.waits_for;
        }
        shown.into_values().collect()
    }

    /// Returns whether the host of an agent has not answered the latest assignment yet.
    fn is_unreported(&self, state: &State, agent: &fleet_core::Agent) -> bool {
        self.observed.state(state, agent) == Seen::Unknown
    }

    /// Returns the changes of a fleet for which `is_shown` returns true. Its second argument says
    /// whether the change is the latest one.
    pub(super) async fn find_changes(
        &self,
        name: &FleetName,
        is_shown: impl Fn(&Rollout, bool) -> bool,
    ) -> Result<Vec<v1::Change>, Status> {
        let found = self.store.read(|state| {
            let draft = state.draft(state.fleets().get(name)?);
            let latest = draft.rollouts.list.last().map(|change| change.number);
            Some(self.show_changes(state, &draft, |it| is_shown(it, Some(it.number) == latest)))
        });
        found.await?.ok_or_else(|| from_rejection(&Rejection::FleetUnknown(name.clone())))
    }

    /// Returns the change with this number, or the latest change for number 0.
    pub(super) async fn find_change(
        &self,
        name: &FleetName,
        number: u64,
    ) -> Result<Option<v1::Change>, Status> {
        let is_meant = |it: &Rollout, is_latest| it.number == number || number == 0 && is_latest;
        Ok(self.find_changes(name, is_meant).await?.pop())
    }
}
