//! The listener for models adds the provider's key, counts tokens, and keeps budgets.

use fleet_proto::v1::{
    Fleet, ListUsageRequest, ModelRoute, SetSecretRequest, agent_condition::Reason,
    model_route::Api, secret_service_client::SecretServiceClient,
    usage_service_client::UsageServiceClient,
};
use fleet_testbed::{http::Server, run, within};
use hyper::Response;
use serde_json::json;

const KEY: &str = "sk-of-the-provider";
const PATH: &str = "/models/main/chat/completions";

#[test]
fn a_route_adds_the_key_and_ends_with_the_budget() {
    run(async |bed| {
        let provider = Server::start(|_| {
            let body = json!({"id": "c1", "usage": {"prompt_tokens": 40, "completion_tokens": 20}});
            Response::builder()
                .header("content-type", "application/json")
                .body(body.to_string())
                .unwrap()
        })
        .await;
        let route = ModelRoute {
            api: Api::Openai.into(),
            url: format!("http://{}/v1", provider.address),
            secret: "key".into(),
            ..Default::default()
        };
        let models = [("main".into(), route)].into();
        bed.create_fleet_with("f", Fleet { models, tokens_per_day: 100, ..Fleet::default() }).await;
        let name = "fleets/f/secrets/key".into();
        let secret = SetSecretRequest { name, value: KEY.into(), ..Default::default() };
        SecretServiceClient::new(bed.admin()).set_secret(secret).await.unwrap();
        let node = bed.node(bed.create_agent("f/a").await);
        let own_key = node.key_of("f/a");
        let agent = node.for_agents().with_bearer(&own_key);
        let question = json!({"model": "m", "messages": []});

        node.for_agents().post(PATH, &question).await.json(401);
        agent.post("/models/other/chat/completions", &question).await.json(404);
        for _ in 0..2 {
            assert_eq!(agent.post(PATH, &question).await.json(200)["id"], "c1");
        }
        assert_eq!(agent.post(PATH, &question).await.json(402)["error"]["code"], "budget_spent");
        let mut seen = provider.requests();
        assert_eq!(seen.remove(0).uri(), "/v1/models", "the trial of the key");
        assert_eq!(seen.len(), 2);
        assert_eq!(seen[0].uri(), "/v1/chat/completions");
        assert_eq!(seen[0].headers()["authorization"], format!("Bearer {KEY}"));
        assert!(!format!("{seen:?}").contains(&own_key));
        within(10, "the usage at the leader", async || {
            let request = ListUsageRequest { parent: "fleets/f".into(), ..Default::default() };
            let usage = UsageServiceClient::new(bed.admin()).list_usage(request).await.unwrap();
            (usage.get_ref().agents.first()?.tokens_today == 120).then_some(())
        })
        .await;
        crate::condition::wait_for(bed, "f/a", Reason::BudgetSpent).await;
    });
}

#[test]
fn the_test_call_of_a_key_is_on_no_bill() {
    run(async |bed| {
        let answer = json!({
            "choices": [{"message": {"role": "assistant", "content": "OK"}}],
            "usage": {"prompt_tokens": 40, "completion_tokens": 20},
        });
        let provider = Server::start(move |_| {
            let head = Response::builder().header("content-type", "application/json");
            head.body(answer.to_string()).unwrap()
        })
        .await;
        let route = ModelRoute {
            api: Api::Openai.into(),
            url: format!("http://{}/v1", provider.address),
            secret: "key".into(),
            ..Default::default()
        };
        let models = [("main".into(), route)].into();
        bed.create_fleet_with("f", Fleet { models, ..Fleet::default() }).await;
        let request = fleet_testbed::agent_request("f/a", |spec| spec.model = "main/m".into());
        bed.agents().create_agent(request).await.unwrap();
        let node = bed.node(bed.wait_ready("f/a").await);
        let name = "fleets/f/secrets/key".into();
        let secret = SetSecretRequest { name, value: KEY.into(), ..Default::default() };
        SecretServiceClient::new(bed.admin()).set_secret(secret).await.unwrap();
        assert_eq!(provider.requests()[0].uri(), "/v1/chat/completions", "the trial of the key");

        let agent = node.for_agents().with_bearer(&node.key_of("f/a"));
        agent.post(PATH, &json!({"model": "own", "messages": []})).await.json(200);
        let models = within(10, "the usage at the leader", async || {
            let request = ListUsageRequest { parent: "fleets/f".into(), ..Default::default() };
            let usage = UsageServiceClient::new(bed.admin()).list_usage(request).await.unwrap();
            let models = usage.into_inner().agents.pop()?.models;
            models.iter().any(|it| it.model == "own").then_some(models)
        })
        .await;
        assert_eq!(models.len(), 1, "{models:?}");
    });
}

#[test]
fn the_first_call_after_a_new_key_waits_until_the_node_has_it() {
    run(async |bed| {
        let provider = Server::start(|_| Response::new(json!({"id": "c1"}).to_string())).await;
        let route = |secret: &str| ModelRoute {
            api: Api::Openai.into(),
            url: format!("http://{}/v1", provider.address),
            secret: secret.into(),
            ..Default::default()
        };
        let models = [("main".into(), route("key")), ("open".into(), route(""))].into();
        bed.create_fleet_with("f", Fleet { models, ..Fleet::default() }).await;
        let node = bed.node(bed.create_agent("f/a").await);
        let agent = node.for_agents().with_bearer(&node.key_of("f/a"));
        let question = json!({"model": "m", "messages": []});
        // This call shows that the node has the routes, still without the key.
        agent.post("/models/open/chat/completions", &question).await.json(200);

        let name = "fleets/f/secrets/key".into();
        let secret = SetSecretRequest { name, value: KEY.into(), ..Default::default() };
        SecretServiceClient::new(bed.admin()).set_secret(secret).await.unwrap();
        agent.post(PATH, &question).await.json(200);
    });
}
