//! Answers to gRPC calls that a provisioning tool may make, but the command line does not.

use fleet_client::{JoinError, Token};
use fleet_core::rules::OLDEST_PEER;
use fleet_proto::{
    error::{metadata, reason},
    v1::{
        Agent, AgentSpec, BatchCreateAgentsRequest, CreateAgentRequest, CreateTokenRequest,
        DeleteAgentRequest, JoinClusterRequest, ListAgentsRequest, MoveAgentRequest, MovePolicy,
        ResourceLimits, RevokeTokenRequest, SetMovePolicyRequest, StopAgentRequest,
        agent::{DesiredState, State},
        agent_service_client::AgentServiceClient,
        agent_spec::Class,
        cluster_service_client::ClusterServiceClient,
        move_policy::Rule,
        token_service_client::TokenServiceClient,
    },
};
use fleet_testbed::{Testbed, agent_request, run};
use fleet_types::HostPort;
use tonic::{Code, Status, codec::CompressionEncoding::Gzip};

/// Returns a request to create the agent `f/{name}`.
fn create(name: &str) -> CreateAgentRequest {
    agent_request(&format!("f/{name}"), |spec| spec.runtime = "exec".into())
}

pub async fn count_agents(bed: &Testbed) -> usize {
    let all = ListAgentsRequest { parent: "fleets/-".into(), ..Default::default() };
    bed.agents().list_agents(all).await.unwrap().into_inner().agents.len()
}

#[test]
fn a_hundred_thousand_agents_in_one_call_are_refused_by_the_limit() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let spec = AgentSpec { runtime: "exec".into(), ..AgentSpec::default() };
        let agent = Some(Box::new(Agent { spec: Some(spec), ..Agent::default() }));
        let one = |n| CreateAgentRequest {
            agent_id: format!("a{n}"),
            agent: agent.clone(),
            ..CreateAgentRequest::default()
        };
        let requests = (0..100_000).map(one).collect();
        let parent = "fleets/f".into();
        let batch = BatchCreateAgentsRequest { parent, requests, ..Default::default() };
        let refused = bed.agents().batch_create_agents(batch).await.unwrap_err();
        assert_eq!(reason(&refused).as_deref(), Some("LIMIT_REACHED"), "{refused}");
        assert!(refused.message().contains("at most 1000 agents a call"), "{refused}");
        assert_eq!(count_agents(bed).await, 0);
    });
}

#[test]
fn a_batch_retry_ignores_the_request_ids_of_its_parts() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let mut agents = bed.agents();
        let batch = |attempt: &str| BatchCreateAgentsRequest {
            parent: "fleets/f".into(),
            requests: vec![CreateAgentRequest { request_id: attempt.into(), ..create("a") }],
            request_id: "batch".into(),
            ..Default::default()
        };
        let first = agents.batch_create_agents(batch("first")).await.unwrap().into_inner();
        let again = agents.batch_create_agents(batch("again")).await.unwrap().into_inner();
        assert_eq!(first.agents[0].uid, again.agents[0].uid);
        let all = agents.list_agents(ListAgentsRequest::default()).await.unwrap_err();
        assert_eq!(
            reason(&all).as_deref(),
            Some("INVALID_RESOURCE_NAME"),
            "an empty fleet name does not mean all fleets"
        );
    });
}

#[test]
fn a_retry_returns_the_same_join_token() {
    run(async |bed| {
        let mut tokens = TokenServiceClient::new(bed.admin());
        let create = |uses, request_id: &str| CreateTokenRequest {
            uses,
            request_id: request_id.into(),
            ..CreateTokenRequest::default()
        };
        let first = tokens.create_token(create(2, "one")).await.unwrap().into_inner();
        let again = tokens.create_token(create(2, "one")).await.unwrap().into_inner();
        assert_eq!(first, again);
        let other = tokens.create_token(create(2, "two")).await.unwrap().into_inner();
        assert_ne!(first.secret, other.secret);
        let refused = tokens.create_token(create(3, "one")).await.unwrap_err();
        assert_eq!(reason(&refused).as_deref(), Some("REQUEST_ID_REUSED"));

        let name = first.token.unwrap().name;
        let revoke = |request_id: &str| RevokeTokenRequest {
            name: name.clone(),
            request_id: request_id.into(),
        };
        tokens.revoke_token(revoke("three")).await.unwrap();
        tokens.revoke_token(revoke("three")).await.unwrap();
        let gone = tokens.revoke_token(revoke("four")).await.unwrap_err();
        assert_eq!(reason(&gone).as_deref(), Some("TOKEN_UNKNOWN"));
        let again = tokens.create_token(create(2, "one")).await.unwrap().into_inner();
        assert_eq!((again.token, &*again.secret), (None, ""));
    });
}

