//! Cancels or retries all tasks that fit a filter.
//!
//! Each task gets a command of its own, so that log entries stay small and a refusal concerns one
//! task. A first command stores the request's id and time. A repeated call continues the work, and
//! leaves out the tasks that were submitted or have failed after that time.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use fleet_control::auth::{caller::Caller, request_ids::stored_id};
use fleet_core::{
    Operation, Outcome, State,
    commands::{CancelTasks, RecordAccess, RetryTasks},
    model::{RequestRecord, Task, TaskState, TaskTerms},
};
use fleet_proto::{
    convert::{api::count, tasks::task_state},
    error::{invalid_field, reason, status},
    resource, v1,
};
use fleet_types::{FleetName, RequestId, TaskId};
use futures::future::join_all;
use prost::Name;
use tonic::{Code, Status};

use super::{
    Scope, parse_name,
    view::{find_all, sees},
};
use crate::Tasks;

/// Most tasks that one read looks at, because apply waits for the read.
const READ_MAX: usize = 2_000;
/// Most commands of a call that wait for their commit together.
const STEP_MAX: usize = 250;
/// Most refused tasks that a response names.
const REFUSALS_NAMED_MAX: usize = 10;
/// Longest time for which a retry waits for the end of a cascade.
const CASCADE_WAIT: Duration = Duration::from_secs(5);
/// Pause between two looks at a cascade.
const CASCADE_POLL: Duration = Duration::from_millis(20);

/// The effect of a call on its tasks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Cancel,
    Retry,
}

/// The fields that the requests of both actions have.
pub(super) struct Order<'a> {
    pub(super) action: Action,
    pub(super) filter: Option<&'a v1::TaskFilter>,
    pub(super) validate_only: bool,
    pub(super) request_id: &'a str,
}

/// A checked filter.
struct Filter<'a> {
    caller: &'a Caller,
    action: Action,
    scope: Scope,
    states: Vec<TaskState>,
    name: Option<(FleetName, TaskId)>,
    has_chain: bool,
    /// The first call with the same request id, if this call repeats that call.
    first_call: Option<RequestRecord>,
}

/// The facts about a task that the selection needs after the read.
struct Candidate {
    id: TaskId,
    terms: Arc<TaskTerms>,
    is_in_scope: bool,
    fits: bool,
    has_succeeded: bool,
}

fn parse_states(action: Action, filter: &v1::TaskFilter) -> Result<Vec<TaskState>, Status> {
    use TaskState::{Cancelled, Failed, Running, Waiting};
    let (possible, advice): ([TaskState; 2], &str) = match action {
        Action::Cancel => ([Waiting, Running], "only waiting and running tasks can be cancelled"),
        Action::Retry => ([Failed, Cancelled], "only failed and cancelled tasks can be retried"),
    };
    if filter.states.is_empty() {
        // A wide filter must not revive the tasks that somebody has cancelled on purpose.
        let is_wide_retry: bool = action == Action::Retry && filter.name.is_empty();
        return Ok(if is_wide_retry { vec![Failed] } else { possible.into() });
    }
    let parse = |code: i32| {
        possible.into_iter().find(|it| i32::from(task_state(*it)) == code).ok_or_else(|| {
            let value: String = v1::task::State::try_from(code)
                .map_or_else(|_| code.to_string(), |it| it.as_str_name().into());
            invalid_field("FILTER_INVALID", "filter.states", &value, advice)
        })
    };
    filter.states.iter().copied().collect::<BTreeSet<i32>>().into_iter().map(parse).collect()
}

impl<'a> Filter<'a> {
    fn parse(caller: &'a Caller, order: &Order<'_>) -> Result<Self, Status> {
        let Some(filter) = order.filter.filter(|it| !it.parent.is_empty()) else {
            let advice: &str = "name a fleet, or \"fleets/-\" for all fleets";
            return Err(invalid_field("FILTER_INVALID", "filter.parent", "", advice));
        };
        if filter.chain && filter.name.is_empty() {
            let advice: &str = "a chain needs the name of one of its tasks";
            return Err(invalid_field("FILTER_INVALID", "filter.name", "", advice));
        }
        Ok(Self {
            caller,
            action: order.action,
            scope: Scope::parse(&filter.parent, &filter.recipient)?,
            states: parse_states(order.action, filter)?,
            name: (!filter.name.is_empty()).then(|| parse_name(&filter.name)).transpose()?,
            has_chain: filter.chain,
            first_call: None,
        })
    }

