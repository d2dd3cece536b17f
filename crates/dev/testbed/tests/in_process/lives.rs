//! A back end reuses names, and nothing passes from one fleet or grant of a name to the next.

use fleet_proto::v1::{
    GetTaskRequest, GrantRole, SendMessageRequest, SubmitTaskRequest,
    access_service_client::AccessServiceClient, task_service_client::TaskServiceClient,
};
use fleet_testbed::{Outcome, Testbed, agent_name, http::Client, run, task_request, within};
use futures::future::join_all;
use serde_json::{Value, json};

const APPLY: &str = "/fleet.v1.ManifestService/ApplyManifest";
const CREATE: &str = "/fleet.v1.FleetService/CreateFleet";
const GET: &str = "/fleet.v1.FleetService/GetFleet";
const PURGE: &str = "/fleet.v1.FleetService/PurgeFleet";
const GRANT: &str = "/fleet.v1.GrantService/CreateGrant";
const MANIFEST: &str = "fleets: {f: {agents: {a: {runtime: command, command: [/bin/cat]}}}}";

/// Returns the name under which an agent gets a session of a grant.
pub fn session_of(bed: &Testbed, grant: &str, session: &str) -> String {
    let name = grant.parse().unwrap();
    let raft = bed.node(1).key_replacement().raft;
    let space = raft.read(|state| state.grants()[&name].space.clone()).unwrap();
    format!("grant.{grant}:{space}.{session}")
}

async fn back_end(bed: &Testbed) -> Client {
    bed.node(1).public.with_bearer(&bed.grant("shop", GrantRole::Admin, &[]).await)
}

async fn refusal(client: &Client, path: &str, request: &Value, status: u16) -> Value {
    client.post(path, request).await.json(status)["error"]["code"].take()
}

async fn purge(client: &Client, key: &str) {
    let request = json!({"name": "fleets/f", "agents": 1, "requestId": key});
    let is_done = async || client.post(PURGE, &request).await.json(200)["done"] == true;
    within(30, "the purge", async || is_done().await.then_some(())).await;
}

fn sign_up(key: &str) -> Value {
    json!({"manifest": MANIFEST, "ifAbsent": true, "allowOvercommit": true, "requestId": key})
}

fn stating(client: &Client, id: &Value) -> Client {
    client.with_header("fleet-if-id", id.as_str().expect("an id"))
}

#[test]
fn late_calls_for_a_customer_spare_the_next_one() {
    run(async |bed| {
        let shop = back_end(bed).await;
        let id = async |key| {
            shop.post(APPLY, &sign_up(key)).await.json(200)["fleets"][0]["uniqueId"].take()
        };
        let first = id("first").await;
        assert_eq!(id("first").await, first, "a repeat finds its own fleet");
        assert_eq!(refusal(&shop, APPLY, &sign_up("rival"), 409).await, "FLEET_EXISTS");
        let old_agent = json!(bed.get_agent("f/a").await.unique_id);
        let late = stating(&shop, &first);
        purge(&late, "cancel").await;
        // No step of a late call may prepare or create the next fleet.
        let secret = json!({"name": "fleets/f/secrets/key", "value": "b2xk"});
        let upgrade = json!({"manifest": MANIFEST, "allowOvercommit": true});
        let fleet = json!({"name": "fleets/f"});
        let calls = [
            ("/fleet.v1.SecretService/SetSecret", &secret),
            (APPLY, &upgrade),
            (GRANT, &json!({"grantId": "old", "role": "GRANT_ROLE_OWNER", "fleetIds": ["f"]})),
            (PURGE, &json!({"name": "fleets/f", "agents": 1})),
            ("/fleet.v1.HostingService/SuspendFleet", &fleet),
        ];
        for (path, request) in calls {
            assert_eq!(refusal(&late, path, request, 409).await, "ID_MISMATCH", "{path}");
        }

        let second = id("second").await;
        assert_ne!(second, first);
        for (path, request) in calls.into_iter().chain([(GET, &fleet)]) {
            assert_eq!(refusal(&late, path, request, 409).await, "ID_MISMATCH", "{path}");
        }
        assert_eq!(refusal(&shop, APPLY, &sign_up("first"), 409).await, "APPLY_OVERTAKEN");
        let (stop, agent) =
            ("/fleet.v1.AgentService/StopAgent", json!({"name": agent_name("f/a")}));
        assert_eq!(refusal(&stating(&shop, &old_agent), stop, &agent, 409).await, "ID_MISMATCH");
        stating(&shop, &json!(bed.get_agent("f/a").await.unique_id))
            .post(stop, &agent)
            .await
            .json(200);

        let own = stating(&shop, &second);
        own.post(APPLY, &upgrade).await.json(200);
        bed.start_agent("f/a").await;
        bed.wait_ready("f/a").await;
        let chat = json!({"model": "f/a", "messages": [{"role": "user", "content": "hi"}]});
        let task = json!({"agent": "f/a", "text": "hi"});
        for (path, request) in [("/v1/chat/completions", &chat), ("/v1/tasks", &task)] {
            assert_eq!(refusal(&late, path, request, 409).await, "ID_MISMATCH", "{path}");
            assert!(own.post(path, request).await.status < 300, "{path}");
        }
        assert_eq!(own.post(GET, &fleet).await.json(200)["fleet"]["uniqueId"], second);
        let other = json!({"name": "fleets/g"});
        assert_eq!(refusal(&own, PURGE, &other, 400).await, "ID_INVALID");
        assert_eq!(refusal(&stating(&shop, &json!("f")), GET, &fleet, 400).await, "ID_INVALID");
        let neighbour = bed.grant("neighbour", GrantRole::Viewer, &["g"]).await;
        let neighbour = stating(&bed.node(1).public.with_bearer(&neighbour), &first);
        assert_eq!(refusal(&neighbour, GET, &other, 403).await, "NOT_ALLOWED");
    });
}

