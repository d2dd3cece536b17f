//! Sets, pauses, deletes and fires schedules.

use alloc::string::String;

use fleet_types::{Revision, ScheduleName, Timestamp};

use crate::{
    commands::{Apply, Context, Outcome, SubmitTasks, hosting::shares},
    model::{Schedule, ScheduleKey, ScheduleTerms, Task},
    rejection::{Rejection, TaskRejection},
    state::State,
};

/// Creates a schedule, or replaces its terms. A paused schedule stays paused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetSchedule {
    /// Name of the schedule within the fleet of its recipient.
    pub name: ScheduleName,
    /// The terms.
    pub terms: ScheduleTerms,
    /// The next time by these terms.
    pub next: Timestamp,
    /// True if the command must not replace a schedule.
    pub must_be_new: bool,
}

impl Apply for SetSchedule {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let fleet = &self.terms.recipient.fleet;
        if !state.fleets().contains_key(fleet) {
            return Err(Rejection::FleetUnknown(fleet.clone()));
        }
        let mut schedule = Schedule {
            name: self.name.clone(),
            terms: self.terms.clone(),
            next: Some(self.next),
            last: None,
            last_task: None,
            skip_reason: String::new(),
            revision: context.revision,
        };
        match state.schedules().get(&schedule.key()) {
            Some(_) if self.must_be_new => {
                return Err(TaskRejection::ScheduleExists(fleet.clone(), schedule.name).into());
            }
            Some(old) => {
                // A time that is due right now must neither be lost nor fire again.
                let has_same_times =
                    (&old.terms.cron, &old.terms.zone) == (&self.terms.cron, &self.terms.zone);
                schedule.next = old.next.map(|next| if has_same_times { next } else { self.next });
                schedule.last = old.last.filter(|_| old.skip_reason.is_empty());
                schedule.last_task = old.last_task;
            }
            None => {
                let all = state.schedules();
                let own = || all.keys().filter(|(of, _)| of == fleet).count() + 1;
                shares::SCHEDULES.check(state, context.rules, fleet, all.len() + 1, own)?;
            }
        }
        state.put_schedule(schedule);
        Ok(Outcome::Done(context.revision))
    }
}

/// Pauses or resumes a schedule. A schedule that is not paused keeps its next time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PauseSchedule {
    /// The schedule.
    pub schedule: ScheduleKey,
    /// The time with which the schedule goes on; none to pause.
    pub next: Option<Timestamp>,
}

impl Apply for PauseSchedule {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let old = state.require_schedule(&self.schedule)?;
        let next = self.next.map(|next| old.next.unwrap_or(next));
        state.put_schedule(Schedule { next, revision: context.revision, ..old.clone() });
        Ok(Outcome::Done(context.revision))
    }
}

/// Deletes a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteSchedule {
    /// The schedule.
    pub schedule: ScheduleKey,
}

impl Apply for DeleteSchedule {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        state.require_schedule(&self.schedule)?;
        state.remove_schedule(&self.schedule);
        Ok(Outcome::Done(context.revision))
    }
}

/// Deals with a time of a schedule, and stores the next time in the same step.
///
/// The command changes nothing if the schedule has changed since the leader read it. So a time
/// fires once, even if two leaders propose it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FireSchedule {
    /// The schedule.
    pub schedule: ScheduleKey,
    /// Revision of the schedule that the leader has read.
    pub revision: Revision,
    /// The time; 0 if the command only corrects a next time that came from a wrong clock.
    pub due: Timestamp,
    /// The next time; none if the cron line has no further time.
    pub next: Option<Timestamp>,
    /// The task; none if the time has passed too long ago.
    pub submit: Option<SubmitTasks>,
}

impl Apply for FireSchedule {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let mut schedule = state.require_schedule(&self.schedule)?.clone();
        if schedule.revision != self.revision {
            return Ok(Outcome::Repeated(schedule.revision));
        }
        if self.due == Timestamp(0) {
            state.put_schedule(Schedule {
                next: self.next,
                revision: context.revision,
                ..schedule
            });
            return Ok(Outcome::Done(context.revision));
        }
        let is_busy = schedule.last_task.and_then(|id| state.task(id)).is_some_and(Task::is_open);
        let skip_reason = match &self.submit {
            None => Schedule::MISSED,
            Some(_) if is_busy && !schedule.terms.allows_overlap => Schedule::OVERLAP,
            Some(submit) => match submit.apply(state, context) {
                Ok(_) => {
                    schedule.last_task = Some(submit.id);
                    ""
                }
                Err(refusal) => refusal.reason(),
            },
        };
        state.put_schedule(Schedule {
            next: self.next,
            last: Some((self.due, context.at)),
            skip_reason: skip_reason.into(),
            revision: context.revision,
            ..schedule
        });
        Ok(Outcome::Done(context.revision))
    }
}