#[test]
fn an_older_build_cannot_join() {
    run(async |bed| {
        let mut tokens = TokenServiceClient::new(bed.admin());
        let created = tokens.create_token(CreateTokenRequest::default()).await.unwrap();
        let token: Token = created.into_inner().secret.parse().unwrap();
        let voter = HostPort::parse_api(&bed.get_node(1).await.api_address).unwrap();
        let request = JoinClusterRequest {
            node_name: "older".into(),
            api_address: "127.0.0.1:7400".into(),
            peer_address: "127.0.0.1:7401".into(),
            lease_address: "127.0.0.1:7402".into(),
            storage_id: "0".repeat(32),
            rules: OLDEST_PEER - 1,
            ..JoinClusterRequest::default()
        };
        let answer = Box::pin(fleet_client::join(&voter, &token, request)).await;
        let Err(JoinError::Refused(refused)) = answer else { panic!("the voter has not refused") };
        assert_refused(&refused, Code::FailedPrecondition, "BUILD_TOO_OLD");
    });
}

#[test]
fn a_request_id_cannot_be_reused_for_another_method() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let mut agents = bed.agents();
        let name = "fleets/f/agents/a".to_owned();
        let request_id = "one".to_owned();
        let stop = StopAgentRequest { name: name.clone(), request_id: request_id.clone() };
        agents.stop_agent(stop).await.unwrap();
        // Both requests have the same fields with the same content.
        let delete = DeleteAgentRequest { name, request_id };
        let refused = agents.delete_agent(delete).await.unwrap_err();
        assert_eq!(reason(&refused).as_deref(), Some("REQUEST_ID_REUSED"));
    });
}

/// Asserts why a call was refused, and that its details repeat its message, as Python's
/// `grpc_status` demands.
#[track_caller]
pub fn assert_refused(refused: &Status, code: Code, expected: &str) {
    assert_eq!((refused.code(), reason(refused).as_deref()), (code, Some(expected)), "{refused}");
    let details = <tonic_types::pb::Status as prost::Message>::decode(refused.details()).unwrap();
    assert_eq!((details.code, &*details.message), (code as i32, refused.message()));
}

#[test]
fn a_refusal_names_the_field_of_the_request_that_is_wrong() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let mut agents = bed.agents();
        let with = |change: &dyn Fn(&mut Agent)| {
            let mut request = create("b");
            change(request.agent.as_mut().unwrap());
            request
        };
        let cases: [(CreateAgentRequest, &str, &str); 4] = [
            (
                with(&|agent| agent.spec.as_mut().unwrap().ports = 3),
                "PORT_BLOCK_SIZE_INVALID",
                "agent.spec.ports",
            ),
            (
                with(&|agent| agent.desired_state = 99),
                "DESIRED_STATE_INVALID",
                "agent.desired_state",
            ),
            (
                with(&|agent| {
                    let environment = &mut agent.spec.as_mut().unwrap().environment;
                    environment.insert("HOME".into(), "/root".into());
                }),
                "ENVIRONMENT_INVALID",
                "agent.spec.environment",
            ),
            (create("B"), "INVALID_NAME", "agent_id"),
        ];
        for (wrong, expected, field) in cases {
            let refused = agents.create_agent(wrong.clone()).await.unwrap_err();
            assert_refused(&refused, Code::InvalidArgument, expected);
            assert_eq!(metadata(&refused, "field").as_deref(), Some(field));
            let requests = vec![create("a"), wrong];
            let parent = "fleets/f".into();
            let batch = BatchCreateAgentsRequest { parent, requests, ..Default::default() };
            let refused = agents.batch_create_agents(batch).await.unwrap_err();
            assert_refused(&refused, Code::InvalidArgument, expected);
            let field = format!("requests[1].{field}");
            assert_eq!(metadata(&refused, "field"), Some(field));
        }
        let parent = "fleets/f".into();
        let requests = vec![create("a"); 2];
        let twice = BatchCreateAgentsRequest { parent, requests, ..Default::default() };
        let refused = agents.batch_create_agents(twice).await.unwrap_err();
        assert_refused(&refused, Code::InvalidArgument, "AGENT_NAMED_TWICE");

        agents.create_agent(create("a")).await.unwrap();
        for (node, code) in [("n1", Code::InvalidArgument), ("nodes/99", Code::NotFound)] {
            let name = "fleets/f/agents/a".into();
            let node = node.into();
            let away = MoveAgentRequest { name, node, ..Default::default() };
            let refused = agents.move_agent(away).await.unwrap_err();
            let field = metadata(&refused, "field");
            assert_eq!((refused.code(), field.as_deref()), (code, Some("node")), "{refused}");
        }
    });
}

