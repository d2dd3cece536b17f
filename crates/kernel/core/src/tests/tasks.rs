//! Tasks and schedules: their steps in random histories, and examples of their rules.

use fleet_types::{AgentId, NodeId, TaskId, limits::DELEGATION_DEPTH_MAX};

use super::{
    fixtures::{NOW, command, create, fleet, lose, spec, with_nodes},
    steps::pick,
};
use crate::{
    commands::{
        CancelTasks, DeleteSchedule, EndAttempt, FireSchedule, PauseSchedule, RetryTasks,
        SetSchedule, StartAttempt, SubmitTasks, SweepTasks,
    },
    model::{AttemptEnd, Models, ScheduleTerms, Task, TaskReason, TaskState, TaskTerms, TextKey},
    *,
};

/// Number of the kinds of steps that [`propose`] knows.
pub(super) const KINDS: u8 = 14;

pub(super) fn submission(number: usize, agent: &AgentId) -> SubmitTasks {
    SubmitTasks {
        id: TaskId((number as u64 + 1) << 10),
        fleet: agent.fleet.clone(),
        agents: vec![agent.agent.clone()],
        terms: TaskTerms::new("test".into()),
        sealed: vec![1; 8],
        caller: None,
        idle_callers: Vec::new(),
    }
}

fn start(state: &State, task: &Task) -> Option<Operation> {
    let generation = state.agent(&task.agent)?.generation;
    Some(Operation::StartAttempt(StartAttempt {
        task: task.id,
        generation,
        pid: 7,
        member: None,
        is_probe: false,
    }))
}

fn end(task: &Task, end: AttemptEnd) -> Option<Operation> {
    let revision = task.attempt?.revision;
    let ended = EndAttempt {
        usage: None,
        task: task.id,
        revision,
        end,
        sealed: vec![2],
        is_copied: true,
        is_cut: false,
        result: None,
    };
    Some(Operation::EndAttempt(ended))
}

pub(super) fn set_schedule(agent: &AgentId) -> Operation {
    let terms = ScheduleTerms {
        recipient: agent.to_string().parse().unwrap(),
        cron: "* * * * *".into(),
        zone: "UTC".into(),
        sealed: vec![3],
        session: String::new(),
        allows_overlap: false,
        tell: None,
        catch_up_ms: 60_000,
        failures_max: None,
        attempt_ms: None,
    };
    Operation::SetSchedule(SetSchedule {
        name: "s".parse().unwrap(),
        terms,
        next: NOW,
        must_be_new: false,
    })
}

fn fire(state: &State, number: usize, which: usize) -> Option<Operation> {
    let schedule = pick(state.schedules().values(), which)?;
    let agent = schedule.terms.recipient.to_string().parse().unwrap();
    Some(Operation::FireSchedule(FireSchedule {
        schedule: schedule.key(),
        revision: schedule.revision,
        due: NOW,
        next: Some(NOW),
        submit: Some(submission(number, &agent)),
    }))
}

/// Steps beyond [`KINDS`], which lead one held call to its result and withdraw another.
pub(super) const CALL_KINDS: [u8; 6] = [14, 15, 16, 16, 14, 17];

fn about_calls(state: &State, kind: u8, mut submit: SubmitTasks) -> Option<Operation> {
    use commands::{AdvanceCall, CallStep, DecideTasks, WithdrawCalls};

    Some(match kind {
        14 => {
            submit.terms.needs_approval = true;
            submit.terms.call_for = Some(7);
            Operation::SubmitTasks(submit)
        }
        15 => {
            let task: &Task = state.held_tasks().next()?;
            let fleet = task.agent.fleet.clone();
            Operation::DecideTasks(DecideTasks { fleet, id: task.id, approver: Some("a".into()) })
        }
        16 => {
            let task: &Task = state.approved_calls().next()?;
            let step = if task.attempts == 0 { CallStep::Leaving } else { CallStep::Done };
            Operation::AdvanceCall(AdvanceCall { task: task.id, step, sealed: vec![2] })
        }
        _ => Operation::WithdrawCalls(WithdrawCalls { guests: vec![7], is_erasure: true }),
    })
}

