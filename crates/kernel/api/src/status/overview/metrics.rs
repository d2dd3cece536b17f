//! Answers `GET /metrics` on the leader, in the text format of Prometheus.
//!
//! The values are computed at each scrape. No label has a value that changes when an agent moves or
//! restarts, so that the number of series does not grow with time.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use fleet_control::{auth::caller::Caller, proposer::COMMIT_SECONDS};
use fleet_core::{State, model::Spent};
use fleet_proto::{
    convert::tasks::task_counts,
    problems::KINDS,
    v1::{ClusterStatus, Node, Role, TaskCounts, agent, node},
};
use fleet_runtime::clock;
use fleet_types::{Day, NodeId};
use http::{HeaderValue, Response, header::CONTENT_TYPE};
use prometheus::{CounterVec, GaugeVec, Opts, Registry, TEXT_FORMAT, TextEncoder, core::Collector};
use tonic::{Status, body::Body};

use super::board::AllFacts;
use crate::Api;

/// The metrics of one scrape.
struct Scrape(Registry);

#[expect(clippy::cast_precision_loss, reason = "Prometheus has only floats")]
fn float(number: u64) -> f64 {
    number as f64
}

/// Returns the label for a constant of the API, such as `crash_looping`.
fn label(constant: &str) -> String {
    constant.split_once('_').map_or(constant, |(_, name)| name).to_lowercase()
}

fn id_of(node: &Node) -> NodeId {
    NodeId(node.name.trim_start_matches("nodes/").parse().unwrap_or(0))
}

