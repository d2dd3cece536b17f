//! Schedules submit their tasks on time, and work that does not happen reaches a notifier.

use std::{collections::BTreeSet, time::Duration};

use fleet_proto::v1::{
    self, ListTasksRequest, Schedule, SetScheduleRequest, SetScheduleResponse, SubmitTaskRequest,
    schedule_service_client::ScheduleServiceClient,
    task::{Reason, State},
};
use fleet_runtime::clock;
use fleet_testbed::{
    Outcome, Testbed, agent_name, jump, reset_calendar, run, run_with, skip_calendar, task_request,
    within,
};
use serde_json::Value;
use tokio::time::sleep;
use tonic::Status;

use crate::{
    health::{add_notifier, notify_soon, pass, titles},
    http_api::assert_has,
};

fn at(cron: &str) -> Schedule {
    Schedule {
        name: "fleets/f/schedules/s".into(),
        recipient: "a".into(),
        cron: cron.into(),
        text: "report".into(),
        ..Default::default()
    }
}

async fn set(bed: &Testbed, schedule: Schedule) -> Result<SetScheduleResponse, Status> {
    let request = SetScheduleRequest {
        schedule: Some(schedule),
        api_version: fleet_proto::later_fields::API_VERSION,
        ..Default::default()
    };
    Ok(ScheduleServiceClient::new(bed.admin()).set_schedule(request).await?.into_inner())
}

async fn stored(bed: &Testbed) -> Schedule {
    let request = v1::ListSchedulesRequest { parent: "fleets/f".into(), ..Default::default() };
    let listed = ScheduleServiceClient::new(bed.admin()).list_schedules(request).await;
    listed.unwrap().into_inner().schedules.remove(0)
}

async fn retry(bed: &Testbed, name: &str) {
    let request = v1::RetryTaskRequest { name: name.into(), ..Default::default() };
    bed.tasks().retry_task(request).await.unwrap();
}

fn with_agent(test: impl AsyncFnOnce(&mut Testbed)) {
    run_with(notify_soon, async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        test(bed).await;
    });
}

#[test]
fn a_clock_that_was_ahead_for_seconds_stops_no_schedule() {
    with_agent(async |bed| {
        set(bed, at("* * * * *")).await.unwrap();
        skip_calendar(Duration::from_secs(2 * 24 * 3_600));
        within(20, "the early task", async || bed.received("f/a").pop()).await;
        reset_calendar();
        within(130, "a further task", async || bed.received("f/a").get(1).cloned()).await;
    });
}

#[test]
fn a_time_fires_once() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        set(bed, at("* * * * *")).await.unwrap();
        let due_ms = clock::now().0.next_multiple_of(60_000);
        for (at_ms, count) in
            [(due_ms - 1, 0), (due_ms + 1_000, 1), (due_ms + 59_999, 1), (due_ms + 61_000, 2)]
        {
            sleep(Duration::from_millis(at_ms - clock::now().0)).await;
            let request = ListTasksRequest { parent: "fleets/f".into(), ..Default::default() };
            let tasks = bed.tasks().list_tasks(request).await.unwrap().into_inner().tasks;
            let found: Vec<_> = tasks.iter().map(|it| (&*it.submitter, it.state())).collect();
            assert_eq!(found, vec![("schedule:s", State::Succeeded); count]);
            assert_eq!(bed.received("f/a").len(), count);
        }
    });
}

#[test]
fn a_line_keeps_its_times_and_is_refused_where_it_misleads() {
    with_agent(async |bed| {
        // The test begins on Tuesday, the first of January, at noon.
        for (line, days) in [
            ("0 8 */2 * +1", "07 21 11"),
            ("0 8 */1 * +MON", "07 14 21"),
            ("0 8 1-7 * +*/7", "06 03 03"),
            ("0 8 1-31/2 * 1", "03 05 07"),
            ("0 8 */2 * *", "03 05 07"),
            ("0 8 * * */2", "03 05 06"),
            ("0 8 L * ?", "31 28 31"),
            ("0 8 * * 1#2", "14 11 11"),
            ("*/60 */24 * * *", "02 03 04"),
            ("@daily", "02 03 04"),
        ] {
            let answer = set(bed, at(line)).await.unwrap();
            let found: Vec<_> = answer.next_times.iter().map(|time| &time[12..14]).collect();
            assert_eq!(found.join(" "), days, "{line}");
            assert!(answer.warnings.is_empty() && stored(bed).await.warnings.is_empty(), "{line}");
        }
        let long = Duration::from_secs(8 * 86_400).try_into().ok();
        for (schedule, advice) in [
            (at("0 8 */2 * 1"), "write \"0 8 */2 * +1\""),
            (at("0 8 */1 * MON"), "crontab needs both"),
            (at("0 8 1-7 * */7"), "write \"0 8 1-7 * +*/7\""),
            (at("*/90 * * * *"), "\"*/90\" means the same as \"0\""),
            (at("0 */48 * * *"), "begins anew each day"),
            (at("0/5 * * * *"), "write \"0-59/5\""),
            (at("0 12,22-6 * * *"), "write \"12,22-23,0-6\""),
            (at("0 8 * * FRI-MON"), "write \"FRI-6,0-MON\""),
            (at("0 22-25 * * *"), "is no hour"),
            (at("CRON_TZ=Asia/Tokyo 0 8 * * *"), "--zone"),
            (at("@every 90m"), "or a step"),
            (Schedule { attempts_max: 21, ..at("@daily") }, "schedule.attempts_max: 21"),
            (Schedule { attempt_timeout: long, ..at("@daily") }, "schedule.attempt_timeout"),
        ] {
            assert_has(set(bed, schedule).await.unwrap_err().message(), advice);
        }
        assert!(set(bed, Schedule { attempts_max: 3, ..at("@daily") }).await.unwrap().changed);
        assert!(stored(bed).await.attempts_stated);
    });
}

