//! A group with `idle: stop` grows with its queue, and a group that shrinks loses no work.

use std::time::Duration;

use fleet_client::sessions::claim_to_session;
use fleet_proto::v1::{
    ApplyManifestRequest, CordonNodeRequest, GetAgentRequest, GetTaskRequest,
    ListRecipientsRequest, PlanManifestRequest, SubmitTaskRequest, Task,
    agent_service_client::AgentServiceClient,
    manifest_service_client::ManifestServiceClient,
    node_service_client::NodeServiceClient,
    task::{Reason, State},
    task_service_client::TaskServiceClient,
};
use fleet_testbed::{Message, Outcome, Testbed, agent_name, run, task_request, worlds::Scene};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use crate::{http_api::assert_has, tasks::assert_end};

const SECOND: Duration = Duration::from_secs(1);
const GROUP: &str = "f/w-*";
const RESTS: &str = ", idle: stop, idle_after: 30s";

fn manifest(count: u32, further_keys: &str) -> String {
    let agent = format!("{{runtime: command, command: [/bin/cat], count: {count}{further_keys}}}");
    format!("fleets:\n  f:\n    agents:\n      w: {agent}\n")
}

/// Takes as many seconds as the last word of the message says.
async fn work(message: Message) -> Outcome {
    let Ok(seconds) = message.text.split_whitespace().next_back().unwrap().parse() else {
        return Outcome::Fail("no number".into());
    };
    sleep(Duration::from_secs(seconds)).await;
    Outcome::Reply("done".into())
}

async fn apply(channel: Channel, manifest: String) {
    let request = ApplyManifestRequest { manifest, allow_overcommit: true, ..Default::default() };
    ManifestServiceClient::new(channel).apply_manifest(request).await.unwrap();
}

async fn create_group(bed: &Testbed, count: u32, further_keys: &str) {
    (1..=count).for_each(|number| bed.script(&format!("f/w-{number}"), work));
    apply(bed.admin(), manifest(count, further_keys)).await;
}

/// Shrinks a group of two to one member, and returns before the other member is gone.
async fn prune(channel: Channel) {
    let request = ApplyManifestRequest {
        manifest: manifest(1, ""),
        prune: Some(1),
        no_wait: true,
        ..Default::default()
    };
    ManifestServiceClient::new(channel).apply_manifest(request).await.unwrap();
}

async fn wait_resting(channel: Channel, count: usize) {
    let mut tasks = TaskServiceClient::new(channel);
    for _ in 0..120 {
        let request = ListRecipientsRequest { parent: "fleets/f".into(), ..Default::default() };
        let members = tasks.list_recipients(request).await.unwrap().into_inner().recipients;
        if members.iter().filter(|it| it.is_resting).count() == count {
            return;
        }
        sleep(SECOND).await;
    }
    panic!("the pool does not rest");
}

async fn submit(channel: &Channel, request: SubmitTaskRequest) -> String {
    TaskServiceClient::new(channel.clone()).submit_task(request).await.unwrap().into_inner().name
}

/// Waits for the end of a task, also while the cluster has no leader.
async fn wait_ended(channel: &Channel, name: &str) -> Task {
    let mut tasks = TaskServiceClient::new(channel.clone());
    let mut seen = None;
    for _ in 0..300 {
        let answer = timeout(SECOND, tasks.get_task(GetTaskRequest { name: name.into() })).await;
        seen = answer.ok().and_then(Result::ok).and_then(|it| it.into_inner().task);
        if let Some(task) = seen.take_if(|task| task.end_time.is_some()) {
            return task;
        }
        sleep(SECOND).await;
    }
    panic!("the task does not end: {seen:?}");
}

/// Returns the leader and a follower of three voters that have settled.
async fn roles(scene: &Scene) -> (usize, usize) {
    scene.leader(1).await;
    sleep(SECOND * 10).await;
    let leader = scene.leader(1).await;
    (leader, leader % 3 + 1)
}

fn id_of(task: &str) -> &str {
    task.rsplit('/').next().unwrap()
}

fn count_used(bed: &Testbed, count: u32) -> usize {
    (1..=count).filter(|number| !bed.received(&format!("f/w-{number}")).is_empty()).count()
}

/// Returns a task of a session that belongs to the member `w-{owner}` of `count` members.
fn in_session_of(owner: u32, count: u32, text: &str) -> SubmitTaskRequest {
    let has_owner = |session: &String| {
        (1..=count).max_by_key(|it| claim_to_session(&format!("w-{it}"), session)) == Some(owner)
    };
    let session = (0..1_000).map(|number| format!("s{number}")).find(has_owner).unwrap();
    SubmitTaskRequest { session, ..task_request(GROUP, text) }
}

