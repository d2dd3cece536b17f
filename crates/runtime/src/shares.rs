//! Divides the means of a node among fleets.
//!
//! A [`Pool`] refuses by the rule of [`fleet_types::share`]. A [`Queue`] lets work wait, and gives
//! each fleet only some of its turns. [`on_thread`] runs a fleet's blocking work in such a turn.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock, Mutex, MutexGuard, Weak},
};

use fleet_types::{FleetName, share};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::{OwnedSemaphorePermit, Semaphore},
    task::{JoinError, JoinHandle},
};

use crate::held_back;

/// Most threads of [`apart`]. Turns and start slots keep a node far below this number.
const THREADS_MAX: usize = 8_192;

/// The turns of [`on_thread`].
static THREADS: Queue = Queue::new(256, 8);

/// A bound on things that fleets hold, such as open calls.
pub struct Pool {
    limit: usize,
    held: Mutex<Held>,
}

struct Held {
    total: usize,
    by_fleet: BTreeMap<FleetName, usize>,
}

/// One thing of a [`Pool`], which is free again when this value is dropped.
pub struct Part {
    pool: &'static Pool,
    fleet: FleetName,
}

impl Pool {
    /// Creates a pool of `limit` things, and the reserve beyond them.
    pub const fn new(limit: usize) -> Self {
        Self { limit, held: Mutex::new(Held { total: 0, by_fleet: BTreeMap::new() }) }
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        self.held.lock().expect("no holder panics")
    }

    /// Takes one thing for a fleet. Returns none if the fleet gets no more.
    pub fn take(&'static self, fleet: &FleetName) -> Option<Part> {
        let mut held: MutexGuard<'_, Held> = self.held();
        let own: usize = held.by_fleet.get(fleet).unwrap_or(&0) + 1;
        if !share::has_room(self.limit, held.total + 1, own) {
            return None;
        }
        held.total += 1;
        held.by_fleet.insert(fleet.clone(), own);
        Some(Part { pool: self, fleet: fleet.clone() })
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        let mut held: MutexGuard<'_, Held> = self.pool.held();
        held.total -= 1;
        if let Some((fleet, own @ 2..)) = held.by_fleet.remove_entry(&self.fleet) {
            held.by_fleet.insert(fleet, own - 1);
        }
    }
}

/// A number of places for each key. Waiters get them in the order of their arrival.
pub struct Places<K> {
    count: usize,
    by_key: Mutex<BTreeMap<K, Weak<Semaphore>>>,
}

impl<K: Ord> Places<K> {
    /// Gives each key `count` places.
    pub const fn new(count: usize) -> Self {
        Self { count, by_key: Mutex::new(BTreeMap::new()) }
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

    /// Waits for a place of `key`.
    pub async fn take(&self, key: K) -> OwnedSemaphorePermit {
        self.of(key).acquire_owned().await.expect("nobody closes the semaphore")
    }
}

/// Turns for work that can wait.
pub struct Queue {
    shares: Places<FleetName>,
    all: Places<()>,
}

/// A place in a share and one in the whole, which are free again when this value is dropped.
pub type Turn = [OwnedSemaphorePermit; 2];

impl Queue {
    /// Allows `bound` turns at a time, of which one fleet gets `share`.
    pub const fn new(bound: usize, share: usize) -> Self {
        Self { shares: Places::new(share), all: Places::new(bound) }
    }

    /// Waits for a turn. Only a fleet's share queues for the whole, so that the fleets alternate.
    pub async fn take(&self, fleet: &FleetName) -> Turn {
        [self.shares.take(fleet.clone()).await, self.all.take(()).await]
    }
}

/// Runs blocking `work` outside the daemon's small pool of threads, which so stays free for the
/// node's own work. The caller must bound the number of such calls.
pub fn apart<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    // This runtime runs no tasks. It only keeps idle threads for some seconds.
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
        let mut builder = Builder::new_current_thread();
        builder.max_blocking_threads(THREADS_MAX).thread_name("for-fleets");
        builder.build().expect("a runtime without drivers needs nothing from the system")
    });
    let daemon: Option<Handle> = Handle::try_current().ok();
    RUNTIME.spawn_blocking(move || {
        let _entered = daemon.as_ref().map(Handle::enter);
        work()
    })
}

/// Runs blocking `work` on one of the threads of a fleet.
///
/// # Errors
/// If `work` panics.
pub async fn on_thread<T: Send + 'static>(
    fleet: &FleetName,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    // The box keeps the future small for callers that wait for as long as their agents run.
    let turn: Turn = Box::pin(held_back::await_turn(fleet, "threads", THREADS.take(fleet))).await;
    // The thread owns the turn, because it goes on when its caller no longer waits.
    let with_turn = move || {
        let _turn: Turn = turn;
        work()
    };
    apart(with_turn).await
}

#[cfg(test)]
mod tests {
    use std::{sync::RwLock, time::Duration};

    use tokio::{sync::mpsc, task::spawn_blocking, time::timeout};

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(30);

    fn fleet(name: &str) -> FleetName {
        name.parse().unwrap()
    }

    #[test]
    fn a_fleet_that_fills_a_pool_leaves_another_fleet_the_reserve() {
        static POOL: Pool = Pool::new(128);
        let take_all = |name: &str| Vec::from_iter(std::iter::from_fn(|| POOL.take(&fleet(name))));
        let taken: [Vec<Part>; 2] = ["greedy", "small"].map(take_all);
        assert_eq!(taken.each_ref().map(Vec::len), [128, 2]);
        drop(taken);
        assert!(POOL.held().by_fleet.is_empty());
        assert_eq!(take_all("small").len(), 128);
    }

    #[test]
    fn a_fleet_whose_work_hangs_leaves_threads_for_other_fleets_and_for_the_node() {
        static GATE: RwLock<()> = RwLock::new(());
        let mut builder = Builder::new_current_thread();
        let runtime: Runtime = builder.max_blocking_threads(1).enable_time().build().unwrap();
        let closed = GATE.write().unwrap();
        let have_passed: [bool; 2] = runtime.block_on(async {
            let (begins, mut begun) = mpsc::channel::<()>(1_000);
            for _ in 0..300 {
                let begins: mpsc::Sender<()> = begins.clone();
                let hang = move || begins.try_send(()).map(|()| drop(GATE.read()));
                tokio::spawn(async { on_thread(&fleet("hanging"), hang).await });
            }
            begun.recv().await.unwrap();
            let of_other = timeout(PATIENCE, on_thread(&fleet("other"), || ())).await;
            [of_other.is_ok(), timeout(PATIENCE, spawn_blocking(|| ())).await.is_ok()]
        });
        drop(closed);
        assert_eq!(have_passed, [true, true]);
    }
}