#[test]
fn omitted_fields_mean_the_default() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let channel = bed.admin();
        let policy = MovePolicy { rule: Rule::Automatic.into(), ..MovePolicy::default() };
        let set = SetMovePolicyRequest { move_policy: Some(policy), ..Default::default() };
        let set = ClusterServiceClient::new(channel.clone()).set_move_policy(set).await.unwrap();
        assert_eq!(set.into_inner().move_policy.unwrap().lost_percent_max, 50);

        // The same call, once with the defaults written out, and packed as other languages do.
        let mut agents = AgentServiceClient::new(channel).send_compressed(Gzip);
        let short = CreateAgentRequest { request_id: "one".into(), ..create("a") };
        let mut long = short.clone();
        let agent = long.agent.as_mut().unwrap();
        agent.set_desired_state(DesiredState::Running);
        let spec = agent.spec.as_mut().unwrap();
        (spec.ports, spec.limits) = (16, Some(ResourceLimits::default()));
        spec.set_class(Class::Strict);
        let first = agents.create_agent(short).await.unwrap().into_inner().agent.unwrap();
        let again = agents.create_agent(long.clone()).await.unwrap().into_inner().agent.unwrap();
        assert_eq!(first.uid, again.uid);
        long.agent.as_mut().unwrap().spec.as_mut().unwrap().ports = 32;
        let other = agents.create_agent(long).await.unwrap_err();
        assert_refused(&other, Code::InvalidArgument, "REQUEST_ID_REUSED");
        assert_eq!(metadata(&other, "field").as_deref(), Some("request_id"));
    });
}

#[test]
fn lists_are_filtered_and_continue_only_themselves() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_fleet("g").await;
        for (name, team) in [("a", "x"), ("b", "y"), ("c", "x"), ("d", "x")] {
            let mut request = create(name);
            let agent = request.agent.as_mut().unwrap();
            agent.set_desired_state(DesiredState::Stopped);
            agent.spec.as_mut().unwrap().labels.insert("team".into(), team.into());
            bed.agents().create_agent(request).await.unwrap();
        }
        let mut agents = bed.agents();
        let mut list = async |request: ListAgentsRequest| {
            let listed = agents.list_agents(request).await?.into_inner();
            let names =
                listed.agents.iter().map(|agent| agent.name.replace("fleets/f/agents/", ""));
            Ok::<_, Status>((names.collect::<Vec<String>>(), listed.next_page_token))
        };
        let labels = [("team".to_owned(), "x".to_owned())].into();
        let of_team = ListAgentsRequest {
            parent: "fleets/f".into(),
            page_size: 2,
            labels,
            ..Default::default()
        };
        let (first, token) = list(of_team.clone()).await.unwrap();
        assert_eq!(first, ["a", "c"]);
        let next = ListAgentsRequest { page_token: token.clone(), ..of_team.clone() };
        assert_eq!(list(next).await.unwrap(), (vec!["d".to_owned()], String::new()));
        for parent in ["fleets/g", "fleets/-"] {
            let other = ListAgentsRequest {
                parent: parent.into(),
                page_token: token.clone(),
                ..of_team.clone()
            };
            let refused = list(other).await.unwrap_err();
            assert_refused(&refused, Code::InvalidArgument, "PAGE_TOKEN_INVALID");
        }
        let states = vec![State::Ready.into()];
        let ready = ListAgentsRequest { parent: "fleets/-".into(), states, ..Default::default() };
        assert_eq!(list(ready).await.unwrap(), (vec![], String::new()));
        let unknown = ListAgentsRequest { parent: "fleets/h".into(), ..Default::default() };
        assert_refused(&list(unknown).await.unwrap_err(), Code::NotFound, "FLEET_NOT_FOUND");
    });
}
