//! Divides the means of a node among fleets and other callers.
//!
//! A [`Pool`] counts what each of them holds, and refuses more. A [`Queue`] lets work wait, and
//! gives each fleet only some of its turns. [`on_thread`] runs a fleet's blocking work in such a
//! turn.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock, Mutex, MutexGuard, Weak},
};

use fleet_types::{FleetName, share};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::{OwnedSemaphorePermit, Semaphore},
    task::{JoinError, JoinHandle, spawn_blocking},
};

use crate::held_back;

/// Most threads of [`apart`]. Turns and start slots keep a node far below this number.
const THREADS_MAX: usize = 8_192;

/// The turns of [`on_thread`].
static THREADS: Queue = Queue::new(256, 8);

/// A bound on things such as open calls, with a share for each key. Clones count together.
///
/// A caller without a key stands for the whole cluster, so only the bound limits that caller.
#[derive(Clone)]
pub struct Pool<K> {
    bound: usize,
    share: usize,
    has_reserve: bool,
    held: Arc<Mutex<Held<K>>>,
}

struct Held<K> {
    total: usize,
    by_key: BTreeMap<Option<K>, usize>,
}

/// Things of a [`Pool`], which are free again when this value is dropped.
pub struct Part<K: Ord + Clone> {
    pool: Pool<K>,
    key: Option<K>,
    amount: usize,
}

impl<K: Ord + Clone> Pool<K> {
    /// Allows `bound` things, of which one key gets `share`.
    pub fn new(bound: usize, share: usize) -> Self {
        let held: Held<K> = Held { total: 0, by_key: BTreeMap::new() };
        Self { bound, share, has_reserve: false, held: Arc::new(Mutex::new(held)) }
    }

    /// Allows each key `share` things, however many keys there are.
    pub fn per_key(share: usize) -> Self {
        Self::new(usize::MAX, share)
    }

    /// Allows `bound` things, and beyond them the reserve of [`fleet_types::share`].
    pub fn with_reserve(bound: usize) -> Self {
        Self { has_reserve: true, ..Self::new(bound, bound) }
    }

    /// Like [`Pool::with_reserve`], but one key gets only [`share::most`] of the things.
    pub fn for_customers(bound: usize) -> Self {
        Self { share: share::most(bound), ..Self::with_reserve(bound) }
    }

    fn held(&self) -> MutexGuard<'_, Held<K>> {
        self.held.lock().expect("no holder panics")
    }

    /// Returns the most that one key may hold.
    pub fn share(&self) -> usize {
        self.share
    }

    /// Returns whether nobody holds anything.
    pub fn is_unused(&self) -> bool {
        self.held().by_key.is_empty()
    }

    /// Returns a part that holds nothing until [`Part::resize`].
    pub fn empty_part(&self, key: impl Into<Option<K>>) -> Part<K> {
        Part { pool: self.clone(), key: key.into(), amount: 0 }
    }

    /// Takes one thing. Returns none if the pool or the key's share is used up.
    pub fn take(&self, key: impl Into<Option<K>>) -> Option<Part<K>> {
        self.take_many(key, 1)
    }

    /// Like [`Pool::take`], for `amount` things at once.
    pub fn take_many(&self, key: impl Into<Option<K>>, amount: usize) -> Option<Part<K>> {
        let mut part: Part<K> = self.empty_part(key);
        part.resize(amount).then_some(part)
    }

    /// Returns whether the pool may hold `total`, of which `key` would hold `own`.
    fn has_room(&self, key: Option<&K>, total: usize, own: usize) -> bool {
        let is_within_share: bool = key.is_none() || own <= self.share;
        let is_within_bound: bool = match self.has_reserve {
            true => share::has_room(self.bound, total, own),
            false => total <= self.bound,
        };
        is_within_share && is_within_bound
    }
}

impl<K: Ord + Clone> Part<K> {
    /// Returns the number of things in this part.
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Returns the number of things in all parts with this part's key.
    pub fn amount_of_key(&self) -> usize {
        self.pool.held().by_key.get(&self.key).copied().unwrap_or(0)
    }

