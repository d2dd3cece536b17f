//! Tests of "copy now and wait", with keepers that the test answers for, on a paused clock.

use fleet_proto::{convert::host::agent_key, host::Keeper};
use futures::FutureExt;
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
};

use super::*;

const LIMIT: Duration = Duration::from_secs(10);

fn run() -> Run {
    ("shop/bot".parse().unwrap(), 3)
}

struct Node {
    demands: Arc<Demands>,
    calls: mpsc::Receiver<(u64, oneshot::Sender<bool>)>,
}

impl Node {
    fn with_keepers(nodes: &[u64]) -> Self {
        let (called, calls) = mpsc::channel(1_000);
        let demands = Arc::new(Demands::new(
            Box::new(move |keeper, _, _| {
                let (confirm, confirmed) = oneshot::channel();
                let _ = called.try_send((keeper.0.0, confirm));
                confirmed.map(|answer| answer == Ok(true)).boxed()
            }),
            BTreeSet::new(),
        ));
        let node = Self { demands, calls };
        node.name(nodes);
        node
    }

    /// Returns a node whose leader stores each list at once.
    fn with_leader(keepers: &[u64]) -> Self {
        let node = Self::with_keepers(keepers);
        let demands = node.demands.clone();
        fleet_runtime::spawn(async move {
            loop {
                demands.list_wanted.notified().await;
                demands.commit(demands.propose().0.iter().collect());
            }
        });
        node
    }

    fn name(&self, nodes: &[u64]) {
        let agents = vec![agent_key(&run().0)];
        let keeper =
            |id: &u64| Keeper { node_id: *id, agents: agents.clone(), ..Keeper::default() };
        let nodes = nodes.iter().map(keeper).collect();
        self.demands.set_keepers(&Keepers { nodes, are_available: true });
    }

    fn acknowledge(&self) -> JoinHandle<Outcome> {
        self.acknowledge_with(Need::Copy)
    }

    fn acknowledge_with(&self, need: Need) -> JoinHandle<Outcome> {
        let demands = self.demands.clone();
        fleet_runtime::spawn(
            async move { demands.copy_now(&run(), LIMIT, None, || Some(need)).await },
        )
    }

    async fn call(&mut self) -> (u64, oneshot::Sender<bool>) {
        timeout(LIMIT, self.calls.recv()).await.expect("a call to a keeper").unwrap()
    }

    async fn confirm(&mut self) -> u64 {
        let (keeper, confirm) = self.call().await;
        confirm.send(true).unwrap();
        keeper
    }

    fn exceptions(&self) -> u64 {
        self.demands.exceptions(&run()).map_or(0, |it| it.count)
    }
}

#[tokio::test(start_paused = true)]
async fn acknowledgements_during_a_round_share_the_next_round() {
    let mut node = Node::with_leader(&[2]);
    let first = node.acknowledge();
    let (_, confirm) = node.call().await;
    let later: Vec<_> = (0..100).map(|_| node.acknowledge()).collect();
    sleep(LIMIT / 10).await;
    assert!(!first.is_finished());
    confirm.send(true).unwrap();
    assert_eq!(first.await.unwrap(), Outcome::Copied);
    sleep(LIMIT / 10).await;
    assert!(!later.iter().any(JoinHandle::is_finished), "the first round began before them");
    node.confirm().await;
    for acknowledgement in later {
        assert_eq!(acknowledgement.await.unwrap(), Outcome::Copied);
    }
    sleep(LIMIT).await;
    assert!(node.calls.is_empty() && node.exceptions() == 0);
}

#[test]
#[ignore = "needs planted mistakes: cargo xtask test"]
fn the_test_of_rounds_notices_a_planted_mistake() {
    let output = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["acknowledgements_during_a_round_share_the_next_round", "--nocapture"])
        .env("FLEET_MUTANT", "earlier-round-counts")
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("the first round began before them"), "{said}");
}

#[tokio::test(start_paused = true)]
async fn an_acknowledgement_outlasts_a_missing_a_refusing_and_a_dead_keeper() {
    let mut node = Node::with_leader(&[]);
    let waiting = node.acknowledge();
    sleep(10 * LIMIT).await;
    node.name(&[2]);
    node.call().await.1.send(false).unwrap();
    let _hanging = node.call().await;
    node.name(&[3]);
    assert_eq!(node.confirm().await, 3);
    assert_eq!(waiting.await.unwrap(), Outcome::Copied);
}

#[tokio::test(start_paused = true)]
async fn a_slow_keeper_delays_a_loose_agent_once_and_each_exception_counts() {
    let mut node = Node::with_leader(&[2]);
    let began = Instant::now();
    for _ in 0..3 {
        assert_eq!(node.acknowledge_with(Need::List).await.unwrap(), Outcome::Uncopied);
    }
    assert_eq!((began.elapsed().as_secs(), node.exceptions()), (LIMIT.as_secs(), 3));
    node.confirm().await;
    node.confirm().await;
    let waiting = node.acknowledge();
    node.confirm().await;
    assert_eq!((waiting.await.unwrap(), node.exceptions()), (Outcome::Copied, 3));
}

