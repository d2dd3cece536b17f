//! One call cancels or retries all tasks of a filter or of a chain.

use std::time::Duration;

use fleet_proto::v1::{
    CancelTaskRequest, CancelTasksRequest, DeleteAgentRequest, GrantRole, RetryTasksRequest,
    SubmitTaskRequest, TaskFilter, TaskReport,
    task::{Reason, State},
    task_service_client::TaskServiceClient,
};
use fleet_testbed::{Outcome, Testbed, agent_name, run, task_request};
use futures::future::join_all;
use tokio::time::sleep;
use tonic::{Code, Status};

use crate::api::assert_refused;

fn with_agents(test: impl AsyncFnOnce(&mut Testbed)) {
    run(async |bed| {
        for fleet in ["f", "g"] {
            bed.create_fleet(fleet).await;
            bed.create_agent(&format!("{fleet}/a")).await;
        }
        test(bed).await;
    });
}

fn of(fleet: &str, states: &[State]) -> TaskFilter {
    let states = states.iter().map(|it| (*it).into()).collect();
    TaskFilter { parent: format!("fleets/{fleet}"), states, ..Default::default() }
}

fn chain(name: &str) -> TaskFilter {
    TaskFilter { name: name.into(), chain: true, ..of("-", &[]) }
}

fn once(agent: &str, after: &[&String]) -> SubmitTaskRequest {
    let after = after.iter().map(|it| (*it).clone()).collect();
    SubmitTaskRequest { attempts_max: 1, after, ..task_request(agent, "work") }
}

async fn cancel(bed: &Testbed, filter: TaskFilter, key: &str) -> Result<TaskReport, Status> {
    let request =
        CancelTasksRequest { filter: Some(filter), request_id: key.into(), validate_only: false };
    Ok(bed.tasks().cancel_tasks(request).await?.into_inner().report.unwrap())
}

async fn retry(bed: &Testbed, filter: TaskFilter, key: &str) -> TaskReport {
    let request =
        RetryTasksRequest { filter: Some(filter), request_id: key.into(), validate_only: false };
    bed.tasks().retry_tasks(request).await.unwrap().into_inner().report.unwrap()
}

#[test]
fn a_long_queue_is_cancelled_retried_and_deleted() {
    with_agents(async |bed| {
        bed.script("f/a", async |_| std::future::pending().await);
        let running = bed.submit(once("f/a", &[])).await;
        bed.wait_received("f/a", 1).await;
        join_all((0..520).map(|_| bed.submit(once("f/a", &[])))).await;
        assert_eq!(cancel(bed, of("g", &[]), "").await.unwrap().task_count, 0);
        let filter = Some(of("f", &[]));
        let dry = CancelTasksRequest { filter, validate_only: true, ..Default::default() };
        let counted = bed.tasks().cancel_tasks(dry).await.unwrap().into_inner();
        assert_eq!(counted.report.unwrap().task_count, 521);

        let waiting = of("f", &[State::Waiting]);
        assert_eq!(cancel(bed, waiting.clone(), "key").await.unwrap().task_count, 520);
        sleep(Duration::from_millis(5)).await;
        let later = bed.submit(once("f/a", &[])).await;
        let again = cancel(bed, waiting, "key").await.unwrap();
        assert_eq!((again.task_count, again.repeated), (0, true));
        assert_eq!(bed.get_task(&running).await.state(), State::Running);

        assert_eq!(retry(bed, of("f", &[]), "").await.task_count, 0);
        assert_eq!(retry(bed, of("f", &[State::Cancelled]), "").await.task_count, 520);
        let stopped = cancel(bed, of("f", &[State::Running]), "").await.unwrap();
        assert_eq!(stopped.stopping_tasks, [running]);

        let delete = DeleteAgentRequest { name: agent_name("f/a"), ..Default::default() };
        bed.agents().delete_agent(delete).await.unwrap();
        assert_eq!(bed.wait_ended(&later).await.reason(), Reason::AgentDeleted);
        let report = retry(bed, of("f", &[State::Cancelled]), "").await;
        assert_eq!((report.task_count, report.refused_count, report.refusals.len()), (0, 522, 10));
        assert_eq!(report.refusals[0].reason, "AGENT_NOT_FOUND");
    });
}