    /// Holds `amount` things from now on. Returns false, and changes nothing, if the part may not
    /// grow that much.
    pub fn resize(&mut self, amount: usize) -> bool {
        let mut held: MutexGuard<'_, Held<K>> = self.pool.held();
        let total: usize = held.total - self.amount + amount;
        let own: usize = held.by_key.get(&self.key).unwrap_or(&0) - self.amount + amount;
        if amount > self.amount && !self.pool.has_room(self.key.as_ref(), total, own) {
            return false;
        }
        match own {
            0 => held.by_key.remove(&self.key),
            _ => held.by_key.insert(self.key.clone(), own),
        };
        held.total = total;
        self.amount = amount;
        true
    }
}

impl<K: Ord + Clone> Drop for Part<K> {
    fn drop(&mut self) {
        self.resize(0);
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

    /// Returns the places of `key`, for a task that waits for one later.
    pub fn of(&self, key: K) -> Arc<Semaphore> {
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
pub struct Queue<K = FleetName> {
    shares: Places<K>,
    all: Places<()>,
}

/// A place in a share and one in the whole, which are free again when this value is dropped.
pub type Turn = [OwnedSemaphorePermit; 2];

impl<K: Ord + Clone> Queue<K> {
    /// Allows `bound` turns at a time, of which one fleet gets `share`.
    pub const fn new(bound: usize, share: usize) -> Self {
        Self { shares: Places::new(share), all: Places::new(bound) }
    }

    /// Waits for a turn. Only a fleet's share queues for the whole, so that the fleets alternate.
    pub async fn take(&self, fleet: &K) -> Turn {
        [self.shares.take(fleet.clone()).await, self.all.take(()).await]
    }

    /// Like [`Queue::take`], for `count` turns at once.
    pub async fn take_many(&self, fleet: &K, count: u32) -> Turn {
        let of_share = self.shares.of(fleet.clone()).acquire_many_owned(count).await;
        let of_all = self.all.of(()).acquire_many_owned(count).await;
        [of_share, of_all].map(|it| it.expect("nobody closes the semaphore"))
    }
}

/// Runs blocking `work` in the daemon's small pool of threads, and holds `turn` until the work has
/// ended, even if the caller no longer waits. The turns of all callers must leave threads for the
/// node's own work.
pub fn in_turn<T: Send + 'static>(
    turn: impl Send + 'static,
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    spawn_blocking(move || {
        let _turn = turn;
        work()
    })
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

    use tokio::{sync::mpsc, time::timeout};

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(30);

    fn fleet(name: &str) -> FleetName {
        name.parse().unwrap()
    }

    fn take_all(pool: &Pool<char>, key: Option<char>) -> Vec<Part<char>> {
        std::iter::from_fn(|| pool.take(key)).collect()
    }

    #[test]
    fn a_fleet_that_fills_a_pool_leaves_another_fleet_the_reserve() {
        let pool: Pool<char> = Pool::with_reserve(128);
        let taken = [Some('a'), Some('b')].map(|key| take_all(&pool, key));
        assert_eq!(taken.each_ref().map(Vec::len), [128, 2]);
        drop(taken);
        assert!(pool.is_unused());
        assert_eq!(take_all(&pool, Some('b')).len(), 128);
    }

    #[test]
    fn a_fleet_gets_a_quarter_and_a_full_pool_still_admits_a_small_fleet() {
        let pool: Pool<char> = Pool::for_customers(256);
        let taken = [Some('a'), None, Some('b')].map(|key| take_all(&pool, key));
        assert_eq!(taken.each_ref().map(Vec::len), [64, 192, 4]);
    }

    #[test]
    fn a_pool_without_a_reserve_ends_at_its_bound() {
        let pool: Pool<char> = Pool::new(3, 2);
        let taken = [Some('a'), Some('b'), None].map(|key| take_all(&pool, key));
        assert_eq!(taken.each_ref().map(Vec::len), [2, 1, 0]);
    }

    #[test]
    fn a_part_may_always_shrink_and_keeps_its_size_after_a_refusal() {
        let pool: Pool<char> = Pool::with_reserve(128);
        let mut large: Part<char> = pool.take_many('a', 128).unwrap();
        let _of_reserve: Vec<Part<char>> = take_all(&pool, Some('b'));
        assert!(large.resize(127));
        assert!(!large.resize(128));
        assert_eq!([large.amount(), large.amount_of_key()], [127, 127]);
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
