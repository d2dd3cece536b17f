//! Stops, resumes and undoes changes.

use fleet_control::auth::links;
use fleet_core::{
    ChangeState, ChangeStep, Fleet, Operation, Rejection, State, SteerChange,
    model::{Rollout, Rollouts},
    scheduler::change::effects,
};
use fleet_proto::{
    convert::change as convert,
    error::{from_rejection, status},
    resource,
    v1::{self, ResumeChangeRequest, StopChangeRequest, UndoChangeRequest, UndoChangeResponse},
};
use fleet_types::FleetName;
use tonic::{Code, Status};

use super::view::number_at;
use crate::Api;

/// Returns a fleet with its change of this number. For number 0, `default` chooses the change.
fn find<'a>(
    state: &'a State,
    name: &FleetName,
    number: u64,
    default: impl Fn(&Rollouts) -> Option<&Rollout>,
) -> Result<(&'a Fleet, Rollout), Status> {
    let fleet = state.fleets().get(name);
    let fleet = fleet.ok_or_else(|| from_rejection(&Rejection::FleetUnknown(name.clone())))?;
    let rollouts = state.rollouts(fleet);
    let change = if number == 0 { default(&rollouts) } else { rollouts.get(number) };
    let unknown = || from_rejection(&Rejection::ChangeUnknown(name.clone()));
    Ok((fleet, change.ok_or_else(unknown)?.clone()))
}

/// Returns the newest change in a state, or else the latest change.
fn newest_in(rollouts: &Rollouts, state: ChangeState) -> Option<&Rollout> {
    rollouts.list.iter().rfind(|change| change.state == state).or(rollouts.list.last())
}

impl Api {
    /// Stops one change, or all that run. Returns the newest of them.
    pub(super) async fn stop(
        &self,
        request: &StopChangeRequest,
    ) -> Result<Option<v1::Change>, Status> {
        let name = resource::parse_fleet("fleet", &request.fleet)?;
        let why = "an operator stopped it".to_owned();
        let step = ChangeStep::Stop { why, put_back: None, goes_on: true };
        if self.store.is_done(&request.request_id, request).await? {
            let newest = |state: &State| {
                let found =
                    find(state, &name, request.number, |it| newest_in(it, ChangeState::Stopped));
                found.map(|(_, change)| change.number)
            };
            return self.find_change(&name, self.store.read(newest).await??).await;
        }
        let commands = self.store.read(|state| {
            let running = |it: &Rollout| request.number == 0 && it.state == ChangeState::Running;
            let (fleet, newest) =
                find(state, &name, request.number, |it| newest_in(it, ChangeState::Running))?;
            let rollouts = state.rollouts(fleet);
            let older = rollouts.list.iter().filter(|it| running(it) && it.number < newest.number);
            let older: Vec<_> = older.map(|it| SteerChange::of(fleet, it, step.clone())).collect();
            Ok::<_, Status>((older, SteerChange::of(fleet, &newest, step.clone()), newest.number))
        });
        let (older, newest, number) = commands.await??;
        // Stop the waiting changes together with the first one, before they can take its turn.
        let older = older.into_iter().map(|it| self.proposer.submit(Operation::SteerChange(it)));
        let newest =
            self.store.change(&request.request_id, request, Operation::SteerChange(newest));
        tokio::try_join!(futures::future::try_join_all(older), newest)?;
        self.find_change(&name, number).await
    }

    /// Lets a stopped change go on, and returns that change.
    pub(super) async fn resume(
        &self,
        request: &ResumeChangeRequest,
    ) -> Result<Option<v1::Change>, Status> {
        let name = resource::parse_fleet("fleet", &request.fleet)?;
        let is_done = self.store.is_done(&request.request_id, request).await?;
        let meant = if is_done || request.interrupt_now {
            ChangeState::Running
        } else {
            ChangeState::Stopped
        };
        let found = self.store.read(|state| {
            let (fleet, change) = find(state, &name, request.number, |it| newest_in(it, meant))?;
            Ok::<_, Status>((SteerChange::of(fleet, &change, ChangeStep::Resume), change))
        });
        let (resume, change) = found.await??;
        // The change may have stopped for a fault since the operator saw its wait.
        if request.interrupt_now && !is_done && change.state != ChangeState::Running {
            let why: String = format!(
                "change {} of fleet {name} does not run, so there is no wait to skip; see \
                 `fleet-cluster change status {name}`",
                change.number
            );
            let details: [(&str, &str); 1] = [("fleet", &request.fleet)];
            return Err(status(Code::FailedPrecondition, "CHANGE_NOT_RUNNING", why, &details));
        }
        self.store.change(&request.request_id, request, Operation::SteerChange(resume)).await?;
        if request.interrupt_now {
            self.observed.turns.hurry_change(&name, &change);
        }
        self.find_change(&name, change.number).await
    }

    /// Takes a change back.
    pub(super) async fn undo(
        &self,
        request: &UndoChangeRequest,
    ) -> Result<UndoChangeResponse, Status> {
        let name = resource::parse_fleet("fleet", &request.fleet)?;
        if !request.validate_only
            && let Some(revision) = self.store.done_at(&request.request_id, request).await?
        {
            let number = self.raft.read(|state| number_at(state, &name, revision));
            let change = self.find_change(&name, number).await?;
            let undone = self.find_change(&name, change.as_ref().map_or(0, |it| it.undoes)).await?;
            return Ok(UndoChangeResponse { change, effects: Vec::new(), undone });
        }
        let rehearsed = self.store.read(|state| {
            let (fleet, change) = find(state, &name, request.number, Rollouts::next_to_undo)?;
            let undo = SteerChange::of(fleet, &change, ChangeStep::Undo);
            crate::fleet::check_allowed(state, &Operation::SteerChange(undo.clone()))
                .map_err(|it| from_rejection(&it))?;
            let rehearsed = undo.rehearse_undo(state).map_err(|it| from_rejection(&it))?;
            links::check_changed(state, &name, &rehearsed.draft.asked().models)?;
            let effects = effects(state, &rehearsed, &[], &self.host_view(state));
            let is_undone = |it: &Rollout| it.number == change.number;
            let undone = self.show_changes(state, &state.draft(fleet), is_undone).pop();
            Ok::<_, Status>((undo, effects.into_iter().map(convert::effect).collect(), undone))
        });
        let (undo, effects, undone) = rehearsed.await??;
        let undo = Operation::SteerChange(undo);
        self.proposer.check_readable(&undo)?;
        let mut change = None;
        if !request.validate_only {
            let number = self.commit_change(&name, &request.request_id, request, undo).await?;
            change = self.find_change(&name, number).await?;
        }
        Ok(UndoChangeResponse { change, effects, undone })
    }
}
