//! A call that changes a budget returns only once the nodes obey the new budget.

use std::time::Duration;

use fleet_proto::{
    error::{metadata, reason},
    later_fields::API_VERSION,
    v1::{
        self, Agent, Fleet, ModelRoute, agent::State, agent_service_client::AgentServiceClient,
        change_service_client::ChangeServiceClient, fleet_service_client::FleetServiceClient,
        manifest_service_client::ManifestServiceClient, model_route::Api,
    },
};
use fleet_testbed::{
    Testbed, agent_name, agent_request,
    http::{Client, Server},
    run,
    worlds::Scene,
};
use hyper::Response;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
/// A budget that one call spends.
const SMALL: u64 = 1_000;
const LARGE: u64 = 1_000_000;

/// Returns a fleet with a route to a new provider, each of whose answers takes 4,020 tokens.
async fn routed_fleet() -> Fleet {
    let body = json!({"usage": {"prompt_tokens": 4_000, "completion_tokens": 20}});
    let provider = Server::start(move |_| {
        let head = Response::builder().header("content-type", "application/json");
        head.body(body.to_string()).unwrap()
    })
    .await;
    let url: String = format!("http://{}/v1", provider.address);
    let route = ModelRoute { api: Api::Openai.into(), url, ..Default::default() };
    Fleet { models: [("main".into(), route)].into(), ..Fleet::default() }
}

async fn assert_call(agent: &Client, status: u16) {
    let question = json!({"model": "m", "messages": []});
    agent.post("/models/main/chat/completions", &question).await.json(status);
}

/// Creates the agent `f/a`, lets it make one call, and returns its client.
async fn spend(bed: &Testbed) -> Client {
    bed.create_fleet_with("f", routed_fleet().await).await;
    let node = bed.node(bed.create_agent("f/a").await);
    let agent: Client = node.for_agents().with_bearer(&node.key_of("f/a"));
    assert_call(&agent, 200).await;
    agent
}

fn fleet_update(tokens_per_day: u64) -> v1::UpdateFleetRequest {
    let fleet = Fleet { name: "fleets/f".into(), tokens_per_day, ..Fleet::default() };
    let mut update = v1::UpdateFleetRequest { fleet: Some(fleet), ..Default::default() };
    update.update_mask.get_or_insert_default().paths.push("tokens_per_day".into());
    update
}

fn joint_update(tokens_per_day: u64, agents: Vec<Agent>) -> v1::UpdateFleetAndAgentsRequest {
    let v1::UpdateFleetRequest { fleet, update_mask, .. } = fleet_update(tokens_per_day);
    v1::UpdateFleetAndAgentsRequest {
        fleet,
        fleet_mask: update_mask,
        agents,
        api_version: API_VERSION,
        ..Default::default()
    }
}

fn undo() -> v1::UndoChangeRequest {
    let request_id: String = fleet_client::request_id();
    v1::UndoChangeRequest { fleet: "fleets/f".into(), request_id, ..Default::default() }
}

#[test]
fn the_first_call_after_a_new_budget_obeys_it() {
    run(async |bed| {
        let caller: Client = spend(bed).await;
        let mut changes = ChangeServiceClient::new(bed.admin());
        for (tokens_per_day, status) in [(SMALL, 402), (LARGE, 200)] {
            Box::pin(changes.update_fleet(fleet_update(tokens_per_day))).await.unwrap();
            assert_call(&caller, status).await;
        }
        let mut agent: Agent = bed.get_agent("f/a").await;
        agent.spec.get_or_insert_default().tokens_per_day = SMALL;
        let mut update = v1::UpdateAgentRequest { agent: Some(agent), ..Default::default() };
        update.update_mask.get_or_insert_default().paths.push("spec.tokens_per_day".into());
        Box::pin(changes.update_agent(update)).await.unwrap();
        assert_call(&caller, 402).await;
    });
}

