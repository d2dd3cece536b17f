//! A deployer stays within the bounds of a fleet, and a purged fleet leaves only its bill.

use fleet_proto::{
    error::{metadata, reason},
    v1::{
        self, Fleet, FleetBounds, GrantRole, ModelRoute, Network, Role,
        agent_service_client::AgentServiceClient, agent_spec,
        change_service_client::ChangeServiceClient, fleet_service_client::FleetServiceClient,
        model_route::Api, secret_service_client::SecretServiceClient,
        usage_service_client::UsageServiceClient,
    },
};
use fleet_testbed::{Testbed, agent_request, http::Server, run, task_request, within};
use hyper::Response;
use serde_json::json;
use tonic::Status;

fn bounded(url: &str) -> Fleet {
    let route = ModelRoute {
        api: Api::Openai.into(),
        url: url.into(),
        secret: "key".into(),
        ..Default::default()
    };
    let network = Network::Internet.into();
    Fleet {
        name: "fleets/f".into(),
        models: [("main".into(), route)].into(),
        tokens_per_day: 50,
        bounds: Some(FleetBounds {
            agents: 1,
            memory_bytes: 1 << 30,
            network,
            ..Default::default()
        }),
        limits: Some(v1::DefaultLimits { memory_bytes: 256 << 20, ..Default::default() }),
        ..Fleet::default()
    }
}

fn set_key() -> v1::SetSecretRequest {
    v1::SetSecretRequest {
        name: "fleets/f/secrets/key".into(),
        value: "sk-of-the-host".into(),
        ..Default::default()
    }
}

fn creation(fleet: Fleet) -> v1::CreateFleetRequest {
    v1::CreateFleetRequest { fleet_id: "f".into(), fleet: Some(fleet), ..Default::default() }
}

fn update(fleet: Fleet) -> v1::UpdateFleetRequest {
    v1::UpdateFleetRequest {
        fleet: Some(fleet),
        api_version: fleet_proto::later_fields::API_VERSION,
        ..Default::default()
    }
}

async fn take_on(bed: &Testbed, fleet: &Fleet) {
    // The key comes first, so that no node tries it at a made-up address.
    SecretServiceClient::new(bed.admin()).set_secret(set_key()).await.unwrap();
    bed.create_fleet_with("f", fleet.clone()).await;
}

/// Returns the bound that a refusal names, or else its reason.
#[track_caller]
fn why<T: std::fmt::Debug>(answer: Result<T, Status>) -> String {
    let refusal = answer.unwrap_err();
    metadata(&refusal, "bound").or(reason(&refusal)).unwrap()
}

#[test]
fn only_an_admin_changes_budget_routes_and_keys_or_the_fleet_itself() {
    run(async |bed| {
        let fleet = bounded("http://provider.invalid");
        take_on(bed, &fleet).await;
        let link = bed.node(1).with_token(&bed.grant("dev", GrantRole::Deployer, &["f"]).await);
        let mut changes = ChangeServiceClient::new(link.clone());
        for edited in [
            Fleet { tokens_per_day: 0, ..fleet.clone() },
            Fleet { bounds: Some(FleetBounds::default()), ..fleet.clone() },
            bounded("http://other.invalid"),
        ] {
            for validate_only in [true, false] {
                let request = v1::UpdateFleetRequest { validate_only, ..update(edited.clone()) };
                assert_eq!(why(changes.update_fleet(request).await), "BOUND_NEEDS_ADMIN");
            }
        }
        // A deployer need not state the bounds.
        let lowered = update(Fleet { bounds: None, priority: -1, ..fleet.clone() });
        let kept = changes.update_fleet(lowered).await.unwrap().into_inner().fleet.unwrap();
        assert_eq!(kept.bounds, fleet.bounds);

        let cut_off = Fleet { models: [].into(), tokens_per_day: 0, ..fleet.clone() };
        ChangeServiceClient::new(bed.admin()).update_fleet(update(cut_off)).await.unwrap();
        let undo = v1::UndoChangeRequest { fleet: fleet.name.clone(), ..Default::default() };
        assert_eq!(why(changes.undo_change(undo).await), "BOUND_NEEDS_ADMIN");
        let reader = agent_request("f/a", |spec| spec.secrets = vec!["key".into()]);
        let mut agents = AgentServiceClient::new(link.clone());
        assert_eq!(why(agents.create_agent(reader).await), "BOUND_KEY_EXPOSED");
        let mut secrets = SecretServiceClient::new(link.clone());
        assert_eq!(why(secrets.set_secret(set_key()).await), "BOUND_NEEDS_ADMIN");

        let mut fleets = FleetServiceClient::new(link);
        let delete = v1::DeleteFleetRequest { name: fleet.name, ..Default::default() };
        assert_eq!(why(fleets.delete_fleet(delete.clone()).await), "BOUND_NEEDS_ADMIN");
        let left =
            FleetServiceClient::new(bed.admin()).delete_fleet(delete).await.unwrap().into_inner();
        assert_eq!([left.ended_grant_ids, left.secret_ids], [["dev"], ["key"]]);
        let again = bed.grant("dev", GrantRole::Deployer, &["f"]).await;
        let mut fleets = FleetServiceClient::new(bed.node(1).with_token(&again));
        assert_eq!(why(fleets.create_fleet(creation(Fleet::default())).await), "BOUND_NEEDS_ADMIN");
    });
}