    /// Returns whether a task was submitted, or has ended, after the first call.
    fn is_newer(&self, task: &Task) -> bool {
        self.first_call.as_ref().is_some_and(|first| match self.action {
            Action::Cancel => task.created > first.at,
            Action::Retry => {
                task.ended > first.at || task.attempt.is_some_and(|it| it.revision > first.revision)
            }
        })
    }

    fn fits(&self, task: &Task) -> bool {
        // No call of a tool can be retried, and only a caller who names one should hear that.
        let is_skipped: bool =
            task.is_call() && self.action == Action::Retry && self.name.is_none();
        self.states.contains(&task.state)
            && self.scope.covers(task)
            && !self.is_newer(task)
            && !is_skipped
    }

    fn candidate(&self, task: &Task) -> Option<Candidate> {
        sees(self.caller, task).then(|| Candidate {
            id: task.id,
            terms: task.terms.clone(),
            is_in_scope: self.scope.covers(task),
            fits: self.fits(task),
            has_succeeded: task.state == TaskState::Succeeded && !self.is_newer(task),
        })
    }

    /// Refuses unknown names, so that a typing error does not look like an empty queue.
    fn check(&self, state: &State, has_tasks: bool) -> Result<(), Status> {
        self.scope.check(state, self.caller)?;
        if let Some(name) = &self.name {
            find_all(state, self.caller, name)?;
        }
        match (&self.scope.fleet, self.scope.group.as_ref().filter(|_| !has_tasks)) {
            (Some(fleet), Some(group))
                if !state.fleet_agents(fleet).any(|it| group.contains(&it.id.agent)) =>
            {
                let why: String = format!(
                    "no agent and no task fits {group}; `fleet-cluster task list` shows the tasks"
                );
                let subject: String = group.to_string();
                Err(status(Code::NotFound, "AGENT_NOT_FOUND", why, &[("subject", &subject)]))
            }
            _ => Ok(()),
        }
    }

    /// Returns the selected tasks among `all`, which has the newest first, in the order of work.
    fn select(&self, all: &[Candidate]) -> Vec<TaskId> {
        let named: Option<BTreeSet<TaskId>> = self.name.as_ref().map(|(_, name)| {
            let ids = all.iter().map(|it| it.id).filter(|id| name.members().contains(id));
            if self.has_chain { chain_of(ids.collect(), all) } else { ids.collect() }
        });
        let fitting = all.iter().filter(|it| it.fits).map(|it| it.id);
        let selected = fitting.filter(|id| named.as_ref().is_none_or(|it| it.contains(id)));
        match self.action {
            // The newest end first, so that no end lets another selected task begin.
            Action::Cancel => selected.collect(),
            // A task can wait again only after its predecessors.
            Action::Retry => selected.rev().collect(),
        }
    }

    /// Returns the name of a task and its command, unless the task no longer fits.
    fn command(&self, state: &State, id: TaskId) -> Option<(String, Operation)> {
        let fleet: FleetName = state.task(id).filter(|it| self.fits(it))?.agent.fleet.clone();
        let name: String = resource::task(&fleet, id);
        Some(match self.action {
            Action::Cancel => (name, Operation::CancelTasks(CancelTasks { fleet, id })),
            Action::Retry => (name, Operation::RetryTasks(RetryTasks { fleet, id })),
        })
    }
}

/// Adds the predecessors that have not succeeded to `chain`, and then all successors.
///
/// Each direction takes one pass, because a task is newer than its predecessors.
fn chain_of(mut chain: BTreeSet<TaskId>, all: &[Candidate]) -> BTreeSet<TaskId> {
    let mut awaited: BTreeSet<TaskId> = chain.clone();
    for task in all.iter().filter(|it| !it.has_succeeded) {
        if awaited.contains(&task.id) {
            chain.insert(task.id);
            awaited.extend(&task.terms.after);
        }
    }
    for task in all.iter().rev() {
        if task.terms.after.iter().any(|id| chain.contains(id)) {
            chain.insert(task.id);
        }
    }
    chain
}

