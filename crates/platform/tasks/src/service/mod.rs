//! `fleet.v1.TaskService`.
//!
//! `submit.rs` stores tasks, and `view.rs` shows them to callers. `approvals.rs` stores and decides
//! the held tasks. `schedule.rs` is `fleet.v1.ScheduleService`.

mod approvals;
mod files;
mod queue;
mod replay;
mod schedule;
mod steer;
mod submit;
mod title;
mod view;

use std::{
    collections::BTreeSet,
    ops::{Bound, RangeBounds},
    time::Duration,
};

use fleet_api::{paging::Page, takes_messages, unmasked};
use fleet_client::connect_node;
use fleet_control::{auth::caller::Caller, leader::Budgets};
use fleet_core::{
    Agent, Key, Lifecycle, Operation, Rejection, State,
    commands::{CancelTasks, RetryTasks},
    model::Task,
};
use fleet_proto::{
    convert::{api::count, tasks::task_state},
    error::{from_rejection, invalid_field, status},
    host::{ReadTaskLogRequest, attempt_service_client::AttemptServiceClient},
    resource,
    v1::{self, task_service_server::TaskService},
};
use fleet_types::{AgentId, FleetName, Group, TaskId};
use tokio::sync::broadcast::error::RecvError;
use tonic::{Code, Status};

use self::view::{find, find_all, sees};
use crate::Tasks;

/// Time for which `WaitForTask` waits unless the caller states one, and the longest such time.
const WAIT: Duration = Duration::from_secs(30);
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Most held or decided tasks in a page, because each may come with the arguments of its call.
const HELD_PAGE_MAX: i32 = 50;

fn parse_name(name: &str) -> Result<(FleetName, TaskId), Status> {
    resource::parse_in_fleet("name", "tasks", name)
}

/// The agents that a list concerns.
struct Scope {
    /// None for all fleets.
    fleet: Option<FleetName>,
    /// None for all agents. The fleet of the group does not count.
    group: Option<Group>,
}

/// Parses the `parent` of a list; none stands for all fleets.
fn parse_parent(parent: &str) -> Result<Option<FleetName>, Status> {
    (!matches!(parent, "" | "fleets/-"))
        .then(|| resource::parse_fleet("parent", parent))
        .transpose()
}

/// Refuses a list of a fleet that does not exist, because the list would look empty.
fn check_fleet(state: &State, fleet: Option<&FleetName>) -> Result<(), Status> {
    let is_known = |it| state.fleets().contains_key(it) || state.task_counts().contains_key(it);
    match fleet.filter(|fleet| !is_known(*fleet)) {
        Some(unknown) => Err(from_rejection(&Rejection::FleetUnknown(unknown.clone()))),
        None => Ok(()),
    }
}

impl Scope {
    fn parse(parent: &str, recipient: &str) -> Result<Self, Status> {
        let fleet = parse_parent(parent)?;
        if fleet.is_none() && recipient.contains('/') {
            let why = "a name with a fleet needs that fleet as `parent`, in place of fleets/-";
            return Err(fleet_proto::error::invalid_field(
                "INVALID_NAME",
                "recipient",
                recipient,
                why,
            ));
        }
        let named = fleet.clone().unwrap_or_else(|| "any".parse().expect("a valid name"));
        let group =
            (!recipient.is_empty()).then(|| submit::parse_group("recipient", &named, recipient));
        Ok(Self { fleet, group: group.transpose()? })
    }

    fn contains(&self, agent: &AgentId) -> bool {
        self.fleet.as_ref().is_none_or(|fleet| *fleet == agent.fleet)
            && self.group.as_ref().is_none_or(|group| group.contains(&agent.agent))
    }

    fn covers(&self, task: &Task) -> bool {
        self.fleet.as_ref().is_none_or(|fleet| *fleet == task.agent.fleet)
            && self.group.as_ref().is_none_or(|group| task.is_for(group))
    }

    /// Refuses an unknown fleet, except for an agent, which must learn no names.
    fn check(&self, state: &State, caller: &Caller) -> Result<(), Status> {
        check_fleet(state, self.fleet.as_ref().filter(|_| !matches!(caller, Caller::Agent(_))))
    }
}