#[test]
fn agents_get_the_defaults_and_a_plan_knows_the_bounds_of_its_manifest() {
    run(async |bed| {
        let mut fleet = bounded("http://provider.invalid");
        take_on(bed, &fleet).await;
        let open = agent_request("f/a", |spec| spec.set_network(agent_spec::Network::All));
        assert_eq!(why(bed.agents().create_agent(open).await), "network");
        bed.create_agent("f/a").await;
        let spec = bed.get_agent("f/a").await.spec.unwrap();
        assert_eq!(spec.network(), agent_spec::Network::Internet);
        assert_eq!(spec.limits.unwrap().memory_bytes, 256 << 20);

        let plan = async |fleet| {
            let requests = vec![agent_request("f/b", |_| {})];
            let fleets =
                vec![v1::PlannedFleet { fleet_id: "f".into(), fleet, requests, adopt: false }];
            bed.agents().plan_agents(v1::PlanAgentsRequest { fleets, ..Default::default() }).await
        };
        assert_eq!(why(plan(None).await), "agents");
        fleet.bounds.as_mut().unwrap().agents = 2;
        plan(Some(fleet)).await.unwrap();
    });
}

#[test]
fn only_a_statement_opens_the_private_network_to_a_new_agent_under_bounds() {
    run(async |bed| {
        let network_of = async |name: &str| bed.get_agent(name).await.spec.unwrap().network();
        bed.create_fleet("f").await;
        bed.create_agent("f/earlier").await;
        let bounds = Some(FleetBounds { agents: 9, ..Default::default() });
        let mut fleet = Fleet { name: "fleets/f".into(), bounds, ..Fleet::default() };
        let mut changes = ChangeServiceClient::new(bed.admin());
        changes.update_fleet(update(fleet.clone())).await.unwrap();
        bed.create_agent("f/new").await;
        assert_eq!(network_of("f/new").await, agent_spec::Network::Internet);
        assert!(bed.node(bed.wait_ready("f/new").await).assignment("f/new").is_bounded);
        let open = agent_request("f/open", |spec| spec.set_network(agent_spec::Network::All));
        bed.agents().create_agent(open).await.unwrap();
        assert_eq!(network_of("f/open").await, agent_spec::Network::All);

        // A client of the last release sends such an agent back without its network.
        let mut agent = bed.get_agent("f/earlier").await;
        let spec = agent.spec.as_mut().unwrap();
        spec.network = 0;
        spec.labels.insert("edited".into(), "yes".into());
        let request = v1::UpdateAgentRequest { agent: Some(agent), ..Default::default() };
        changes.update_agent(request).await.unwrap();
        assert_eq!(network_of("f/earlier").await, agent_spec::Network::All);

        fleet.set_network(Network::All);
        changes.update_fleet(update(fleet)).await.unwrap();
        bed.create_agent("f/later").await;
        assert_eq!(network_of("f/later").await, agent_spec::Network::Unspecified);
    });
}

