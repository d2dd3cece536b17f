//! Bad input is refused with a stable reason and a message that names the problem. Nothing is left
//! half-created.

use std::time::Duration;

use fleet_proto::v1::{
    AgentSpec, CreateFleetRequest, CreateTokenRequest, DeleteFleetRequest, Fleet,
    ListFleetsRequest, MovePolicy, SetMovePolicyRequest,
    cluster_service_client::ClusterServiceClient, fleet_service_client::FleetServiceClient,
    move_policy::Rule, token_service_client::TokenServiceClient,
};
use fleet_testbed::{agent_request, run};
use tonic::Code;

use crate::{
    api::{assert_refused, count_agents},
    http_api::assert_has,
};

#[test]
fn invalid_fleets_are_refused() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let mut fleets = FleetServiceClient::new(bed.admin());
        let labelled = Fleet { labels: [("a b".into(), "c".into())].into(), ..Fleet::default() };
        let configured = |text: &str| Fleet { config_json: text.into(), ..Fleet::default() };
        for (name, fleet, code, reason) in [
            ("F_x", Fleet::default(), Code::InvalidArgument, "INVALID_NAME"),
            ("f", Fleet::default(), Code::AlreadyExists, "FLEET_EXISTS"),
            ("g", labelled, Code::InvalidArgument, "INVALID_LABEL"),
            ("g", configured("{"), Code::InvalidArgument, "CONFIG_INVALID"),
            ("g", configured("[]"), Code::InvalidArgument, "CONFIG_INVALID"),
        ] {
            let request = CreateFleetRequest {
                fleet_id: name.into(),
                fleet: Some(fleet),
                ..Default::default()
            };
            assert_refused(&fleets.create_fleet(request).await.unwrap_err(), code, reason);
        }
        let unknown = DeleteFleetRequest { name: "fleets/none".into(), ..Default::default() };
        assert_refused(
            &fleets.delete_fleet(unknown).await.unwrap_err(),
            Code::NotFound,
            "FLEET_NOT_FOUND",
        );
        let listed = fleets.list_fleets(ListFleetsRequest::default()).await.unwrap();
        assert_eq!(listed.get_ref().fleets.len(), 1, "a refused fleet was made");
    });
}

#[test]
fn invalid_agents_are_refused() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        for (name, code, reason) in [
            ("none/a", Code::NotFound, "FLEET_NOT_FOUND"),
            ("f/A", Code::InvalidArgument, "INVALID_NAME"),
            ("f/a", Code::AlreadyExists, "AGENT_EXISTS"),
        ] {
            let refused = bed.agents().create_agent(agent_request(name, |_| {})).await.unwrap_err();
            assert_refused(&refused, code, reason);
        }
        let refused = async |spec: AgentSpec, reason: &str| {
            let request = agent_request("f/b", |it| *it = spec);
            let refused = bed.agents().create_agent(request).await.unwrap_err();
            assert_refused(&refused, Code::InvalidArgument, reason);
            refused.message().to_owned()
        };
        let of = |runtime: &str| AgentSpec { runtime: runtime.into(), ..AgentSpec::default() };
        let exec = || AgentSpec { command: vec!["/bin/true".into()], ..of("exec") };
        let with = |mut spec: AgentSpec, variable: &str| {
            let (name, value) = variable.split_once('=').unwrap();
            spec.environment.insert(name.into(), value.into());
            spec
        };
        refused(AgentSpec { ports: 100, ..exec() }, "PORT_BLOCK_SIZE_INVALID").await;
        refused(with(exec(), "FLEET_X=1"), "ENVIRONMENT_INVALID").await;
        refused(of("docker"), "RUNTIME_UNKNOWN").await;
        let narrow = AgentSpec { ports: 8, ..of("openclaw") };
        assert_has(&refused(narrow, "PORT_BLOCK_SIZE_INVALID").await, "at least 16");
        let moved = with(of("openclaw"), "OPENCLAW_GATEWAY_PORT=20500");
        let said = refused(moved, "ENVIRONMENT_INVALID").await;
        assert_has(&said, "OPENCLAW_GATEWAY_PORT=20500 cannot be set");
        for variable in ["HOME=/root", "USER=me", "PORT_BASE=8080", "TMPDIR=/tmp"] {
            let spec = with(with(exec(), "PATH=/opt/mine/bin"), variable);
            let said = refused(spec, "ENVIRONMENT_INVALID").await;
            assert!(said.contains(variable) && said.contains("leave "), "{said}");
        }
        let reserved =
            AgentSpec { config_json: r#"{"gateway": {"port": 1}}"#.into(), ..of("openclaw") };
        assert_has(&refused(reserved, "CONFIG_INVALID").await, "gateway.port");
        assert_eq!(count_agents(bed).await, 1);
    });
}

#[test]
fn invalid_tokens_and_policies_are_refused() {
    run(async |bed| {
        let ttl = Duration::from_secs(8 * 24 * 3_600).try_into().ok();
        let request = CreateTokenRequest { ttl, ..Default::default() };
        let refused = TokenServiceClient::new(bed.admin()).create_token(request).await;
        assert_refused(&refused.unwrap_err(), Code::InvalidArgument, "TOKEN_TERMS_INVALID");
        let policy = MovePolicy {
            rule: Rule::Automatic.into(),
            lost_percent_max: 101,
            heal: None,
            retry_parked: None,
        };
        let request = SetMovePolicyRequest { move_policy: Some(policy), ..Default::default() };
        let refused = ClusterServiceClient::new(bed.admin()).set_move_policy(request).await;
        assert_refused(&refused.unwrap_err(), Code::InvalidArgument, "LOST_PERCENT_INVALID");
    });
}
