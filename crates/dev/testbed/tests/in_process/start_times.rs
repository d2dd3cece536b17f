//! Changes, waits and routes give an agent the time for its setup and its start.

use std::time::Duration;

use fleet_client::wait::duration;
use fleet_proto::v1::{
    agent::State, agent_service_client::AgentServiceClient,
    change_service_client::ChangeServiceClient, model_route::Api,
    wait_service_client::WaitServiceClient, *,
};
use fleet_testbed::{agent_name, agent_request, http::Server, run};
use hyper::Response;
use serde_json::json;
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::api::assert_refused;

fn request(command: &str, timeout_seconds: u32, start: &str) -> CreateAgentRequest {
    agent_request("f/a", |spec| {
        spec.runtime = "exec".into();
        spec.setup = Some(Setup { command: command.into(), timeout_seconds });
        spec.config_json = json!({"probe": {"kind": "tcp", "start_timeout_s": start}}).to_string();
    })
}

#[test]
fn a_setup_is_checked_and_hidden_from_viewers() {
    run(async |bed| {
        bed.create_fleet("f").await;
        for (request, reason) in [
            (request(" ", 0, "1m"), "COMMAND_INVALID"),
            (request("a\0", 0, "1m"), "COMMAND_INVALID"),
            (request(&"a".repeat(4_097), 0, "1m"), "COMMAND_INVALID"),
            (request("make", 21_601, "1m"), "LIMIT_REACHED"),
            (request("make", 0, "7h"), "CONFIG_INVALID"),
            (request("make", 0, "0s"), "CONFIG_INVALID"),
        ] {
            let refusal = bed.agents().create_agent(request).await.unwrap_err();
            assert_refused(&refusal, Code::InvalidArgument, reason);
        }
        bed.agents().create_agent(request("make", 0, "1m")).await.unwrap();
        let token = bed.grant("viewer", GrantRole::Viewer, &[]).await;
        let mut viewer = AgentServiceClient::new(bed.node(1).with_token(&token));
        let seen = viewer.get_agent(GetAgentRequest { name: agent_name("f/a") }).await.unwrap();
        assert_eq!(seen.into_inner().agent.unwrap().spec.unwrap().setup, None);
    });
}

#[test]
fn slow_a_change_and_a_wait_allow_for_the_stated_times() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.agents().create_agent(request("make", 30, "20s")).await.unwrap();
        bed.wait_ready("f/a").await;
        bed.amend_reports("f/a", |it| it.set_state(State::Provisioning));
        let restart = RestartFleetRequest { fleet: "fleets/f".into(), ..Default::default() };
        ChangeServiceClient::new(bed.admin()).restart_fleet(restart).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        let began = Instant::now();
        let wait = WaitForAgentsRequest {
            parent: "fleets/f".into(),
            end_when_stalled: true,
            timeout: duration(3_600),
            ..Default::default()
        };
        let mut waits = WaitServiceClient::new(bed.admin());
        let (waited, ()) = tokio::join!(waits.wait_for_agents(wait), async {
            // Without the 50 s, the change would be stalled after its trial and 120 s.
            sleep(Duration::from_secs(170)).await;
            assert_eq!(bed.problem("CHANGE_STALLED").await, None);
            sleep(Duration::from_secs(30)).await;
            assert!(bed.problem("CHANGE_STALLED").await.is_some());
        });
        assert_eq!(waited.unwrap_err().code(), Code::DeadlineExceeded);
        assert!((350..355).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    });
}

#[test]
fn a_route_waits_for_its_agent_unless_it_has_a_fallback() {
    run(async |bed| {
        let server = Server::start(|_| Response::new("{}".to_owned())).await;
        let route = |agent: &str| ModelRoute {
            api: Api::Openai.into(),
            target_agent: agent.into(),
            ..Default::default()
        };
        let models = [
            ("alone".into(), route("f/model")),
            ("spare".into(), route("f/a")),
            ("first".into(), ModelRoute { fallback: vec!["spare".into()], ..route("f/model") }),
        ];
        bed.create_fleet_with("f", Fleet { models: models.into(), ..Fleet::default() }).await;
        bed.create_agent("f/model").await;
        let node = bed.node(bed.create_agent("f/a").await);
        bed.serve_port("f/a", 0, &server);
        let agent = node.for_agents().with_bearer(&node.key_of("f/a"));
        let seconds_of = async |route: &str| {
            let began = Instant::now();
            let path = format!("/models/{route}/chat/completions");
            agent.post(&path, &json!({"model": "m", "messages": []})).await.json(200);
            began.elapsed().as_secs()
        };
        assert_eq!(seconds_of("first").await, 10);
        let (seconds, ()) = tokio::join!(seconds_of("alone"), async {
            sleep(Duration::from_secs(29)).await;
            bed.serve_port("f/model", 0, &server);
        });
        assert_eq!(seconds, 29);
    });
}
