//! Budgets in money warn and end, and impossible prices are refused.

use fleet_proto::v1::{
    CreateFleetRequest, Fleet, ModelPrice, ModelRoute, Role,
    fleet_service_client::FleetServiceClient, model_route::Api,
};
use fleet_testbed::{agent_request, http::Server, run, within};
use hyper::Response;
use serde_json::json;

/// Returns a provider, and a fleet in which each call of the model `m` costs 1.
pub async fn priced_fleet() -> (Server, Fleet) {
    let provider = Server::start(|_| {
        let body = json!({"id": "c1", "usage": {"prompt_tokens": 40, "completion_tokens": 20}});
        Response::builder()
            .header("content-type", "application/json")
            .body(body.to_string())
            .unwrap()
    })
    .await;
    let url = format!("http://{}/v1", provider.address);
    let route = ModelRoute { api: Api::Openai.into(), url, ..Default::default() };
    let price = ModelPrice { input: "10000".into(), output: "30000".into(), ..Default::default() };
    let (models, prices) = ([("main".into(), route)].into(), [("main/m".into(), price)].into());
    (provider, Fleet { models, prices, ..Fleet::default() })
}

#[test]
fn a_budget_in_money_warns_and_follows_its_agent_to_another_node() {
    run(async |bed| {
        let (provider, fleet) = priced_fleet().await;
        bed.create_fleet_with("f", Fleet { cost_per_month: "5".into(), ..fleet }).await;
        let first = bed.create_agent("f/a").await;
        bed.join(Role::Worker).await;
        let call = async |number, model: &str| {
            let node = bed.node(number);
            let question = json!({"model": model, "messages": []});
            node.for_agents()
                .with_bearer(&node.key_of("f/a"))
                .post("/models/main/chat/completions", &question)
                .await
        };
        assert_eq!(call(first, "other").await.json(503)["error"]["code"], "price_missing");
        for _ in 0..4 {
            call(first, "m").await.json(200);
        }
        let low = within(10, "the warning", async || bed.problem("BUDGET_LOW").await).await;
        assert!(low.message.contains("4.00 of 5.00 in money this month"), "{low:?}");
        bed.bring("f/a", first + 1).await;
        call(first + 1, "m").await.json(200);
        call(first + 1, "m").await.json(402);
        within(10, "the end", async || bed.problem("BUDGET_SPENT").await).await;
        assert_eq!(provider.requests().len(), 5);
    });
}

#[test]
fn prices_and_budgets_that_cannot_work_are_refused() {
    run(async |bed| {
        let (_provider, fleet) = priced_fleet().await;
        let price = |name: &str, output: &str| {
            let price =
                ModelPrice { input: "1".into(), output: output.into(), ..Default::default() };
            Fleet { prices: [(name.into(), price)].into(), ..fleet.clone() }
        };
        let many = (0..257).flat_map(|it| price(&format!("main/{it}"), "1").prices).collect();
        for (fleet, why) in [
            (price("m", "1"), "ROUTE/MODEL"),
            (price("main/*-mini", "1"), "ROUTE/MODEL"),
            (price("mian/m", "1"), "names no route"),
            (price("main/m", ""), "state both"),
            (price("main/m", "1,5"), "like 12.50"),
            (Fleet { prices: many, ..fleet.clone() }, "at most 256"),
            (Fleet { cost_per_day: "-1".into(), ..fleet.clone() }, "like 12.50"),
            (Fleet { cost_per_day: "1".into(), prices: [].into(), ..fleet.clone() }, "no prices"),
            (Fleet { calls_per_minute: 1, ..Fleet::default() }, "add a route"),
        ] {
            let request = CreateFleetRequest {
                fleet_id: "f".into(),
                fleet: Some(fleet),
                ..Default::default()
            };
            let refusal =
                FleetServiceClient::new(bed.admin()).create_fleet(request).await.unwrap_err();
            assert!(refusal.message().contains(why), "{refusal:?}");
        }
    });
}

#[test]
fn status_names_unpriced_fallbacks_and_refused_models() {
    run(async |bed| {
        let (provider, mut fleet) = priced_fleet().await;
        fleet.models.get_mut("main").unwrap().fallback = vec!["main/spare".into()];
        bed.create_fleet_with("f", Fleet { cost_per_day: "5".into(), ..fleet }).await;
        let request = agent_request("f/a", |spec| spec.model = "main/m".into());
        bed.agents().create_agent(request).await.unwrap();
        let node = bed.node(bed.wait_ready("f/a").await);
        let agent = node.for_agents().with_bearer(&node.key_of("f/a"));
        // This provider would get no deployment, so the body's model decides the price.
        for (path, model) in [("embeddings", "e"), ("deployments/m/responses", "large")] {
            agent.post(&format!("/models/main/{path}"), &json!({"model": model})).await.json(503);
        }
        assert!(provider.requests().is_empty());
        within(10, "all three names", async || {
            let problem = bed.problem("PRICE_MISSING").await;
            problem.filter(|it| it.message.contains("main/e, main/large, main/spare"))
        })
        .await;
    });
}