/// Returns a command about tasks or schedules for a random history.
pub(super) fn propose(state: &State, number: usize, kind: u8, which: usize) -> Option<Command> {
    // Few agents of a random history can begin a task, so these agents go first.
    let able = || state.agents().values().filter(|it| state.takes_tasks(it)).map(|it| &it.id);
    let agent = || pick(able(), which).or_else(|| pick(state.agents().keys(), which));
    let task = |wanted: &[TaskState]| {
        pick(state.tasks_before(u64::MAX).filter(|it| wanted.contains(&it.state)), which)
    };
    let schedule = || pick(state.schedules().keys(), which).cloned();
    let operation = match kind {
        0..=2 => {
            let mut submit = submission(number, agent()?);
            submit
                .terms
                .after
                .extend(task(&[TaskState::Waiting]).filter(|_| kind == 1).map(|it| it.id));
            if kind == 0 && number.is_multiple_of(2) {
                submit.terms.group = Some(fleet_types::Group::all_of(submit.fleet.clone()).into());
            }
            if kind == 1 && which.is_multiple_of(3) {
                submit.terms.tell = Some(model::Tell::Notifier("n".parse().unwrap()).into());
            }
            if kind == 2 {
                submit.terms.at_once = 1;
                submit.agents =
                    state.fleet_agents(&submit.fleet).map(|it| it.id.agent.clone()).collect();
            }
            Operation::SubmitTasks(submit)
        }
        3 => start(state, task(&[TaskState::Waiting])?)?,
        4..=6 if task(&[TaskState::Running]).is_none() => {
            start(state, pick(able().flat_map(|agent| state.open_tasks(agent)), which)?)?
        }
        4..=6 => {
            use AttemptEnd::*;
            let ends = [Replied, Failed, ProcessGone, NodeLost, Stopped, Undelivered];
            end(task(&[TaskState::Running])?, ends[number % ends.len()])?
        }
        7 => {
            let task = task(&[TaskState::Waiting, TaskState::Running])?;
            Operation::CancelTasks(CancelTasks { fleet: task.agent.fleet.clone(), id: task.id })
        }
        8 => {
            let task = task(&[TaskState::Failed, TaskState::Cancelled])?;
            Operation::RetryTasks(RetryTasks { fleet: task.agent.fleet.clone(), id: task.id })
        }
        9 => {
            let at = NOW.plus_ms((number as u64 % 9) * 24 * 3_600 * 1_000);
            return Some(Command { at, ..command(Operation::SweepTasks(SweepTasks)) });
        }
        10 if state.undelivered_tasks().any(Task::is_untold) => {
            let task = state.undelivered_tasks().find(|it| it.is_untold())?.id;
            Operation::EndTelling(commands::EndTelling { task, told: model::Told::Sent })
        }
        10 => set_schedule(agent()?),
        11 => fire(state, number, which)?,
        12 => Operation::PauseSchedule(PauseSchedule { schedule: schedule()?, next: None }),
        13 => Operation::DeleteSchedule(DeleteSchedule { schedule: schedule()? }),
        _ => about_calls(state, kind, submission(number, agent()?))?,
    };
    Some(command(operation))
}

/// Checks that each open task has its agent and its prompt, and each attempt its placement.
pub(super) fn check(state: &State) {
    for task in state.tasks_before(u64::MAX).filter(|it| it.is_open() && it.waits_in().is_none()) {
        let agent = state.agent(&task.agent).expect("an open task has no agent");
        assert!(state.task_text(TextKey::Prompt(task.id.submission())).is_some(), "{task:?}");
        if let Some(attempt) = task.attempt.filter(|_| task.state == TaskState::Running) {
            assert_eq!(state.running_task(&agent.id), Some(task), "two tasks run at once");
            let place = agent.placement.as_ref().map(|it| (it.node, agent.generation));
            assert_eq!(place, Some((attempt.node, attempt.generation)), "{task:?}");
        }
    }
}

