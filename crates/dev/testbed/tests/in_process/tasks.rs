//! Tasks keep their promises while drains run and agents misbehave.

use std::time::Duration;

use fleet_proto::{
    resource::shortened,
    v1::{
        DeleteAgentRequest, DrainNodeRequest, GetChangeRequest, GetTaskRequest, GrantRole,
        ListSchedulesRequest, Role, Schedule, SetScheduleRequest, SubmitTaskRequest, Task,
        UpdateAgentRequest, change,
        change_service_client::ChangeServiceClient,
        node_service_client::NodeServiceClient,
        schedule_service_client::ScheduleServiceClient,
        task::{Reason, State},
        task_service_client::TaskServiceClient,
    },
};
use fleet_testbed::{Message, Outcome, Testbed, agent_name, run, task_request, within};
use prost_types::FieldMask;
use tokio::time::sleep;
use tonic::Code;

use crate::{api::assert_refused, http_api::assert_has};

#[track_caller]
pub fn assert_end(task: &Task, state: State, reason: Reason, attempts: u32) {
    assert_eq!((task.state(), task.reason(), task.attempts), (state, reason, attempts), "{task:?}");
}

/// Runs a test on one node with the agent `f/a`.
fn with_agent(test: impl AsyncFnOnce(&mut Testbed)) {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        test(bed).await;
    });
}

/// Returns a request for a task of `f/a` with a single attempt.
fn once(text: &str) -> SubmitTaskRequest {
    SubmitTaskRequest { attempts_max: 1, ..task_request("f/a", text) }
}

/// Checks that `interrupt` waits for the running task. Returns the task that was next.
async fn task_after(bed: &Testbed, interrupt: impl AsyncFnOnce()) -> Task {
    bed.script("f/a", async |message: Message| {
        sleep(Duration::from_secs(message.text.parse().unwrap())).await;
        Outcome::Reply(message.environment.get("COLOUR").cloned().unwrap_or_default())
    });
    let received = bed.received("f/a").len();
    let running = bed.submit(task_request("f/a", "25")).await;
    bed.wait_received("f/a", received + 1).await;
    let next = bed.submit(task_request("f/a", "0")).await;
    interrupt().await;
    within(20, "the wish to interrupt", async || {
        let why = bed.get_task(&next).await.state_message;
        why.contains("waits for a move or a restart").then_some(())
    })
    .await;
    assert_end(&bed.wait_ended(&running).await, State::Succeeded, Reason::Unspecified, 1);
    bed.wait_ended(&next).await
}

#[test]
fn a_drain_and_a_change_wait_for_the_running_task() {
    with_agent(async |bed| {
        bed.join(Role::Worker).await;
        let drain = async || {
            let request = DrainNodeRequest { name: bed.node(1).name(), ..Default::default() };
            NodeServiceClient::new(bed.admin()).drain_node(request).await.unwrap();
        };
        let next = task_after(bed, drain).await;
        assert_eq!((&*next.node_display_name, &*next.result), ("n2", ""));
        within(10, "the end of the drain", async || {
            let left = bed.get_node(1).await.drain?;
            (left.agents_left + left.homes_left == 0).then_some(())
        })
        .await;

        let mut changes = ChangeServiceClient::new(bed.admin());
        let update = async || {
            let mut agent = bed.get_agent("f/a").await;
            agent.spec.as_mut().unwrap().environment.insert("COLOUR".into(), "red".into());
            let update_mask = Some(FieldMask { paths: vec!["spec.environment".into()] });
            let request =
                UpdateAgentRequest { agent: Some(agent), update_mask, ..Default::default() };
            Box::pin(changes.update_agent(request)).await.unwrap();
        };
        let next = Box::pin(task_after(bed, update)).await;
        assert_eq!((&*next.node_display_name, &*next.result), ("n2", "red"));
        within(15, "the end of the change", async || {
            let request = GetChangeRequest { fleet: "fleets/f".into(), number: 0 };
            let latest = changes.get_change(request).await.unwrap().into_inner().change?;
            (latest.state() == change::State::Done).then_some(())
        })
        .await;
    });
}

#[test]
fn texts_are_hidden_from_lesser_roles() {
    with_agent(async |bed| {
        let marker = "U2VHBGVKVGV4DA";
        let name = bed.submit(once(marker)).await;
        assert_eq!(bed.wait_ended(&name).await.result, marker);
        let schedule = Schedule {
            name: "fleets/f/schedules/s".into(),
            recipient: "a".into(),
            cron: "0 0 1 1 *".into(),
            text: marker.into(),
            ..Default::default()
        };
        let request = SetScheduleRequest { schedule: Some(schedule), ..Default::default() };
        ScheduleServiceClient::new(bed.admin()).set_schedule(request).await.unwrap();
        let link = async |name, role| bed.node(1).with_token(&bed.grant(name, role, &[]).await);

        let mut viewer = TaskServiceClient::new(link("viewer", GrantRole::Viewer).await);
        let task = viewer.get_task(GetTaskRequest { name: name.clone() }).await.unwrap();
        let mut operator = ScheduleServiceClient::new(link("operator", GrantRole::Operator).await);
        let request = ListSchedulesRequest { parent: "fleets/f".into(), ..Default::default() };
        let listed = operator.list_schedules(request).await.unwrap();
        let seen = format!("{task:?} {:?}", listed.get_ref().schedules[0]);
        assert!(!seen.contains(marker), "{seen}");
        let mut caller = TaskServiceClient::new(link("caller", GrantRole::Caller).await);
        let refused = caller.get_task(GetTaskRequest { name }).await.unwrap_err();
        assert_refused(&refused, Code::NotFound, "TASK_NOT_FOUND");
    });
}

