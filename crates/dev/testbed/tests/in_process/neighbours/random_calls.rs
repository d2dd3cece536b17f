//! Random calls with the grant of one fleet leave the other fleet as it was, and able to work.
//!
//! The requests come from the descriptors, so new methods and fields take part by themselves.
//! `NEIGHBOUR_SEED` chooses other calls.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hasher},
    time::Duration,
};

use fleet_client::Link;
use fleet_proto::v1::{
    self, fleet_service_client::FleetServiceClient, schedule_service_client::ScheduleServiceClient,
    secret_service_client::SecretServiceClient, task_service_client::TaskServiceClient,
};
use fleet_testbed::{Outcome, Testbed, agent_request, run, task_request};
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, Value};

use super::{
    fields::{Path, allowed, call, may_name_fleet, paths, set},
    two_fleets,
};

const MANIFESTS: [&str; 3] = [
    "fleets: {ours: {callers: [ours]}}",
    "fleets: {ours: {callers: [theirs]}}",
    "fleets: {theirs: {priority: -1}}",
];

struct Dice(DefaultHasher);

impl Dice {
    fn below(&mut self, end: usize) -> usize {
        self.0.write_u8(0);
        usize::try_from(self.0.finish() % end as u64).unwrap()
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }
}

/// The names of the things in one fleet.
struct Things {
    fleet: &'static str,
    agent: &'static str,
    task: String,
}

impl Things {
    /// Returns the name of the thing that a message is about.
    fn name_for(&self, message: &str) -> String {
        let Self { fleet, agent, task } = self;
        match () {
            () if message.contains("Task") => task.clone(),
            () if message.contains("Secret") => format!("fleets/{fleet}/secrets/s"),
            () if message.contains("Schedule") => format!("fleets/{fleet}/schedules/s"),
            () if message.contains("Fleet") => format!("fleets/{fleet}"),
            () => format!("fleets/{fleet}/agents/{agent}"),
        }
    }

    /// Returns a valid text for a field that requests need.
    fn text_for(&self, message: &str, field: &str) -> Option<String> {
        Some(match field {
            "name" | "names" | "agent" => self.name_for(message),
            "parent" | "fleet" => format!("fleets/{}", self.fleet),
            "fleet_id" => self.fleet.into(),
            "agent_id" | "recipient" => self.agent.into(),
            "runtime" => "command".into(),
            "command" => "/bin/cat".into(),
            "cron" => "0 0 1 6 *".into(),
            "zone" => "UTC".into(),
            "text" | "value" => "words".into(),
            _ => return None,
        })
    }

    /// Returns a request about these things, which most methods accept.
    fn request(&self, message: &MessageDescriptor) -> DynamicMessage {
        let mut request = DynamicMessage::new(message.clone());
        for field in message.fields() {
            let value = match (field.kind(), field.name()) {
                (Kind::String, name) => self.text_for(message.name(), name).map(Value::String),
                (Kind::Message(_), "fleet") if message.name() == "PlannedFleet" => None,
                (
                    Kind::Message(inner),
                    "agent" | "spec" | "fleet" | "fleets" | "requests" | "schedule" | "filter"
                    | "start",
                ) => Some(Value::Message(self.request(&inner))),
                _ => None,
            };
            let Some(value) = value else { continue };
            request
                .set_field(&field, if field.is_list() { Value::List(vec![value]) } else { value });
        }
        request
    }

    /// Returns the forms in which a field could name these things.
    fn forms(&self, path: &Path) -> [Value; 3] {
        let field = path.last().unwrap();
        let message = field.parent_message().name();
        let usual = self.text_for(message, field.name()).unwrap_or_else(|| self.name_for(message));
        [usual, self.fleet.into(), format!("{}/{}", self.fleet, self.agent)].map(Value::String)
    }
}

/// A method, and the value that makes its request differ from the usual request.
type Step = (MethodDescriptor, Option<(Path, Value)>);

/// Returns for each method its usual calls, calls with one random value, and a call for each way to
/// name the other fleet; all in random order.
fn steps(dice: &mut Dice, methods: &[MethodDescriptor], theirs: &Things) -> Vec<Step> {
    let mut steps = Vec::new();
    for method in methods {
        let paths = paths(&method.input(), &[]);
        let mut edits = vec![None; 2];
        for path in paths.iter().filter(|it| may_name_fleet(it)) {
            edits.extend(theirs.forms(path).map(|it| Some((path.clone(), it))));
        }
        for _ in 0..paths.len().isqrt() {
            let path = dice.pick(&paths);
            let value = match path.last().unwrap().kind() {
                Kind::String => dice.pick(&theirs.forms(&path)),
                Kind::Bool => Value::Bool(true),
                Kind::Int32 => Value::I32(dice.pick(&[-1, 1_000])),
                Kind::Uint32 => Value::U32(dice.pick(&[1, 1_024])),
                Kind::Uint64 => Value::U64(dice.pick(&[1, 1 << 28])),
                Kind::Enum(_) => Value::EnumNumber(dice.pick(&[1, 2, 3])),
                other => Value::default_value(&other),
            };
            edits.push(Some((path, value)));
        }
        let manifests = paths.iter().filter(|it| it[0].name() == "manifest");
        for (path, text) in manifests.flat_map(|path| MANIFESTS.map(|it| (path.clone(), it))) {
            edits.push(Some((path, Value::String(text.into()))));
        }
        steps.extend(edits.into_iter().map(|edit| (method.clone(), edit)));
    }
    steps.sort_by_cached_key(|_| dice.below(usize::MAX));
    steps
}

