//! The proposer on a real Raft node, while the only voter reports the rules of an older release.

use std::{path::Path, sync::Arc};

use fleet_core::{
    AcceptHome, CreateFleet, DeleteAgents, HomeMode, HomePolicy, InitCluster, NodeReport,
    NoteBackup, RULES, RULES_OF_FIRST_RELEASE, RegisterNode, Wants,
};
use fleet_proto::error::{metadata, reason};
use fleet_raft::{LogLimits, RaftConfig};
use fleet_types::{Labels, LeaseProfile, LeaseTiming, Timestamp};

use super::*;
use crate::test_records::{NODE, registered_node};

/// Starts a cluster with one voter, which has no connections.
async fn start(dir: &Path) -> Proposer {
    let node = registered_node();
    let raft = Node::open(RaftConfig {
        downtime: std::time::Duration::ZERO,
        id: NODE,
        dir: dir.join("raft"),
        acknowledged: dir.join("acknowledged"),
        timing: LeaseTiming::of(LeaseProfile::Fast),
        address: node.address.peer.clone(),
        dial: Arc::new(|_, _| Err(Status::unavailable("the test has no other node"))),
        log: LogLimits::default(),
    });
    let raft = raft.await.unwrap();
    raft.initialize(&node.address.peer).await.unwrap();
    let mut status = raft.status();
    while !status.is_leader {
        status = raft.status_after(&status).await;
    }
    let proposer = Proposer::start(raft);
    let init = InitCluster {
        cluster: "0123456789abcdef".parse().unwrap(),
        profile: LeaseProfile::Fast,
        node: NODE,
        name: node.name,
        address: node.address,
        storage: node.storage,
    };
    proposer.submit(Operation::InitCluster(init)).await.unwrap();
    proposer
}

async fn register(proposer: &Proposer, rules: u32) {
    let node = registered_node();
    let report = NodeReport { rules, ..node.report.unwrap() };
    let register = RegisterNode { node: NODE, storage: node.storage, held: None, report };
    proposer.submit(Operation::RegisterNode(register)).await.unwrap();
}

fn create_fleet(name: &str, mode: Option<HomeMode>) -> Operation {
    Operation::CreateFleet(CreateFleet {
        shared: fleet_core::model::Shared::default(),
        fleet: name.parse().unwrap(),
        config: String::new(),
        labels: Labels::default(),
        wants: Wants { home: HomePolicy { mode, age_max_s: 0 }, ..Wants::default() },
        ports: 0,
        priority: 0,
        secrets: Vec::new(),
        models: fleet_core::model::Models::default(),
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_voter_gets_no_entry_that_it_cannot_read() {
    let dir = tempfile::tempdir().unwrap();
    let proposer = start(dir.path()).await;
    register(&proposer, RULES_OF_FIRST_RELEASE).await;
    let index = proposer.raft.applied_index();
    let before = *index.borrow();

    let backup = Operation::NoteBackup(NoteBackup { taken: Timestamp(1) });
    let exact = create_fleet("exact", Some(HomeMode::Exact));
    let accept = Operation::AcceptHome(AcceptHome { agent: "f/a".parse().unwrap() });
    let delete = Operation::DeleteAgents(DeleteAgents { agents: Vec::new(), finish_ms: 0 });
    for (operation, expected, detail) in [
        (&backup, "VOTER_TOO_OLD", None),
        (&exact, "VOTER_TOO_OLD", None),
        (&accept, "VOTER_TOO_OLD", Some(("agent", "fleets/f/agents/a"))),
        (&delete, "BUILD_TOO_OLD", Some(("subject", "1"))),
    ] {
        assert!(!proposer.allows(operation), "{operation:?}");
        let refusal = proposer.submit(operation.clone()).await.unwrap_err();
        assert_eq!(refusal.code(), Code::FailedPrecondition, "{refusal}");
        assert_eq!(reason(&refusal).as_deref(), Some(expected), "{operation:?}");
        if let Some((key, value)) = detail {
            assert_eq!(metadata(&refusal, key).as_deref(), Some(value));
        }
    }
    assert_eq!(*index.borrow(), before, "a refused command reached the log");

    // A refusal does not hold up the commands that wait beside the refused one.
    let plain = create_fleet("plain", None);
    let (refused, done) = tokio::join!(proposer.submit(backup.clone()), proposer.submit(plain));
    assert!(refused.is_err() && done.is_ok(), "{refused:?}, {done:?}");

    register(&proposer, RULES).await;
    for operation in [backup, exact, delete] {
        assert!(proposer.allows(&operation), "{operation:?}");
        proposer.submit(operation).await.unwrap();
    }
    proposer.raft.shutdown().await;
}
