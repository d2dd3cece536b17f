//! Runs the tasks that look after the disk of the HOMEs, and removes files for their owners.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use fleet_home::{HomeStore, Skip, StoreError};
use fleet_proto::{
    error::{invalid_field, status},
    host::{Assignment, DiskUser, TidyHomeRequest, TidyHomeResponse, tidy_home_request::Action},
    v1::HomeFile,
};
use fleet_runtime::shares::{Queue, Turn, on_thread};
use fleet_types::{AgentId, FleetName};
use tokio::{task::spawn_blocking, time::timeout};
use tonic::{Code, Status};

use super::points::{agent_of, refused};
use crate::{
    homes::table::{NodeHomes, Replacing},
    host::Host,
};

/// The turns for listing and removing files. Such work walks whole trees, so it gets only two of a
/// fleet's threads, which the fleet's acknowledgements need, too.
static TIDYING: Queue = Queue::new(64, 2);

/// Pause between two looks at the disk.
const LOOK_PAUSE: Duration = Duration::from_secs(1);
/// Pause between the further looks, which keep the leader's reports current during a long walk.
const REPORT_PAUSE: Duration = Duration::from_secs(5);
/// Shortest pause between two runs of a chore that walks through files.
const CHORE_PAUSE: Duration = Duration::from_secs(3);
/// Such a chore pauses for this multiple of the time that its last run took.
const PAUSE_PER_WORK: u32 = 20;
/// Most files in a list.
const LISTED_MAX: usize = 200;

/// The time from which on a chore may run again.
#[derive(Default)]
struct Pace(Option<Instant>);

impl Pace {
    fn run(&mut self, chore: impl FnOnce()) {
        let began: Instant = Instant::now();
        if self.0.is_none_or(|due| due <= began) {
            chore();
            self.0 = Some(began + CHORE_PAUSE.max(began.elapsed() * PAUSE_PER_WORK));
        }
    }
}

/// The state of the chores that walk through files.
#[derive(Default)]
struct Chores {
    leftovers: Pace,
    sizes: Pace,
    users: Pace,
    trimming: Pace,
    /// Earlier states that have no skipped files any more.
    trimmed: BTreeSet<(AgentId, String)>,
}

impl Host {
    /// Starts the tasks. There are two, so that no walk through files delays the freeing of room.
    pub(super) fn watch_room(&self) {
        fleet_runtime::spawn(self.clone().free_room());
        fleet_runtime::spawn(self.clone().walk_files());
    }

    async fn free_room(self) {
        loop {
            let host: Self = self.clone();
            let free = move || {
                if host.homes().note_room() {
                    host.homes().drop_dispensable(|agent| host.assigned(agent).is_some());
                }
            };
            let Ok(()) = spawn_blocking(free).await else { return };
            // The timeout is the usual end of this wait.
            let _ = timeout(REPORT_PAUSE, self.homes().room.ordered.notified()).await;
        }
    }

    async fn walk_files(self) {
        let mut chores: Chores = Chores::default();
        loop {
            tokio::time::sleep(LOOK_PAUSE).await;
            let host: Self = self.clone();
            let Ok(done) = spawn_blocking(move || host.do_chores(chores)).await else { return };
            chores = done;
        }
    }

    fn do_chores(&self, mut chores: Chores) -> Chores {
        let homes: &NodeHomes = self.homes();
        self.measure_homes(|known| known.is_none());
        chores.sizes.run(|| self.measure_homes(|_| true));
        chores.trimming.run(|| chores.trimmed = self.trim_states(&chores.trimmed));
        if homes.note_room() {
            chores.leftovers.run(|| homes.drop_leftovers());
        }
        if *self.low_disk.borrow() {
            chores.users.run(|| {
                let users: Vec<DiskUser> = homes.largest_users(&self.shared.logs);
                homes.room.findings().users = users;
            });
        } else {
            homes.room.findings().users.clear();
        }
        chores
    }

    /// Returns the uid and the skipped files of an agent that runs here or has its copy here.
    fn skipped_of(&self, agent: &AgentId) -> Option<(u32, Skip)> {
        let own = |it: &Assignment| Some((it.uid, it.spec.as_ref()?.runtime.clone()));
        let (uid, runtime): (u32, String) = self
            .assigned(agent)
            .as_deref()
            .and_then(own)
            .or_else(|| self.homes().kept_runtime(agent))?;
        Some((uid, self.skipped(&runtime)))
    }

    /// Measures HOMEs for the leader. `is_due` gets the last size of each HOME.
    fn measure_homes(&self, is_due: impl Fn(Option<u64>) -> bool) {
        let homes: &NodeHomes = self.homes();
        let wanted: Vec<AgentId> = homes
            .room
            .findings()
            .measured
            .iter()
            .filter(|(_, it)| is_due(**it))
            .map(|(id, _)| id.clone())
            .collect();
        for agent in wanted {
            let bytes: u64 =
                homes.of(&agent).home_bytes(&self.skipped_of(&agent).unwrap_or_default().1);
            homes.room.findings().measured.entry(agent).and_modify(|it| *it = Some(bytes));
        }
    }

