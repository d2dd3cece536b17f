//! Gets the data for the screens of fleets. Every call here only reads.
//!
//! Limited grants get this data, and must learn nothing about nodes. So each field is picked by
//! name, and the cluster's sentences stay out, because they may name nodes.

use std::collections::BTreeMap;

use fleet_client::{
    Client, call,
    lookup::{cluster_status, get_agent, list_fleets, list_labelled_agents, tokens},
};
use fleet_proto::{
    json::to_json,
    resource,
    v1::{
        Action, Agent, BudgetUsage, ClusterStatus, GetActivityRequest, GetTaskRequest,
        ListFleetSummariesRequest, ListTasksRequest, ListUsageRequest, ListUsageResponse, Problem,
        Schedule, TailAgentLogsRequest, Task, TokenCounts, WatchActionsRequest,
        access_service_client::AccessServiceClient, action_service_client::ActionServiceClient,
        agent::DesiredState, agent_service_client::AgentServiceClient,
        hosting_service_client::HostingServiceClient, task::Reason as TaskReason,
        task_service_client::TaskServiceClient, usage_service_client::UsageServiceClient,
    },
};
use fleet_text::{
    escape::LogFilter,
    words::{last, short},
};
use fleet_types::FleetName;
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use serde::Serialize;
use serde_json::{Value, json};
use tonic::{Code, Status};

use crate::{answers::Parts, data::LOG_LINES, visitors::Visitor};

/// Number of tasks on the screen of a fleet.
const TASKS: i32 = 20;

/// Number of days of usage, which cover the present month.
const USAGE_DAYS: u32 = 31;