#[test]
fn a_hung_task_skips_a_time_and_ends_by_the_limits_of_its_schedule() {
    with_agent(async |bed| {
        let target = add_notifier(bed).await;
        bed.script("f/a", async |_| std::future::pending().await);
        let attempt_timeout = Duration::from_secs(80).try_into().ok();
        set(bed, Schedule { attempts_max: 1, attempt_timeout, ..at("* * * * *") }).await.unwrap();
        pass(130 - clock::now().0 / 1_000 % 60).await;
        assert_has(&bed.problem("SCHEDULE_FAILING").await.unwrap().message, "skips its times");
        assert_eq!(titles(&target, "open"), ["the schedule f/s submits no tasks"]);
        pass(20).await;
        let task = bed.get_task(&stored(bed).await.last_task).await;
        assert_eq!((task.state(), task.reason()), (State::Failed, Reason::TimedOut));
        assert_has(&titles(&target, "open").concat(), "the task of schedule f/s has failed");
        bed.script("f/a", async |_| Outcome::Reply("done".into()));
        pass(50).await;
        assert_eq!(titles(&target, "over").len(), 2);
    });
}

#[test]
fn a_schedule_without_its_agent_is_a_problem_before_its_time() {
    with_agent(async |bed| {
        let target = add_notifier(bed).await;
        bed.create_agent("f/ab").await;
        set(bed, at("@monthly")).await.unwrap();
        let request = v1::DeleteAgentRequest { name: agent_name("f/a"), ..Default::default() };
        bed.agents().delete_agent(request).await.unwrap();
        pass(8).await;
        assert_has(&bed.problem("SCHEDULE_FAILING").await.unwrap().message, "has no agent f/a");
        assert_eq!(titles(&target, "open"), ["the schedule f/s submits no tasks"]);
        set(bed, Schedule { recipient: "a*".into(), ..at("@monthly") }).await.unwrap();
        assert_eq!(bed.problem("SCHEDULE_FAILING").await, None);
    });
}

#[test]
fn each_final_failure_notifies_although_other_tasks_succeed() {
    with_agent(async |bed| {
        let target = add_notifier(bed).await;
        let once = SubmitTaskRequest { attempts_max: 1, ..task_request("f/a", "go") };
        let mut failed = Vec::new();
        for count in 1..=2 {
            bed.script("f/a", async |_| Outcome::Fail("no paper".into()));
            failed.push(bed.wait_ended(&bed.submit(once.clone()).await).await.name);
            bed.script("f/a", async |_| Outcome::Reply("done".into()));
            bed.wait_ended(&bed.submit(once.clone()).await).await;
            pass(25).await;
            assert_eq!(titles(&target, "open"), vec!["f has newly failed tasks"; count]);
        }
        let sent = target.requests();
        let id = |body: &str| serde_json::from_str::<Value>(body).unwrap()["id"].to_string();
        assert_eq!(sent.iter().map(|it| id(it.body())).collect::<BTreeSet<_>>().len(), 3);
        assert_has(sent[2].body(), "fleet-cluster task list f --state failed");
        assert_has(&bed.problem("TASKS_FAILED").await.unwrap().message, "after 1 more");
        retry(bed, &failed[1]).await;
        assert_has(&bed.problem("TASKS_FAILED").await.unwrap().message, "for good: the agent");
        jump(Duration::from_secs(3_600));
        assert_eq!(bed.problem("TASKS_FAILED").await, None);
    });
}

#[test]
fn long_waits_in_a_group_are_problems() {
    with_agent(async |bed| {
        let target = add_notifier(bed).await;
        bed.script("f/a", async |_| std::future::pending().await);
        bed.stop_agent("f/a").await;
        for _ in 0..2 {
            bed.submit(task_request("f/a*", "go")).await;
        }
        pass(8).await;
        assert_has(&bed.problem("TASKS_WAITING").await.unwrap().message, "no member runs");
        assert_eq!(titles(&target, "open"), ["tasks of f wait for too long"]);
        bed.start_agent("f/a").await;
        bed.wait_received("f/a", 1).await;
        assert_eq!(bed.problem("TASKS_WAITING").await, None);
        jump(Duration::from_secs(3_600));
        assert_has(&bed.problem("TASKS_WAITING").await.unwrap().message, "for over an hour");
    });
}