#[test]
fn an_agent_keeps_its_network_and_limits_when_its_fleet_gets_defaults() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let fleet =
            Fleet { bounds: None, network: Network::Local.into(), ..bounded("http://a.invalid") };
        let mut changes = ChangeServiceClient::new(bed.admin());
        changes.update_fleet(update(fleet)).await.unwrap();
        let mut agent = bed.get_agent("f/a").await;
        agent.spec.as_mut().unwrap().priority = 1;
        let mut request = v1::UpdateAgentRequest { agent: Some(agent), ..Default::default() };
        request.update_mask.get_or_insert_default().paths.push("spec.priority".into());
        let effect =
            Box::pin(changes.update_agent(request)).await.unwrap().into_inner().effect.unwrap();
        assert_eq!(effect.fields, ["spec.priority"]);
    });
}

#[test]
fn impossible_bounds_and_defaults_are_refused() {
    run(async |bed| {
        let none = FleetBounds::default;
        let with = |bounds| Fleet { bounds: Some(bounds), ..Fleet::default() };
        let limits = Some(v1::DefaultLimits { memory_bytes: 1, ..Default::default() });
        for (fleet, expected) in [
            (with(FleetBounds { memory_bytes: 8, ..none() }), "LIMITS_INVALID"),
            (with(FleetBounds { priority: 1_001, ..none() }), "PRIORITY_INVALID"),
            (with(FleetBounds { network: 9, ..none() }), "NETWORK_INVALID"),
            (Fleet { limits, ..Fleet::default() }, "LIMITS_INVALID"),
            (Fleet { priority: 1, ..with(none()) }, "priority"),
        ] {
            assert_eq!(
                why(FleetServiceClient::new(bed.admin()).create_fleet(creation(fleet)).await),
                expected
            );
        }
    });
}

#[test]
fn a_purge_waits_for_an_absent_node_and_the_next_fleet_has_a_fresh_budget() {
    run(async |bed| {
        let provider = Server::start(|_| {
            let body = json!({"usage": {"prompt_tokens": 40, "completion_tokens": 20}});
            Response::builder()
                .header("content-type", "application/json")
                .body(body.to_string())
                .unwrap()
        })
        .await;
        let fleet = bounded(&format!("http://{}/v1", provider.address));
        take_on(bed, &fleet).await;
        bed.create_agent("f/a").await;
        bed.join(Role::Worker).await;
        bed.create_fleet_with("g", Fleet { callers: vec!["f".into()], ..Fleet::default() }).await;
        let only = bed.grant("only", GrantRole::Deployer, &["f"]).await;
        let both = bed.grant("both", GrantRole::Deployer, &["f", "g"]).await;
        let call = async || {
            let agent = bed.node(1).for_agents().with_bearer(&bed.node(1).key_of("f/a"));
            agent
                .post("/models/main/chat/completions", &json!({"model": "m", "messages": []}))
                .await
        };
        let task = bed.submit(task_request("f/a", "private")).await;
        call().await.json(200);
        call().await.json(402);

        let fleets = || FleetServiceClient::new(bed.admin());
        let purge = async |name: &str, agents| {
            let request =
                v1::PurgeFleetRequest { name: name.into(), agents, request_id: "purge".into() };
            fleets().purge_fleet(request).await.map(tonic::Response::into_inner)
        };
        assert_eq!(why(purge("fleets/typo", 1).await), "FLEET_NOT_FOUND");
        assert_eq!(why(purge("fleets/f", 2).await), "FLEET_NOT_EMPTY");
        bed.node(2).fall_silent();
        assert_eq!(purge("fleets/f", 1).await.unwrap().grant_ids, ["both", "only"]);
        let progress = async || purge("fleets/f", 1).await.ok();
        within(60, "the fence", async || progress().await.filter(|it| it.down_nodes == ["n2"]))
            .await;
        assert_eq!(why(fleets().create_fleet(creation(fleet.clone())).await), "FLEET_PURGING");
        bed.node(2).come_back();
        let done = within(60, "the end", async || progress().await.filter(|it| it.done)).await;
        let calls = async |fleet: &str| {
            let request = v1::ListUsageRequest {
                parent: format!("fleets/{fleet}"),
                days: 2,
                ..Default::default()
            };
            let usage = UsageServiceClient::new(bed.admin()).list_usage(request).await.unwrap();
            usage.get_ref().agents.iter().map(|it| it.total.unwrap().calls).sum::<u64>()
        };
        assert_eq!(calls("f").await, 1);

        take_on(bed, &fleet).await;
        bed.create_agent("f/a").await;
        bed.bring("f/a", 1).await;
        assert_eq!((calls("f").await, calls(&done.usage_fleet_id).await), (0, 1));
        assert_eq!(progress().await.unwrap(), done, "a repeat names the last bill");
        call().await.json(200);
        assert_eq!(
            why(bed.tasks().get_task(v1::GetTaskRequest { name: task }).await),
            "TASK_NOT_FOUND"
        );
        let get = async |token: &str, name: &str| {
            let mut client = FleetServiceClient::new(bed.node(1).with_token(token));
            client.get_fleet(v1::GetFleetRequest { name: name.into() }).await
        };
        assert_eq!(why(get(&only, "fleets/f").await), "GRANT_REVOKED");
        assert_eq!(why(get(&both, "fleets/f").await), "NOT_ALLOWED");
        let other = get(&both, "fleets/g").await.unwrap().into_inner().fleet.unwrap();
        assert!(other.callers.is_empty());
    });
}

