//! Shares the work on copies among fleets and among the other nodes.
//!
//! Problem: nobody knows beforehand whether a round is long, and each round needs another node.
//! With one pool, long rounds would delay small ones, a node that hangs would delay the rounds with
//! sound nodes, and two nodes could use up the turns with which they answer each other.
//!
//! Choice: a round holds a turn only while it reads. A node that asks holds no turn and no thread
//! while it waits, but only a place among its calls to that node ([`Turns::for_calls`]). A round
//! takes the first of these turns or places that it gets:
//!
//! | kind | for | bound | share of a fleet |
//! |---|---|---|---|
//! | awaited | rounds that somebody waits for | 128 with each node | 32 |
//! | common | all rounds | a few | the fleets take turns |
//! | reserved | all rounds | 16 with each node | 1 |
//!
//! Guarantee: an awaited round waits for no other round until these bounds are reached, and no
//! round waits because a third node hangs.

use std::pin::pin;

pub(crate) use fleet_runtime::shares::apart;
use fleet_runtime::{held_back, shares::Places};
use fleet_types::{FleetName, NodeId, share};
use futures::FutureExt;
use tokio::sync::OwnedSemaphorePermit;

/// Most awaited rounds with one node.
const AWAITED_MAX: usize = 128;
/// Most rounds with one node for which the common turns did not suffice.
const RESERVED_MAX: usize = 16;

/// The fleet whose HOME a round copies, and the other node of the round.
pub(crate) type Party = (FleetName, NodeId);

/// A place in a party's share, and one in the pool.
pub(crate) type Turn = (Option<OwnedSemaphorePermit>, OwnedSemaphorePermit);

/// A bound for each other node, with a share for each fleet.
pub(super) struct Pool {
    shares: Places<Party>,
    bounds: Places<NodeId>,
}

impl Pool {
    pub(super) fn new(bound: usize, share: usize) -> Self {
        Self { shares: Places::new(share), bounds: Places::new(bound) }
    }

    pub(super) async fn take(&self, party: &Party) -> Turn {
        (Some(self.shares.take(party.clone()).await), self.bounds.take(party.1).await)
    }
}

/// The turns of one kind of work.
pub(crate) struct Turns {
    awaited: Pool,
    reserved: Pool,
    common: Places<Option<NodeId>>,
    /// True if each other node has common places of its own.
    is_for_calls: bool,
    /// Lets only one round of each party queue for a common turn, so that the parties alternate.
    queueing: Places<Party>,
}

impl Turns {
    /// Allows this number of `common` turns.
    pub(crate) fn new(common: usize) -> Self {
        Self {
            awaited: Pool::new(AWAITED_MAX, share::most(AWAITED_MAX)),
            reserved: Pool::new(RESERVED_MAX, 1),
            common: Places::new(common),
            is_for_calls: false,
            queueing: Places::new(1),
        }
    }

    /// Allows this number of `common` calls to each node. Work without a call names the own node.
    pub(crate) fn for_calls(common: usize) -> Self {
        Self { is_for_calls: true, ..Self::new(common) }
    }

    /// Waits for a turn. `awaited` ends once somebody waits for the round.
    pub(crate) async fn take(&self, party: Party, awaited: impl Future<Output = ()>) -> Turn {
        let when_awaited = async {
            awaited.await;
            held_back::await_turn(&party.0, "turns for copies", self.awaited.take(&party)).await
        };
        let common = async {
            let _first = self.queueing.take(party.clone()).await;
            (None, self.common.take(self.is_for_calls.then_some(party.1)).await)
        };
        tokio::select! {
            biased;
            turn = when_awaited => turn,
            turn = common => turn,
            turn = self.reserved.take(&party) => turn,
        }
    }

    /// Gives `turn` up if `wait` is not over at once, and takes a new one if `wait` succeeds.
    pub(crate) async fn wait_without<E>(
        &self,
        turn: &mut Option<Turn>,
        party: &Party,
        awaited: impl Future<Output = ()>,
        wait: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let mut wait = pin!(wait);
        if let Some(result) = wait.as_mut().now_or_never() {
            return result;
        }
        *turn = None;
        wait.await?;
        *turn = Some(self.take(party.clone(), awaited).await);
        Ok(())
    }