#[test]
fn the_first_call_after_a_joint_update_obeys_its_budgets() {
    run(async |bed| {
        let caller: Client = spend(bed).await;
        bed.create_agent("f/b").await;
        let mut changes = ChangeServiceClient::new(bed.admin());
        for (tokens_per_day, status) in [(SMALL, 402), (LARGE, 200)] {
            let update = joint_update(tokens_per_day, Vec::new());
            Box::pin(changes.update_fleet_and_agents(update)).await.unwrap();
            assert_call(&caller, status).await;
        }
        // The history names only the first parts of this change, and the budget is not among them.
        let mut agents: Vec<Agent> = vec![bed.get_agent("f/a").await, bed.get_agent("f/b").await];
        agents[0].spec.get_or_insert_default().tokens_per_day = SMALL;
        let variables = (0..20).map(|number| (format!("VALUE_{number}"), "1".to_owned()));
        agents[1].spec.get_or_insert_default().environment.extend(variables);
        Box::pin(changes.update_fleet_and_agents(joint_update(LARGE, agents))).await.unwrap();
        assert_call(&caller, 402).await;
    });
}

#[test]
fn the_first_call_after_an_undo_or_its_repeat_obeys_the_previous_budget() {
    run(async |bed| {
        let caller: Client = spend(bed).await;
        let mut changes = ChangeServiceClient::new(bed.admin());
        for tokens_per_day in [SMALL, LARGE] {
            Box::pin(changes.update_fleet(fleet_update(tokens_per_day))).await.unwrap();
        }
        // One of the two calls is a repeat. Neither may return early.
        let request: v1::UndoChangeRequest = undo();
        let mut again = changes.clone();
        let calls = [&mut changes, &mut again].map(|it| Box::pin(it.undo_change(request.clone())));
        futures::future::select_all(calls).await.0.unwrap();
        assert_call(&caller, 402).await;
    });
}

#[test]
fn the_first_call_after_the_removal_of_the_last_route_finds_no_route() {
    run(async |bed| {
        let caller: Client = spend(bed).await;
        let mut update: v1::UpdateFleetRequest = fleet_update(0);
        update.update_mask.get_or_insert_default().paths = vec!["models".into()];
        Box::pin(ChangeServiceClient::new(bed.admin()).update_fleet(update)).await.unwrap();
        assert_call(&caller, 404).await;
    });
}

#[test]
fn updates_in_a_row_do_not_wait_a_second_each() {
    run(async |bed| {
        let caller: Client = spend(bed).await;
        let mut changes = ChangeServiceClient::new(bed.admin());
        let began: Instant = Instant::now();
        for step in 0..10 {
            let update = joint_update(SMALL + step, Vec::new());
            Box::pin(changes.update_fleet_and_agents(update)).await.unwrap();
        }
        assert!(began.elapsed() < SECOND * 5, "{:?}", began.elapsed());
        assert_call(&caller, 402).await;
    });
}

/// Waits until `f/a` is ready on the node `n{number}`, and moves it there if need be.
async fn bring(scene: &Scene, number: usize) -> Client {
    let mut agents = AgentServiceClient::new(scene.admin(1));
    for _ in 0..60 {
        let (name, node) = (agent_name("f/a"), scene.node_name(number));
        let request = v1::MoveAgentRequest { name, node, ..Default::default() };
        // The move fails until the node has registered and the agent has a place.
        let _ = Box::pin(agents.move_agent(request)).await;
        sleep(SECOND * 5).await;
        let request = v1::GetAgentRequest { name: agent_name("f/a") };
        let found = Box::pin(agents.get_agent(request)).await.unwrap().into_inner();
        let agent: Agent = found.agent.unwrap();
        if agent.state() == State::Ready
            && agent.placement.is_some_and(|it| it.node_display_name == format!("n{number}"))
        {
            return scene.as_agent("f/a", number).unwrap();
        }
    }
    panic!("the agent is not on n{number}");
}