#[test]
fn any_link_names_its_chain_and_a_repeated_call_runs_nothing_twice() {
    with_agents(async |bed| {
        bed.stop_agent("f/a").await;
        bed.script("f/a", async |_| Outcome::Fail("down".into()));
        let other = bed.submit(once("g/a", &[])).await;
        bed.wait_ended(&other).await;
        let first = bed.submit(once("f/a", &[&other])).await;
        let middle = bed.submit(once("g/a", &[&first])).await;
        let last = bed.submit(once("g/a", &[&middle])).await;
        let sibling = bed.submit(once("f/a", &[&other])).await;
        assert_eq!(cancel(bed, chain(&middle), "").await.unwrap().task_count, 3);
        assert_eq!(cancel(bed, chain(&other), "").await.unwrap().task_count, 1);

        assert_eq!(retry(bed, chain(&first), "key").await.task_count, 3);
        sleep(Duration::from_millis(5)).await;
        bed.start_agent("f/a").await;
        assert_eq!(bed.wait_ended(&last).await.reason(), Reason::PredecessorFailed);
        let again = retry(bed, chain(&first), "key").await;
        assert_eq!((again.task_count, again.refused_count, again.repeated), (0, 0, true));

        bed.script("f/a", async |_| Outcome::Reply("done".into()));
        assert_eq!(retry(bed, chain(&last), "").await.task_count, 3);
        assert_eq!(bed.wait_ended(&last).await.state(), State::Succeeded);
        assert_eq!(bed.get_task(&sibling).await.state(), State::Cancelled);
    });
}

#[test]
fn a_filter_is_checked_and_reaches_only_the_tasks_of_its_grant() {
    with_agents(async |bed| {
        for agent in ["f/a", "g/a"] {
            bed.stop_agent(agent).await;
            bed.submit(once(agent, &[])).await;
        }
        for wrong in [TaskFilter::default(), chain(""), of("f", &[State::Failed])] {
            let refusal = cancel(bed, wrong, "").await.unwrap_err();
            assert_refused(&refusal, Code::InvalidArgument, "FILTER_INVALID");
        }
        for (wrong, reason) in [
            (of("typo", &[]), "FLEET_NOT_FOUND"),
            (TaskFilter { recipient: "00a1".into(), ..of("f", &[]) }, "AGENT_NOT_FOUND"),
            (chain("fleets/f/tasks/00a1b2c3d4e5f400"), "TASK_NOT_FOUND"),
        ] {
            assert_refused(&cancel(bed, wrong, "").await.unwrap_err(), Code::NotFound, reason);
        }
        for (name, role, fleet, expected) in [
            ("owner", GrantRole::Owner, "f", Err(Code::PermissionDenied)),
            ("caller", GrantRole::Caller, "f", Ok(0)),
            ("stranger", GrantRole::Operator, "g", Err(Code::PermissionDenied)),
            ("operator", GrantRole::Operator, "-", Ok(1)),
        ] {
            let link = bed.node(1).with_token(&bed.grant(name, role, &["f"]).await);
            let request = CancelTasksRequest { filter: Some(of(fleet, &[])), ..Default::default() };
            let answer = TaskServiceClient::new(link).cancel_tasks(request).await;
            let count = answer.map(|it| it.into_inner().report.unwrap().task_count);
            assert_eq!(count.map_err(|it| it.code()), expected, "{name}");
        }
    });
}

#[test]
fn a_retry_gets_the_whole_chain_while_a_failure_still_spreads() {
    with_agents(async |bed| {
        bed.stop_agent("f/a").await;
        let first = bed.submit(once("f/a", &[])).await;
        join_all((0..520).map(|_| bed.submit(once("f/a", &[&first])))).await;
        let request = CancelTaskRequest { name: first.clone(), ..Default::default() };
        bed.tasks().cancel_task(request).await.unwrap();
        assert_eq!(retry(bed, chain(&first), "").await.task_count, 521);
    });
}