#[tokio::test(start_paused = true)]
async fn a_single_node_does_not_wait() {
    let node = Node::with_leader(&[]);
    node.demands.set_keepers(&Keepers::default());
    let began = Instant::now();
    assert_eq!(node.acknowledge().await.unwrap(), Outcome::Uncopied);
    assert_eq!((began.elapsed(), node.exceptions()), (Duration::ZERO, 1));
    node.demands.retain(|_, _| false);
    assert_eq!(node.exceptions(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_without_a_leader_releases_nothing_unless_its_agent_outlasts_that() {
    let node = Node::with_keepers(&[2]);
    let lease_end = Instant::now() + 10 * LIMIT;
    let need = || (Instant::now() < lease_end).then_some(Need::List);
    assert_eq!(node.demands.copy_now(&run(), LIMIT, None, need).await, Outcome::Lost);
    assert!(node.demands.untold().is_empty());
    assert_eq!(node.acknowledge_with(Need::Nothing).await.unwrap(), Outcome::Uncopied);
    assert_eq!(node.demands.untold(), [run()].into());
}

#[tokio::test(start_paused = true)]
async fn a_waiting_acknowledgement_is_lost_with_its_agent() {
    let mut node = Node::with_leader(&[2]);
    let waiting = node.acknowledge();
    node.call().await;
    node.demands.retain(|_, _| false);
    assert_eq!(waiting.await.unwrap(), Outcome::Lost);
}

#[tokio::test(start_paused = true)]
async fn a_round_covers_the_acknowledgements_before_its_first_moment() {
    let mut node = Node::with_leader(&[2]);
    let first = node.acknowledge();
    let (_, confirm) = node.call().await;
    let before = node.acknowledge();
    sleep(LIMIT / 10).await;
    node.demands.note_moment(&run(), NodeId(2), 7);
    let after = node.acknowledge();
    sleep(LIMIT / 10).await;
    // The keeper's answer may be about the round 7, although another round has begun.
    node.demands.note_moment(&run(), NodeId(2), 8);
    confirm.send(true).unwrap();
    assert_eq!((first.await.unwrap(), before.await.unwrap()), (Outcome::Copied, Outcome::Copied));
    sleep(LIMIT / 10).await;
    assert!(!after.is_finished());
    node.confirm().await;
    assert_eq!(after.await.unwrap(), Outcome::Copied);
}

#[tokio::test(start_paused = true)]
async fn only_a_keeper_that_has_confirmed_the_latest_change_is_spared_its_call() {
    let mut node = Node::with_leader(&[2]);
    let demands = node.demands.clone();
    let acknowledge = |changed_in: u64| {
        let demands = demands.clone();
        let look: Look = Arc::new(move |_, safe| std::future::ready(changed_in <= safe).boxed());
        fleet_runtime::spawn(async move {
            demands.copy_now(&run(), LIMIT, Some(look), || Some(Need::Copy)).await
        })
    };
    for round in [5, 6] {
        let waiting = acknowledge(round);
        let (_, confirm) = node.call().await;
        demands.note_moment(&run(), NodeId(2), round);
        confirm.send(true).unwrap();
        assert_eq!(waiting.await.unwrap(), Outcome::Copied);
        assert_eq!(acknowledge(round).await.unwrap(), Outcome::Copied);
        assert!(node.calls.is_empty());
    }
    // A node that was no keeper for a while may have deleted its copy.
    node.name(&[]);
    node.name(&[2]);
    node.confirm().await;
    sleep(LIMIT / 10).await;
    let waiting = acknowledge(6);
    node.confirm().await;
    assert_eq!(waiting.await.unwrap(), Outcome::Copied);
}

#[tokio::test(start_paused = true)]
async fn a_read_that_meets_an_early_round_causes_no_further_round() {
    let mut node = Node::with_leader(&[2]);
    let demands = node.demands.clone();
    assert!(demands.start_round(&run()));
    let (_, confirm) = node.call().await;
    demands.note_moment(&run(), NodeId(2), 5);
    let look: Look = Arc::new(|_, _| std::future::ready(true).boxed());
    let read = fleet_runtime::spawn(async move {
        demands.copy_now(&run(), LIMIT, Some(look), || Some(Need::Copy)).await
    });
    sleep(LIMIT / 10).await;
    confirm.send(true).unwrap();
    assert_eq!(read.await.unwrap(), Outcome::Copied);
    assert!(node.calls.is_empty());
}