impl Tasks {
    /// Returns the fleet and the id of a task or a batch that the caller may steer.
    async fn steered(&self, caller: &Caller, name: &str) -> Result<(FleetName, TaskId), Status> {
        let name = parse_name(name)?;
        self.store.read_to_commit(|state| find_all(state, caller, &name).map(drop)).await??;
        Ok(name)
    }

    fn page_of_tasks(
        &self,
        state: &State,
        caller: &Caller,
        request: &v1::ListTasksRequest,
    ) -> Result<v1::ListTasksResponse, Status> {
        let scope = Scope::parse(&request.parent, &request.recipient)?;
        scope.check(state, caller)?;
        let token = &request.page_token;
        let end = if token.is_empty() { Ok(u64::MAX) } else { token.parse() }.map_err(|_| {
            invalid_field("PAGE_TOKEN_INVALID", "page_token", token, "leave it out to begin a list")
        })?;
        let only_held: bool = request.needs_approval;
        if only_held && request.decided {
            let why: &str = "no task fits both `decided` and `needs_approval`: state one of them";
            return Err(invalid_field("FILTER_INVALID", "decided", "true", why));
        }
        let has_calls: bool = only_held || request.decided;
        let tasks: Box<dyn Iterator<Item = &Task>> = if request.name.is_empty() && only_held {
            Box::new(state.held_tasks().filter(|task| task.serial < end))
        } else if request.name.is_empty() {
            Box::new(state.tasks_before(end))
        } else {
            let named = find_all(state, caller, &parse_name(&request.name)?)?;
            Box::new(named.into_iter().rev().filter(|task| task.serial < end))
        };
        let states: BTreeSet<i32> = request.states.iter().copied().collect();
        let listed = tasks.filter(|task| {
            (states.is_empty() || states.contains(&task_state(task.state).into()))
                && scope.covers(task)
                && (!has_calls || task.terms.needs_approval && task.is_held() == only_held)
                && sees(caller, task)
        });
        let size: i32 = match request.page_size {
            stated if has_calls && (stated == 0 || stated > HELD_PAGE_MAX) => HELD_PAGE_MAX,
            stated => stated,
        };
        let mut page = Page::new(size, "")?;
        let mut budgets = Budgets::default();
        let mut last_seen = 0;
        let listed = listed.inspect(|task| last_seen = task.serial);
        page.fill(listed.map(|task| {
            let mut shown: v1::Task = self.show_task(state, task, &mut budgets);
            if has_calls {
                self.add_call(state, caller, task, &mut shown);
            }
            shown
        }));
        // The last task that the page has seen did not fit, and begins the next page.
        let next_page_token = page.has_more().then(|| (last_seen + 1).to_string());
        let (tasks, _) = page.finish(|task| &task.name);
        Ok(v1::ListTasksResponse { tasks, next_page_token: next_page_token.unwrap_or_default() })
    }

    fn show_recipient(&self, state: &State, agent: &Agent) -> v1::Recipient {
        let condition = self.observed.condition(state, agent, &self.leases, &self.meters);
        v1::Recipient {
            name: resource::agent(&agent.id),
            description: agent.wanted().description.to_string(),
            ready: state.takes_tasks(agent) && condition.is_ready(),
            is_avoided: !condition.takes_chats(),
            is_resting: self.observed.report_on(agent, |said| said.is_resting) == Some(true),
            is_busy: state.running_task(&agent.id).is_some() || self.is_in_chat(agent),
            open_tasks: count(state.count_open_tasks(&agent.id)),
        }
    }
}

#[fleet_proto::service]
impl TaskService for Tasks {
    async fn submit_task(
        &self,
        caller: Caller,
        request: v1::SubmitTaskRequest,
    ) -> Result<v1::SubmitTaskResponse, Status> {
        self.submit(&caller, &request).await
    }

    async fn get_task(
        &self,
        caller: Caller,
        request: v1::GetTaskRequest,
    ) -> Result<v1::GetTaskResponse, Status> {
        let name = parse_name(&request.name)?;
        let show = |state: &State| {
            find(state, &caller, &name).map(|task| self.show_whole_task(state, &caller, task))
        };
        Ok(v1::GetTaskResponse { task: Some(self.store.read(show).await??) })
    }

