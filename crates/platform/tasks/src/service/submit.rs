//! Checks a submission, finds its agents, and derives its id from the caller's key.

use std::collections::BTreeSet;

use fleet_api::takes_messages;
use fleet_client::sessions::keep_session;
use fleet_control::{
    auth::{
        caller::Caller,
        sealing::{keyed_number, seal_text},
    },
    proposer::SMALL,
};
use fleet_core::{
    Operation, Outcome, Rejection, State, TaskRejection, commands::SubmitTasks, model::Question,
    model::TaskTerms,
};
use fleet_proto::{
    convert::api::count,
    error::{from_rejection, invalid_field, status},
    resource,
    v1::{SubmitTaskRequest, SubmitTaskResponse},
};
use fleet_types::{
    AgentId, AgentName, FleetName, Group, SessionName, TaskId,
    limits::{
        BATCH_PREDECESSORS_MAX, GROUP_MEMBERS_MAX, TASK_ATTEMPTS_MAX, TASK_SECONDS_MAX,
        TASK_TEXT_BYTES_MAX,
    },
};
use prost::Message;
use tonic::{Code, Status};

use super::view::{check_call_is_open, find_all, is_confined};
use super::{replay, title};
use crate::{Tasks, leader::members};

/// Longest name of a conversation, in bytes.
const SESSION_BYTES_MAX: usize = 64;
/// Number of the tasks of a batch that run at the same time, unless the caller states a number.
const AT_ONCE: u32 = 10;

pub(super) fn parse_group(field: &str, fleet: &FleetName, name: &str) -> Result<Group, Status> {
    // Responses name an agent by its resource name, and the command line as FLEET/AGENT.
    let prefixes: [String; 2] = [format!("fleets/{fleet}/agents/"), format!("{fleet}/")];
    let own: &str = prefixes.iter().find_map(|it| name.strip_prefix(it.as_str())).unwrap_or(name);
    if own.contains('/') {
        let why =
            format!("{name:.100} is not in the fleet {fleet}: write a name like web-1 or web-*");
        return Err(invalid_field("INVALID_NAME", field, name, why));
    }
    let group = format!("{fleet}/{own}").parse();
    group.map_err(|error| invalid_field("INVALID_NAME", field, name, error))
}

/// Checks a prompt. The refusal does not repeat the prompt.
pub(super) fn check_text(field: &str, text: &str, bytes_max: usize) -> Result<(), Status> {
    if text.trim().is_empty() {
        return Err(invalid_field("MESSAGE_EMPTY", field, "", "the prompt is empty"));
    }
    if text.len() > bytes_max {
        let why = format!(
            "the prompt has {} bytes, and {bytes_max} are allowed: put longer material into a file \
             that the agent can read",
            text.len()
        );
        return Err(invalid_field("TOO_LONG", field, &text.len().to_string(), why));
    }
    Ok(())
}

pub(super) fn check_attempts(field: &str, count: u32) -> Result<(), Status> {
    if count <= TASK_ATTEMPTS_MAX {
        return Ok(());
    }
    let why: String = format!("{count} attempts are too many: state up to {TASK_ATTEMPTS_MAX}");
    Err(invalid_field("LIMIT_REACHED", field, &count.to_string(), why))
}

pub(super) fn check_session(field: &str, name: &str) -> Result<(), Status> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_:.".contains(c);
    if name.len() <= SESSION_BYTES_MAX && name.chars().all(is_allowed) {
        return Ok(());
    }
    let why = format!(
        "{name:.80?} is no name: use at most {SESSION_BYTES_MAX} letters, digits and characters of -_:."
    );
    Err(invalid_field("INVALID_NAME", field, name, why))
}

/// Returns the name that separates the sessions and request ids of a confined caller from others.
///
/// The number of a purge separates an agent from its namesake in the purged fleet.
fn namespace_of(state: &State, caller: &Caller) -> String {
    let Caller::Agent(agent) = caller else { return caller.submitter() };
    match state.tenancy(&agent.fleet).map_or(0, |it| it.purge) {
        0 => caller.name(),
        purge => format!("{}#{purge}", caller.name()),
    }
}

/// Returns a duration from `seconds_min` to a week in milliseconds; none if the caller states none.
pub(super) fn parse_time(
    field: &str,
    stated: Option<prost_types::Duration>,
    seconds_min: u64,
) -> Result<Option<u64>, Status> {
    let Some(stated) = stated.filter(|it| *it != prost_types::Duration::default()) else {
        return Ok(None);
    };
    let time = std::time::Duration::try_from(stated).ok();
    let time = time.filter(|time| (seconds_min..=TASK_SECONDS_MAX).contains(&time.as_secs()));
    let ms = time.and_then(|time| u64::try_from(time.as_millis()).ok()).ok_or_else(|| {
        let why = format!("{stated} is out of range: state from {seconds_min} s to 7 days");
        invalid_field("LIMIT_REACHED", field, &stated.to_string(), why)
    })?;
    Ok(Some(ms))
}

