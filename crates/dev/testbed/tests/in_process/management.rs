//! The public listener serves the API as JSON if asked to, and tells load balancers its health.

use std::time::Duration;

use fleet_proto::v1::{GrantRole, Role};
use fleet_runtime::Config;
use fleet_testbed::{
    Testbed,
    http::{Answer, Client},
    run, within,
};
use hyper::Request;
use serde_json::{Value, json};

use crate::http_api::assert_has;

const CREATE: &str = "/fleet.v1.AgentService/CreateAgent";
const LIST: &str = "/fleet.v1.FleetService/ListFleets";
const SET_SECRET: &str = "/fleet.v1.SecretService/SetSecret";
const WAIT: &str = "/fleet.v1.WaitService/WaitForAgents";

async fn admin_at(bed: &Testbed, node: usize) -> Client {
    let token = bed.grant(&format!("tool-{node}"), GrantRole::Admin, &[]).await;
    bed.node(node).public.with_bearer(&token)
}

fn agent_with(mut spec: Value) -> Value {
    spec["runtime"] = json!("exec");
    spec["command"] = json!(["sleep", "infinity"]);
    json!({"parent": "fleets/f", "agentId": "a", "agent": {"spec": spec}})
}

#[track_caller]
fn refusal(answer: &Answer, status: u16, reason: &str) -> Value {
    let error = answer.json(status)["error"].take();
    assert_eq!(error["code"], reason, "{error}");
    error
}

#[test]
fn a_call_takes_effect_once_in_the_name_of_its_grant() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let tool = admin_at(bed, 1).await;
        let create = agent_with(json!({"environment": {"MY_TZ": "UTC", "keptAsIs": "1"}}));
        for _ in 0..2 {
            tool.with_header("idempotency-key", "k1").post(CREATE, &create).await.json(200);
        }
        refusal(&tool.post(CREATE, &create).await, 409, "AGENT_EXISTS");
        let audit = tool.post("/fleet.v1.AuditService/ListAuditEntries", &json!({})).await;
        assert_has(&audit.body, r#""caller":"tool-1""#);

        let spec = json!({"environment": {"MY_TZ": "CET"}, "limits": {"memory_bytes": 2e8}});
        let update = json!({
            "agent": {"name": "fleets/f/agents/a", "spec": spec},
            "updateMask": "spec.environment.MY_TZ,spec.limits.memoryBytes",
        });
        let updated = tool.post("/fleet.v1.ChangeService/UpdateAgent", &update).await.json(200);
        let spec = &updated["agent"]["spec"];
        assert_eq!(spec["environment"], json!({"MY_TZ": "CET", "keptAsIs": "1"}));
        assert_eq!(spec["limits"]["memoryBytes"], "200000000");
        // A client can send back what it has read.
        let whole = json!({"agent": updated["agent"], "validateOnly": true});
        tool.post("/fleet.v1.ChangeService/UpdateAgent", &whole).await.json(200);
    });
}

#[test]
fn a_call_takes_the_forms_that_other_calls_have() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let tool = admin_at(bed, 1).await;
        let submit = async |recipient: &str| {
            let task = json!({"parent": "fleets/f", "recipient": recipient, "text": "hi"});
            tool.post("/fleet.v1.TaskService/SubmitTask", &task).await
        };
        for recipient in ["a", "f/a", "fleets/f/agents/a", "fleets/f/agents/*"] {
            submit(recipient).await.json(200);
        }
        for recipient in ["g/a", "fleets/g/agents/a", "f/f/a"] {
            assert_eq!(
                refusal(&submit(recipient).await, 400, "INVALID_NAME")["param"],
                "recipient"
            );
        }
        let of_all = json!({"parent": "fleets/-", "recipient": "any/a"});
        refusal(&tool.post("/fleet.v1.TaskService/ListTasks", &of_all).await, 400, "INVALID_NAME");

        let update = async |mut request: Value| {
            request["agent"] = json!({"name": "fleets/f/agents/a", "spec": {"priority": 3}});
            request["updateMask"] = json!("spec.priority");
            tool.post("/fleet.v1.AgentService/UpdateAgent", &request).await
        };
        // The service refuses this number, so the value has reached it.
        let long = refusal(&update(json!({"trial": "90000s"})).await, 400, "LIMIT_REACHED");
        assert_eq!(long["metadata"]["value"], "90000");
        for wrong in [json!({"trial": "0s"}), json!({"trial": "5s", "trialSeconds": 5})] {
            refusal(&update(wrong).await, 400, "INVALID_REQUEST");
        }
        assert_eq!(update(json!({"trial": "5s"})).await.json(200)["agent"]["spec"]["priority"], 3);
        let wait = json!({"names": ["fleets/f/agents/a"], "trialSeconds": 700_000});
        assert_eq!(tool.post(WAIT, &wait).await.json(400)["error"]["param"], "trial");
        let fleet =
            json!({"fleet": {"name": "fleets/f", "labels": {"a": "b"}}, "updateMask": "labels"});
        tool.post("/fleet.v1.FleetService/UpdateFleet", &fleet).await.json(200);
    });
}

