//! An update keeps the fields that its client cannot know, or is refused if the client may know
//! them. A stated number is a limit.

use fleet_proto::{
    error::reason,
    v1::{
        self, Fleet, ModelRoute, Schedule, change_service_client::ChangeServiceClient,
        cluster_service_client::ClusterServiceClient, model_route::Api,
        schedule_service_client::ScheduleServiceClient,
    },
};
use fleet_testbed::{Testbed, agent_request, run, task_request};
use prost_types::FieldMask;
use tonic::{IntoRequest, Request, Response, Status};

/// Returns a fleet as a client of release 0.3.0 sees it.
fn early_fleet() -> Fleet {
    let url = "http://provider.invalid".into();
    let route = ModelRoute { api: Api::Openai.into(), url, ..Default::default() };
    Fleet { name: "fleets/f".into(), models: [("main".into(), route)].into(), ..Fleet::default() }
}

fn update(fleet: Fleet, paths: &[&str]) -> v1::UpdateFleetRequest {
    let mask = FieldMask { paths: paths.iter().map(ToString::to_string).collect() };
    let update_mask = Some(mask).filter(|_| !paths.is_empty());
    v1::UpdateFleetRequest { fleet: Some(fleet), update_mask, ..Default::default() }
}

pub async fn choose(bed: &Testbed, settings: v1::Compatibility) {
    let set = v1::SetCompatibilityRequest { compatibility: Some(settings), ..Default::default() };
    ClusterServiceClient::new(bed.admin()).set_compatibility(set).await.unwrap();
}

async fn choose_fifth_release(bed: &Testbed) {
    choose(bed, v1::Compatibility { updates_clear_fields: Some(false), ..Default::default() })
        .await;
}

#[test]
fn a_kept_key_goes_to_no_new_address() {
    run(async |bed| {
        choose_fifth_release(bed).await;
        let mut fleet = Fleet { name: String::new(), ..early_fleet() };
        fleet.models.get_mut("main").unwrap().secret_headers =
            [("x-key".into(), "key".into())].into();
        bed.create_fleet_with("f", fleet).await;
        for (url, kept) in [
            ("http://provider.invalid", vec!["fleet.models.main.secret_headers"]),
            ("http://other.invalid", vec![]),
        ] {
            let mut fleet = early_fleet();
            fleet.models.get_mut("main").unwrap().url = url.into();
            let answer = ChangeServiceClient::new(bed.admin())
                .update_fleet(v1::UpdateFleetRequest {
                    api_version: 9,
                    ..update(fleet, &["models"])
                })
                .await
                .unwrap()
                .into_inner();
            assert_eq!(answer.kept_fields, kept);
            assert_eq!(answer.fleet.unwrap().models["main"].secret_headers.len(), kept.len());
        }
    });
}

/// Returns a request as the command lines up to 0.4.0 send it.
fn typed(request: v1::UpdateFleetRequest) -> Request<v1::UpdateFleetRequest> {
    let request_id = fleet_client::request_id();
    let mut request = Request::new(v1::UpdateFleetRequest { request_id, ..request });
    request.metadata_mut().insert("user-agent", "tonic/0.14.9".parse().unwrap());
    request
}

/// Returns the result of a call; none if the server has found the request ambiguous.
fn unless_ambiguous<T>(answer: Result<Response<T>, Status>) -> Option<T> {
    let refusal = |it: &Status| assert_eq!(reason(it).unwrap(), "UPDATE_AMBIGUOUS", "{it}");
    answer.inspect_err(refusal).ok().map(Response::into_inner)
}

/// Sets a budget and a list of models, and returns whether each survives the request.
async fn survivors(
    bed: &Testbed,
    budget: u64,
    request: impl IntoRequest<v1::UpdateFleetRequest>,
) -> Option<[bool; 2]> {
    let mut fleet = Fleet { tokens_per_month: budget, ..early_fleet() };
    fleet.models.get_mut("main").unwrap().allowed_models = vec!["small".into()];
    let mut changes = ChangeServiceClient::new(bed.admin());
    changes.update_fleet(update(fleet, &[])).await.unwrap();
    let fleet = unless_ambiguous(changes.update_fleet(request).await)?.fleet.unwrap();
    Some([fleet.tokens_per_month == budget, !fleet.models["main"].allowed_models.is_empty()])
}

async fn choose_caution(bed: &Testbed) {
    choose(bed, v1::Compatibility { cautious_updates: Some(true), ..Default::default() }).await;
}

#[test]
fn a_client_clears_only_the_fields_of_a_fleet_that_it_knows() {
    run(async |bed| {
        choose_fifth_release(bed).await;
        bed.create_fleet("f").await;
        let early = |paths: &[&str]| update(early_fleet(), paths);
        let stating = |api_version| v1::UpdateFleetRequest { api_version, ..early(&[]) };
        for (request, expected) in [
            (early(&[]), None),
            (early(&["*"]), None),
            (early(&["models"]), None),
            (early(&["models.main"]), None),
            (early(&["labels"]), Some([true, true])),
            (stating(9), Some([true, true])),
            (early(&["tokens_per_month"]), Some([false, true])),
            (early(&["models", "prices"]), Some([true, false])),
            (update(Fleet { calls_per_minute: 1, ..early_fleet() }, &[]), Some([false, false])),
            (stating(10), Some([false, false])),
            (stating(u32::MAX), Some([false, false])),
        ] {
            assert_eq!(survivors(bed, 50, request.clone()).await, expected, "{request:?}");
        }
        assert_eq!(survivors(bed, 50, typed(early(&[]))).await, None);
        assert_eq!(survivors(bed, 50, typed(early(&["models"]))).await, Some([true, true]));
        // Without a budget to send back, the command lines of both releases look alike.
        assert_eq!(survivors(bed, 0, typed(early(&["models"]))).await, Some([true, false]));
        choose_caution(bed).await;
        assert_eq!(survivors(bed, 0, typed(early(&["models"]))).await, Some([true, true]));
        assert_eq!(survivors(bed, 50, early(&[])).await, Some([true, true]));
    });
}