    async fn wait_for_task(
        &self,
        caller: Caller,
        request: v1::WaitForTaskRequest,
    ) -> Result<v1::WaitForTaskResponse, Status> {
        let name = parse_name(&request.name)?;
        let stated = request.timeout.map(|it| it.try_into().unwrap_or_default());
        let limit = stated.unwrap_or(WAIT).min(WAIT_MAX);
        let mut changes = self.raft.changes();
        self.store.read(|state| find(state, &caller, &name).map(drop)).await??;
        let ended = async {
            while self.raft.read(|state| state.task(name.1).is_some_and(Task::is_open)) {
                loop {
                    match changes.recv().await {
                        Ok(keys) if !keys.contains(&Key::Task(name.1)) => {}
                        Err(RecvError::Closed) => return,
                        _ => break,
                    }
                }
            }
        };
        // A former leader that is cut off would hear of no end, so its callers must ask again.
        let deposed = async {
            let mut status = self.raft.status();
            while status.is_leader {
                status = self.raft.status_after(&status).await;
            }
        };
        tokio::select! {
            () = ended => {}
            () = deposed => {}
            () = tokio::time::sleep(limit) => {}
        }
        let mut task = self.raft.read(|state| {
            find(state, &caller, &name).map(|task| self.show_whole_task(state, &caller, task))
        })?;
        task.text.clear();
        Ok(v1::WaitForTaskResponse { task: Some(task) })
    }

    async fn list_tasks(
        &self,
        caller: Caller,
        request: v1::ListTasksRequest,
    ) -> Result<v1::ListTasksResponse, Status> {
        let mut page: v1::ListTasksResponse =
            self.store.read(|state| self.page_of_tasks(state, &caller, &request)).await??;
        self.add_titles(&caller, &mut page.tasks);
        Ok(page)
    }

    async fn upload_task_files(
        &self,
        caller: Caller,
        request: v1::UploadTaskFilesRequest,
    ) -> Result<v1::UploadTaskFilesResponse, Status> {
        self.upload(&caller, request).await?;
        Ok(v1::UploadTaskFilesResponse {})
    }

    async fn get_task_result(
        &self,
        caller: Caller,
        request: v1::GetTaskResultRequest,
    ) -> Result<v1::GetTaskResultResponse, Status> {
        self.result_block(&caller, &request).await
    }

    async fn list_task_files(
        &self,
        caller: Caller,
        request: v1::ListTaskFilesRequest,
    ) -> Result<v1::ListTaskFilesResponse, Status> {
        self.result_files(&caller, &request.name).await
    }

    async fn get_task_log(
        &self,
        caller: Caller,
        request: v1::GetTaskLogRequest,
    ) -> Result<v1::GetTaskLogResponse, Status> {
        let name = parse_name(&request.name)?;
        let find_node = |state: &State| {
            let attempt = find(state, &caller, &name)?.attempt;
            let node = attempt.and_then(|attempt| state.nodes().get(&attempt.node));
            Ok::<_, Status>(node.map(|it| (it.id, it.name.clone(), it.address.api.clone())))
        };
        let Some((node, node_name, address)) = self.store.read(find_node).await?? else {
            return Ok(v1::GetTaskLogResponse::default());
        };
        let mut client = AttemptServiceClient::new(connect_node(&self.identity, node, &address)?);
        let is_restricted: bool = !caller.sees_values();
        let asked = ReadTaskLogRequest { task: name.1.0, offset: request.offset, is_restricted };
        let part = client.read_task_log(asked).await.map_err(|error| {
            let why = fleet_client::cause(&error);
            let why = format!("node {node_name}, which has the log, does not answer ({why})");
            status(Code::Unavailable, "NODE_UNREACHABLE", why, &[("node", node_name.as_str())])
        })?;
        if is_restricted && !part.get_ref().is_masked {
            let why: &str = "has no masked form of it, as under release 0.7.0: run the task again on \
                             an upgraded node";
            return Err(unmasked(node_name.as_str(), why));
        }
        Ok(v1::GetTaskLogResponse {
            data: part.into_inner().data,
            node_display_name: node_name.to_string(),
        })
    }

