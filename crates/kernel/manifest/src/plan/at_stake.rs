//! Finds the work that the deletion of agents would lose, would wait for, or would be refused for.

use std::collections::BTreeMap;

use anyhow::Result;
use fleet_client::call;
use fleet_proto::v1::{
    Agent, ListTasksRequest, Task, task::State, task_service_client::TaskServiceClient,
};
use fleet_text::words::{last, number_of, some_of};
use fleet_types::{AgentName, Group};

use crate::{format::Stated, session::Session};

/// Number of tasks in a page, which is the most that the server sends.
const PAGE_SIZE: i32 = 1_000;

/// The work of one agent.
#[derive(Default)]
struct Work {
    /// Id of the running task.
    running: Option<String>,
    /// Ids of the waiting tasks that no other agent can take.
    waiting: Vec<String>,
    /// Number of stored webhooks.
    webhooks: usize,
}

/// The work of the agents that a manifest does not name, by their resource names.
#[derive(Default)]
pub struct AtStake(BTreeMap<String, Work>);

impl AtStake {
    /// Asks the cluster for the work of the agents `leaving`.
    pub(super) async fn read(
        session: &Session<'_>,
        stated: &Stated,
        leaving: &[Agent],
    ) -> Result<Self> {
        let work = |agent: &Agent| {
            let webhooks: usize =
                agent.webhooks.as_ref().map_or(0, |it| (it.waiting + it.kept) as usize);
            (agent.name.clone(), Work { webhooks, ..Work::default() })
        };
        let mut found: Self = Self(leaving.iter().map(work).collect());
        let Some(first) = leaving.first() else { return Ok(found) };
        let staying: Vec<AgentName> =
            stated.entry.agents.keys().filter_map(|id| id.parse().ok()).collect();
        let mut groups: BTreeMap<String, bool> = BTreeMap::new();
        let mut survives = |pattern: &str| -> bool {
            *groups.entry(pattern.to_owned()).or_insert_with(|| {
                let group: Option<Group> = format!("{}/{pattern}", stated.name).parse().ok();
                group.is_some_and(|group| staying.iter().any(|name| group.contains(name)))
            })
        };
        let mut request: ListTasksRequest = ListTasksRequest {
            parent: format!("fleets/{}", stated.name),
            states: vec![State::Waiting.into(), State::Running.into()],
            page_size: PAGE_SIZE,
            ..ListTasksRequest::default()
        };
        loop {
            let page = call!(session.client, TaskServiceClient::list_tasks, request).await?;
            for task in page.tasks {
                let has_group: bool = !task.group.is_empty();
                if task.state() == State::Running || !(has_group && survives(&task.group)) {
                    // The agent of a group's task is only a candidate, which may be gone.
                    let is_stray: bool = has_group && task.state() == State::Waiting;
                    let is_known: bool = found.0.contains_key(&task.agent);
                    found
                        .note(if is_stray && !is_known { &first.name } else { &task.agent }, &task);
                }
            }
            if page.next_page_token.is_empty() {
                return Ok(found);
            }
            request.page_token = page.next_page_token;
        }
    }

    fn note(&mut self, agent: &str, task: &Task) {
        let Some(work) = self.0.get_mut(agent) else { return };
        let id: String = last(&task.name).to_owned();
        match task.state() {
            State::Running => work.running = Some(id),
            _ => work.waiting.push(id),
        }
    }

    /// Describes the work of an agent in clauses that each begin with a semicolon.
    pub(crate) fn of(&self, agent: &str) -> String {
        let Some(Work { running, waiting, webhooks }) = self.0.get(agent) else {
            return String::new();
        };
        let mut text: String = String::new();
        if let Some(id) = running {
            text += &format!("; the deletion waits a limited time for its running task {id}");
        }
        if !waiting.is_empty() {
            text += &format!(
                "; the deletion cancels {} that no other agent can take: {}",
                number_of(waiting.len(), "waiting task"),
                some_of(waiting)
            );
        }
        if *webhooks > 0 {
            text += &format!(
                "; the deletion needs the delivery of its {}, or `fleet-cluster agent webhooks discard`",
                number_of(*webhooks, "stored webhook")
            );
        }
        text
    }
}