#[test]
fn the_repeat_of_a_chat_gets_no_reply_of_a_purged_agent() {
    run(async |bed| {
        let shop = back_end(bed).await;
        let welcome = shop.with_header("idempotency-key", "welcome");
        let chat = json!({"model": "f/a", "messages": [{"role": "user", "content": "hi"}]});
        let sign_up_as = async |customer: &'static str| {
            shop.post(APPLY, &sign_up(customer)).await.json(200);
            bed.script("f/a", async move |_| Outcome::Reply(customer.into()));
        };
        let reply = async || {
            let mut answer = welcome.post("/v1/chat/completions", &chat).await.json(200);
            answer["choices"][0]["message"]["content"].take()
        };
        sign_up_as("first").await;
        assert_eq!(reply().await, "first");
        purge(&shop, "cancel").await;
        sign_up_as("second").await;
        assert_eq!(reply().await, "second");
        purge(&shop, "again").await;
        assert_eq!(welcome.post("/v1/chat/completions", &chat).await.status, 404);
    });
}

#[test]
fn the_id_of_one_fleet_ends_no_grant_of_another() {
    run(async |bed| {
        let shop = back_end(bed).await;
        let created = shop.post(APPLY, &sign_up("first")).await.json(200);
        let late = stating(&shop, &created["fleets"][0]["uniqueId"]);
        bed.create_fleet("g").await;
        let owner = |fleet, renew| {
            let role = "GRANT_ROLE_OWNER";
            json!({"grantId": "owner", "role": role, "fleetIds": [fleet], "renew": renew})
        };
        let (revoke, grant) =
            ("/fleet.v1.GrantService/RevokeGrant", json!({"name": "grants/owner"}));
        late.post(GRANT, &owner("f", false)).await.json(200);
        late.post(GRANT, &owner("f", true)).await.json(200);
        late.post(revoke, &grant).await.json(200);
        shop.post(GRANT, &owner("g", false)).await.json(200);
        assert_eq!(refusal(&late, revoke, &grant, 409).await, "ID_MISMATCH");
        assert_eq!(refusal(&late, GRANT, &owner("f", true), 409).await, "ID_MISMATCH");
    });
}

#[test]
fn each_loser_of_a_race_for_a_name_learns_that_it_is_taken() {
    run(async |bed| {
        let shop = back_end(bed).await;
        let requests = ["a", "b", "c", "d"].map(sign_up);
        let answers = join_all(requests.iter().map(|it| shop.post(APPLY, it))).await;
        let lost = answers.into_iter().filter(|it| it.status != 200);
        let reasons: Vec<Value> = lost.map(|it| it.json(409)["error"]["code"].take()).collect();
        assert_eq!(reasons, ["FLEET_EXISTS"; 3]);
    });
}