/// A fleet of six agents on the second of two nodes, which may call each other.
struct Team {
    state: State,
    agents: Vec<AgentId>,
    node: NodeId,
    index: u64,
}

impl Team {
    fn new() -> Self {
        let (mut state, nodes) = with_nodes(2);
        let make = CreateFleet {
            shared: model::Shared::default(),
            fleet: fleet(0),
            config: String::new(),
            labels: fleet_types::Labels::default(),
            wants: Wants::default(),
            ports: 0,
            priority: 0,
            secrets: Vec::new(),
            models: Models { callers: vec![fleet(0)], ..Models::default() },
            adopts: false,
        };
        apply(&mut state, 1_001, &command(Operation::CreateFleet(make))).unwrap();
        for name in ["a", "b", "c", "d", "e", "f"] {
            create(
                &mut state,
                1_002,
                fleet(0),
                name,
                Some(nodes[1]),
                spec(0, 0),
                Admission::Unchecked,
            )
            .unwrap();
        }
        let agents = state.agents().keys().cloned().collect();
        Self { state, agents, node: nodes[1], index: 4_000 }
    }

    /// Applies a command a minute after the previous one, so that each pause is over.
    fn apply(&mut self, operation: Operation) -> Result<Outcome, Rejection> {
        self.index += 1;
        let at = NOW.plus_ms((self.index - 4_000) * 60_000);
        apply(&mut self.state, self.index, &Command { at, ..command(operation) })
    }

    fn submit(
        &mut self,
        to: usize,
        change: impl FnOnce(&mut SubmitTasks),
    ) -> Result<TaskId, Rejection> {
        let mut submit = submission(usize::try_from(self.index).unwrap(), &self.agents[to]);
        change(&mut submit);
        let id = submit.id;
        self.apply(Operation::SubmitTasks(submit)).map(|_| id)
    }

    fn delegate(&mut self, from: usize, to: usize) -> Result<TaskId, Rejection> {
        let caller = self.agents[from].clone();
        self.submit(to, |submit| submit.caller = Some(caller))
    }

    fn task(&self, id: TaskId) -> &Task {
        self.state.task(id).unwrap()
    }

    fn start(&mut self, id: TaskId) -> Result<Outcome, Rejection> {
        self.apply(start(&self.state, self.task(id)).unwrap())
    }

    fn end(&mut self, id: TaskId, how: AttemptEnd) -> Result<Outcome, Rejection> {
        self.apply(end(self.task(id), how).unwrap())
    }
}

#[test]
fn an_attempt_ends_with_its_generation_and_its_late_reply_does_not_count() {
    let mut team = Team::new();
    let again = team.submit(0, |_| ()).unwrap();
    let once = team.submit(1, |it| it.terms.failures_max = 1).unwrap();
    let second = team.submit(0, |_| ()).unwrap();
    team.start(again).unwrap();
    team.start(once).unwrap();
    assert!(team.start(again).is_err() && team.start(second).is_err());
    let late = end(team.task(again), AttemptEnd::Replied).unwrap();
    lose(&mut team.state, team.node);
    assert_eq!(team.task(once).state, TaskState::Failed);
    team.start(again).unwrap();
    assert!(team.apply(late).is_err());
    assert_eq!((team.task(again).state, team.task(again).attempts), (TaskState::Running, 2));
}

