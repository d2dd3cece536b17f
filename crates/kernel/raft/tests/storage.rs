//! Tests whole nodes on real disks, above all nodes that are far behind and nodes whose disk lost
//! acknowledged data.
#![allow(clippy::unwrap_used, reason = "a test may")]

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    pin::pin,
    process::Command,
    sync::Arc,
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    task::{Context, Wake, Waker},
    time::Duration,
};

use fleet_core::{CreateFleet, InitCluster, NodeAddress, Operation, RemoveNode, State, Wants};
use fleet_proto::{
    raft::{
        self as wire, install_snapshot_request::Header, raft_service_client::RaftServiceClient,
        raft_service_server::RaftServiceServer,
    },
    storage,
};
use fleet_raft::{LogLimits, Node, OpenError, ProposeError, RaftConfig, ReadError};
use fleet_types::{Labels, LeaseProfile, LeaseTiming, NodeId, Principal, Timestamp};
use futures::stream;
use prost::Message;
use tempfile::TempDir;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{
    Code, Request,
    transport::{Endpoint, Server},
};

const LIMITS: LogLimits = LogLimits { between_snapshots: 50, kept: 10, held: 10 };

async fn open(id: u64, dir: &Path) -> Result<Node, OpenError> {
    Node::open(RaftConfig {
        downtime: std::time::Duration::ZERO,
        id: NodeId(id),
        dir: dir.to_owned(),
        acknowledged: dir.join("acknowledged"),
        timing: LeaseTiming::of(LeaseProfile::Fast),
        address: String::new(),
        dial: Arc::new(|_, address| {
            let endpoint = Endpoint::from_shared(format!("http://{address}"));
            Ok(endpoint.expect("an address").connect_lazy())
        }),
        log: LIMITS,
    })
    .await
}

/// Starts the Raft service of `node` for calls by node `peer`, and returns its address.
async fn serve(node: &Node, peer: u64) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let called = move |mut request: Request<()>| {
        request.extensions_mut().insert(Principal::Node(NodeId(peer)));
        Ok(request)
    };
    let service = RaftServiceServer::with_interceptor(node.service(), called);
    let server = Server::builder().add_service(service);
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

/// Starts a new cluster of one node.
async fn first(dir: &Path) -> Node {
    let node = open(1, dir).await.unwrap();
    let address = serve(&node, 2).await.to_string();
    node.initialize(&address).await.unwrap();
    let mut status = node.status();
    while status.leader.is_none() {
        status = node.status_after(&status).await;
    }
    let member = |_: &str| "127.0.0.1:1".to_owned();
    propose(
        &node,
        Operation::InitCluster(InitCluster {
            cluster: "00112233445566aa".parse().unwrap(),
            profile: LeaseProfile::Fast,
            node: NodeId(1),
            name: "n1".parse().unwrap(),
            address: NodeAddress { api: member("api"), peer: address, lease: member("lease") },
            storage: "s1".into(),
        }),
    )
    .await;
    node
}

async fn propose(node: &Node, operation: Operation) {
    let command = fleet_core::Command {
        at: Timestamp(1),
        request: None,
        operation,
        audit: None,
        by_admin: false,
        planned_at: None,
        if_ids: Vec::new(),
    };
    let results = node.propose(node.status().term, node.rules(), &[command]).await.unwrap();
    assert!(results.iter().all(Result::is_ok), "{results:?}");
}

async fn create_fleet(node: &Node, name: &str) {
    let fleet = name.parse().unwrap();
    let (config, labels, wants) = (String::new(), Labels::default(), Wants::default());
    let create = CreateFleet {
        shared: fleet_core::model::Shared::default(),
        fleet,
        config,
        labels,
        wants,
        ports: 0,
        priority: 0,
        secrets: Vec::new(),
        models: fleet_core::model::Models::default(),
        adopts: false,
    };
    propose(node, Operation::CreateFleet(create)).await;
}

async fn fleets(node: &Node, range: std::ops::Range<u32>) {
    for number in range {
        create_fleet(node, &format!("f{number}")).await;
    }
}