/// Makes a call; returns none if the visitor's role lacks the method.
async fn if_allowed<T>(
    visitor: &Visitor,
    method: &str,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<Option<T>, Status> {
    if !visitor.may_call(method) {
        return Ok(None);
    }
    match call.await {
        Err(status) if status.code() == Code::PermissionDenied => Ok(None),
        answer => answer.map(Some),
    }
}

async fn status(visitor: &Visitor) -> Result<Option<ClusterStatus>, Status> {
    if_allowed(visitor, "GetClusterStatus", cluster_status(&visitor.client))
        .await
        .map(|answer| answer.and_then(|it| it.status))
}

fn is_within(name: &str, parent: &str) -> bool {
    name.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the problems of a resource and its children, and whether there can be no others.
fn health(status: Option<&ClusterStatus>, parent: &str) -> Value {
    let row = |it: &Problem| -> Value {
        json!({"reason": it.reason, "subject": it.subject, "severity": short(it.severity().as_str_name())})
    };
    let all: &[Problem] = status.map_or(&[], |it| &it.problems);
    json!({
        "problems": all.iter().filter(|it| is_within(&it.subject, parent)).map(row).collect::<Value>(),
        "isComplete": status.is_some_and(|it| it.unlisted_problems.is_empty()),
    })
}

/// Returns the state and the cost of one fleet, or of all fleets if `parent` is empty.
async fn summaries(visitor: &Visitor, parent: &str) -> Result<Vec<Value>, Status> {
    let list = Box::pin(async {
        let mut request = ListFleetSummariesRequest { parent: parent.into(), ..Default::default() };
        let mut all = Vec::new();
        loop {
            let page =
                call!(visitor.client, HostingServiceClient::list_fleet_summaries, request).await?;
            all.extend(page.summaries.iter().map(|it| to_json("fleet.v1.FleetSummary", it)));
            if page.next_page_token.is_empty() {
                return Ok(all);
            }
            request.page_token = page.next_page_token;
        }
    });
    Ok(if_allowed(visitor, "ListFleetSummaries", list).await?.unwrap_or_default())
}

/// Returns the numbers of a bot's guests and messages.
pub(crate) async fn activity(client: &Client, name: &str) -> Result<Value, Status> {
    let request = GetActivityRequest { name: name.into() };
    let activity = call!(client, AccessServiceClient::get_activity, request).await?;
    Ok(to_json("fleet.v1.GetActivityResponse", &activity))
}

fn agent_row(visitor: &Visitor, agent: &Agent) -> Value {
    let has_conversations = agent.features.iter().any(|it| it == "conversations");
    let deliveries = agent.channels.iter().flat_map(|it| &it.delivery);
    let channels: Value = agent
        .channels
        .iter()
        .map(|it| json!({"name": it.name, "state": short(it.state().as_str_name()), "message": it.message}))
        .collect();
    json!({
        "name": agent.name,
        "state": short(agent.state().as_str_name()),
        "shouldRun": agent.desired_state() != DesiredState::Stopped,
        "reason": agent.condition.as_ref().map(|it| short(it.reason().as_str_name())),
        "channels": channels,
        "features": agent.features,
        "waitingGuests": deliveries.map(|it| u64::from(it.waiting_guests)).sum::<u64>(),
        "isCounted": has_conversations && visitor.may_call("GetActivity"),
    })
}

/// The usage of all agents of a fleet on one day, or the usage of a task.
#[derive(Default, Serialize)]
struct DayUsage {
    tokens: u64,
    /// Cost in billionths of the currency.
    cost: u64,
    /// Number of calls that `cost` lacks.
    unpriced: u64,
}

impl DayUsage {
    fn add(&mut self, it: &TokenCounts) {
        self.tokens = self.tokens.saturating_add(tokens(it));
        self.cost = self.cost.saturating_add(it.cost_nanos);
        self.unpriced = self.unpriced.saturating_add(it.calls.saturating_sub(it.priced_calls));
    }
}

fn budget_row(agent: &str, budget: &BudgetUsage) -> Value {
    let mut row: Value = to_json("fleet.v1.BudgetUsage", budget);
    row["agent"] = agent.into();
    row
}

async fn usage(client: &Client, parent: &str) -> Result<Value, Status> {
    let mut request: ListUsageRequest =
        ListUsageRequest { parent: parent.into(), days: USAGE_DAYS, ..Default::default() };
    let mut days: BTreeMap<String, DayUsage> = BTreeMap::new();
    let mut budgets: Vec<Value> = Vec::new();
    let mut is_known: bool = false;
    loop {
        let page: ListUsageResponse =
            call!(client, UsageServiceClient::list_usage, request).await?;
        budgets.extend(page.budgets.iter().flat_map(|it| &it.budgets).map(|it| budget_row("", it)));
        for agent in page.agents {
            is_known |= agent.is_known;
            budgets.extend(agent.budgets.iter().map(|it| budget_row(last(&agent.name), it)));
            agent.days.into_iter().for_each(|(day, it)| days.entry(day).or_default().add(&it));
        }
        if page.next_page_token.is_empty() {
            return Ok(
                json!({"isKnown": is_known, "today": page.last_day, "days": days, "budgets": budgets}),
            );
        }
        request.page_token = page.next_page_token;
    }
}

async fn tasks(client: &Client, parent: &str, reads_texts: bool) -> Result<Value, Status> {
    let request: ListTasksRequest =
        ListTasksRequest { parent: parent.into(), page_size: TASKS, ..Default::default() };
    let row = |task: &Task| -> Value {
        let mut usage: DayUsage = DayUsage::default();
        usage.add(&task.usage.unwrap_or_default());
        json!({
            "name": task.name,
            // A title may be the beginning of the prompt.
            "title": if reads_texts { task.title.as_str() } else { "" },
            "usage": usage,
            "agent": last(&task.agent),
            "state": short(task.state().as_str_name()),
            "reason": task.reason().as_str_name(),
            "isRequest": !task.tool.is_empty() || task.reason() == TaskReason::NeedsApproval,
            "created": task.create_time.map(|it| it.to_string()),
        })
    };
    Ok(call!(client, TaskServiceClient::list_tasks, request).await?.tasks.iter().map(row).collect())
}

fn schedule_row(schedule: &Schedule) -> Value {
    let next: Option<String> = schedule.next_time.map(|it| it.to_string());
    json!({"name": last(&schedule.name), "paused": schedule.paused, "next": next})
}

/// Returns the data for the screen of a fleet.
pub(crate) async fn fleet(
    visitor: &Visitor,
    name: &str,
    reads_texts: bool,
) -> Result<Value, Status> {
    let id: FleetName = resource::parse_fleet("fleet", name)?;
    let client: &Client = &visitor.client;
    let (agents, status, usage, tasks): (Vec<Agent>, Option<ClusterStatus>, Option<Value>, Value) =
        tokio::try_join!(
            Box::pin(
                list_labelled_agents(client, Some(id.as_str()), BTreeMap::new())
                    .map_ok(|it| it.agents)
            ),
            Box::pin(status(visitor)),
            Box::pin(if_allowed(visitor, "ListUsage", usage(client, name))),
            Box::pin(tasks(client, name, reads_texts)),
        )?;
    let summary = summaries(visitor, name).await?.pop();
    let schedules: &[Schedule] = status.as_ref().map_or(&[], |it| &it.next_schedules);
    Ok(json!({
        "agents": agents.iter().map(|it| agent_row(visitor, it)).collect::<Value>(),
        "summary": summary,
        "health": health(status.as_ref(), name),
        "usage": usage,
        "tasks": tasks,
        "schedules": schedules.iter().filter(|it| is_within(&it.name, name)).map(schedule_row).collect::<Value>(),
    }))
}

/// Returns one agent, with the problems of its fleet.
pub(crate) async fn member(visitor: &Visitor, name: &str) -> Result<Value, Status> {
    let fleet: String = resource::fleet(&resource::parse_agent("agent", name)?.fleet);
    let agent: Value =
        agent_row(visitor, &get_agent(&visitor.client, name).await?.agent.unwrap_or_default());
    let status: Option<ClusterStatus> = status(visitor).await?;
    let summary = summaries(visitor, &fleet).await?.pop();
    // The screen needs the budgets only to say when a spent budget returns.
    let usage = match agent["reason"] == "budget-spent" {
        true => Box::pin(if_allowed(visitor, "ListUsage", usage(&visitor.client, &fleet))).await?,
        false => None,
    };
    let health = health(status.as_ref(), &fleet);
    Ok(json!({"agent": agent, "health": health, "summary": summary, "usage": usage}))
}

/// Returns the size, the state, the cost and the problems of each fleet.
pub(crate) async fn list(visitor: &Visitor) -> Result<Value, Status> {
    let client: &Client = &visitor.client;
    let mut sizes: BTreeMap<String, u32> = BTreeMap::new();
    match if_allowed(visitor, "ListFleets", list_fleets(client)).await? {
        Some(all) => sizes.extend(all.fleets.iter().map(|it| (last(&it.name).into(), it.agents))),
        None => {
            for agent in list_labelled_agents(client, None, BTreeMap::new()).await?.agents {
                let fleet: FleetName = resource::parse_agent("agent", &agent.name)?.fleet;
                *sizes.entry(fleet.to_string()).or_default() += 1;
            }
        }
    }
    let status: Option<ClusterStatus> = status(visitor).await?;
    let summaries = summaries(visitor, "").await?;
    Ok(json!({"sizes": sizes, "summaries": summaries, "health": health(status.as_ref(), "fleets")}))
}

/// Returns the prompt and the result of a task.
pub(crate) async fn task(client: &Client, name: &str) -> Result<Value, Status> {
    let request: GetTaskRequest = GetTaskRequest { name: name.into() };
    let task: Task =
        call!(client, TaskServiceClient::get_task, request).await?.task.unwrap_or_default();
    Ok(json!({
        "text": task.text,
        "result": task.result,
        "isCut": task.result_cut,
        "files": task.result_file_count,
        "isGone": task.result_gone,
        "isHidden": task.texts_hidden,
    }))
}

/// Follows the actions of an agent or of a fleet until the leader changes.
pub(crate) fn follow_actions(client: Client, parent: String) -> Parts {
    let request: WatchActionsRequest = WatchActionsRequest { parent, ..Default::default() };
    let row = |it: &Action| -> Value {
        let time: Option<String> = it.time.map(|time| time.to_string());
        json!({"agent": last(&it.agent), "time": time, "tool": it.tool, "outcome": it.outcome})
    };
    async move { call!(client, ActionServiceClient::watch_actions, request).await }
        .try_flatten_stream()
        .map_ok(move |part| {
            let actions: Value = part.actions.iter().map(row).collect();
            json!({"actions": actions, "unasked": part.unasked_nodes.len()})
        })
        .boxed()
}

/// Follows the log of an agent until the agent leaves its node.
pub(crate) fn follow_log(client: Client, name: String, restricted: bool) -> Parts {
    let request: TailAgentLogsRequest = TailAgentLogsRequest {
        name,
        lines: LOG_LINES,
        follow: true,
        restricted,
        ..Default::default()
    };
    let mut filter: LogFilter = LogFilter::default();
    async move { call!(client, AgentServiceClient::tail_agent_logs, request).await }
        .try_flatten_stream()
        .map_ok(move |part| json!({"text": String::from_utf8_lossy(&filter.pass(&part.data))}))
        .boxed()
}
