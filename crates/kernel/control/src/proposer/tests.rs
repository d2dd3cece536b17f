//! The proposer on a real Raft node, while the only voter reports the rules of an older release.

use std::{path::Path, sync::Arc};

use fleet_core::{
    CreateFleet, InitCluster, NodeReport, RULES, RULES_OF_FIRST_RELEASE, RegisterNode, Wants,
    model::Models, rules::OLDEST_PEER,
};
use fleet_proto::error::reason;
use fleet_raft::{LogLimits, RaftConfig};
use fleet_types::{Labels, LeaseProfile, LeaseTiming};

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

fn create_fleet(name: &str, trials_ignore_chats: bool) -> Operation {
    Operation::CreateFleet(CreateFleet {
        shared: fleet_core::model::Shared::default(),
        fleet: name.parse().unwrap(),
        config: String::new(),
        labels: Labels::default(),
        wants: Wants::default(),
        ports: 0,
        priority: 0,
        secrets: Vec::new(),
        models: Models { trials_ignore_chats, ..Models::default() },
        adopts: false,
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_voter_gets_no_entry_that_it_cannot_read() {
    let dir = tempfile::tempdir().unwrap();
    let proposer = start(dir.path()).await;
    register(&proposer, OLDEST_PEER).await;
    let index = proposer.raft.applied_index();
    let before = *index.borrow();

    let new = create_fleet("new", true);
    assert!(proposer.check_readable(&new).is_err());
    let refusal = proposer.submit(new.clone()).await.unwrap_err();
    assert_eq!(refusal.code(), Code::FailedPrecondition, "{refusal}");
    assert_eq!(reason(&refusal).as_deref(), Some("VOTER_TOO_OLD"));
    assert_eq!(*index.borrow(), before, "a refused command reached the log");

    // A refusal does not hold up the commands that wait beside the refused one.
    let plain = create_fleet("plain", false);
    let (refused, done) = tokio::join!(proposer.submit(new.clone()), proposer.submit(plain));
    assert!(refused.is_err() && done.is_ok(), "{refused:?}, {done:?}");

    register(&proposer, RULES).await;
    assert!(proposer.check_readable(&new).is_ok());
    proposer.submit(new).await.unwrap();
    proposer.raft.shutdown().await;
}

/// After a cold upgrade, the stored reports are old until each voter has registered again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stored_report_of_an_old_release_lowers_no_entry_below_the_oldest_peer() {
    let dir = tempfile::tempdir().unwrap();
    let proposer = start(dir.path()).await;
    register(&proposer, RULES_OF_FIRST_RELEASE).await;
    assert_eq!(proposer.raft.rules(), OLDEST_PEER);
    proposer.submit(create_fleet("plain", false)).await.unwrap();
    proposer.raft.shutdown().await;
}