#[test]
fn a_failure_reaches_successors_and_children_after_the_last_attempt() {
    let mut team = Team::new();
    let first = team.submit(0, |_| ()).unwrap();
    let review = team.submit(1, |it| it.terms.after = vec![first]).unwrap();
    let report = team
        .submit(2, |it| (it.terms.after, it.terms.even_if_failed) = (vec![first], true))
        .unwrap();
    team.start(first).unwrap();
    let child = team.delegate(0, 3).unwrap();
    for _ in 0..2 {
        team.end(first, AttemptEnd::Failed).unwrap();
        assert!(team.start(report).is_err() && team.task(child).is_open());
        team.start(first).unwrap();
    }
    team.end(first, AttemptEnd::Failed).unwrap();
    let reasons = [first, review, child].map(|id| team.task(id).reason.unwrap());
    assert_eq!(
        reasons,
        [TaskReason::AgentFailed, TaskReason::PredecessorFailed, TaskReason::ParentFailed]
    );
    team.start(report).unwrap();
}

#[test]
fn of_two_crossing_calls_the_second_is_refused_and_a_chain_ends() {
    let mut team = Team::new();
    for agent in [0, 1] {
        let own = team.submit(agent, |_| ()).unwrap();
        team.start(own).unwrap();
    }
    team.delegate(0, 1).unwrap();
    assert_eq!(team.delegate(1, 0).unwrap_err().reason(), "DELEGATION_CYCLE");
    assert_eq!(team.delegate(0, 0).unwrap_err().reason(), "DELEGATION_CYCLE");

    let mut team = Team::new();
    let mut task = team.submit(0, |_| ());
    let mut depth = 0;
    while let Ok(id) = task {
        team.start(id).unwrap();
        task = team.delegate(depth, depth + 1);
        depth += 1;
    }
    assert_eq!(
        (depth - 1, task.unwrap_err().reason()),
        (DELEGATION_DEPTH_MAX as usize, "DELEGATION_LIMIT")
    );
}

#[test]
fn a_time_that_two_leaders_propose_fires_once() {
    let mut team = Team::new();
    team.apply(set_schedule(&team.agents[0])).unwrap();
    let proposals = [1, 2].map(|number| fire(&team.state, number, 0).unwrap());
    for proposal in proposals {
        team.apply(proposal).unwrap();
    }
    let skip_reason =
        |team: &Team| team.state.schedules().values().next().unwrap().skip_reason.clone();
    assert_eq!(
        (team.state.count_open_tasks(&team.agents[0]), skip_reason(&team)),
        (1, String::new())
    );
    team.apply(fire(&team.state, 3, 0).unwrap()).unwrap();
    assert_eq!(
        (team.state.count_open_tasks(&team.agents[0]), skip_reason(&team)),
        (1, "OVERLAP".into())
    );
}

#[test]
fn old_texts_make_room_and_needed_texts_refuse_a_task() {
    let mut team = Team::new();
    let submit = |team: &mut Team| team.submit(0, |it| it.sealed = vec![0; 1 << 20]);
    let all: Vec<TaskId> = (0..16).map(|_| submit(&mut team).unwrap()).collect();
    assert_eq!(submit(&mut team).unwrap_err().reason(), "QUEUE_FULL");
    team.apply(Operation::CancelTasks(CancelTasks { fleet: fleet(0), id: all[3] })).unwrap();
    submit(&mut team).unwrap();
    let gone = all.iter().filter(|id| team.state.task_text(TextKey::Prompt(**id)).is_none());
    assert_eq!(gone.collect::<Vec<_>>(), [&all[3]]);
}

#[test]
fn only_work_that_lacks_an_agent_brings_a_start_forward() {
    let mut team = Team::new();
    let own = team.submit(2, |_| ()).unwrap();
    team.submit(3, |submit| submit.terms.after.push(own)).unwrap();
    let group = fleet_types::Group::all_of(fleet(0));
    let shared = team.submit(5, |submit| submit.terms.group = Some(group.into())).unwrap();
    let agent = team.agents[4].clone();
    team.state.put_webhook(model::Webhook {
        agent,
        serial: 1,
        sealed: vec![1],
        stored: NOW,
        sender: None,
        stage: model::WebhookStage::Queued,
        why: String::new(),
        replayed: fleet_types::Timestamp(0),
    });
    let since = |id| Some(team.task(id).created);
    assert_eq!(
        scheduler::tasks::waiting_work(&team.state, team.agents.iter(), NOW.plus_ms(600_000)),
        [since(shared), None, since(own), None, Some(NOW), None]
    );
}