    async fn cancel_task(
        &self,
        caller: Caller,
        request: v1::CancelTaskRequest,
    ) -> Result<v1::CancelTaskResponse, Status> {
        let (fleet, id) = self.steered(&caller, &request.name).await?;
        let cancel = Operation::CancelTasks(CancelTasks { fleet, id });
        self.store.change(&request.request_id, &request, cancel).await?;
        Ok(v1::CancelTaskResponse {})
    }

    async fn approve_task(
        &self,
        caller: Caller,
        request: v1::ApproveTaskRequest,
    ) -> Result<v1::ApproveTaskResponse, Status> {
        let decide: Operation = self.decision(&caller, &request.name, true).await?;
        self.store.change(&request.request_id, &request, decide).await?;
        Ok(v1::ApproveTaskResponse {})
    }

    async fn decline_task(
        &self,
        caller: Caller,
        request: v1::DeclineTaskRequest,
    ) -> Result<v1::DeclineTaskResponse, Status> {
        let decide: Operation = self.decision(&caller, &request.name, false).await?;
        self.store.change(&request.request_id, &request, decide).await?;
        Ok(v1::DeclineTaskResponse {})
    }

    async fn retry_task(
        &self,
        caller: Caller,
        request: v1::RetryTaskRequest,
    ) -> Result<v1::RetryTaskResponse, Status> {
        let (fleet, id) = self.steered(&caller, &request.name).await?;
        let retry = Operation::RetryTasks(RetryTasks { fleet, id });
        self.store.change(&request.request_id, &request, retry).await?;
        Ok(v1::RetryTaskResponse {})
    }

    async fn cancel_tasks(
        &self,
        caller: Caller,
        request: v1::CancelTasksRequest,
    ) -> Result<v1::CancelTasksResponse, Status> {
        let order: steer::Order<'_> = steer::Order {
            action: steer::Action::Cancel,
            filter: request.filter.as_ref(),
            validate_only: request.validate_only,
            request_id: &request.request_id,
        };
        let report: v1::TaskReport = self.steer_tasks(&caller, order, &request).await?;
        Ok(v1::CancelTasksResponse { report: Some(report) })
    }

    async fn retry_tasks(
        &self,
        caller: Caller,
        request: v1::RetryTasksRequest,
    ) -> Result<v1::RetryTasksResponse, Status> {
        let order: steer::Order<'_> = steer::Order {
            action: steer::Action::Retry,
            filter: request.filter.as_ref(),
            validate_only: request.validate_only,
            request_id: &request.request_id,
        };
        let report: v1::TaskReport = self.steer_tasks(&caller, order, &request).await?;
        Ok(v1::RetryTasksResponse { report: Some(report) })
    }

    async fn list_recipients(
        &self,
        caller: Caller,
        request: v1::ListRecipientsRequest,
    ) -> Result<v1::ListRecipientsResponse, Status> {
        let scope = Scope::parse(&request.parent, &request.recipient)?;
        let mut page = Page::new(request.page_size, &request.page_token)?;
        let start = page.start(|name| resource::parse_agent("page_token", name))?;
        let names = (start, Bound::Unbounded);
        let fill = |state: &State| {
            scope.check(state, &caller)?;
            let (fleets, own): (Vec<&FleetName>, _) = match &caller {
                Caller::Agent(own) => (state.fleets_open_to(&own.fleet).collect(), Some(own)),
                _ => (state.fleets().keys().filter(|it| caller.sees(it)).collect(), None),
            };
            let asked =
                fleets.into_iter().filter(|it| scope.fleet.as_ref().is_none_or(|of| of == *it));
            let agents = asked.flat_map(|fleet| state.fleet_agents(fleet)).filter(|agent| {
                names.contains(&agent.id)
                    && scope.contains(&agent.id)
                    && own != Some(&agent.id)
                    && agent.lifecycle == Lifecycle::Live
                    && takes_messages(&self.runtimes, agent)
            });
            page.fill(agents.map(|agent| self.show_recipient(state, agent)));
            Ok::<_, Status>(())
        };
        self.store.read(fill).await??;
        let (recipients, next_page_token) = page.finish(|recipient| &recipient.name);
        Ok(v1::ListRecipientsResponse { recipients, next_page_token })
    }
}