#[test]
fn connect_and_opentofu_get_answers_that_they_can_read() {
    run(async |bed| {
        for fleet in ["f", "g"] {
            bed.create_fleet(fleet).await;
            bed.create_agent(&format!("{fleet}/a")).await;
        }
        let public: &Client = &bed.node(1).public;
        let viewer = public.with_bearer(&bed.grant("tofu", GrantRole::Viewer, &["f"]).await);
        let state: Value = viewer.get("/agents.tfstate").await.json(200);
        assert_eq!(state["outputs"]["agents"]["value"], json!(["f/a"]));
        assert_eq!(public.get("/agents.tfstate").await.status, 401);
        assert_eq!(viewer.post("/agents.tfstate", &json!({})).await.status, 405);

        let (get, name) = ("/fleet.v1.AgentService/GetAgent", json!({"name": "fleets/f/agents/x"}));
        let plain: Value = viewer.post(get, &name).await.json(404);
        assert_eq!(plain.as_object().unwrap().len(), 1, "{plain}");
        let answer = viewer.with_header("connect-protocol-version", "1").post(get, &name).await;
        assert_eq!(answer.headers["fleet-reason"], "AGENT_NOT_FOUND");
        let error: Value = answer.json(404);
        assert_eq!(error["code"], "not_found");
        assert_eq!(error["message"], plain["error"]["message"]);
        let stranger = public.with_header("connect-protocol-version", "1").post(get, &name).await;
        assert_eq!(stranger.json(401)["code"], "unauthenticated");
    });
}

#[test]
fn an_error_names_field_value_and_way_out() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let tool = admin_at(bed, 1).await;
        for (spec, field, value, advice) in [
            (json!({"prioritty": 1}), "prioritty", "1", "priority"),
            (json!({"priority": 1.5}), "priority", "1.5", "a whole number"),
            (json!({"class": "sticky"}), "class", "sticky", "CLASS_STICKY"),
            (json!({"secrets": ["a", 7]}), "secrets[1]", "7", "a text"),
            (json!({"secrets": "a"}), "secrets", "a", "a list"),
            (json!({"labels": {"a": true}}), "labels.a", "true", "a text"),
            (json!({"limits": {"memoryBytes": -1}}), "limits.memory_bytes", "-1", "from 0"),
            (json!({"configJson": "{}", "config_json": "{}"}), "config_json", "{}", "twice"),
            // The service refuses this value, and not the listener.
            (json!({"ports": 3}), "ports", "3", "ports"),
        ] {
            let error = tool.post(CREATE, &agent_with(spec)).await.json(400)["error"].take();
            assert_eq!(error["param"], format!("agent.spec.{field}"), "{error}");
            assert_eq!(error["metadata"]["value"], value, "{error}");
            assert_has(error["message"].as_str().unwrap(), advice);
        }
        let many = format!("[{}0]", "0,".repeat(300_000));
        for (path, body, status, text) in [
            (LIST, "", 200, "fleets/f"),
            (LIST, "{", 400, "line 1"),
            (LIST, "[]", 400, "no object"),
            (LIST, &"[".repeat(1_000), 400, "no JSON"),
            (LIST, &many, 413, "300000 values"),
            (&format!("{LIST}?pageSize=1"), "", 400, "in the body"),
            (WAIT, r#"{"timeout": "5m"}"#, 400, "90s"),
            ("/fleet.v1.FleetService/GetFleet", r#"{"name": "fleets/x"}"#, 404, "FLEET_NOT_FOUND"),
            ("/fleet.v1.AgentService/GetChange", "", 404, "ChangeService/GetChange"),
            ("/fleet.v1.WatchService/Watch", "", 404, "needs gRPC"),
            ("/fleet.v1.JoinService/CheckJoin", "", 404, "needs gRPC"),
            ("/fleet.internal.host.v1.LeaderService/GetRevision", "", 404, "not found"),
        ] {
            let answer = tool.send(Request::post(path), body.into()).await;
            assert_eq!(answer.status, status, "{path}: {answer:?}");
            assert_has(&answer.body, text);
        }
        assert_eq!(tool.get(LIST).await.headers["allow"], "POST");
    });
}