#[test]
fn a_pause_from_a_clock_that_was_ahead_holds_no_task_back() {
    let (mut state, nodes) = super::fixtures::cluster(&[super::fixtures::Size {
        ports: 9,
        memory_gib: 8,
        rack: 0,
        version: 1,
    }]);
    create(&mut state, 2_000, fleet(0), "a", Some(nodes[0]), spec(0, 0), Admission::Unchecked)
        .unwrap();
    let submit = Operation::SubmitTasks(submission(0, &"f0/a".parse().unwrap()));
    apply(&mut state, 2_001, &command(submit)).unwrap();
    let task = state.tasks_before(u64::MAX).next().unwrap();
    let waits = |ahead_ms| {
        let paused = Task { not_before: NOW.plus_ms(ahead_ms), ..task.clone() };
        state.obstacle_of(&paused, NOW).is_some()
    };
    assert!(waits(600_000) && !waits(86_400_000));
}

#[test]
fn a_call_leaves_only_after_its_approval_and_a_block_waits_for_its_fate() {
    use commands::{AdvanceCall, CallStep, DecideTasks, WithdrawCalls};

    let mut team = Team::new();
    let hold =
        |it: &mut SubmitTasks| (it.terms.needs_approval, it.terms.call_for) = (true, Some(7));
    let [unsent, done] = [0, 0].map(|bot| team.submit(bot, hold).unwrap());
    let step = |task, step| Operation::AdvanceCall(AdvanceCall { task, step, sealed: Vec::new() });
    for id in [unsent, done] {
        assert!(team.apply(step(id, CallStep::Leaving)).is_err() && team.start(id).is_err());
        let approver = Some("maria".into());
        team.apply(Operation::DecideTasks(DecideTasks { fleet: fleet(0), id, approver })).unwrap();
        let cancel = Operation::CancelTasks(CancelTasks { fleet: fleet(0), id });
        assert_eq!(team.apply(cancel).unwrap_err().reason(), "TASK_NOT_HELD");
        assert!(team.start(id).is_err(), "no agent gets a call");
        team.apply(step(id, CallStep::Leaving)).unwrap();
    }
    let block = WithdrawCalls { guests: vec![7], is_erasure: false };
    team.apply(Operation::WithdrawCalls(block)).unwrap();
    team.apply(step(unsent, CallStep::NotSent)).unwrap();
    team.apply(step(done, CallStep::Done)).unwrap();
    assert_eq!(team.task(unsent).reason, Some(TaskReason::GuestGone));
    assert_eq!(team.task(done).state, TaskState::Succeeded);
    assert_eq!(team.state.undelivered_tasks().count() + team.state.approved_calls().count(), 0);
}

#[test]
fn a_call_that_may_have_left_does_not_simply_expire() {
    use commands::{AdvanceCall, CallStep, DecideTasks};

    let mut team = Team::new();
    let hold =
        |it: &mut SubmitTasks| (it.terms.needs_approval, it.terms.call_for) = (true, Some(7));
    let ids = [0, 0].map(|bot| team.submit(bot, hold).unwrap());
    for id in ids {
        let approver = Some("maria".into());
        team.apply(Operation::DecideTasks(DecideTasks { fleet: fleet(0), id, approver })).unwrap();
    }
    let leave = AdvanceCall { task: ids[0], step: CallStep::Leaving, sealed: Vec::new() };
    team.apply(Operation::AdvanceCall(leave)).unwrap();
    team.index += 24 * 60;
    team.apply(Operation::SweepTasks(SweepTasks)).unwrap();
    let reasons = ids.map(|id| team.task(id).reason.unwrap());
    assert_eq!(reasons, [TaskReason::OutcomeUnknown, TaskReason::DeadlinePassed]);
}