#[test]
fn two_workers_both_reach_the_same_smaller_plan() {
    run(async |bed| {
        let shop = back_end(bed).await;
        let plan = |count: u32| {
            let manifest = format!(
                "fleets: {{f: {{bounds: {{agents: {count}}}, \
                 agents: {{a: {{runtime: command, command: [/bin/cat], count: {count}}}}}}}}}"
            );
            json!({"manifest": manifest, "allowOvercommit": true, "prune": 1})
        };
        shop.post(APPLY, &plan(3)).await.json(200);
        // The trial of the first worker ends while that of the second goes on.
        let with_trial = |trial: &str| {
            let mut request = plan(2);
            request["trial"] = trial.into();
            request
        };
        let requests = ["5s", "30s"].map(with_trial);
        for answer in join_all(requests.iter().map(|it| shop.post(APPLY, it))).await {
            answer.json(200);
        }
    });
}

#[test]
fn a_name_with_remains_needs_a_purge_or_an_adoption() {
    run(async |bed| {
        let shop = back_end(bed).await;
        let first = json!({"fleetId": "f", "fleet": {"labels": {"plan": "s"}}, "requestId": "1"});
        let id = shop.post(CREATE, &first).await.json(200)["fleet"]["uniqueId"].take();
        let owner =
            bed.node(1).public.with_bearer(&bed.grant("ana", GrantRole::Owner, &["f"]).await);
        let fleet = json!({"name": "fleets/f"});
        let unpaid = json!({"name": "fleets/f", "message": "unpaid"});
        shop.post("/fleet.v1.HostingService/SuspendFleet", &unpaid).await.json(200);
        assert_eq!(owner.post(GET, &fleet).await.json(200)["suspendMessage"], "unpaid");
        for (plan, count) in [("s", 1), ("l", 0)] {
            let request = json!({"labels": {"plan": plan}});
            let found = shop.post("/fleet.v1.FleetService/ListFleets", &request).await.json(200);
            assert_eq!(found["fleets"].as_array().map_or(0, Vec::len), count);
        }

        let delete = "/fleet.v1.FleetService/DeleteFleet";
        assert_eq!(shop.post(delete, &fleet).await.json(200)["endedGrantIds"], json!(["ana"]));
        let (create, manifest) = (json!({"fleetId": "f"}), json!({"manifest": "fleets: {f: {}}"}));
        let plan = "/fleet.v1.ManifestService/PlanManifest";
        for (path, request) in [(CREATE, &create), (plan, &manifest), (APPLY, &manifest)] {
            assert_eq!(refusal(&shop, path, request, 409).await, "FLEET_HAS_REMAINS", "{path}");
        }
        purge(&stating(&shop, &id), "cancel").await;
        shop.post(CREATE, &create).await.json(200);
        assert_eq!(refusal(&shop, CREATE, &first, 404).await, "FLEET_NOT_FOUND");
        assert_eq!(refusal(&owner, GET, &fleet, 401).await, "GRANT_REVOKED");

        shop.post("/fleet.v1.HostingService/SuspendFleet", &unpaid).await.json(200);
        shop.post(delete, &fleet).await.json(200);
        shop.post(APPLY, &json!({"manifest": "fleets: {f: {}}", "adopt": true})).await.json(200);
        assert_eq!(shop.post(GET, &fleet).await.json(200)["suspendMessage"], "unpaid");
    });
}

/// Sends a message and a task, each in a session. Returns the task, and the agent's sessions.
async fn work(bed: &Testbed, token: &str) -> (String, [String; 2]) {
    let link = bed.node(1).with_token(token);
    let message =
        SendMessageRequest { name: agent_name("f/a"), text: "hi".into(), ..Default::default() };
    let reply = AccessServiceClient::new(link.clone()).send_message(message).await;
    let mut reply = reply.unwrap().into_inner();
    while reply.message().await.unwrap().is_some() {}
    let of_message = bed.received("f/a").pop().unwrap().session;
    let (session, request_id) = ("s".into(), "same".into());
    let task = SubmitTaskRequest { session, request_id, ..task_request("f/a", "private") };
    let name = TaskServiceClient::new(link).submit_task(task).await.unwrap().into_inner().name;
    let ended = bed.wait_ended(&name).await;
    assert_eq!(ended.submitter, "app");
    (name, [of_message, ended.session])
}