/// Returns the definitions of the other fleet and of all things in it, and its agent's process.
async fn definitions(bed: &Testbed, task: &str) -> String {
    let parent = || "fleets/theirs".to_owned();
    let request = v1::GetFleetRequest { name: parent() };
    let fleet = FleetServiceClient::new(bed.admin()).get_fleet(request).await.unwrap().into_inner();
    let request = v1::ListAgentsRequest { parent: parent(), ..Default::default() };
    let agents = bed.agents().list_agents(request).await.unwrap().into_inner().agents;
    let agents: Vec<_> =
        agents.into_iter().map(|it| (it.etag, it.spec, it.state, it.pid)).collect();
    let request = v1::ListSecretsRequest { parent: parent(), ..Default::default() };
    let secrets = SecretServiceClient::new(bed.admin()).list_secrets(request).await.unwrap();
    let request = v1::ListSchedulesRequest { parent: parent(), ..Default::default() };
    let schedules = ScheduleServiceClient::new(bed.admin()).list_schedules(request).await.unwrap();
    let task = bed.get_task(task).await.state;
    format!("{:?}", (fleet.fleet, agents, secrets.get_ref(), schedules.get_ref(), task))
}

/// Lets the other fleet run a task, and make a change under a request id.
async fn work(bed: &Testbed, link: &Link, request_id: &str) {
    let mut tasks = TaskServiceClient::new(link.clone());
    let task = tasks.submit_task(task_request("theirs/a", "work")).await.unwrap().into_inner();
    assert_eq!(bed.wait_ended(&task.name).await.result, "done");
    let mut secrets = SecretServiceClient::new(link.clone());
    let name = "fleets/theirs/secrets/new".to_owned();
    let request = v1::SetSecretRequest {
        name: name.clone(),
        value: "new".into(),
        request_id: request_id.into(),
        ..Default::default()
    };
    secrets.set_secret(request).await.unwrap();
    secrets.delete_secret(v1::DeleteSecretRequest { name, ..Default::default() }).await.unwrap();
}

/// Gives a fleet a running agent, a secret, a schedule, and a task that waits for a stopped agent.
async fn furnish(bed: &Testbed, link: &Link, fleet: &'static str) -> Things {
    bed.create_agent(&format!("{fleet}/a")).await;
    let stopped = format!("{fleet}/c");
    bed.create_agent(&stopped).await;
    bed.stop_agent(&stopped).await;
    let things =
        Things { fleet, agent: "a", task: bed.submit(task_request(&stopped, "wait")).await };
    for method in allowed(link).await {
        if ["SetSecret", "SetSchedule"].contains(&method.name()) {
            call(link, &method, things.request(&method.input())).await.unwrap();
        }
    }
    things
}

#[test]
fn random_calls_of_a_bounded_fleet_change_nothing_of_another_fleet() {
    let mut dice = Dice(DefaultHasher::new());
    dice.0.write(std::env::var("NEIGHBOUR_SEED").unwrap_or_default().as_bytes());
    run(async |bed| {
        let [link, their_link] = two_fleets(bed).await;
        let mut ours = furnish(bed, &link, "ours").await;
        let theirs = furnish(bed, &their_link, "theirs").await;
        bed.script("theirs/a", async |_| Outcome::Reply("done".into()));
        let before = definitions(bed, &theirs.task).await;
        // The launch plan follows from the assignment and the node.
        let assignment = bed.node(1).assignment("theirs/a");
        let mut succeeded = BTreeSet::new();
        let mut used_ids = Vec::new();
        let steps = steps(&mut dice, &allowed(&link).await, &theirs);
        for (number, (method, edit)) in steps.into_iter().enumerate() {
            ours.agent = dice.pick(&["a", "a", "b"]);
            let mut request = ours.request(&method.input());
            let id = format!("call-{number}");
            let has_id =
                request.try_set_field_by_name("request_id", Value::String(id.clone())).is_ok();
            edit.into_iter().for_each(|(path, value)| set(&mut request, &path, value));
            if call(&link, &method, request.clone()).await.is_ok() {
                succeeded.insert(method.name().to_owned());
                used_ids.extend(has_id.then_some(id));
                tokio::time::sleep(Duration::from_millis(100)).await;
                let now = bed.node(1).assignment("theirs/a");
                assert!(now == assignment, "{}: {}", method.name(), serde_json::json!(request));
            }
            if number % 50 == 0 {
                assert_eq!(definitions(bed, &theirs.task).await, before, "after call {number}");
                // The calls may have deleted the agent that most of them need.
                drop(bed.agents().create_agent(agent_request("ours/a", |_| {})).await);
            }
        }
        assert_eq!(definitions(bed, &theirs.task).await, before);
        assert!(bed.received("theirs/a").is_empty());
        for id in used_ids.iter().step_by(8) {
            work(bed, &their_link, id).await;
        }
        assert!(
            succeeded.len() >= 40 && succeeded.contains("UpdateFleetAndAgents"),
            "{succeeded:?}"
        );
    });
}