/// Returns the tasks that must end first, with the tasks of each batch.
fn predecessors(
    state: &State,
    caller: &Caller,
    request: &SubmitTaskRequest,
) -> Result<Vec<TaskId>, Status> {
    let most = if request.each { BATCH_PREDECESSORS_MAX } else { GROUP_MEMBERS_MAX };
    let mut seen = BTreeSet::new();
    let mut ids = Vec::new();
    for (position, name) in request.after.iter().enumerate() {
        let tasks = find_all(state, caller, &resource::parse_in_fleet("after", "tasks", name)?)?;
        tasks.iter().try_for_each(|task| check_call_is_open(caller, task))?;
        if let Some(old) =
            tasks.iter().find(|it| it.is_result_expired(fleet_runtime::clock::cluster_now()))
        {
            return Err(from_rejection(
                &TaskRejection::TextGone(old.agent.fleet.clone(), old.id).into(),
            ));
        }
        ids.extend(tasks.iter().map(|task| task.id).filter(|id| seen.insert(*id)));
        if ids.len() > most || position >= most {
            let why =
                format!("this submission may follow at most {most} tasks: combine some first");
            return Err(invalid_field("LIMIT_REACHED", "after", name, why));
        }
    }
    Ok(ids)
}

impl Tasks {
    /// Returns the agents of a group that take tasks, of which there must be one.
    pub(super) fn recipients(
        &self,
        state: &State,
        group: &Group,
    ) -> Result<Vec<AgentName>, Status> {
        let fleet = group.fleet.clone();
        if !state.fleets().contains_key(&fleet) {
            return Err(from_rejection(&Rejection::FleetUnknown(fleet)));
        }
        let subject = group.to_string();
        let about = [("subject", subject.as_str())];
        if let Some(agent) = group.single() {
            let id = AgentId { fleet, agent };
            let agent = state
                .agent(&id)
                .ok_or_else(|| from_rejection(&Rejection::AgentUnknown(id.clone())))?;
            if !takes_messages(&self.runtimes, agent) {
                let why = format!(
                    "agent {id} has the runtime {}, which takes no messages; the runtime command \
                     runs any program for each task",
                    agent.spec.runtime
                );
                return Err(status(Code::FailedPrecondition, "NOT_SUPPORTED", why, &about));
            }
        }
        let names = members(state, &self.runtimes, group);
        if names.is_empty() {
            let why =
                format!("no agent of {group} takes tasks; `fleet-cluster agent list` shows them");
            return Err(status(Code::NotFound, "AGENT_NOT_FOUND", why, &about));
        }
        Ok(names)
    }

    /// Returns whether a request is a chat whose fleet forbids repeats.
    fn is_single_chat(&self, request: &SubmitTaskRequest) -> Result<bool, Status> {
        let fleet = resource::parse_fleet("parent", &request.parent)?;
        let choice = |state: &State| state.fleets().get(&fleet)?.models.repeats_chats;
        Ok(request.is_chat && request.attempts_max == 0 && self.raft.read(choice) == Some(false))
    }

    /// Returns the terms of a request, without the tasks that must end first.
    fn terms(&self, caller: &Caller, request: &SubmitTaskRequest) -> Result<TaskTerms, Status> {
        check_text("text", &request.text, TASK_TEXT_BYTES_MAX)?;
        check_session("session", &request.session)?;
        self.check_files(request)?;
        resource::parse_request_id(&request.request_id)?;
        let SubmitTaskRequest { each, at_once, attempts_max, even_if_failed, .. } = *request;
        check_attempts("attempts_max", attempts_max)?;
        let attempts_max = if self.is_single_chat(request)? { 1 } else { attempts_max };
        if each && matches!(caller, Caller::Agent(_)) {
            let why = "an agent submits one task at a time: leave `each` out";
            return Err(status(Code::PermissionDenied, "NOT_ALLOWED", why, &[]));
        }
        let key = &self.secrets.agent_token_key;
        let usual = TaskTerms::new(caller.submitter());
        let mut session = request.session.clone();
        if is_confined(caller) && !session.is_empty() {
            // Otherwise a caller could read the conversation of another caller.
            let owner: String = self.raft.read(|state| namespace_of(state, caller));
            let submitter: u64 = keyed_number(key, owner.as_bytes());
            session = SessionName::of_message(&session).within_submitter(submitter).into();
        }
        let content = SubmitTaskRequest {
            request_id: String::new(),
            upload_id: String::new(),
            // Earlier releases have stored the fingerprints of questions without this field.
            is_chat: false,
            ..request.clone()
        };
        let fleet = resource::parse_fleet("parent", &request.parent)?;
        let or = |stated: u32, usual: u32| if stated == 0 { usual } else { stated };
        Ok(TaskTerms {
            priority: super::queue::parse_priority(request.priority)?,
            title: title::parse(&request.title)?,
            tell: self.parse_tell(caller, &fleet, "tell", request.tell.as_ref())?,
            fingerprint: keyed_number(key, &content.encode_to_vec()),
            session,
            even_if_failed,
            at_once: if each { or(at_once, AT_ONCE) } else { 0 },
            failures_max: or(attempts_max, usual.failures_max),
            states_default_failures: attempts_max == usual.failures_max,
            attempt_ms: parse_time("attempt_timeout", request.attempt_timeout, 1)?
                .unwrap_or(usual.attempt_ms),
            lifetime_ms: parse_time("ttl", request.ttl, 1)?.unwrap_or(usual.lifetime_ms),
            clean_workspace: request.clean_workspace,
            needs_approval: request.confirm,
            keep_ms: super::files::parse_keep(request.result_ttl)?,
            ..usual
        })
    }

