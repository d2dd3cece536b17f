//! No log entry writes many records that its commands do not name.

use fleet_core::{
    AgentSpec, Command, Desired, NodeAddress, Operation, RULES, Record, Rejection, Request, Role,
    State, apply_by,
    commands::{
        Admission, AgentDraft, CancelTasks, ContinuePurge, CreateAgents, CreateFleet, DeleteAgent,
        InitCluster, PurgeFleet, RecordAccess, RemoveNode, StoreWebhook, SubmitTasks, SweepTasks,
    },
    model::{Home, Models, Purge, Shared, Task, TaskReason, TaskTerms, Wants},
};
use fleet_proto::convert::storage::{decode_record, encode_record};
use fleet_types::{
    AgentId, Labels, LeaseProfile, NodeId, Revision, TaskId, Timestamp,
    limits::{ENTRY_ALLOWANCE, ENTRY_WEIGHT_MAX, REQUESTS_REMEMBERED_MIN, REQUESTS_REMEMBERED_MS},
};

/// Version of release 0.3.0, whose entries did all their work at once.
const RULES_WITHOUT_ALLOWANCE: u32 = 9;

/// Most writes of an entry. The end of a task writes the task and its prompt.
const WRITES_MAX: usize = 2 * ENTRY_ALLOWANCE + 20;
const MANY: usize = 1_200;
const AGENTS: [&str; 2] = ["f/a", "f/b"];

#[derive(Clone)]
struct Log {
    state: State,
    rules: u32,
    index: u64,
    now: Timestamp,
}

fn id(agent: &str) -> AgentId {
    agent.parse().unwrap()
}

fn create(agent: &str) -> Operation {
    let AgentId { fleet, agent: name } = id(agent);
    let spec = AgentSpec::new("command".parse().unwrap(), 1);
    let agents = vec![AgentDraft { name, spec, desired: Desired::Stopped, node: None }];
    Operation::CreateAgents(CreateAgents { fleet, agents, admission: Admission::Unchecked })
}

fn deletions() -> [Operation; 2] {
    AGENTS.map(|agent| Operation::DeleteAgent(DeleteAgent { agent: id(agent) }))
}

impl Log {
    fn new() -> Self {
        let mut log = Self { state: State::default(), rules: RULES, index: 0, now: Timestamp(1) };
        log.entry([Operation::InitCluster(InitCluster {
            cluster: "0123456789abcdef".parse().unwrap(),
            profile: LeaseProfile::Default,
            node: NodeId(1),
            name: "n1".parse().unwrap(),
            address: NodeAddress { api: "a:1".into(), peer: "a:2".into(), lease: "a:3".into() },
            storage: "s1".into(),
        })]);
        log.entry(["f", "g"].map(|fleet| {
            Operation::CreateFleet(CreateFleet {
                fleet: fleet.parse().unwrap(),
                config: String::new(),
                labels: Labels::default(),
                wants: Wants::default(),
                ports: 0,
                priority: 0,
                secrets: Vec::new(),
                shared: Shared::default(),
                models: Models::default(),
                adopts: false,
            })
        }));
        log.entry(["f/a", "f/b", "g/a"].map(create));
        log
    }

    fn apply(&mut self, operation: Operation, key: Option<usize>) -> Result<(), Rejection> {
        let request = key.map(|it| Request { id: it.to_string().parse().unwrap(), fingerprint: 1 });
        let command = Command { request, by_admin: true, ..Command::new(self.now, operation) };
        apply_by(self.rules, &mut self.state, self.index, &command).map(drop)
    }

    /// Ends an entry, and returns the number of its writes.
    fn writes(&mut self) -> usize {
        self.index += 1;
        self.state.take_changed().len()
    }

    #[track_caller]
    fn entry(&mut self, operations: impl IntoIterator<Item = Operation>) -> usize {
        self.writes();
        operations.into_iter().for_each(|operation| self.apply(operation, None).unwrap());
        let writes = self.writes();
        assert!(writes <= WRITES_MAX || self.rules == RULES_WITHOUT_ALLOWANCE, "{writes} writes");
        assert_eq!(fleet_core::audit(&self.state), []);
        writes
    }

    fn submission(&mut self, agent: &str, change: impl FnOnce(&mut TaskTerms)) -> SubmitTasks {
        self.index += 1;
        let mut terms = TaskTerms::new("test".into());
        change(&mut terms);
        let AgentId { fleet, agent } = id(agent);
        let id = TaskId(self.index << 10);
        SubmitTasks {
            id,
            fleet,
            agents: vec![agent],
            terms,
            sealed: vec![1],
            caller: None,
            idle_callers: Vec::new(),
        }
    }