#[test]
fn a_timeout_and_a_deadline_end_tasks_on_time() {
    with_agent(async |bed| {
        let after = |seconds| Duration::from_secs(seconds).try_into().ok();
        let hung =
            bed.submit(SubmitTaskRequest { attempt_timeout: after(10), ..once("hang") }).await;
        bed.wait_received("f/a", 1).await;
        let overdue = bed.submit(SubmitTaskRequest { ttl: after(5), ..once("hi") }).await;
        sleep(Duration::from_millis(4_900)).await;
        assert_eq!(bed.get_task(&overdue).await.state(), State::Waiting);
        sleep(Duration::from_secs(1)).await;
        assert_end(&bed.get_task(&overdue).await, State::Failed, Reason::DeadlinePassed, 0);
        sleep(Duration::from_secs(4)).await;
        assert_eq!(bed.get_task(&hung).await.state(), State::Running);
        sleep(Duration::from_secs(1)).await;
        assert_end(&bed.get_task(&hung).await, State::Failed, Reason::TimedOut, 1);
    });
}

#[test]
fn tasks_end_with_their_agent() {
    with_agent(async |bed| {
        let died = bed.submit(once("crash")).await;
        assert_end(&bed.wait_ended(&died).await, State::Failed, Reason::AgentEnded, 1);
        let runs = bed.submit(task_request("f/a", "hang")).await;
        let waits = bed.submit(task_request("f/a", "hang")).await;
        bed.wait_received("f/a", 2).await;
        let request = DeleteAgentRequest { name: agent_name("f/a"), ..Default::default() };
        bed.agents().delete_agent(request).await.unwrap();
        assert_end(&bed.wait_ended(&runs).await, State::Cancelled, Reason::AgentDeleted, 1);
        assert_end(&bed.wait_ended(&waits).await, State::Cancelled, Reason::AgentDeleted, 0);
    });
}

#[test]
fn the_status_names_an_agent_whose_attempts_keep_failing() {
    with_agent(async |bed| {
        for _ in 0..3 {
            assert_eq!(bed.problem("TASKS_FAILING").await, None);
            let failed = bed.wait_ended(&bed.submit(once("fail")).await).await;
            assert_end(&failed, State::Failed, Reason::AgentFailed, 1);
            assert_has(&failed.result, "no paper");
        }
        let problem = bed.problem("TASKS_FAILING").await.unwrap();
        assert_has(&problem.message, "the last 3 attempts of agent f/a");
        bed.wait_ended(&bed.submit(once("hi")).await).await;
        assert_eq!(bed.problem("TASKS_FAILING").await, None);
    });
}

#[test]
fn the_status_names_a_task_that_waits_for_a_stopped_agent() {
    with_agent(async |bed| {
        bed.stop_agent("f/a").await;
        assert_eq!(bed.problem("TASKS_WAITING").await, None);
        let task = bed.submit(task_request("f/a", "hi")).await;
        let words = format!("{} of agent f/a waits for an agent that is stopped", shortened(&task));
        assert_has(&bed.problem("TASKS_WAITING").await.unwrap().message, &words);
        bed.start_agent("f/a").await;
        assert_end(&bed.wait_ended(&task).await, State::Succeeded, Reason::Unspecified, 1);
        assert_eq!(bed.problem("TASKS_WAITING").await, None);
    });
}

#[test]
fn an_outage_adds_attempts_only_without_a_stated_number() {
    run(async |bed| {
        let mut tasks: Vec<(String, u32)> = Vec::new();
        bed.create_fleet("f").await;
        for number in 0..9 {
            bed.create_agent(&format!("f/a{number}")).await;
        }
        for (number, attempts_max) in [0, 2, 3].repeat(3).into_iter().enumerate() {
            let request = task_request(&format!("f/a{number}"), "fail");
            let name = bed.submit(SubmitTaskRequest { attempts_max, ..request }).await;
            tasks.push((name, attempts_max));
        }
        for (name, stated) in tasks.iter().rev() {
            let runs: u32 = bed.wait_ended(name).await.attempts;
            assert!(if *stated == 0 { runs > 3 } else { runs == *stated }, "{runs} of {stated}");
        }
    });
}