#[test]
fn a_grant_gets_the_tasks_and_sessions_of_its_name_only_by_a_renewal() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let first = work(bed, &bed.grant("app", GrantRole::Caller, &["f"]).await).await;
        let renewal = json!({"grantId": "app", "role": "GRANT_ROLE_CALLER",
            "fleetIds": ["f"], "renew": true});
        let renewed = back_end(bed).await.post(GRANT, &renewal).await.json(200);
        assert_eq!(work(bed, renewed["token"].as_str().unwrap()).await, first);

        bed.revoke("app").await;
        let token = bed.grant("app", GrantRole::Caller, &["f"]).await;
        let (task, sessions) = work(bed, &token).await;
        assert!(task != first.0 && sessions.iter().all(|it| !first.1.contains(it)), "{sessions:?}");
        let request = GetTaskRequest { name: first.0 };
        let found = TaskServiceClient::new(bed.node(1).with_token(&token)).get_task(request).await;
        assert_eq!(found.unwrap_err().code(), tonic::Code::NotFound);
    });
}

#[test]
fn one_apply_reaches_a_smaller_plan() {
    run(async |bed| {
        let shop = back_end(bed).await;
        let plan = |agents: &[&str], count: u32, memory: &str, each: &str| {
            let agent = |name| format!("{name}: {{runtime: command, command: [/bin/cat]}}");
            let agents: String = agents.iter().map(agent).collect::<Vec<_>>().join(", ");
            let manifest = format!(
                "fleets: {{f: {{bounds: {{agents: {count}, memory_bytes: {memory}}}, \
                 limits: {{memory_bytes: {each}}}, agents: {{{agents}}}}}}}"
            );
            json!({"manifest": manifest, "allowOvercommit": true, "prune": 1, "trial": "1s"})
        };
        let held = async || {
            let found = shop.post(GET, &json!({"name": "fleets/f"})).await.json(200);
            let bounds = &found["fleet"]["bounds"];
            json!([found["fleet"]["agents"], bounds["agents"], bounds["memoryBytes"]])
        };
        shop.post(APPLY, &plan(&["a", "b"], 3, "3G", "1G")).await.json(200);
        // An end state beyond the bounds fails before the prune.
        let beyond = plan(&["a"], 1, "512M", "1G");
        assert_eq!(refusal(&shop, APPLY, &beyond, 409).await, "BOUND_EXCEEDED");
        assert_eq!(held().await, json!([2, 3, "3221225472"]));

        shop.post(APPLY, &plan(&["a", "c"], 2, "2G", "1G")).await.json(200);
        assert_eq!(held().await, json!([2, 2, "2147483648"]));
        shop.post(APPLY, &plan(&["a"], 1, "512M", "512M")).await.json(200);
        assert_eq!(held().await, json!([1, 1, "536870912"]));
        let mut without_prune = plan(&["a"], 1, "256M", "256M");
        without_prune["noWait"] = true.into();
        shop.post(APPLY, &without_prune).await.json(200);
        assert_eq!(held().await, json!([1, 1, "268435456"]));
    });
}