    /// Returns the id of a submission.
    ///
    /// A further attempt of an agent repeats its delegations, and must find their tasks. So an
    /// agent's request without a key gets one from its content and from the agent's running task.
    fn submission_id(
        &self,
        state: &State,
        caller: &Caller,
        request: &SubmitTaskRequest,
        terms: &TaskTerms,
    ) -> TaskId {
        let owner: String =
            if is_confined(caller) { namespace_of(state, caller) } else { String::new() };
        let id_of = |key: &str| -> TaskId {
            let purpose: String = format!("submission\0{}\0{owner}\0{key}", request.parent);
            TaskId(keyed_number(&self.secrets.agent_token_key, purpose.as_bytes())).submission()
        };
        let mut key: String = match replay::asking_task(state, caller, request) {
            // A retry of the parent changes its deadline, and gets new children.
            Some(it) => format!("\0{}\0{}\0{}", it.id, it.deadline.0, terms.fingerprint),
            None if request.request_id.is_empty() => return TaskId(rand::random()).submission(),
            None => return id_of(&request.request_id),
        };
        // The limit of delegated tasks bounds this loop.
        while replay::is_taken(state, id_of(&key), terms.question) {
            key.push('+');
        }
        id_of(&key)
    }

    pub(super) async fn submit(
        &self,
        caller: &Caller,
        request: &SubmitTaskRequest,
    ) -> Result<SubmitTaskResponse, Status> {
        let fleet = resource::parse_fleet("parent", &request.parent)?;
        let group = parse_group("recipient", &fleet, &request.recipient)?;
        let mut terms = self.terms(caller, request)?;
        let question: Option<Question> = self.question(caller, request).await?;
        terms.question = question;
        let key = &self.secrets.sealing;
        let delegator = if let Caller::Agent(agent) = caller { Some(agent.clone()) } else { None };
        let find = |state: &State| {
            // This check comes first, so that an agent learns no names of a closed fleet.
            if let Some(agent) = &delegator
                && !state.fleets_open_to(&agent.fleet).any(|open| *open == fleet)
            {
                let refusal = TaskRejection::NotCaller(agent.clone(), fleet.clone());
                return Err(from_rejection(&refusal.into()));
            }
            let id = self.submission_id(state, caller, request, &terms);
            // The agents and the earlier tasks of a repeated submission may be gone.
            if state.tasks_named(id).next().is_some() {
                return Ok((id, Vec::new(), Vec::new()));
            }
            Ok((id, self.recipients(state, &group)?, predecessors(state, caller, request)?))
        };
        let (id, mut agents, after) = self.store.read_to_commit(find).await??;
        terms.after = after;
        if request.clean_workspace {
            self.check_workspaces(&fleet, &agents)?;
        }
        if !request.files.is_empty() && !agents.is_empty() {
            terms.inputs = Some(Box::pin(self.commit_inputs(caller, &fleet, request)).await?);
        }
        if !request.each {
            keep_session(&request.session, &mut agents);
        }
        let sealed = seal_text(key, &fleet, &request.text);
        let bytes = SMALL + sealed.len() + agents.len() * 64 + terms.after.len() * 8;
        let name = resource::task(&fleet, id);
        let submit = SubmitTasks {
            id,
            fleet,
            agents,
            terms,
            sealed,
            caller: delegator,
            idle_callers: Vec::new(),
        };
        let submit: SubmitTasks = self.queued(submit, &group);
        let committed =
            self.proposer.commit(None, bytes, Box::new(|_| Ok(Operation::SubmitTasks(submit))));
        let repeated = matches!(committed.await?, Outcome::Repeated(_));
        if repeated && self.raft.read(|state| replay::is_taken(state, id, question)) {
            // A simultaneous question was faster, so this question gets the next task.
            return Box::pin(self.submit(caller, request)).await;
        }
        let replayed: bool = repeated && self.raft.read(|state| replay::is_replayed(state, id));
        let task_count = count(self.raft.read(|state| state.tasks_named(id).count()));
        Ok(SubmitTaskResponse { name, task_count, repeated, replayed })
    }
}