    fn submit(&mut self, agent: &str, change: impl FnOnce(&mut TaskTerms)) -> TaskId {
        let submit = self.submission(agent, change);
        let id = submit.id;
        self.apply(Operation::SubmitTasks(submit), None).unwrap();
        id
    }

    fn fill(&mut self, change: impl Fn(&mut TaskTerms)) {
        for number in 0..MANY {
            self.submit(AGENTS[number % 2], &change);
        }
    }

    fn open(&self) -> impl Iterator<Item = &Task> {
        self.state.tasks_before(u64::MAX).filter(|task| task.is_open())
    }

    fn count(&self, reason: TaskReason) -> usize {
        self.state.tasks_before(u64::MAX).filter(|task| task.reason == Some(reason)).count()
    }

    /// Sweeps until nothing is left, beside a voter that has just read its records from the disk.
    fn sweep(&mut self) {
        let stored = self.state.records().map(|it| decode_record(&encode_record(&it)).unwrap());
        let mut restarted = Self { state: State::restore(stored), ..*self };
        for _ in 0..10 {
            if !self.state.needs_sweep(self.now) {
                return assert!(self.state == restarted.state);
            }
            let sweep = [Operation::SweepTasks(SweepTasks)];
            assert_eq!(self.entry(sweep.clone()), restarted.entry(sweep));
        }
        panic!("the sweeps do not end");
    }

    fn as_released(&self) -> Self {
        Self { rules: RULES_WITHOUT_ALLOWANCE, ..self.clone() }
    }
}

#[test]
fn the_queues_of_deleted_agents_end_in_steps_and_reach_no_new_agent() {
    let mut log = Log::new();
    log.fill(|_| {});
    let mut released = log.as_released();
    assert!(released.entry(deletions()) > 2 * MANY);
    assert_eq!(released.open().count(), 0);

    for number in 0..MANY {
        let store = StoreWebhook { agent: id(AGENTS[number % 2]), sealed: vec![1], sender: None };
        log.apply(Operation::StoreWebhook(store), None).unwrap();
    }
    // Only a purge deletes agents that have webhooks.
    log.entry(AGENTS.map(|it| Operation::PurgeHome(fleet_core::PurgeHome { agent: id(it) })));
    assert_eq!(log.apply(create("f/b"), None).unwrap_err().reason(), "OVERLOADED");
    log.sweep();
    assert_eq!(log.count(TaskReason::AgentDeleted), MANY);
    assert_eq!(log.state.agents_with_webhooks().count(), 0);
    log.entry([create("f/b")]);
}

#[test]
fn long_and_wide_chains_fail_in_steps_and_no_link_begins() {
    for is_long in [true, false] {
        let mut log = Log::new();
        let first = log.submit("g/a", |_| {});
        let mut last = first;
        for number in 0..MANY {
            let after = vec![if is_long { last } else { first }];
            last = log.submit(AGENTS[number % 2], |terms| terms.after = after);
        }
        let cancel = [Operation::CancelTasks(CancelTasks { fleet: id("g/a").fleet, id: first })];
        let mut released = log.as_released();
        assert!(released.entry(cancel.clone()) > 2 * MANY);
        log.entry(cancel);
        assert!(log.open().all(|task| log.state.obstacle_of(task, log.now).is_some()));
        log.sweep();
        assert_eq!(log.count(TaskReason::PredecessorFailed), MANY);
        assert!(log.state.tasks_before(u64::MAX).eq(released.state.tasks_before(u64::MAX)));
    }
}

#[test]
fn deadlines_and_old_tasks_take_steps() {
    let mut log = Log::new();
    log.fill(|_| {});
    log.now = log.now.plus_ms(86_400_000);
    log.sweep();
    assert_eq!(log.count(TaskReason::DeadlinePassed), MANY);
    log.now = log.now.plus_ms(8 * 86_400_000);
    let submissions = [(); 3].map(|()| Operation::SubmitTasks(log.submission("g/a", |_| {})));
    log.entry(submissions);
    log.sweep();
    assert_eq!(log.state.tasks_before(u64::MAX).count(), 3);
}