#[test]
fn agents_and_schedules_keep_later_fields() {
    run(async |bed| {
        choose_fifth_release(bed).await;
        bed.create_fleet_with("f", Fleet { name: String::new(), ..early_fleet() }).await;
        let create = agent_request("f/a", |spec| spec.tokens_per_month = 50);
        bed.agents().create_agent(create).await.unwrap();
        let spec = agent_request("f/a", |spec| spec.priority = 1).agent.unwrap().spec;
        let agent = v1::Agent { name: "fleets/f/agents/a".into(), spec, ..Default::default() };
        let mut changes = ChangeServiceClient::new(bed.admin());
        for (api_version, budget) in [(0, None), (9, Some(50)), (10, Some(0))] {
            let all = v1::UpdateFleetAndAgentsRequest {
                fleet: Some(early_fleet()),
                agents: vec![agent.clone()],
                api_version,
                ..Default::default()
            };
            let answer = unless_ambiguous(changes.update_fleet_and_agents(all).await);
            let stored = bed.get_agent("f/a").await.spec.unwrap().tokens_per_month;
            assert_eq!(answer.map(|_| stored), budget);
        }
        for (attempts_max, api_version, expected) in [
            (0, 0, Some(3)),
            (0, 0, Some(3)),
            (1, 0, Some(1)),
            (0, 0, None),
            (0, 9, Some(1)),
            (0, 10, Some(3)),
        ] {
            let schedule = Some(Schedule {
                name: "fleets/f/schedules/s".into(),
                recipient: "a".into(),
                cron: "@daily".into(),
                text: "report".into(),
                attempts_max,
                ..Default::default()
            });
            let set = v1::SetScheduleRequest { schedule, api_version, ..Default::default() };
            let answer = ScheduleServiceClient::new(bed.admin()).set_schedule(set).await;
            assert_eq!(unless_ambiguous(answer).map(|it| it.attempts_max), expected);
        }
    });
}

#[test]
fn a_removal_from_an_agent_that_was_read_takes_effect_or_is_refused() {
    run(async |bed| {
        let allowed_hosts = Some(v1::HostList { hosts: vec!["a.test".into()] });
        bed.create_fleet_with("f", Fleet { allowed_hosts, ..Fleet::default() }).await;
        let setup = Some(v1::Setup { command: "true".into(), ..Default::default() });
        bed.agents().create_agent(agent_request("f/a", |it| it.setup = setup)).await.unwrap();
        // Returns whether the setup survives. The hosts are the fleet's, so they are in no doubt.
        let remove = async |has_condition: bool, api_version: u32| {
            let mut agent = bed.get_agent("f/a").await;
            let spec = agent.spec.as_mut().unwrap();
            (spec.setup, spec.allowed_hosts, spec.network) = (None, None, 0);
            agent.condition.take_if(|_| !has_condition);
            agent.etag.clear();
            let agent = Some(agent);
            let request = v1::UpdateAgentRequest { agent, api_version, ..Default::default() };
            let mut changes = ChangeServiceClient::new(bed.admin());
            let answer = unless_ambiguous(Box::pin(changes.update_agent(request)).await)?;
            Some(answer.agent.unwrap().spec.unwrap().setup.is_some())
        };
        assert_eq!(remove(true, 0).await, None);
        // A client that drops the condition cannot know the setup either.
        assert_eq!(remove(false, 0).await, Some(true));
        choose_caution(bed).await;
        assert_eq!(remove(true, 0).await, None);
        assert_eq!(remove(true, 11).await, Some(false));
        assert_eq!(remove(true, 0).await, Some(false));
    });
}

#[test]
fn a_removed_message_takes_its_later_fields_along() {
    run(async |bed| {
        let bounds = Some(v1::FleetBounds { agents: 5, shares: 2, ..Default::default() });
        bed.create_fleet_with("f", Fleet { bounds, ..Fleet::default() }).await;
        let request = update(Fleet { name: "fleets/f".into(), ..Fleet::default() }, &["bounds"]);
        let answer = ChangeServiceClient::new(bed.admin()).update_fleet(request).await;
        assert_eq!(answer.unwrap().into_inner().fleet.unwrap().bounds, None);
    });
}

#[test]
fn an_outage_adds_attempts_only_without_a_stated_number() {
    run(async |bed| {
        let mut tasks: Vec<(String, u32)> = Vec::new();
        bed.create_fleet("f").await;
        for number in 0..9 {
            bed.create_agent(&format!("f/a{number}")).await;
        }
        for (number, attempts_max) in [0, 2, 3].repeat(3).into_iter().enumerate() {
            let request = task_request(&format!("f/a{number}"), "fail");
            let name = bed.submit(v1::SubmitTaskRequest { attempts_max, ..request }).await;
            tasks.push((name, attempts_max));
        }
        for (name, stated) in tasks.iter().rev() {
            let runs: u32 = bed.wait_ended(name).await.attempts;
            assert!(if *stated == 0 { runs > 3 } else { runs == *stated }, "{runs} of {stated}");
        }
    });
}
