//! Groups are queues, and queues know of failures, priorities, sessions and chats.

use std::time::Duration;

use fleet_proto::v1::{
    DeleteAgentRequest, Fleet, RetryTaskRequest, SubmitTaskRequest,
    task::{Reason, State},
};
use fleet_testbed::{Message, Outcome, Testbed, agent_name, run, task_request};
use serde_json::json;
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::{api::assert_refused, http_api::assert_has, tasks::assert_end};

async fn delete(bed: &Testbed, agent: &str) {
    let request = DeleteAgentRequest { name: agent_name(agent), ..Default::default() };
    bed.agents().delete_agent(request).await.unwrap();
}

#[test]
fn a_group_outlasts_an_outage_and_a_broken_member() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let outage_ends = Instant::now() + Duration::from_secs(20);
        for number in 0..4 {
            let agent = format!("f/m-{number}");
            bed.script(&agent, move |_| async move {
                let is_down = number == 0 || Instant::now() < outage_ends;
                if is_down { Outcome::Fail("down".into()) } else { Outcome::Reply("done".into()) }
            });
            bed.create_agent(&agent).await;
        }
        let mut tasks = Vec::new();
        for _ in 0..20 {
            tasks.push(bed.submit(task_request("f/m-*", "work")).await);
        }
        sleep(Duration::from_secs(10)).await;
        assert_has(&bed.get_task(&tasks[0]).await.state_message, "pauses");
        assert!(bed.problem("TASKS_FAILING").await.is_some());
        for task in tasks {
            assert_eq!(bed.wait_ended(&task).await.result, "done");
        }
    });
}

#[test]
fn tasks_of_a_group_follow_its_members() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/m-1").await;
        let long = bed.submit(task_request("f/m-*", "hang")).await;
        let short = bed.submit(task_request("f/m-*", "hi")).await;
        bed.wait_received("f/m-1", 1).await;
        assert_has(&bed.get_task(&short).await.state_message, "member of its group");
        bed.create_agent("f/m-2").await;
        let done = bed.wait_ended(&short).await;
        assert_eq!((done.agent, &*done.group), (agent_name("f/m-2"), "m-*"));
        delete(bed, "f/m-1").await;
        bed.wait_received("f/m-2", 2).await;

        let name = bed.submit(task_request("f/m-*", "hi")).await;
        delete(bed, "f/m-2").await;
        assert_end(&bed.wait_ended(&long).await, State::Cancelled, Reason::AgentDeleted, 2);
        assert_end(&bed.wait_ended(&name).await, State::Cancelled, Reason::AgentDeleted, 0);
        bed.create_agent("f/m-3").await;
        let retry = RetryTaskRequest { name: name.clone(), ..Default::default() };
        bed.tasks().retry_task(retry).await.unwrap();
        assert_eq!(bed.wait_ended(&name).await.result, "HI");
    });
}

#[test]
fn priorities_order_a_queue_but_not_a_session() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.stop_agent("f/a").await;
        let request = |to, text, session: &str, priority| SubmitTaskRequest {
            session: session.into(),
            priority,
            attempts_max: 2,
            ..task_request(to, text)
        };
        bed.submit(request("f/a", "low", "", -1)).await;
        bed.submit(request("f/a", "fail", "s", 0)).await;
        let second = bed.submit(request("f/a", "second", "s", 100)).await;
        bed.submit(request("f/*", "high", "", 1)).await;
        assert_has(&bed.get_task(&second).await.state_message, "waits for task");
        bed.start_agent("f/a").await;
        assert_eq!(bed.wait_ended(&second).await.priority, 100);
        let last_word = |it: &Message| it.text.split_whitespace().next_back().unwrap().to_owned();
        let order: Vec<String> = bed.received("f/a").iter().map(last_word).collect();
        assert_eq!(order, ["high", "fail", "low", "fail", "second"]);
        for priority in [101, i32::MIN] {
            let refused = bed.tasks().submit_task(request("f/a", "x", "", priority)).await;
            assert_refused(&refused.unwrap_err(), Code::InvalidArgument, "LIMIT_REACHED");
        }
    });
}

#[test]
fn a_chat_delays_tasks_and_counts_for_cycles() {
    run(async |bed| {
        bed.create_fleet_with("f", Fleet { callers: vec!["f".into()], ..Fleet::default() }).await;
        bed.amend_reports("f/a", |report| report.is_in_chat = true);
        bed.create_agent("f/a").await;
        bed.create_agent("f/b").await;
        let ask = |from: &str, to: &str, text: &str| {
            let client = bed.node(1).for_agents().with_bearer(&bed.node(1).key_of(from));
            let params = json!({"name": "ask", "arguments": {"agent": to, "text": text}});
            let call = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
            async move { client.post("/mcp", &call).await.json(200).to_string() }
        };
        let attempt_timeout = Duration::from_secs(1).try_into().ok();
        let task =
            bed.submit(SubmitTaskRequest { attempt_timeout, ..task_request("f/a", "hi") }).await;
        let asking = tokio::spawn(ask("f/a", "f/b", "hang"));
        bed.wait_received("f/b", 1).await;
        assert_has(&ask("f/b", "f/a", "back").await, "DELEGATION_CYCLE");
        sleep(Duration::from_secs(3)).await;
        assert_has(&bed.get_task(&task).await.state_message, "chat");

        asking.abort();
        bed.amend_reports("f/a", |_| ());
        bed.stop_agent("f/a").await;
        bed.start_agent("f/a").await;
        assert_end(&bed.wait_ended(&task).await, State::Succeeded, Reason::Unspecified, 1);
        assert_has(&ask("f/b", "f/a", "back").await, "BACK");
    });
}
