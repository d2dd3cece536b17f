//! An update keeps the fields that its client cannot know, and a stated number is a limit.

use fleet_proto::v1::{
    self, Fleet, ModelRoute, Schedule, change_service_client::ChangeServiceClient,
    cluster_service_client::ClusterServiceClient, model_route::Api,
    schedule_service_client::ScheduleServiceClient,
};
use fleet_testbed::{Testbed, agent_request, run, task_request};
use prost_types::FieldMask;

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
                .update_fleet(update(fleet, &["models"]))
                .await
                .unwrap()
                .into_inner();
            assert_eq!(answer.kept_fields, kept);
            assert_eq!(answer.fleet.unwrap().models["main"].secret_headers.len(), kept.len());
        }
    });
}

/// Sets a budget and a list of models, and returns whether each survives the request.
async fn survivors(bed: &Testbed, budget: u64, request: v1::UpdateFleetRequest) -> [bool; 2] {
    let mut fleet = Fleet { tokens_per_month: budget, ..early_fleet() };
    fleet.models.get_mut("main").unwrap().allowed_models = vec!["small".into()];
    let mut changes = ChangeServiceClient::new(bed.admin());
    changes.update_fleet(update(fleet, &[])).await.unwrap();
    let fleet = changes.update_fleet(request).await.unwrap().into_inner().fleet.unwrap();
    [fleet.tokens_per_month == budget, !fleet.models["main"].allowed_models.is_empty()]
}

#[test]
fn a_client_clears_only_the_fields_of_a_fleet_that_it_knows() {
    run(async |bed| {
        choose_fifth_release(bed).await;
        bed.create_fleet("f").await;
        let early = |paths: &[&str]| update(early_fleet(), paths);
        let stating = |api_version| v1::UpdateFleetRequest { api_version, ..early(&[]) };
        let typed = |paths: &[&str]| v1::UpdateFleetRequest {
            request_id: fleet_client::request_id(),
            ..early(paths)
        };
        for (request, expected) in [
            (early(&[]), [true, true]),
            (early(&["*"]), [true, true]),
            (early(&["models"]), [true, true]),
            (early(&["models.main"]), [true, true]),
            (stating(9), [true, true]),
            (typed(&[]), [true, true]),
            (typed(&["models"]), [true, true]),
            (early(&["tokens_per_month"]), [false, true]),
            (early(&["models", "prices"]), [true, false]),
            (update(Fleet { calls_per_minute: 1, ..early_fleet() }, &[]), [false, false]),
            (stating(10), [false, false]),
            (stating(u32::MAX), [false, false]),
        ] {
            assert_eq!(survivors(bed, 50, request.clone()).await, expected, "{request:?}");
        }
        // Without a budget to send back, the command lines of both releases look alike.
        assert_eq!(survivors(bed, 0, typed(&["models"])).await, [true, false]);
        let cautious = v1::Compatibility { cautious_updates: Some(true), ..Default::default() };
        choose(bed, cautious).await;
        assert_eq!(survivors(bed, 0, typed(&["models"])).await, [true, true]);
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
        let one = v1::UpdateAgentRequest { agent: Some(agent.clone()), ..Default::default() };
        Box::pin(changes.update_agent(one)).await.unwrap();
        for (api_version, budget) in [(0, 50), (10, 0)] {
            let all = v1::UpdateFleetAndAgentsRequest {
                fleet: Some(early_fleet()),
                agents: vec![agent.clone()],
                api_version,
                ..Default::default()
            };
            changes.update_fleet_and_agents(all).await.unwrap();
            assert_eq!(bed.get_agent("f/a").await.spec.unwrap().tokens_per_month, budget);
        }
        for (attempts_max, api_version, expected) in [(1, 0, 1), (0, 0, 1), (0, 10, 3)] {
            let schedule = Some(Schedule {
                name: "fleets/f/schedules/s".into(),
                recipient: "a".into(),
                cron: "@daily".into(),
                text: "report".into(),
                attempts_max,
                ..Default::default()
            });
            let set = v1::SetScheduleRequest { schedule, api_version, ..Default::default() };
            let answer = ScheduleServiceClient::new(bed.admin()).set_schedule(set).await.unwrap();
            assert_eq!(answer.into_inner().attempts_max, expected);
        }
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