#[test]
fn one_apply_passes_room_between_agents_and_narrows_the_network() {
    run(async |bed| {
        let admin = back_end(bed).await;
        let token = bed.grant("dev", GrantRole::Deployer, &["f"]).await;
        let deployer = bed.node(1).public.with_bearer(&token);
        let plan = |reach: &str, agents: &[(&str, u32)]| {
            let agent = |(name, memory): &(&str, u32)| {
                let limits = format!("limits: {{memory_bytes: {memory}00M}}");
                format!("{name}: {{runtime: command, command: [/bin/cat], {limits}}}")
            };
            let agents: String = agents.iter().map(agent).collect::<Vec<_>>().join(", ");
            let bounds = format!("bounds: {{agents: 2, memory_bytes: 800M, {reach}}}");
            let manifest = format!("fleets: {{f: {{{bounds}, agents: {{{agents}}}}}}}");
            json!({"manifest": manifest, "allowOvercommit": true, "prune": 1})
        };
        let reach = async |client: &Client, request: Value| {
            let planning = "/fleet.v1.ManifestService/PlanManifest";
            let mut planned = client.post(planning, &request).await.json(200);
            assert_eq!(planned["hasChanges"], true, "{request}");
            let mut reviewed = request.clone();
            reviewed["reviewedPlan"] = planned["reviewedPlan"].take();
            reviewed["trial"] = "1s".into();
            client.post(APPLY, &reviewed).await.json(200);
            let left = client.post(planning, &request).await.json(200);
            assert_ne!(left["hasChanges"], true, "{request}: {left}");
        };
        let all = "network: all";
        reach(&admin, plan(all, &[("a", 6)])).await;
        reach(&deployer, plan(all, &[("a", 2), ("b", 6)])).await;
        reach(&deployer, plan(all, &[("a", 6), ("b", 2)])).await;
        // An end state beyond the bounds fails before the prune.
        let beyond = plan(all, &[("a", 6), ("c", 3)]);
        assert_eq!(refusal(&deployer, APPLY, &beyond, 409).await, "BOUND_EXCEEDED");
        assert!(!bed.get_agent("f/b").await.deleting);
        reach(&deployer, plan(all, &[("a", 6), ("c", 2)])).await;

        reach(&admin, plan("network: internet", &[("a", 2), ("c", 6)])).await;
        reach(&admin, plan("allowed_hosts: [a.example.com]", &[("a", 2)])).await;
        reach(&admin, plan("allowed_hosts: [b.example.com]", &[("a", 2)])).await;
        let hosts = bed.get_agent("f/a").await.spec.unwrap().allowed_hosts.unwrap();
        assert_eq!(hosts.hosts, ["b.example.com"]);
        reach(&admin, plan("network: local", &[("a", 2)])).await;
    });
}

#[test]
fn a_repeated_call_returns_its_own_result_after_the_name_is_taken_again() {
    run(async |bed| {
        let shop = back_end(bed).await;
        let take_on = async || {
            let made = shop.post(CREATE, &json!({"fleetId": "f", "adopt": true})).await.json(200);
            let secret = json!({"name": "fleets/f/secrets/key", "value": "k"});
            shop.post("/fleet.v1.SecretService/SetSecret", &secret).await.json(200);
            bed.grant("ana", GrantRole::Owner, &["f"]).await;
            stating(&shop, &made["fleet"]["uniqueId"])
        };
        let first = take_on().await;
        let update = "/fleet.v1.ChangeService/UpdateFleetAndAgents";
        let labels = json!({"fleet": {"name": "fleets/f", "labels": {"plan": "s"}},
            "fleetMask": "labels", "requestId": "label"});
        for _ in 0..2 {
            assert_eq!(
                first.post(update, &labels).await.json(200)["fleetFields"],
                json!(["labels"])
            );
        }
        let delete = "/fleet.v1.FleetService/DeleteFleet";
        let deletion = json!({"name": "fleets/f", "requestId": "delete"});
        let deleted = first.post(delete, &deletion).await.json(200);
        assert_eq!(deleted["endedGrantIds"], json!(["ana"]));

        let second = take_on().await;
        assert_eq!(first.post(delete, &deletion).await.json(200), deleted);
        purge(&second, "cancel").await;
        let (wait, fleet) = ("/fleet.v1.WaitService/WaitForPurge", json!({"name": "fleets/f"}));
        let purged = second.post(wait, &fleet).await.json(200)["purge"].take();
        assert_eq!([&purged["grantIds"], &purged["secretIds"]], [&json!(["ana"]), &json!(["key"])]);

        let third = take_on().await;
        let repeat = json!({"name": "fleets/f", "agents": 1, "requestId": "cancel"});
        assert_eq!(second.post(PURGE, &repeat).await.json(200), purged);
        assert_eq!(second.post(wait, &fleet).await.json(200)["purge"], purged);
        assert_eq!(refusal(&first, wait, &fleet, 409).await, "ID_MISMATCH");
        assert_eq!(refusal(&first, delete, &fleet, 409).await, "ID_MISMATCH");
        assert_eq!(refusal(&third, wait, &fleet, 409).await, "NOT_PURGED");
    });
}