impl Tasks {
    /// Waits until failures have reached their dependents, so that a retry selects whole chains.
    async fn await_cascades(&self, caller: &Caller) -> Result<(), Status> {
        let ended = async {
            while self.raft.read(|state| state.cascading_tasks().any(|it| sees(caller, it))) {
                tokio::time::sleep(CASCADE_POLL).await;
            }
        };
        let why: &str = "the cluster is still ending the successors of a failed task; try again";
        tokio::time::timeout(CASCADE_WAIT, ended)
            .await
            .map_err(|_| status(Code::Unavailable, "OVERLOADED", why.to_owned(), &[]))
    }

    /// Returns all tasks that the caller sees, the newest first.
    async fn candidates(&self, filter: &Filter<'_>) -> Vec<Candidate> {
        let mut all: Vec<Candidate> = Vec::new();
        let mut next: Option<u64> = Some(u64::MAX);
        while let Some(end) = next.take() {
            self.raft.read(|state| {
                for task in state.tasks_before(end).take(READ_MAX) {
                    next = Some(task.serial);
                    all.extend(filter.candidate(task));
                }
            });
            tokio::task::yield_now().await;
        }
        all
    }

    /// Commits the commands for some tasks, and adds their outcomes to `report`.
    async fn steer_step(
        &self,
        filter: &Filter<'_>,
        ids: &[TaskId],
        report: &mut v1::TaskReport,
    ) -> Result<(), Status> {
        let (names, commands): (Vec<String>, Vec<Operation>) =
            self.raft.read(|state| ids.iter().filter_map(|id| filter.command(state, *id)).unzip());
        let outcomes: Vec<Result<Outcome, Status>> =
            join_all(commands.into_iter().map(|it| self.proposer.submit(it))).await;
        for (name, outcome) in names.into_iter().zip(outcomes) {
            let Err(refusal) = outcome else {
                report.task_count += 1;
                continue;
            };
            if matches!(refusal.code(), Code::Unavailable | Code::Unknown) {
                return Err(refusal);
            }
            let reason: String = reason(&refusal).unwrap_or_default();
            // Another call has retried the task meanwhile.
            if reason == "TASK_NOT_FAILED" {
                continue;
            }
            report.refused_count += 1;
            if report.refusals.len() < REFUSALS_NAMED_MAX {
                let message: String = refusal.message().into();
                report.refusals.push(v1::TaskRefusal { name, reason, message });
            }
        }
        self.raft.read(|state| {
            let tasks = ids.iter().filter_map(|id| state.task(*id));
            let stopping = tasks.filter(|task| task.cancel_reason.is_some());
            report.stopping_tasks.extend(stopping.map(|it| resource::task(&it.agent.fleet, it.id)));
        });
        Ok(())
    }

    /// Carries out an order, which comes from `request`.
    pub(super) async fn steer_tasks(
        &self,
        caller: &Caller,
        order: Order<'_>,
        request: &impl Name,
    ) -> Result<v1::TaskReport, Status> {
        let mut filter: Filter<'_> = Filter::parse(caller, &order)?;
        let key: Option<RequestId> = stored_id(order.request_id)?;
        let key: Option<&RequestId> = key.as_ref().filter(|_| !order.validate_only);
        filter.first_call = self.store.read(|state| state.requests().get(key?).cloned()).await?;
        if order.action == Action::Retry {
            self.await_cascades(caller).await?;
        }
        let all: Vec<Candidate> = self.candidates(&filter).await;
        let has_tasks: bool = all.iter().any(|it| it.is_in_scope);
        self.raft.read(|state| filter.check(state, has_tasks))?;
        let selected: Vec<TaskId> = filter.select(&all);
        let begin: Operation = Operation::RecordAccess(RecordAccess);
        if order.validate_only {
            self.proposer.check_readable(&begin)?;
            return Ok(v1::TaskReport { task_count: count(selected.len()), ..Default::default() });
        }
        let begun: Outcome = self.store.change(order.request_id, request, begin).await?;
        let repeated: bool = matches!(begun, Outcome::Repeated(_));
        let mut report: v1::TaskReport = v1::TaskReport { repeated, ..Default::default() };
        for ids in selected.chunks(STEP_MAX) {
            self.steer_step(&filter, ids, &mut report).await?;
        }
        Ok(report)
    }
}