#[test]
fn a_pool_starts_only_the_members_that_its_tasks_need() {
    run(async |bed| {
        create_group(bed, 8, RESTS).await;
        wait_resting(bed.admin(), 8).await;
        for _ in 0..5 {
            let began = Instant::now();
            let task = bed.wait_ended(&bed.submit(task_request(GROUP, "0")).await).await;
            assert_end(&task, State::Succeeded, Reason::Unspecified, 1);
            assert!(began.elapsed() < Duration::from_millis(1_500), "{:?}", began.elapsed());
        }
        assert_eq!(count_used(bed, 8), 1);

        let task = bed.wait_ended(&bed.submit(in_session_of(7, 8, "0")).await).await;
        assert_eq!(task.agent, agent_name("f/w-7"));

        let mut failing = Vec::new();
        wait_resting(bed.admin(), 8).await;
        for _ in 0..5 {
            failing.push(bed.submit(task_request(GROUP, "poison")).await);
        }
        for task in failing {
            assert_eq!(wait_ended(&bed.admin(), &task).await.state(), State::Failed);
        }
        let failures = (1..=8).map(|number| {
            bed.received(&format!("f/w-{number}")).iter().filter(|it| it.text == "poison").count()
        });
        let failures: Vec<usize> = failures.filter(|count| *count > 0).collect();
        let of_first_three: usize = failures.iter().take(3).sum();
        // The fourth member starts only after 16 failures.
        assert!(failures.len() <= 3 + usize::from(of_first_three >= 16), "{failures:?}");
    });
}

#[test]
fn a_pool_does_200_tasks_although_its_leader_dies() {
    Scene::play(3, 0, |scene| async move {
        let (leader, follower) = roles(&scene).await;
        let admin = scene.admin(follower);
        let names: Vec<String> = (1..=12).map(|number| format!("f/w-{number}")).collect();
        names.iter().for_each(|name| scene.script(name, work));
        apply(scene.admin(leader), manifest(12, RESTS)).await;
        wait_resting(admin.clone(), 12).await;
        let mut tasks = Vec::new();
        for number in 0..200 {
            let request = task_request(GROUP, &format!("task {number} takes 3"));
            tasks.push(submit(&admin, request).await);
        }
        wait_ended(&admin, &tasks[10]).await;
        assert_eq!(scene.leader(follower).await, leader);
        scene.switch_off(leader);
        let began = Instant::now();
        for name in &tasks {
            let task = wait_ended(&admin, name).await;
            assert_eq!(task.state(), State::Succeeded, "{task:?}");
        }
        // Four members would need longer, so the pool has grown under the new leader.
        assert!(began.elapsed() < SECOND * 130, "{:?}", began.elapsed());
        // Only the tasks that ran on the dead node may have reached an agent twice.
        let received: usize = names.iter().map(|name| scene.count_received(name)).sum();
        assert!((200..=206).contains(&received), "{received}");
        wait_resting(admin, 12).await;
    });
}

#[test]
fn a_pruned_member_finishes_its_task_and_leaves_its_sessions_to_the_group() {
    run(async |bed| {
        create_group(bed, 2, "").await;
        let running = bed.submit(task_request("f/w-2", "100")).await;
        bed.wait_received("f/w-2", 1).await;
        let first = bed.submit(in_session_of(2, 2, "first 1")).await;
        let second = bed.submit(in_session_of(2, 2, "second 1")).await;
        let by_name = bed.submit(task_request("f/w-2", "1")).await;

        let request = PlanManifestRequest { manifest: manifest(1, ""), ..Default::default() };
        let plan = ManifestServiceClient::new(bed.admin()).plan_manifest(request).await.unwrap();
        let detail = &plan.get_ref().steps[0].detail;
        assert_has(detail, &format!("its running task {}", id_of(&running)));
        assert_has(detail, "cancels 1 waiting task that");
        assert!(detail.ends_with(id_of(&by_name)), "{detail}");

        prune(bed.admin()).await;
        for name in [&first, &second] {
            let task = bed.wait_ended(name).await;
            assert_end(&task, State::Succeeded, Reason::Unspecified, 1);
            assert_eq!(task.agent, agent_name("f/w-1"));
        }
        assert_has(&bed.received("f/w-1")[0].text, "first");
        assert_eq!(bed.get_task(&running).await.state(), State::Running);
        let ended = wait_ended(&bed.admin(), &running).await;
        assert_end(&ended, State::Succeeded, Reason::Unspecified, 1);
        assert_end(&bed.wait_ended(&by_name).await, State::Cancelled, Reason::AgentDeleted, 0);
        assert_eq!(bed.get_task(&running).await.result, "done");
    });
}

#[test]
fn a_new_leader_keeps_the_limit_for_the_task_of_a_pruned_member() {
    Scene::play(3, 0, |scene| async move {
        let (leader, follower) = roles(&scene).await;
        let admin = scene.admin(follower);
        scene.script("f/w-1", async |_| Outcome::Reply("taken over".into()));
        scene.script("f/w-2", work);
        // The members must outlive the leader.
        let name = scene.node_name(leader);
        let cordon = CordonNodeRequest { name, ..Default::default() };
        NodeServiceClient::new(admin.clone()).cordon_node(cordon).await.unwrap();
        apply(scene.admin(leader), manifest(2, "")).await;
        let long = submit(&admin, in_session_of(2, 2, "3000")).await;
        sleep(SECOND * 2).await;
        prune(admin.clone()).await;
        let began = Instant::now();
        sleep(SECOND * 60).await;
        assert_eq!(scene.leader(follower).await, leader);
        scene.switch_off(leader);
        let task = wait_ended(&admin, &long).await;
        assert_eq!((&*task.result, task.attempts), ("taken over", 2));
        assert!((235..255).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
        sleep(SECOND * 5).await;
        let request = GetAgentRequest { name: agent_name("f/w-2") };
        let gone = AgentServiceClient::new(admin).get_agent(request).await.unwrap_err();
        assert_eq!(gone.code(), tonic::Code::NotFound);
    });
}
