//! Runs several paused runtimes in turns, one for each machine.
//!
//! Dropping a runtime ends all tasks of its machine at once, as a power cut does.

use std::{
    cell::Cell,
    sync::{Arc, MutexGuard, PoisonError},
    time::Duration,
};

use fleet_client::network::{self, Network};
use fleet_runtime::clock;
use fleet_types::Timestamp;
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinHandle,
    time::{Instant, sleep_until},
};

use super::{SKIPPED, START, TURN};

/// Length of a turn, and so the round-trip time between two machines.
const TICK: Duration = Duration::from_millis(25);

/// The common time of the machines.
pub(crate) struct Lockstep {
    now: Duration,
    _turn: MutexGuard<'static, ()>,
}

/// The tasks of one machine.
pub(crate) struct Stepped {
    runtime: Runtime,
    /// The common time 0 on the runtime's own clock.
    start: Instant,
    network: Arc<dyn Network>,
    /// The cluster's time, as this machine knew it at the end of its last turn.
    agreed: Cell<Option<Timestamp>>,
}

impl Stepped {
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(task)
    }
}

impl Lockstep {
    /// Continues after a test on the paused clock, which has ended before `now`.
    pub(crate) fn resume_at(now: Duration) -> Self {
        Self { now, _turn: TURN.lock().unwrap_or_else(PoisonError::into_inner) }
    }

    /// Creates a machine without tasks.
    pub(crate) fn add(&self, network: Arc<dyn Network>) -> Stepped {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .expect("a runtime");
        let start = runtime.block_on(async { Instant::now() }) - self.now;
        Stepped { runtime, start, network, agreed: Cell::default() }
    }

    /// Gives each machine one turn. Its calendar is ahead by the time beside it.
    pub(crate) fn tick<'a>(&mut self, machines: impl Iterator<Item = (&'a Stepped, Duration)>) {
        self.now += TICK;
        for (Stepped { runtime, start, network, agreed }, ahead) in machines {
            *SKIPPED.lock().expect("no holder panics") = ahead;
            *START.lock().expect("no holder panics") = Some(*start);
            network::replace_for_tests(Some(network.clone()));
            runtime.block_on(async {
                clock::set_agreed(agreed.get());
                sleep_until(*start + self.now).await;
                agreed.set(clock::agreed());
            });
        }
        network::replace_for_tests(None);
    }
}