impl Scrape {
    fn add<C: Collector + Clone + 'static>(&self, metric: C) -> C {
        self.0.register(Box::new(metric.clone())).expect("each name occurs once");
        metric
    }

    fn gauge(&self, name: &str, help: &str, labels: &[&str]) -> GaugeVec {
        self.add(GaugeVec::new(Opts::new(name, help), labels).expect("a valid name"))
    }

    fn single(&self, name: &str, help: &str, value: u64) {
        self.gauge(name, help, &[]).with_label_values::<&str>(&[]).set(float(value));
    }

    fn of_cluster(&self, status: &ClusterStatus) {
        let help = "Number of open problems that `fleet-cluster status` names.";
        let problems = self.gauge("fleet_problems", help, &["reason", "severity"]);
        for kind in KINDS {
            let count = status.problems.iter().filter(|it| it.reason == kind.reason).count();
            let labels = [kind.reason, &label(kind.severity.as_str_name())];
            problems.with_label_values(&labels).set(float(count as u64));
        }
        let voters = || status.nodes.iter().filter(|node| node.role() == Role::Voter);
        let up = voters().filter(|node| node.state() == node::State::Active).count();
        self.single("fleet_voters", "Number of voters.", voters().count() as u64);
        self.single("fleet_voters_up", "Number of voters that hold a lease.", up as u64);
        self.single(
            "fleet_raft_term",
            "Term of Raft, which rises with each election.",
            status.term,
        );
        let help = "Share of a resource that stays free after the loss of the largest node.";
        let headroom = self.gauge("fleet_headroom_ratio", help, &["resource"]);
        for room in status.headroom.iter().filter(|room| room.has > 0) {
            let share = 1.0 - float(room.asked) / float(room.has);
            headroom.with_label_values(&[&room.what]).set(share);
        }
    }

    fn of_nodes(&self, api: &Api, status: &ClusterStatus, agents: &AllFacts) {
        let gauge = |name, help| self.gauge(name, help, &["node"]);
        let up = gauge("fleet_node_up", "1 if the node holds a lease.");
        let silent = gauge("fleet_node_silent_seconds", "Time since the node renewed its lease.");
        let load = gauge("fleet_node_load_ratio", "Share of the node that is promised to agents.");
        let memory = gauge("fleet_node_agents_memory_bytes", "Memory that its agents use.");
        let cores = gauge("fleet_node_agents_cpu_cores", "Processor time that its agents use.");
        let disks =
            self.gauge("fleet_node_disk_free_ratio", "Free share of a disk.", &["node", "disk"]);
        let info = self.gauge("fleet_node_info", "Version and role.", &["node", "version", "role"]);
        let mut used: BTreeMap<NodeId, (u64, u64)> = BTreeMap::new();
        for ((node, _), load) in agents.iter().filter_map(|(_, facts)| facts.place.zip(facts.load))
        {
            let (bytes, millis) = used.entry(node).or_default();
            *bytes += load.memory_bytes;
            *millis += u64::from(load.cpu_millis);
        }
        for node in &status.nodes {
            let name = node.display_name.as_str();
            let id = id_of(node);
            let (bytes, millis) = used.get(&id).copied().unwrap_or_default();
            up.with_label_values(&[name]).set(f64::from(node.state() == node::State::Active));
            load.with_label_values(&[name]).set(f64::from(node.load_percent) / 100.0);
            memory.with_label_values(&[name]).set(float(bytes));
            cores.with_label_values(&[name]).set(float(millis) / 1_000.0);
            info.with_label_values(&[name, &node.version, &label(node.role().as_str_name())])
                .set(1.0);
            if let Some(age_ms) = api.leases.age_ms(id) {
                silent.with_label_values(&[name]).set(Duration::from_millis(age_ms).as_secs_f64());
            }
            for (disk, share) in api.observed.loads.disks_free(id) {
                disks.with_label_values(&[name, &disk]).set(share);
            }
        }
    }

    fn of_memory(&self, status: &ClusterStatus) {
        let gauge = |name, help| self.gauge(name, help, &["node"]);
        let available = gauge("fleet_node_memory_available_bytes", "Memory that agents can get.");
        let swap = gauge("fleet_node_swap_bytes", "Swap that idle agents may use.");
        let used = gauge("fleet_node_swap_used_bytes", "Part of that swap that is in use.");
        let budget = gauge("fleet_node_swap_budget_bytes", "Bytes that may go to swap in a day.");
        let options = Opts::new("fleet_node_swap_written_bytes_total", "Bytes written to swap.");
        let written = self.add(CounterVec::new(options, &["node"]).expect("a valid name"));
        let agents =
            self.gauge("fleet_node_agents", "Number of running agents.", &["node", "rest"]);
        let waiting = gauge("fleet_node_agents_waiting", "Agents that wait for a turn to work.");
        for node in &status.nodes {
            let Some(memory) = &node.memory else { continue };
            let name = node.display_name.as_str();
            available.with_label_values(&[name]).set(float(memory.available_bytes));
            swap.with_label_values(&[name]).set(float(memory.swap_bytes));
            used.with_label_values(&[name]).set(float(memory.swap_used_bytes));
            budget.with_label_values(&[name]).set(float(memory.swap_budget_bytes));
            written.with_label_values(&[name]).inc_by(float(memory.swap_written_bytes));
            agents.with_label_values(&[name, "awake"]).set(memory.agents_awake.into());
            agents.with_label_values(&[name, "dozing"]).set(memory.agents_dozing.into());
            agents.with_label_values(&[name, "asleep"]).set(memory.agents_asleep.into());
            agents.with_label_values(&[name, "resting"]).set(memory.agents_stopped.into());
            waiting.with_label_values(&[name]).set(memory.agents_waiting.into());
        }
    }

    fn of_fleets(&self, api: &Api, state: &State, agents: &AllFacts) {
        let mut counts: BTreeMap<(&str, agent::State), u32> = BTreeMap::new();
        for (id, facts) in agents {
            counts.entry((id.fleet.as_str(), agent::State::Ready)).or_default();
            *counts.entry((id.fleet.as_str(), facts.state)).or_default() += 1;
        }
        let by_state = self.gauge("fleet_agents", "Number of agents.", &["fleet", "state"]);
        for ((fleet, state), count) in counts {
            by_state.with_label_values(&[fleet, &label(state.as_str_name())]).set(count.into());
        }
        self.of_usage(api, state);
        let help: &str = "Acknowledgements without a copy, since the agents came to their nodes.";
        let uncopied: GaugeVec = self.gauge("fleet_answers_uncopied", help, &["fleet"]);
        for (id, answers) in api.copies.uncopied() {
            uncopied.with_label_values(&[id.fleet.as_str()]).add(float(answers.count));
        }
        let help = "Time of the latest complete backup to the target; 0 for none.";
        let backed_up = state.backups().map_or(0, |backups| backups.complete.0 / 1_000);
        self.single("fleet_backup_timestamp_seconds", help, backed_up);
    }

    fn of_usage(&self, api: &Api, state: &State) {
        let gauges: [GaugeVec; 5] = [
            ("fleet_tokens_today", "Tokens through model routes since 00:00 UTC."),
            ("fleet_tokens_month", "Tokens through model routes in this month."),
            ("fleet_cost_today", "Cost of the calls to models since 00:00 UTC."),
            ("fleet_cost_month", "Cost of the calls to models in this month."),
            ("fleet_unpriced_calls_month", "Calls of this month that the cost lacks."),
        ]
        .map(|(name, help)| self.gauge(name, help, &["fleet"]));
        let used: GaugeVec =
            self.gauge("fleet_budget_used_ratio", "Used share of a budget.", &["fleet", "budget"]);
        for (name, fleet) in state.fleets().iter().filter(|(_, it)| !it.models.routes.is_empty()) {
            let spent: Spent =
                api.meters.ledger.spending(state, name, Day::of(clock::cluster_now())).of(None);
            let values: [f64; 5] = [
                float(spent.today.tokens()),
                float(spent.month.tokens()),
                float(spent.today.cost) / 1e9,
                float(spent.month.cost) / 1e9,
                float(spent.month.unpriced_calls()),
            ];
            for (gauge, value) in gauges.iter().zip(values) {
                gauge.with_label_values(&[name.as_str()]).set(value);
            }
            for budget in fleet.models.budgets() {
                used.with_label_values(&[name.as_str(), budget.key()])
                    .set(float(budget.used(&spent)) / float(budget.limit));
            }
        }
    }

    fn of_tasks(&self, state: &State) {
        let help = "Number of the tasks that the cluster remembers.";
        let tasks = self.gauge("fleet_tasks", help, &["fleet", "state"]);
        let help = "Age of the oldest task that waits or runs.";
        let oldest = self.gauge("fleet_task_oldest_seconds", help, &["fleet"]);
        for (fleet, counts) in state.task_counts() {
            let TaskCounts { waiting, running, succeeded, failed, cancelled } = task_counts(counts);
            let states = ["waiting", "running", "succeeded", "failed", "cancelled"];
            for (name, count) in
                states.into_iter().zip([waiting, running, succeeded, failed, cancelled])
            {
                tasks.with_label_values(&[fleet.as_str(), name]).set(count.into());
            }
            oldest.with_label_values(&[fleet.as_str()]).set(0.0);
        }
        let now = clock::cluster_now();
        let of_agents = state
            .agents_with_tasks()
            .filter_map(|agent| state.open_tasks(agent).find(|it| !it.is_held()));
        let of_groups =
            state.groups_with_tasks().filter_map(|group| state.group_tasks(group).next());
        for task in of_agents.chain(of_groups) {
            let age = oldest.with_label_values(&[task.agent.fleet.as_str()]);
            age.set(age.get().max(float(now.0.saturating_sub(task.created.0) / 1_000)));
        }
        let schedules = self.gauge("fleet_schedules", "Number of schedules.", &["fleet", "state"]);
        for ((fleet, _), schedule) in state.schedules() {
            let name = match schedule.next {
                None => "paused",
                Some(_) if schedule.was_refused() => "failing",
                Some(_) => "active",
            };
            schedules.with_label_values(&[fleet.as_str(), name]).inc();
        }
    }

    fn of_webhooks(&self, state: &State) {
        let help: &str = "Number of stored webhooks that wait for the agent.";
        let waiting: GaugeVec = self.gauge("fleet_webhooks_waiting", help, &["fleet", "agent"]);
        let help: &str = "Number of stored webhooks that stay until a replay or a discard.";
        let kept: GaugeVec = self.gauge("fleet_webhooks_kept", help, &["fleet", "agent"]);
        let options: Opts = Opts::new("fleet_webhooks_total", "Stored and failed webhooks.");
        let ended: CounterVec = self
            .add(CounterVec::new(options, &["fleet", "agent", "outcome"]).expect("a valid name"));
        for (id, counts) in state.webhook_counts() {
            let [fleet, agent]: [&str; 2] = [id.fleet.as_str(), id.agent.as_str()];
            waiting
                .with_label_values(&[fleet, agent])
                .set(float(state.waiting_webhooks(id).count() as u64));
            kept.with_label_values(&[fleet, agent])
                .set(float(state.kept_webhooks(id).count() as u64));
            for (outcome, count) in [
                ("delivered", counts.delivered),
                ("dropped", counts.dropped + counts.expired),
                ("refused", counts.refused),
                ("failed", counts.failed),
            ] {
                ended.with_label_values(&[fleet, agent, outcome]).inc_by(float(count));
            }
        }
    }

    fn of_agents(&self, agents: &AllFacts) {
        let labels = ["fleet", "agent"];
        let ready = self.gauge("fleet_agent_ready", "1 if the agent is ready.", &labels);
        let memory = self.gauge("fleet_agent_memory_bytes", "Memory that the agent uses.", &labels);
        let swap = self.gauge("fleet_agent_swap_bytes", "Memory of the agent in swap.", &labels);
        let options = Opts::new("fleet_agent_cpu_seconds_total", "Processor time of the agent.");
        let time = self.add(CounterVec::new(options, &labels).expect("a valid name"));
        for (id, facts) in agents {
            let names = [id.fleet.as_str(), id.agent.as_str()];
            ready.with_label_values(&names).set(f64::from(facts.state == agent::State::Ready));
            if let Some(load) = facts.load {
                memory.with_label_values(&names).set(float(load.memory_bytes));
                swap.with_label_values(&names).set(float(load.swap_bytes));
                time.with_label_values(&names).inc_by(float(load.cpu_time_ms) / 1_000.0);
            }
        }
    }
}