fn digest(node: &Node) -> u64 {
    node.read(State::digest)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_from_another_term_is_refused() {
    let dir = TempDir::new().unwrap();
    let leader = first(dir.path()).await;
    let before = digest(&leader);
    let remove = Operation::RemoveNode(RemoveNode { node: NodeId(1) });
    let command = fleet_core::Command {
        at: Timestamp(1),
        request: None,
        operation: remove,
        audit: None,
        by_admin: false,
        planned_at: None,
        if_ids: Vec::new(),
    };
    let refused = leader.propose(leader.status().term - 1, leader.rules(), &[command]).await;
    assert!(matches!(refused, Err(ProposeError::NotLeader { .. })), "{refused:?}");
    assert_eq!(digest(&leader), before);
    leader.shutdown().await;
}

#[derive(Default)]
struct WakeCount(AtomicU32);

impl Wake for WakeCount {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_wakes_nobody_who_waits_for_the_status_of_a_follower() {
    let dir = TempDir::new().unwrap();
    let leader = first(&dir.path().join("1")).await;
    let follower = open(2, &dir.path().join("2")).await.unwrap();
    leader.add_voter(NodeId(2), &serve(&follower, 1).await.to_string()).await.unwrap();
    fleets(&leader, 0..2).await;

    let status = follower.status();
    let mut changed = pin!(follower.status_after(&status));
    let mut failed = pin!(follower.failed());
    let wakes = Arc::new(WakeCount::default());
    let waker = Waker::from(wakes.clone());
    assert!(changed.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    assert!(failed.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    fleets(&leader, 2..12).await;
    assert_eq!(wakes.0.load(Ordering::Relaxed), 0);

    leader.shutdown().await;
    follower.shutdown().await;
    failed.await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_far_behind_gets_a_snapshot() {
    let dir = TempDir::new().unwrap();
    let (one, two) = (dir.path().join("1"), dir.path().join("2"));
    let leader = first(&one).await;
    fleets(&leader, 0..200).await;
    let snapshots = || fs::read_dir(one.join("snapshots")).unwrap().count();
    while snapshots() == 0 {
        tokio::task::yield_now().await;
    }
    fleets(&leader, 200..220).await;

    let late = open(2, &two).await.unwrap();
    let address = serve(&late, 1).await.to_string();
    leader.add_voter(NodeId(2), &address).await.unwrap();
    fleets(&leader, 220..230).await;
    let mut applied = late.applied_index();
    let goal = *leader.applied_index().borrow();
    applied.wait_for(|index| *index >= goal).await.unwrap();
    assert_eq!(digest(&late), digest(&leader));
    assert_ne!(
        fs::read_dir(two.join("snapshots")).unwrap().count(),
        0,
        "the entries were sent one by one"
    );

    let again = opened_again(&two, goal).await;
    assert_eq!(digest(&again), digest(&leader), "the stored state differs from the installed one");
    for node in [leader, late, again] {
        node.shutdown().await;
    }
}

/// Returns the messages with which node 1 sends a snapshot file to node 2.
fn messages(file: &[u8]) -> Vec<wire::InstallSnapshotRequest> {
    let length = u32::from_le_bytes(file[..4].try_into().unwrap()) as usize;
    let meta = storage::SnapshotMeta::decode(&file[4..4 + length]).unwrap();
    let vote = storage::Vote { term: 1, node_id: 1, committed: true };
    let header = Header { vote: Some(vote), meta: Some(meta), target: 2 };
    let first = wire::InstallSnapshotRequest { header: Some(header), chunk: Vec::new() };
    let rest = file.chunks(file.len().div_ceil(2));
    let chunk = |part: &[u8]| wire::InstallSnapshotRequest { header: None, chunk: part.to_vec() };
    std::iter::once(first).chain(rest.map(chunk)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_snapshot_is_refused_and_does_not_disturb_another_transfer() {
    let dir = TempDir::new().unwrap();
    let (one, two) = (dir.path().join("1"), dir.path().join("2"));
    let leader = first(&one).await;
    fleets(&leader, 0..60).await;
    let finished = || {
        let mut files = fs::read_dir(one.join("snapshots")).unwrap().map(|e| e.unwrap().path());
        files.find(|path| path.extension().is_some_and(|e| e == "snapshot"))
    };
    let snapshot = loop {
        match finished() {
            Some(path) => break fs::read(path).unwrap(),
            None => tokio::task::yield_now().await,
        }
    };
    let late = open(2, &two).await.unwrap();
    let address = serve(&late, 1).await;
    let client = RaftServiceClient::connect(format!("http://{address}")).await.unwrap();
    let send = async |messages| client.clone().install_snapshot(stream::iter(messages)).await;

    let whole = messages(&snapshot);
    let (slow, arriving) = tokio::sync::mpsc::channel(1);
    let mut other = client.clone();
    let first =
        tokio::spawn(async move { other.install_snapshot(ReceiverStream::new(arriving)).await });
    slow.send(whole[0].clone()).await.unwrap();
    slow.send(whole[1].clone()).await.unwrap();
    let stored = || {
        let files = fs::read_dir(two.join("snapshots")).unwrap().map(|e| e.unwrap().path());
        files.collect::<Vec<_>>()
    };
    while stored().is_empty() {
        tokio::task::yield_now().await;
    }

    let mut flipped = snapshot.clone();
    *flipped.last_mut().unwrap() ^= 1;
    for broken in [whole[..2].to_vec(), messages(&flipped)] {
        let refused = send(broken).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    }
    let mut another = whole.clone();
    let meta = another[0].header.as_mut().unwrap().meta.as_mut().unwrap();
    meta.last_log_id.as_mut().unwrap().index += 1;
    assert_eq!(send(another).await.unwrap_err().code(), Code::Unavailable);
    assert_eq!(*late.applied_index().borrow(), 0);

    slow.send(whole[2].clone()).await.unwrap();
    drop(slow);
    first.await.unwrap().unwrap();
    late.applied_index().wait_for(|index| *index > 0).await.unwrap();
    assert_eq!(stored().len(), 1, "{:?}", stored());
    for node in [leader, late] {
        node.shutdown().await;
    }
}

/// Copies the directory of a running node, as a power cut would leave it.
fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

/// Opens copies of node 2's directory until one contains all entries up to `goal`.
///
/// One copy may not be enough, because an entry is applied before its changes are stored.
async fn opened_again(dir: &Path, goal: u64) -> Node {
    for attempt in 0.. {
        let again = dir.with_file_name(format!("again{attempt}"));
        copy(dir, &again);
        let again = open(2, &again).await.unwrap();
        if *again.applied_index().borrow() >= goal {
            return again;
        }
        again.shutdown().await;
    }
    unreachable!("attempts do not end")
}

/// Returns the last acknowledged entry according to a node's high-water mark.
fn acknowledged(dir: &Path) -> u64 {
    let mark = fs::read(dir.join("acknowledged")).unwrap();
    mark.get(..8).map_or(0, |index| u64::from_le_bytes(index.try_into().unwrap()))
}

/// Waits until the high-water mark covers the entry at `index`, or until it is clear that nothing
/// writes the mark any more.
async fn covered(dir: &Path, index: u64) {
    let is_covered = async {
        while acknowledged(dir) < index {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    // If the mark is never written, the damaged node starts, and the test fails with that message.
    let _ = tokio::time::timeout(Duration::from_secs(10), is_covered).await;
}

/// Changes the write-ahead log of the database in `dir`. `change` is given the file's content and
/// the position of the first `text` in the file.
fn damage(dir: &Path, text: &str, change: impl Fn(&mut Vec<u8>, usize)) {
    let files = fs::read_dir(dir.join("db")).unwrap().map(|entry| entry.unwrap().path());
    let logs = files.filter(|path| path.extension().is_some_and(|e| e == "log"));
    let found = logs.filter_map(|path| {
        let content = fs::read(&path).unwrap();
        let at = content.windows(text.len()).position(|part| part == text.as_bytes())?;
        Some((path, content, at))
    });
    let (path, mut content, at) = found.min().expect("no log holds the text");
    change(&mut content, at);
    fs::write(path, content).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_the_last_entry_it_acknowledged_refuses_to_take_part() {
    const LAST: &str = "last-of-the-burst";
    let damages: [fn(&mut Vec<u8>, usize); 4] = [
        |content, at| content[at] ^= 1,
        |content, at| content.truncate(at),
        |content, at| content[at..].fill(0),
        |content, at| content[at..].reverse(),
    ];
    let dir = TempDir::new().unwrap();
    let whole = dir.path().join("whole");
    let node = first(&whole).await;
    fleets(&node, 0..40).await;
    create_fleet(&node, LAST).await;
    let last = *node.applied_index().borrow();
    covered(&whole, last).await;
    for (number, change) in damages.into_iter().enumerate() {
        let damaged = dir.path().join(format!("damaged{number}"));
        copy(&whole, &damaged);
        damage(&damaged, LAST, change);
        let refused = open(1, &damaged).await.err();
        let refused = refused.unwrap_or_else(|| panic!("damage {number}: the node took part"));
        let OpenError::LostEntries { acknowledged, found, .. } = refused else {
            panic!("damage {number}: {refused:?}");
        };
        assert_eq!((acknowledged, found), (last, last - 1), "damage {number}");
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_database_was_emptied_refuses_to_take_part() {
    let dir = TempDir::new().unwrap();
    let node = first(dir.path()).await;
    fleets(&node, 0..3).await;
    node.shutdown().await;
    drop(node);
    fs::remove_dir_all(dir.path().join("db")).unwrap();
    let refused = open(1, dir.path()).await.err().expect("the node took part with an empty log");
    assert!(matches!(refused, OpenError::LostEntries { found: 0, .. }), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_linearizable_read_fails_in_time_when_no_entry_is_applied() {
    let dir = TempDir::new().unwrap();
    let node = first(dir.path()).await;
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (reading, is_reading) = tokio::sync::oneshot::channel();
    let reader = node.clone();
    // Entries are not applied during a read.
    let reader = std::thread::spawn(move || {
        reader.read(|_| {
            reading.send(()).unwrap();
            released.recv().unwrap();
        });
    });
    is_reading.await.unwrap();
    let writer = node.clone();
    let written = tokio::spawn(async move { create_fleet(&writer, "late").await });
    let refused = async {
        loop {
            // The first calls may arrive before the entry.
            if let Err(error) = node.linearize().await {
                break error;
            }
        }
    };
    let refused = tokio::time::timeout(Duration::from_secs(30), refused).await;
    assert!(matches!(refused, Ok(ReadError::NoQuorum(_))), "{refused:?}");
    release.send(()).unwrap();
    written.await.unwrap();
    node.linearize().await.unwrap();
    reader.join().unwrap();
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn continuous_reads_do_not_block_apply() {
    let dir = TempDir::new().unwrap();
    let node = first(dir.path()).await;
    let is_over = Arc::new(AtomicBool::new(false));
    // The reads overlap, so the state is never free unless the readers make way.
    let readers = [(); 8].map(|()| {
        let (node, is_over) = (node.clone(), is_over.clone());
        std::thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                node.read(|_| std::thread::sleep(Duration::from_millis(5)));
            }
        })
    });
    let applied = tokio::time::timeout(Duration::from_secs(30), fleets(&node, 0..20)).await;
    is_over.store(true, Ordering::Relaxed);
    for reader in readers {
        reader.join().unwrap();
    }
    node.shutdown().await;
    assert!(applied.is_ok(), "twenty entries still waited for the readers after 30 s");
}

/// `scripts/lib/machine.sh` of any release reads this file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rise_of_the_rules_has_a_fixed_path_and_format() {
    let dir = TempDir::new().unwrap();
    let node = first(dir.path()).await;
    for (rules, expected) in
        [(8, None), (9, Some("9 4\n")), (9, Some("9 4\n")), (10, Some("10 6\n"))]
    {
        let report = fleet_core::NodeReport {
            port_range: fleet_types::PortRange::new(10_240, 32_767).unwrap(),
            runtimes: [].into(),
            older_versions: [].into(),
            capacity: fleet_types::Resources::default(),
            disk_bytes: 0,
            swap_bytes: 0,
            labels: Labels::default(),
            version: "0.4.0".into(),
            rules,
            boot: String::new(),
            degraded: Vec::new(),
            unfit: Vec::new(),
        };
        let register =
            fleet_core::RegisterNode { node: NodeId(1), storage: "s1".into(), held: None, report };
        propose(&node, Operation::RegisterNode(register)).await;
        assert_eq!(fs::read_to_string(dir.path().join("rules-raised")).ok().as_deref(), expected);
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_text_log_and_the_manifest_of_the_database_have_limits() {
    let dir = TempDir::new().unwrap();
    open(1, dir.path()).await.unwrap().shutdown().await;
    let log = fs::read_to_string(dir.path().join("db/LOG")).unwrap();
    for limit in
        ["max_log_file_size: 1048576", "keep_log_file_num: 5", "max_manifest_file_size: 16777216"]
    {
        assert!(log.contains(limit), "{limit}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_nobody_can_call_ends_its_term_after_a_handover() {
    let dirs = [TempDir::new().unwrap(), TempDir::new().unwrap()];
    let leader = first(dirs[0].path()).await;
    // The leader's service takes each caller for node 2, and so refuses all calls of node 3.
    let successor = open(3, dirs[1].path()).await.unwrap();
    leader.add_voter(NodeId(3), &serve(&successor, 1).await.to_string()).await.unwrap();
    let term: u64 = leader.status().term;
    let handing_over = async {
        while leader.status().term == term {
            leader.transfer_leadership(Duration::from_secs(1)).await;
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), handing_over).await.expect("a later term");
    leader.shutdown().await;
    successor.shutdown().await;
}