    /// Takes a turn, and runs `round`, which needs no other node, on a thread that may block.
    /// Returns none if `round` panics.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        party: Party,
        awaited: impl Future<Output = ()>,
        round: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let turn: Turn = self.take(party, awaited).await;
        let with_turn = move || {
            let _turn: Turn = turn;
            round()
        };
        apart(with_turn).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::{pending, ready},
        sync::{Arc, RwLock},
        time::Duration,
    };

    use futures::future::join_all;
    use tokio::{
        runtime::Builder,
        sync::{Barrier, mpsc},
        time::timeout,
    };

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(30);

    fn party(fleet: &str, node: u64) -> Party {
        (fleet.parse().unwrap(), NodeId(node))
    }

    /// Returns whether a round ends while `count` rounds of the fleet `noisy` with node 1 hang.
    fn passes(count: usize, are_awaited: bool, other: Party, is_awaited: bool) -> bool {
        let (turns, gate) = (Turns::new(2), Arc::new(RwLock::new(())));
        let awaited = |is_so: bool| async move {
            if !is_so {
                pending().await
            }
        };
        let closed = gate.write().unwrap();
        let long = join_all((0..count).map(|_| {
            let gate = gate.clone();
            turns.run(party("noisy", 1), awaited(are_awaited), move || drop(gate.read()))
        }));
        let small = async {
            // The long rounds come first, although a task polls only some futures at a time.
            for _ in 0..count {
                tokio::task::yield_now().await;
            }
            timeout(PATIENCE, turns.run(other, awaited(is_awaited), || ())).await.is_ok()
        };
        let runtime = Builder::new_current_thread().enable_time().build().unwrap();
        let has_passed: bool = runtime.block_on(async {
            tokio::select! { biased; _ = long => false, has_passed = small => has_passed }
        });
        drop(closed);
        has_passed
    }

    #[test]
    fn an_awaited_round_passes_long_rounds_of_its_own_fleet() {
        assert!(passes(200, false, party("noisy", 1), true));
        assert!(passes(20, true, party("noisy", 1), true));
    }

    #[test]
    fn no_fleet_and_no_node_takes_the_turns_of_another() {
        for is_awaited in [true, false] {
            assert!(passes(200, true, party("quiet", 1), is_awaited));
            assert!(passes(200, true, party("noisy", 2), is_awaited));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_fleet_whose_awaited_round_gets_no_turn_is_reported() {
        let (turns, party) = (Turns::new(0), party("waiting", 1));
        let _reserved: Turn = turns.reserved.take(&party).await;
        let _awaited =
            join_all((0..share::most(AWAITED_MAX)).map(|_| turns.awaited.take(&party))).await;
        assert!(timeout(PATIENCE, turns.run(party, ready(()), || ())).await.is_err());
        assert_eq!(held_back::lately()["waiting"], "turns for copies");
    }

    /// Returns the turns of a node that can do only one thing at a time.
    fn with_one_turn(turns: Turns) -> Turns {
        Turns { reserved: Pool::new(0, 0), ..turns }
    }

    #[tokio::test(start_paused = true)]
    async fn calls_to_a_node_that_hangs_leave_the_calls_to_another_node_their_places() {
        let calls: Turns = with_one_turn(Turns::for_calls(1));
        let _hanging: Turn = calls.take(party("f", 1), pending()).await;
        assert!(timeout(PATIENCE, calls.take(party("f", 1), pending())).await.is_err());
        assert!(timeout(PATIENCE, calls.take(party("f", 2), pending())).await.is_ok());
    }

    /// Each node needs its only turn to send a message, and also to take one from the other node.
    #[tokio::test(start_paused = true)]
    async fn two_nodes_with_one_turn_each_send_long_rounds_to_each_other() {
        let nodes: [Turns; 2] = [(); 2].map(|()| with_one_turn(Turns::new(1)));
        let both_answer: Barrier = Barrier::new(2);
        let copy = async |source: &Turns, keeper: &Turns| {
            let (answers, mut responses) = mpsc::channel::<u32>(1);
            let party: Party = party("f", 1);
            let answer = async {
                let answers: mpsc::Sender<u32> = answers;
                let mut turn: Option<Turn> = Some(source.take(party.clone(), pending()).await);
                both_answer.wait().await;
                for message in 0..10 {
                    let send = answers.send(message);
                    source.wait_without(&mut turn, &party, pending(), send).await.unwrap();
                    assert!(turn.is_some());
                }
            };
            let ask = async {
                let mut count: u32 = 0;
                while responses.recv().await.is_some() {
                    drop(keeper.take(party.clone(), pending()).await);
                    count += 1;
                }
                count
            };
            tokio::join!(answer, ask).1
        };
        let both = async { tokio::join!(copy(&nodes[0], &nodes[1]), copy(&nodes[1], &nodes[0])) };
        assert_eq!(timeout(PATIENCE, Box::pin(both)).await.unwrap(), (10, 10));
    }
}
