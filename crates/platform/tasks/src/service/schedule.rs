//! `fleet.v1.ScheduleService`.

use std::ops::Bound;

use fleet_api::{
    paging::Page,
    store::idempotency,
    update_rule::{StatedVersion, check_nothing_erased},
};
use fleet_control::{
    auth::{
        caller::Caller,
        sealing::{keyed_number, open_text, seal_text},
    },
    proposer::SMALL,
};
use fleet_core::{
    Operation, Rejection, State, TaskRejection,
    commands::{DeleteSchedule, PauseSchedule, SetSchedule},
    model::{Schedule, ScheduleKey, ScheduleTerms, TaskTerms},
};
use fleet_proto::{
    convert::tasks as convert,
    error::from_rejection,
    omissions::erased,
    resource,
    v1::{self, schedule_service_server::ScheduleService},
};
use fleet_runtime::clock;
use fleet_types::{Timestamp, limits::SCHEDULE_TEXT_BYTES_MAX};
use tonic::Status;

use super::{
    check_fleet, parse_parent,
    submit::{check_attempts, check_session, check_text, parse_group, parse_time},
};
use crate::{
    Tasks,
    cron::{Times, check_new, invalid_line, warnings},
    leader::schedules::task_of,
};

/// Longest delay with which a missed time fires, unless the owner states one, in milliseconds.
const CATCH_UP_MS: u64 = 3_600 * 1_000;

fn parse_name(field: &str, name: &str) -> Result<ScheduleKey, Status> {
    resource::parse_in_fleet(field, "schedules", name)
}

fn require<'a>(state: &'a State, key: &ScheduleKey) -> Result<&'a Schedule, Status> {
    state.require_schedule(key).map_err(|refusal| from_rejection(&refusal))
}

/// Returns the times of a schedule, and its next time.
fn next_time(terms: &ScheduleTerms) -> Result<(Times, Timestamp), Status> {
    let times = Times::parse(&terms.cron, &terms.zone)?;
    let next = times.after(clock::cluster_now());
    Ok((times, next.ok_or_else(|| invalid_line(&terms.cron, "that day never comes"))?))
}

/// Returns a schedule without the values that its owner has left to the defaults.
fn as_stated(stored: &Schedule) -> v1::Schedule {
    let mut shown = convert::schedule(stored);
    shown.attempts_max = stored.terms.failures_max.unwrap_or_default();
    shown.attempts_stated = false;
    shown.attempt_timeout.take_if(|_| stored.terms.attempt_ms.is_none());
    shown
}

impl Tasks {
    fn parse_schedule(
        &self,
        caller: &Caller,
        stated: &v1::Schedule,
    ) -> Result<(ScheduleKey, ScheduleTerms), Status> {
        let key = parse_name("schedule.name", &stated.name)?;
        check_text("schedule.text", &stated.text, SCHEDULE_TEXT_BYTES_MAX)?;
        check_session("schedule.session", &stated.session)?;
        check_attempts("schedule.attempts_max", stated.attempts_max)?;
        let usual: TaskTerms = TaskTerms::new(String::new());
        let terms = ScheduleTerms {
            recipient: parse_group("schedule.recipient", &key.0, &stated.recipient)?,
            cron: stated.cron.split_whitespace().collect::<Vec<_>>().join(" "),
            zone: Some(stated.zone.trim()).filter(|zone| !zone.is_empty()).unwrap_or("UTC").into(),
            sealed: seal_text(&self.secrets.sealing, &key.0, &stated.text),
            session: stated.session.clone(),
            allows_overlap: stated.allow_overlap,
            tell: self.parse_tell(caller, &key.0, "schedule.tell", stated.tell.as_ref())?,
            catch_up_ms: parse_time("schedule.catch_up", stated.catch_up, 60)?
                .unwrap_or(CATCH_UP_MS),
            failures_max: Some(stated.attempts_max).filter(|it| *it != 0),
            // A stated default is stored as absent, so that stating the default is no change.
            attempt_ms: parse_time("schedule.attempt_timeout", stated.attempt_timeout, 1)?
                .filter(|ms| *ms != usual.attempt_ms),
        };
        Ok((key, terms))
    }

    fn text_of(&self, terms: &ScheduleTerms) -> Option<String> {
        open_text(&self.secrets.sealing, &terms.recipient.fleet, &terms.sealed)
    }

    fn has_same_terms(&self, old: &ScheduleTerms, new: &ScheduleTerms) -> bool {
        *old == ScheduleTerms { sealed: old.sealed.clone(), ..new.clone() }
            && self.text_of(old) == self.text_of(new)
    }
}

