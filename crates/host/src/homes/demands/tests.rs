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

fn in_contact() -> Tenure {
    Tenure::Renewed(Some(Instant::now()))
}

struct Node {
    demands: Arc<Demands>,
    calls: mpsc::Receiver<(u64, oneshot::Sender<bool>)>,
}

impl Node {
    fn with_keepers(nodes: &[u64]) -> Self {
        let (called, calls) = mpsc::channel(1_000);
        let demands = Arc::new(Demands::new(Box::new(move |keeper, _| {
            let (confirm, confirmed) = oneshot::channel();
            let _ = called.try_send((keeper.0.0, confirm));
            confirmed.map(|answer| answer == Ok(true)).boxed()
        })));
        let node = Self { demands, calls };
        node.name(nodes);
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
        let demands = self.demands.clone();
        fleet_runtime::spawn(async move { demands.copy_now(&run(), LIMIT, in_contact).await })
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
    let mut node = Node::with_keepers(&[2]);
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
    let mut node = Node::with_keepers(&[]);
    let waiting = node.acknowledge();
    sleep(LIMIT / 10).await;
    node.name(&[2]);
    node.call().await.1.send(false).unwrap();
    let _hanging = node.call().await;
    node.name(&[3]);
    assert_eq!(node.confirm().await, 3);
    assert_eq!(waiting.await.unwrap(), Outcome::Copied);
}

#[tokio::test(start_paused = true)]
async fn a_slow_keeper_delays_the_agent_once_and_each_exception_counts() {
    let mut node = Node::with_keepers(&[2]);
    let began = Instant::now();
    for _ in 0..3 {
        assert_eq!(node.acknowledge().await.unwrap(), Outcome::Uncopied);
    }
    assert_eq!((began.elapsed().as_secs(), node.exceptions()), (LIMIT.as_secs(), 3));
    node.confirm().await;
    node.confirm().await;
    let waiting = node.acknowledge();
    node.confirm().await;
    assert_eq!((waiting.await.unwrap(), node.exceptions()), (Outcome::Copied, 3));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_cut_off_releases_nothing_unless_its_agent_outlasts_that() {
    let node = Node::with_keepers(&[2]);
    let cut = Instant::now();
    let tenure = || match cut.elapsed() < LIMIT {
        true => Tenure::Renewed(Some(cut + LOOK)),
        false => Tenure::Ended,
    };
    assert_eq!(node.demands.copy_now(&run(), LIMIT / 4, tenure).await, Outcome::Lost);
    assert_eq!(node.demands.copy_now(&run(), LIMIT, || Tenure::Lasting).await, Outcome::Uncopied);
}

#[tokio::test(start_paused = true)]
async fn a_single_node_does_not_wait() {
    let node = Node::with_keepers(&[]);
    node.demands.set_keepers(&Keepers::default());
    let began = Instant::now();
    assert_eq!(node.acknowledge().await.unwrap(), Outcome::Uncopied);
    assert_eq!((began.elapsed(), node.exceptions()), (Duration::ZERO, 1));
    node.demands.retain(|_| false);
    assert_eq!(node.exceptions(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_second_keeper_of_a_move_gets_a_moment() {
    let mut node = Node::with_keepers(&[2, 3]);
    let waiting = node.acknowledge();
    node.confirm().await;
    sleep(SECOND_KEEPER_WAIT / 2).await;
    assert!(!waiting.is_finished());
    assert_eq!(waiting.await.unwrap(), Outcome::Copied);
}

#[tokio::test(start_paused = true)]
async fn exceptions_for_a_slow_keeper_end_when_the_node_is_cut_off() {
    let node = Node::with_keepers(&[2]);
    assert_eq!(node.acknowledge().await.unwrap(), Outcome::Uncopied);
    let cut = Instant::now();
    sleep(CONTACT).await;
    let run = run();
    let waiting = node.demands.copy_now(&run, LIMIT, || Tenure::Renewed(Some(cut)));
    assert!(timeout(LIMIT * 2, waiting).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_hold_releases_only_the_answers_of_pinned_agents() {
    let node = Node::with_keepers(&[]);
    node.demands.set_keepers(&Keepers::default());
    node.demands.follow(7, false);
    let waiting = node.acknowledge();
    assert_eq!(node.demands.copy_now(&run(), LIMIT, || Tenure::Pinned).await, Outcome::Uncopied);
    assert_eq!(node.demands.copy_now(&run(), LIMIT, || Tenure::HandedOver).await, Outcome::Lost);
    sleep(10 * LIMIT).await;
    assert_eq!(node.demands.confirmed(), (7, 0));
    node.demands.follow(0, true);
    sleep(HOLD_LINGERS / 2).await;
    assert!(!waiting.is_finished());
    assert_eq!(waiting.await.unwrap(), Outcome::Uncopied);
}

#[tokio::test(start_paused = true)]
async fn an_agent_counts_as_uncopied_until_rounds_cover_all_released_answers() {
    let mut node = Node::with_keepers(&[2]);
    for _ in 0..2 {
        assert_eq!(node.acknowledge().await.unwrap(), Outcome::Uncopied);
    }
    node.demands.follow(7, false);
    for _ in 0..2 {
        assert_eq!(node.demands.confirmed(), (7, 1));
        node.confirm().await;
        sleep(LOOK).await;
    }
    assert_eq!(node.demands.confirmed(), (7, 0));
}

#[test]
fn an_adopted_agent_counts_as_uncopied_until_the_keeper_has_a_round() {
    let node = Node::with_keepers(&[2]);
    node.demands.inherit(run());
    node.demands.follow(7, false);
    node.demands.note_applied_round(&run().0, NodeId(3));
    assert_eq!(node.demands.confirmed(), (7, 1));
    node.demands.note_applied_round(&run().0, NodeId(2));
    assert_eq!(node.demands.confirmed(), (7, 0));
}