#[test]
fn no_worker_reads_a_secret_and_no_error_repeats_one() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        let secret = |value: Value| json!({"name": "fleets/f/secrets/pin", "value": value});
        let worker = admin_at(bed, 2).await;
        refusal(&worker.post(SET_SECRET, &secret(json!("471147"))).await, 409, "VOTER_NEEDED");
        let refused = admin_at(bed, 1).await.post(SET_SECRET, &secret(json!(471_147))).await;
        assert_eq!(refusal(&refused, 400, "INVALID_REQUEST")["param"], "value");
        assert!(!refused.body.contains("471147"), "{refused:?}");
    });
}

#[test]
fn neither_earlier_settings_nor_the_listener_of_agents_open_management() {
    let with_earlier_keys = |config: &mut Config| {
        let mut settings = json!(config.webhooks);
        settings.as_object_mut().unwrap().remove("management").unwrap();
        config.webhooks = serde_json::from_value(settings).unwrap();
    };
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let token = bed.grant("root", GrantRole::Admin, &[]).await;
        for secret in [token, bed.node(1).key_of("f/a")] {
            let agent = bed.node(1).for_agents().with_bearer(&secret);
            let list = agent.post("/fleet.v1.TaskService/ListTasks", &json!({})).await;
            for answer in [list, agent.get("/openapi.json").await] {
                assert!(matches!(answer.status, 401 | 404), "{answer:?}");
            }
        }
        let with_key = bed.node(1).public.with_bearer(&bed.node(1).key_of("f/a"));
        refusal(&with_key.post(LIST, &json!({})).await, 401, "GRANT_TOKEN_INVALID");

        bed.join_with(Role::Worker, with_earlier_keys).await;
        let tool = admin_at(bed, 2).await;
        tool.get("/v1/models").await.json(200);
        for answer in [tool.post(LIST, &json!({})).await, tool.get("/openapi.json").await] {
            refusal(&answer, 404, "ROUTE_NOT_FOUND");
            assert_has(&answer.body, "management = true");
        }
    });
}

#[test]
fn a_wait_outlasts_the_leader() {
    run(async |bed| {
        bed.join(Role::Voter).await;
        bed.join(Role::Voter).await;
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.bring("f/a", 3).await;
        let tool = admin_at(bed, 2).await;
        let wait = json!({"parent": "fleets/f", "trial": "2s"});
        let stop_later = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            bed.node(1).stop().await;
        };
        let (waited, ()) = tokio::join!(tool.post(WAIT, &wait), stop_later);
        assert_eq!(waited.json(200)["agentCount"], 1);
    });
}

#[test]
fn a_node_is_healthy_while_it_reaches_a_leader() {
    run(async |bed| {
        for role in [Role::Voter, Role::Voter, Role::Worker] {
            bed.join(role).await;
        }
        for (stopped, status, word) in [(3, 200, "SERVING"), (2, 503, "NO_LEADER")] {
            bed.node(stopped).stop().await;
            for node in [1, 4] {
                let answer = within(10, word, async || {
                    Some(bed.node(node).public.get("/health").await)
                        .filter(|it| it.status == status)
                });
                assert_eq!(answer.await.json(status), json!({"status": word}));
            }
        }
    });
}