#[test]
fn the_next_fleet_inherits_no_route_caller_task_or_session_in_other_fleets() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.create_fleet("f-purged-1").await;
        let route = ModelRoute {
            api: Api::Openai.into(),
            target_agent: "f/a".into(),
            ..Default::default()
        };
        let plain = |id: &str| Fleet { name: format!("fleets/{id}"), ..Fleet::default() };
        let open = |id: &str| Fleet { callers: vec!["f".into()], ..plain(id) };
        for id in ["g", "h"] {
            let models = [("main".into(), route.clone())].into();
            bed.create_fleet_with(id, Fleet { models, ..open(id) }).await;
        }
        // Only an undo brings back the route and the caller of `h`.
        let mut changes = ChangeServiceClient::new(bed.admin());
        let clear = update(plain("h"));
        changes.update_fleet(clear).await.unwrap();
        bed.script("g/b", |message| async move { fleet_testbed::Outcome::Reply(message.session) });
        bed.create_agent("g/b").await;
        let agent = || bed.node(1).for_agents().with_bearer(&bed.node(1).key_of("f/a"));
        let ask = async || {
            let job = json!({"agent": "g/b", "text": "private", "session": "main"});
            let keyed = agent().with_header("idempotency-key", "first");
            keyed.post("/v1/tasks?wait=20", &job).await.json(201)
        };
        let old = ask().await;

        let fleets = || FleetServiceClient::new(bed.admin());
        within(60, "the purge", async || {
            let request = v1::PurgeFleetRequest {
                name: "fleets/f".into(),
                agents: 1,
                request_id: "purge".into(),
            };
            fleets().purge_fleet(request).await.unwrap().into_inner().done.then_some(())
        })
        .await;
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let undo = v1::UndoChangeRequest { fleet: "fleets/h".into(), ..Default::default() };
        changes.undo_change(undo).await.unwrap();
        for name in ["fleets/g", "fleets/h"] {
            let answer = fleets().get_fleet(v1::GetFleetRequest { name: name.into() }).await;
            let other = answer.unwrap().into_inner().fleet.unwrap();
            assert_eq!(other.models["main"].target_agent, "f-purged-2/a");
            assert!(other.callers.is_empty(), "{name}");
        }
        changes.update_fleet(update(open("g"))).await.unwrap();
        assert_ne!(ask().await["result"], old["result"]);
        agent().get(&format!("/v1/tasks/{}", old["id"].as_str().unwrap())).await.json(404);
    });
}