#[fleet_proto::service]
impl ScheduleService for Tasks {
    async fn set_schedule(
        &self,
        caller: Caller,
        mut request: v1::SetScheduleRequest,
    ) -> Result<v1::SetScheduleResponse, Status> {
        let version = StatedVersion::parse(request.api_version)?;
        let stated = request.schedule.get_or_insert_default();
        let key = parse_name("schedule.name", &stated.name)?;
        let stored = self
            .store
            .read(|state| state.schedules().get(&key).map(|it| Schedule::clone(it)))
            .await?;
        let mut completed = stated.clone();
        let keep = |old: &Schedule| version.keep("schedule", &as_stated(old), &mut completed, &[]);
        let kept_fields = stored.as_ref().map(keep).unwrap_or_default();
        let (key, terms) = self.parse_schedule(&caller, &completed)?;
        // The log holds a hash of the request, from which a reader could guess a short prompt.
        stated.text =
            keyed_number(&self.secrets.agent_token_key, stated.text.as_bytes()).to_string();
        let (times, next) = next_time(&terms)?;
        if stored.as_ref().is_none_or(|old| old.terms.cron != terms.cron) {
            check_new(&terms.cron)?;
        }
        let is_done = self.store.is_done(&request.request_id, &request).await?;
        let old = stored.filter(|_| !(is_done && request.only_new));
        if request.only_new && old.is_some() {
            return Err(from_rejection(&Rejection::from(TaskRejection::ScheduleExists(
                key.0, key.1,
            ))));
        }
        if let Some(old) = old.as_ref().filter(|_| version == StatedVersion::None && !is_done) {
            let result = as_stated(&Schedule { terms: terms.clone(), ..old.clone() });
            check_nothing_erased(&erased("schedule", &as_stated(old), &completed, &result))?;
        }
        let next_times = std::iter::successors(Some(next), |time| times.after(*time));
        let response = v1::SetScheduleResponse {
            kept_fields,
            next_times: next_times.take(3).map(|time| times.show(time)).collect(),
            warnings: warnings(&terms.cron),
            attempts_max: terms.of_task(&key.1).failures_max,
            existed: old.is_some(),
            changed: is_done || !old.is_some_and(|old| self.has_same_terms(&old.terms, &terms)),
        };
        let (recipient, bytes) = (terms.recipient.clone(), SMALL + terms.sealed.len());
        let set = SetSchedule { name: key.1, terms, next, must_be_new: request.only_new };
        let set = Operation::SetSchedule(set);
        if request.validate_only {
            self.proposer.check_readable(&set)?;
        } else if !is_done {
            self.raft.read(|state| self.recipients(state, &recipient))?;
            let key = idempotency(&request.request_id, &request)?;
            self.proposer.commit(key, bytes, Box::new(|_| Ok(set))).await?;
        }
        Ok(response)
    }

    async fn list_schedules(
        &self,
        caller: Caller,
        request: v1::ListSchedulesRequest,
    ) -> Result<v1::ListSchedulesResponse, Status> {
        let fleet = parse_parent(&request.parent)?;
        let mut page = Page::new(request.page_size, &request.page_token)?;
        let start = page.start(|name| parse_name("page_token", name))?;
        let show = |schedule: &Schedule| {
            let text = caller.sees_values().then(|| self.text_of(&schedule.terms)).flatten();
            let text_hidden = text.is_none();
            let shown = convert::schedule(schedule);
            v1::Schedule {
                text: text.unwrap_or_default(),
                text_hidden,
                tell: shown.tell.filter(|_| !text_hidden),
                warnings: warnings(&schedule.terms.cron),
                ..shown
            }
        };
        let fill = |state: &State| {
            let all = state.schedules().range((start, Bound::Unbounded));
            let listed = all
                .filter(|((of, _), _)| caller.sees(of) && fleet.as_ref().is_none_or(|it| it == of));
            page.fill(listed.map(|(_, schedule)| show(schedule)));
            check_fleet(state, fleet.as_ref())
        };
        self.store.read(fill).await??;
        let (schedules, next_page_token) = page.finish(|schedule| &schedule.name);
        Ok(v1::ListSchedulesResponse { schedules, next_page_token })
    }

    async fn pause_schedule(
        &self,
        request: v1::PauseScheduleRequest,
    ) -> Result<v1::PauseScheduleResponse, Status> {
        let schedule = parse_name("name", &request.name)?;
        let terms =
            self.store.read(|state| require(state, &schedule).map(|it| it.terms.clone())).await??;
        let next = request.resume.then(|| next_time(&terms)).transpose()?.map(|(_, next)| next);
        let pause = Operation::PauseSchedule(PauseSchedule { schedule, next });
        self.store.change(&request.request_id, &request, pause).await?;
        Ok(v1::PauseScheduleResponse {})
    }

    async fn run_schedule(
        &self,
        request: v1::RunScheduleRequest,
    ) -> Result<v1::RunScheduleResponse, Status> {
        let name = parse_name("name", &request.name)?;
        let occasion = match resource::parse_request_id(&request.request_id)? {
            Some(id) => format!("for {id}"),
            None => format!("once {}", rand::random::<u128>()),
        };
        let find = |state: &State| {
            let schedule = require(state, &name)?;
            self.recipients(state, &schedule.terms.recipient)?;
            let key = &self.secrets.agent_token_key;
            Ok::<_, Status>(task_of(state, &self.runtimes, key, schedule, &occasion))
        };
        let submit = self.store.read(find).await??;
        let task = resource::task(&submit.fleet, submit.id);
        let bytes = SMALL + submit.sealed.len() + submit.agents.len() * 64;
        self.proposer.commit(None, bytes, Box::new(|_| Ok(Operation::SubmitTasks(submit)))).await?;
        Ok(v1::RunScheduleResponse { task })
    }

    async fn delete_schedule(
        &self,
        request: v1::DeleteScheduleRequest,
    ) -> Result<v1::DeleteScheduleResponse, Status> {
        let schedule = parse_name("name", &request.name)?;
        let delete = Operation::DeleteSchedule(DeleteSchedule { schedule });
        self.store.change(&request.request_id, &request, delete).await?;
        Ok(v1::DeleteScheduleResponse {})
    }
}