#[test]
fn a_purge_ends_the_successors_in_other_fleets_in_steps() {
    let mut log = Log::new();
    let first = log.submit("g/a", |_| {});
    log.fill(|terms| (terms.after, terms.even_if_failed) = (vec![first], true));
    let fleet = id("g/a").fleet;
    log.entry([Operation::PurgeFleet(PurgeFleet { fleet: fleet.clone(), agents: 1 })]);
    for _ in 0..10 {
        log.entry([Operation::ContinuePurge(ContinuePurge { fleet: fleet.clone() })]);
    }
    assert!(!log.state.is_purging(&fleet) && log.state.task(first).is_none());
    assert_eq!(log.count(TaskReason::PredecessorFailed), MANY);
}

#[test]
fn the_requests_of_a_burst_are_forgotten_in_steps() {
    let mut log = Log::new();
    let ask = |log: &mut Log, key| log.apply(Operation::RecordAccess(RecordAccess), Some(key));
    (3..REQUESTS_REMEMBERED_MIN + MANY).for_each(|key| ask(&mut log, key).unwrap());
    log.writes();
    log.now = log.now.plus_ms(REQUESTS_REMEMBERED_MS);
    let mut released = log.as_released();
    ask(&mut released, 0).unwrap();
    assert!(released.writes() > WRITES_MAX);
    for key in 0..3 {
        ask(&mut log, key).unwrap();
        assert!(log.writes() <= WRITES_MAX);
    }
    assert_eq!(log.state.requests().len(), REQUESTS_REMEMBERED_MIN);
}

#[test]
fn a_removed_node_leaves_the_records_of_deleted_agents_in_steps() {
    let mut log = Log::new();
    let node = NodeId(2);
    let mut worker = log.state.nodes()[&NodeId(1)].clone();
    (worker.id, worker.role) = (node, Role::Worker);
    let deleted = (0..MANY).map(|number| id(&format!("f/x{number}"))).flat_map(|agent| {
        let revision = Revision(1);
        let home = Record::Home(Home::on(agent.clone(), node, revision));
        [home, Record::Purge(Purge { agent, below_uid: 1, nodes: [node].into(), revision })]
    });
    let records = log.state.records().chain([Record::Node(Box::new(worker))]).chain(deleted);
    log.state = State::restore(records);
    let remove = [Operation::RemoveNode(RemoveNode { node })];
    assert!(log.as_released().entry(remove.clone()) > 2 * MANY);
    log.entry(remove);
    assert_eq!(log.state.home_of(&id("f/x999")), None);
    log.sweep();
    assert_eq!((log.state.homes().len(), log.state.purges().len()), (0, 0));
}

#[test]
fn a_batch_weighs_as_much_as_its_tasks() {
    let mut log = Log::new();
    let mut submit = log.submission("f/a", |terms| terms.at_once = 1);
    submit.agents.push(id("f/b").agent);
    let cancel = Operation::CancelTasks(CancelTasks { fleet: submit.fleet.clone(), id: submit.id });
    for operation in [Operation::SubmitTasks(submit), cancel] {
        assert_eq!(operation.weight(&log.state), 2);
        log.entry([operation]);
    }
}

#[test]
fn the_queue_of_a_group_ends_in_steps_with_its_last_member() {
    let mut log = Log::new();
    log.fill(|terms| terms.group = Some(Box::new("f/*".parse().unwrap())));
    log.entry(deletions());
    assert_eq!(log.apply(create("f/c"), None).unwrap_err().reason(), "OVERLOADED");
    log.sweep();
    assert_eq!(log.count(TaskReason::AgentDeleted), MANY);
    log.entry([create("f/c")]);
}

#[test]
fn a_fleet_that_fills_the_cluster_leaves_room_for_the_schedules_of_others() {
    let mut log = Log::new();
    for number in 0..50 {
        let agent = format!("f/x{number}");
        log.apply(create(&agent), None).unwrap();
        let mut batch = log.submission(&agent, |terms| terms.at_once = 1);
        batch.agents = vec![id(&agent).agent; 1_000];
        log.apply(Operation::SubmitTasks(batch), None).unwrap();
    }
    for (rules, agent, room) in
        [(RULES_WITHOUT_ALLOWANCE, "g/a", 0), (RULES, "f/a", 0), (RULES, "g/a", 10)]
    {
        log.rules = rules;
        let taken = (0..11).filter(|_| {
            let submit = log.submission(agent, |_| {});
            log.apply(Operation::SubmitTasks(submit), None).is_ok()
        });
        assert_eq!(taken.count(), room);
    }
}

#[test]
fn few_searches_for_cycles_share_an_entry() {
    let mut log = Log::new();
    let submit = SubmitTasks { caller: Some(id("f/b")), ..log.submission("f/a", |_| {}) };
    assert!(Operation::SubmitTasks(submit).weight(&log.state) * 10 > ENTRY_WEIGHT_MAX);
}