    /// Deletes the caches of runtimes from replaced HOMEs. Returns all states that are `trimmed` now.
    fn trim_states(&self, trimmed: &BTreeSet<(AgentId, String)>) -> BTreeSet<(AgentId, String)> {
        let trim = |(agent, name): &(AgentId, String), uid: u32| {
            // An earlier agent of the name may have had another runtime.
            let Some((_, skip)) = self.skipped_of(agent).filter(|it| it.0 == uid) else {
                return false;
            };
            self.homes().of(agent).trim_point(name, &skip).unwrap_or_else(|error| {
                tracing::warn!(%agent, state = name, %error, "an earlier state keeps its skipped files");
                true
            })
        };
        self.homes()
            .histories
            .replaced_homes()
            .into_iter()
            .map(|(agent, point)| ((agent, point.name), point.uid))
            .filter(|(key, uid)| trimmed.contains(key) || trim(key, *uid))
            .map(|(key, _)| key)
            .collect()
    }

    /// Keeps an agent without processes from starting. A parked agent has none.
    fn hold_idle(&self, agent: &AgentId) -> Result<Replacing, Status> {
        let refuse = |reason: &str, why: String| status(Code::FailedPrecondition, reason, why, &[]);
        let Some(held) = self.homes().begin_replacing(agent).filter(|_| !self.is_arriving(agent))
        else {
            let why: String = format!(
                "the HOME of agent {agent} is being replaced or has not arrived; try again \
                 later, or see `fleet-cluster agent get {agent}`"
            );
            return Err(refuse("HOME_NOT_CHANGED", why));
        };
        // Check in this order, because a start ends only after its process exists.
        if self.homes().starting.contains(agent) || self.freezer(agent).is_some() {
            let why: String = format!("agent {agent} runs; stop it first, or use `agent exec`");
            return Err(refuse("AGENT_RUNNING", why));
        }
        Ok(held)
    }

    /// Lists or removes files of a HOME, or removes its earlier states.
    pub(crate) async fn tidy_home(
        &self,
        request: TidyHomeRequest,
    ) -> Result<TidyHomeResponse, Status> {
        let agent: AgentId = agent_of(request.agent.clone())?;
        let host: Self = self.clone();
        let failed = |field: &str, error: StoreError| match error {
            StoreError::InvalidPath { path, why } => {
                invalid_field("HOME_PATH_INVALID", field, &path, format!("the path {why}"))
            }
            other => refused(&other),
        };
        let fleet: FleetName = agent.fleet.clone();
        let tidy = move || -> Result<TidyHomeResponse, Status> {
            let store: HomeStore = host.homes().of(&agent);
            let mut response: TidyHomeResponse = TidyHomeResponse::default();
            match request.action() {
                Action::Unspecified => return Err(Status::unimplemented("the action is unknown")),
                Action::List => {
                    let files: Vec<(String, u64)> = store
                        .list_files(&request.paths.concat())
                        .map_err(|it| failed("directory", it))?;
                    response.count = files.len() as u64;
                    response.bytes = files.iter().map(|(_, bytes)| bytes).sum();
                    response.files = files
                        .into_iter()
                        .take(LISTED_MAX)
                        .map(|(path, bytes)| HomeFile { path, bytes })
                        .collect();
                }
                Action::RemoveFiles => {
                    let _held: Replacing = host.hold_idle(&agent)?;
                    response.bytes =
                        store.remove_files(&request.paths).map_err(|it| failed("paths", it))?;
                }
                Action::RemoveStates => {
                    let removed: Result<usize, StoreError> =
                        host.homes().histories.hiding(&agent, &store, || store.remove_points());
                    response.count = removed.map_err(|it| refused(&it))? as u64;
                }
            }
            Ok(response)
        };
        tidy_on_thread(&fleet, tidy).await?
    }
}

/// Runs the blocking work of [`Host::tidy_home`] on one of the threads of its fleet.
async fn tidy_on_thread<T: Send + 'static>(
    fleet: &FleetName,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let turn: Turn = TIDYING.take(fleet).await;
    // The thread owns the turn, because it goes on when its caller no longer waits.
    let with_turn = move || {
        let _turn: Turn = turn;
        work()
    };
    on_thread(fleet, with_turn).await.map_err(|_| Status::unavailable("the node is stopping"))
}

#[cfg(test)]
mod tests {
    use tokio::sync::{RwLock, mpsc};

    use super::*;

    #[tokio::test]
    async fn listings_that_hang_leave_their_fleet_threads_for_acknowledgements() {
        static GATE: RwLock<()> = RwLock::const_new(());
        let fleet: FleetName = "listing".parse().unwrap();
        let closed = GATE.write().await;
        let (begins, mut begun) = mpsc::channel::<()>(20);
        for _ in 0..20 {
            let (fleet, begins) = (fleet.clone(), begins.clone());
            let hang = move || begins.try_send(()).map(|()| drop(GATE.blocking_read()));
            fleet_runtime::spawn(async move { tidy_on_thread(&fleet, hang).await });
        }
        begun.recv().await.unwrap();
        let other_work = timeout(Duration::from_secs(30), on_thread(&fleet, || ())).await;
        drop(closed);
        assert!(other_work.is_ok());
    }
}
