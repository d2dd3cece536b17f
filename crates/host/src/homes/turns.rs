//! Shares the threads for copies among fleets and among the other nodes.
//!
//! Problem: nobody knows beforehand whether a round is long, and each round waits for another node.
//! With one pool, long rounds would delay small ones, a node that hangs would delay the rounds with
//! sound nodes, and two nodes could use up the threads with which they answer each other.
//!
//! Choice: rounds run [`apart`] from the daemon's other work. Asking and answering have separate
//! [`Turns`], and a round takes the first of these turns that it gets:
//!
//! | turn | for | bound | share of a fleet |
//! |---|---|---|---|
//! | awaited | rounds that somebody waits for | 128 with each node | 32 |
//! | common | all rounds | a few in all | the fleets take turns |
//! | reserved | all rounds | 16 with each node | 1 |
//!
//! Guarantee: an awaited round waits for no other round until these bounds are reached, and never
//! for a round with a third node.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock, Mutex, Weak},
    time::Duration,
};

use fleet_runtime::held_back;
use fleet_types::{FleetName, NodeId, share};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinHandle,
    time::timeout,
};

/// Most awaited rounds with one node.
const AWAITED_MAX: usize = 128;
/// Most rounds with one node for which the common turns did not suffice.
const RESERVED_MAX: usize = 16;
/// Wait of an awaited round for its turn from which on `status` names the fleet.
const HELD_BACK: Duration = Duration::from_secs(3);
/// Most threads of [`apart`]. Turns and start slots keep a node far below this number.
const THREADS_MAX: usize = 8_192;

/// Runs `work` on a thread outside the daemon's small pool, because it may wait for another node.
pub(crate) fn apart<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    // This runtime runs no tasks. It only keeps idle threads for some seconds.
    static THREADS: LazyLock<Runtime> = LazyLock::new(|| {
        let mut builder = Builder::new_current_thread();
        builder.max_blocking_threads(THREADS_MAX).thread_name("copies");
        builder.build().expect("a runtime without drivers needs nothing from the system")
    });
    let daemon: Handle = Handle::current();
    THREADS.spawn_blocking(move || {
        let _entered = daemon.enter();
        work()
    })
}

/// A number of places for each key. Waiters get them in the order of their arrival.
struct Places<K> {
    count: usize,
    by_key: Mutex<BTreeMap<K, Weak<Semaphore>>>,
}

impl<K: Ord> Places<K> {
    fn new(count: usize) -> Self {
        Self { count, by_key: Mutex::default() }
    }

    fn of(&self, key: K) -> Arc<Semaphore> {
        let mut by_key = self.by_key.lock().expect("no holder panics");
        by_key.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            by_key.retain(|_, places| places.strong_count() > 0);
            let places: Arc<Semaphore> = Arc::new(Semaphore::new(self.count));
            by_key.insert(key, Arc::downgrade(&places));
            places
        })
    }

    async fn take(&self, key: K) -> OwnedSemaphorePermit {
        self.of(key).acquire_owned().await.expect("nobody closes the semaphore")
    }
}

/// The fleet whose HOME a round copies, and the other node of the round.
pub(crate) type Party = (FleetName, NodeId);

/// A place in a party's share, and one in the pool.
type Turn = (Option<OwnedSemaphorePermit>, OwnedSemaphorePermit);

/// A bound for each other node, with a share for each fleet.
struct Pool {
    shares: Places<Party>,
    bounds: Places<NodeId>,
}

impl Pool {
    fn new(bound: usize, share: usize) -> Self {
        Self { shares: Places::new(share), bounds: Places::new(bound) }
    }

    async fn take(&self, party: &Party) -> Turn {
        (Some(self.shares.take(party.clone()).await), self.bounds.take(party.1).await)
    }
}

/// The turns of one kind of work.
pub(crate) struct Turns {
    awaited: Pool,
    reserved: Pool,
    common: Places<()>,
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
            queueing: Places::new(1),
        }
    }

    /// Waits for a turn, and runs `round` on a thread that may block. Returns none if `round`
    /// panics. `awaited` ends once somebody waits for the round.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        party: Party,
        awaited: impl Future<Output = ()>,
        round: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let when_awaited = async {
            awaited.await;
            let mut turn = std::pin::pin!(self.awaited.take(&party));
            loop {
                match timeout(HELD_BACK, &mut turn).await {
                    Ok(turn) => return turn,
                    Err(_) => held_back::note(&party.0, "turns for copies"),
                }
            }
        };
        let common = async {
            let _first = self.queueing.take(party.clone()).await;
            (None, self.common.take(()).await)
        };
        let turn: Turn = tokio::select! {
            biased;
            turn = when_awaited => turn,
            turn = common => turn,
            turn = self.reserved.take(&party) => turn,
        };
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
        sync::{Barrier, RwLock},
    };

    use futures::future::join_all;
    use tokio::task::spawn_blocking;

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
        assert!(timeout(2 * HELD_BACK, turns.run(party, ready(()), || ())).await.is_err());
        assert_eq!(held_back::lately()["waiting"], "turns for copies");
    }

    #[test]
    fn two_nodes_with_one_thread_each_answer_each_other() {
        let nodes: [(Runtime, Turns, Arc<Turns>); 2] = [(); 2].map(|()| {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(1).max_blocking_threads(1).enable_time();
            (builder.build().unwrap(), Turns::new(1), Arc::new(Turns::new(1)))
        });
        let both_ask: Arc<Barrier> = Arc::new(Barrier::new(2));
        let ask = |from: usize| {
            let ((own, asking, _), (other, _, answering)) = (&nodes[from], &nodes[1 - from]);
            let (other, answering) = (other.handle().clone(), answering.clone());
            let both_ask: Arc<Barrier> = both_ask.clone();
            let update = move || {
                both_ask.wait();
                let answer = other.spawn(async move {
                    // `status` needs a thread of the pool, too.
                    spawn_blocking(|| ()).await.unwrap();
                    answering.run(party("f", 1), pending(), || ()).await
                });
                Handle::current().block_on(timeout(PATIENCE, answer)).is_ok()
            };
            own.block_on(asking.run(party("f", 2), ready(()), update))
        };
        std::thread::scope(|scope| {
            let first = scope.spawn(|| ask(0));
            assert_eq!((ask(1), first.join().unwrap()), (Some(true), Some(true)));
        });
    }
}