/// Creates the agent `f/a` on the worker `n4`, lets it make one call, and returns its client.
async fn spend_on_worker(scene: &Scene) -> Client {
    scene.leader(1).await;
    sleep(SECOND * 10).await;
    let fleet = Some(routed_fleet().await);
    let request = v1::CreateFleetRequest { fleet_id: "f".into(), fleet, ..Default::default() };
    Box::pin(FleetServiceClient::new(scene.admin(1)).create_fleet(request)).await.unwrap();
    let request = agent_request("f/a", |_| {});
    Box::pin(AgentServiceClient::new(scene.admin(1)).create_agent(request)).await.unwrap();
    let caller: Client = bring(scene, 4).await;
    assert_call(&caller, 200).await;
    caller
}

#[test]
fn an_apply_goes_on_once_a_silent_node_is_fenced() {
    Scene::play(3, 1, |scene| async move {
        Box::pin(spend_on_worker(&scene)).await;
        scene.switch_off(4);
        let request = v1::ApplyManifestRequest {
            manifest: format!("fleets: {{f: {{tokens_per_day: {SMALL}}}}}"),
            no_wait: true,
            ..Default::default()
        };
        Box::pin(ManifestServiceClient::new(scene.admin(1)).apply_manifest(request)).await.unwrap();
    });
}

#[test]
fn an_update_beside_an_unreachable_node_says_that_it_is_stored() {
    Scene::play(3, 1, |scene| async move {
        Box::pin(spend_on_worker(&scene)).await;
        scene.close_ports(4);
        let mut changes = ChangeServiceClient::new(scene.admin(1));
        let refusal = Box::pin(changes.update_fleet(fleet_update(SMALL))).await.unwrap_err();
        assert_eq!(reason(&refusal).as_deref(), Some("NODE_UNREACHABLE"));
        assert_eq!(metadata(&refusal, "outcome").as_deref(), Some("stored"));
    });
}

#[test]
fn a_repeated_apply_waits_for_the_node_that_still_has_the_last_route() {
    Scene::play(3, 1, |scene| async move {
        Box::pin(spend_on_worker(&scene)).await;
        scene.close_ports(4);
        let mut update: v1::UpdateFleetRequest = fleet_update(0);
        update.update_mask.get_or_insert_default().paths = vec!["models".into()];
        Box::pin(ChangeServiceClient::new(scene.admin(1)).update_fleet(update)).await.unwrap_err();

        // The manifest names no agent, so a wait for agents cannot find the node.
        let request = |time: Duration| v1::ApplyManifestRequest {
            manifest: "fleets: {f: {models: {}}}".into(),
            timeout: time.try_into().ok(),
            ..Default::default()
        };
        let mut manifests = ManifestServiceClient::new(scene.admin(1));
        let began: Instant = Instant::now();
        let refusal = Box::pin(manifests.apply_manifest(request(SECOND * 5))).await.unwrap_err();
        assert!(began.elapsed() > SECOND * 4, "{refusal:?}");

        scene.switch_off(4);
        Box::pin(manifests.apply_manifest(request(SECOND * 300))).await.unwrap();
    });
}

#[test]
fn a_new_leader_waits_until_the_node_has_the_budget() {
    Scene::play(3, 1, |scene| async move {
        let caller: Client = Box::pin(spend_on_worker(&scene)).await;
        let lost: usize = scene.leader(1).await;
        scene.switch_off(lost);
        let mut changes = ChangeServiceClient::new(scene.admin(lost % 3 + 1));
        let update = v1::UpdateFleetRequest {
            request_id: fleet_client::request_id(),
            ..fleet_update(SMALL)
        };
        let repeats = async {
            loop {
                let call = Box::pin(changes.update_fleet(update.clone()));
                if timeout(SECOND * 5, call).await.is_ok_and(|answer| answer.is_ok()) {
                    break;
                }
                sleep(SECOND / 10).await;
            }
        };
        timeout(SECOND * 60, repeats).await.expect("a new leader takes the update");
        assert_call(&caller, 402).await;
    });
}