async fn text(api: Arc<Api>, has_agents: bool) -> Result<String, Status> {
    api.store.linearize().await?;
    let (status, agents) = api.survey(&Caller::Certificate).await;
    let write = move || {
        let scrape = Scrape(Registry::new());
        scrape.of_cluster(&status);
        scrape.of_nodes(&api, &status, &agents);
        scrape.of_memory(&status);
        api.raft.read(|state| scrape.of_fleets(&api, state, &agents));
        api.raft.read(|state| scrape.of_tasks(state));
        api.raft.read(|state| scrape.of_webhooks(state));
        if has_agents {
            scrape.of_agents(&agents);
        }
        scrape.add(api.board.away_seconds.clone());
        scrape.add(api.deliveries.attempts.clone());
        scrape.add(COMMIT_SECONDS.clone());
        let help: &str = "Longest time to apply one log entry since the leader's daemon started.";
        let longest: GaugeVec = scrape.gauge("fleet_longest_apply_seconds", help, &[]);
        longest.with_label_values::<&str>(&[]).set(fleet_raft::longest_apply().as_secs_f64());
        TextEncoder::new().encode_to_string(&scrape.0.gather())
    };
    // The usual scrape is short, and must not wait while the threads for blocking work are taken.
    let written = if has_agents { tokio::task::spawn_blocking(write).await } else { Ok(write()) };
    let written = written.map_err(|_| Status::unavailable("the node is stopping"))?;
    written.map_err(|error| Status::internal(error.to_string()))
}

/// Answers a scrape. The query `agents=true` asks for the series of each agent, too.
pub(super) async fn answer(
    api: Arc<Api>,
    query: Option<String>,
) -> Result<Response<Body>, Infallible> {
    let has_agents = query.is_some_and(|query| query.split('&').any(|pair| pair == "agents=true"));
    Ok(text(api, has_agents).await.map_or_else(Status::into_http, |text| {
        let mut response = Response::new(Body::new(text));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(TEXT_FORMAT));
        response
    }))
}
