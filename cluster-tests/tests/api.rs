//! Answers to gRPC calls that depend on the real host. The testbed has the other answers.

#![allow(clippy::unwrap_used, reason = "a test may")]

use std::fs;

use cluster_tests::{
    Cluster,
    api::{SLEEP, connect, create},
    until,
};
use fleet_client::{Context, Identity, connect_node};
use fleet_control::data_dir::DataDir;
use fleet_proto::{
    error::reason,
    host::{AssignRequest, agent_host_service_client::AgentHostServiceClient},
    v1::{
        CreateAgentRequest, DeleteAgentRequest, TailAgentLogsRequest,
        agent_service_client::AgentServiceClient,
    },
};
use fleet_types::NodeId;
use tonic::{Code, Status};

#[test]
fn a_host_refuses_assignments_for_another_node_or_an_old_epoch() {
    let cluster = Cluster::formed(1, "fast");
    until(10, "a lease", || cluster.lease_deadline(1));
    let (path, data) = (cluster.context(), cluster.folder(1, "data"));
    cluster.beside(async move {
        let operator = Context::load(&path).unwrap().identity(&path).unwrap();
        let read = |name| fs::read_to_string(data.join(name)).unwrap();
        let node = Identity {
            certificate_pem: read("node.crt"),
            key_pem: read("node.key"),
            ..operator.clone()
        };
        let authority = DataDir::new(&data).authority(&operator.cluster).unwrap();
        let voter = authority.issue_voter(NodeId(1)).unwrap();
        for (caller, node_id, epoch, expected) in [
            (&operator, 1, 1, "NOT_ALLOWED"),
            // A worker has only such a certificate.
            (&node, 1, 1, "NOT_ALLOWED"),
            (&voter, 2, 1, "WRONG_NODE"),
            (&voter, 1, 9, "STALE_EPOCH"),
            (&voter, 1, 0, "STALE_EPOCH"),
        ] {
            let channel = connect_node(caller, NodeId(1), "10.87.0.1:7401").unwrap();
            let told = AssignRequest { term: u64::MAX, node_id, epoch, ..Default::default() };
            let refused = AgentHostServiceClient::new(channel).assign(told).await.unwrap_err();
            assert_eq!(reason(&refused).as_deref(), Some(expected), "{refused}");
        }
    });
}

/// Asserts why a call was refused, and that its details repeat its message, as Python's
/// `grpc_status` demands.
fn assert_refused(refused: &Status, code: Code, expected: &str) {
    assert_eq!((refused.code(), reason(refused).as_deref()), (code, Some(expected)), "{refused}");
    let details = <tonic_types::pb::Status as prost::Message>::decode(refused.details()).unwrap();
    assert_eq!((details.code, &*details.message), (code as i32, refused.message()));
}

#[test]
fn slow_an_agent_can_be_deleted_and_made_anew_under_the_same_name() {
    let cluster = Cluster::formed(1, "fast");
    cluster.ok(&["fleet", "create", "f"]);
    let path = cluster.context();
    cluster.beside(async move {
        let mut agents = AgentServiceClient::new(connect(&path, 1));
        let stubborn = ["/bin/sh", "-c", "trap '' TERM; echo deaf; while :; do sleep 1; done"];
        let first = agents.create_agent(create("a", &stubborn)).await.unwrap().into_inner();
        let name = "fleets/f/agents/a".to_owned();
        let follow =
            TailAgentLogsRequest { name: name.clone(), follow: true, ..Default::default() };
        let masked = TailAgentLogsRequest { mask_secrets: true, ..follow.clone() };
        let refused = agents.tail_agent_logs(masked).await.unwrap_err();
        assert_refused(&refused, Code::InvalidArgument, "FILTER_INVALID");
        let mut log = agents.tail_agent_logs(follow).await.unwrap().into_inner();
        while log.message().await.unwrap().expect("the agent writes a line").data.is_empty() {}
        let delete = DeleteAgentRequest { name, ..Default::default() };
        agents.delete_agent(delete).await.unwrap();
        let anew = CreateAgentRequest { request_id: "anew".into(), ..create("a", &SLEEP) };
        let refused = agents.create_agent(anew.clone()).await.unwrap_err();
        assert_refused(&refused, Code::FailedPrecondition, "AGENT_DELETING");
        // The log ends when the agent has left its node.
        while log.message().await.unwrap().is_some() {}
        let second = agents.create_agent(anew).await.unwrap().into_inner();
        assert_ne!(first.agent.unwrap().uid, second.agent.unwrap().uid);
    });
}
