//! Commits commands in batches. The commands that wait when an entry is committed form the next
//! entry.
//!
//! An entry costs one round to the disks of a quorum, however many commands it holds. So throughput
//! grows with the number of callers, while a single caller waits for nobody. With many callers,
//! an entry waits briefly for more commands (`gathering.rs`).
//!
//! Every command passes through here, so the proposer is the place that refuses a command which a
//! voter of an older release could not read.

mod gathering;

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use fleet_core::{
    Command, Operation, Outcome, Rejection, Request,
    model::{AuditNote, UniqueId},
    rules::RULES_OF_LIVES,
    scheduler::{loss_check::LossCheck, planner::Planner},
};
use fleet_raft::{Node, ProposeError};
use fleet_runtime::{
    clock,
    shares::{Part, Pool},
};
use fleet_types::{FleetName, NodeId, Revision, limits};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use tonic::{Code, Status};

use fleet_proto::error::{from_rejection_in, status};

use self::gathering::Gathering;

/// Most commands that may wait. Further callers are told to try again.
const WAITING_MAX: usize = 8_192;

/// Assumed size of a command that names a record and little else, in bytes.
pub const SMALL: usize = 256;

/// Longest time for which a call waits until its command is committed.
///
/// Without a majority of the voters, a command would wait until there is one. It would then
/// surprise a caller who had given up on it.
const PATIENCE: Duration = Duration::from_secs(30);

/// Longest time to build an entry, because apply waits meanwhile. The commands that are ready by
/// then are proposed.
const BUILDING_MAX: Duration = Duration::from_millis(20);

tokio::task_local! {
    /// Says whether the call that this task answers has committed a command.
    pub(crate) static HAS_COMMITTED: Cell<bool>;
    /// The audit's note on the call that this task answers. The first command of the call that
    /// takes effect carries the note.
    pub static AUDIT: RefCell<Option<AuditNote>>;
    /// Says whether an admin has made the call that this task answers.
    pub(crate) static BY_ADMIN: bool;
    /// The revision against which the call that this task answers was planned.
    pub(crate) static PLANNED_AT: Option<Revision>;
    /// The unique ids that the call which this task answers has stated.
    pub(crate) static STATED_IDS: Vec<UniqueId>;
    /// The id of the grant, if a provisioner has made the call that this task answers.
    pub(crate) static PROVISIONER: Option<UniqueId>;
    /// The fleet whose grant or agent has made the call that this task answers.
    pub(crate) static OF_FLEET: Option<FleetName>;
}

/// Returns whether this task answers the call of an admin.
pub fn is_by_admin() -> bool {
    BY_ADMIN.try_with(|it| *it).unwrap_or(false)
}

/// Returns the id of the grant, if this task answers the call of a provisioner.
pub fn provisioner() -> Option<UniqueId> {
    PROVISIONER.try_with(Clone::clone).ok().flatten()
}

/// Returns the unique ids that the call which this task answers has stated.
pub fn stated_ids() -> Vec<UniqueId> {
    STATED_IDS.try_with(Clone::clone).unwrap_or_default()
}

/// A log entry that is being built.
pub struct Draft<'a> {
    /// Chooses nodes, and takes its earlier choices for this entry into account.
    pub planner: Planner<'a>,
    /// Admits agents, and takes the agents that it admitted to this entry into account.
    pub loss_check: LossCheck<'a>,
}

/// Makes an operation from a view of the state, or refuses the call. The function runs while the
/// entry is built, so that placements take the earlier commands of the entry into account.
pub type Build = Box<dyn FnOnce(&mut Draft<'_>) -> Result<Operation, Rejection> + Send>;

struct Job {
    /// The term in which the call was made.
    term: u64,
    request: Option<Request>,
    /// Approximate size of the command in bytes.
    bytes: usize,
    build: Build,
    reply: oneshot::Sender<Result<Outcome, Status>>,
    audit: Option<Box<AuditNote>>,
    by_admin: bool,
    planned_at: Option<Revision>,
    if_ids: Vec<UniqueId>,
    /// Counts the command against the share of its fleet, also after its caller has hung up.
    _place: Option<Part<FleetName>>,
}

/// A handle to the proposer. Clones share it.
#[derive(Clone)]
pub struct Proposer {
    raft: Node,
    /// The only term in which commands of this handle may be committed; none to use the term at the
    /// time of each call.
    term: Option<u64>,
    jobs: mpsc::Sender<Job>,
    /// The part of the queue for the callers of fleets. The rest stays free for the cluster.
    places: Pool<FleetName>,
}

/// Returns the status for a call that this node cannot serve because it does not lead.
pub fn not_leader(leader: Option<NodeId>) -> Status {
    match leader {
        Some(leader) => {
            let message = format!("node {leader} leads now; call again");
            status(Code::Unavailable, "NOT_LEADER", message, &[("leader", &leader.to_string())])
        }
        None => {
            let message = "no leader is known: an election is in progress, or a majority of the \
                           voters is out of reach";
            status(Code::Unavailable, "NO_LEADER", message, &[])
        }
    }
}

/// Returns the unique ids that each command of this task's call carries.
fn ids_of_call() -> Vec<UniqueId> {
    provisioner().into_iter().chain(stated_ids()).collect()
}

/// Refuses a command that a voter which knows only these `rules` could not read.
fn check_readable(operation: &Operation, if_ids: &[UniqueId], rules: u32) -> Result<(), Status> {
    let knows_ids: bool = if_ids.is_empty() || rules >= RULES_OF_LIVES;
    if knows_ids && operation.min_rules() <= rules {
        return Ok(());
    }
    let message = "a voter runs an older version; upgrade all voters first";
    Err(status(Code::FailedPrecondition, "VOTER_TOO_OLD", message, &[]))
}

impl Proposer {
    /// Starts the proposing task.
    pub fn start(raft: Node) -> Self {
        let (jobs, queue) = mpsc::channel(WAITING_MAX);
        fleet_runtime::spawn(run(raft.clone(), queue));
        Self { raft, term: None, jobs, places: Pool::for_customers(WAITING_MAX / 2) }
    }

    /// Returns a handle for decisions of a term. Its commands are refused once the term is over.
    #[must_use]
    pub(crate) fn of(&self, term: u64) -> Self {
        Self { term: Some(term), ..self.clone() }
    }

    /// Refuses an operation of this task's call that a voter could not read.
    ///
    /// [`Proposer::commit`] checks this itself. Dry runs ask here, and so do tasks that wait
    /// quietly until the last voter is upgraded.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` when a voter is too old for the operation.
    pub fn check_readable(&self, operation: &Operation) -> Result<(), Status> {
        check_readable(operation, &ids_of_call(), self.raft.rules())
    }

    /// Commits the operation that `build` makes, which takes about `bytes` bytes, and returns the
    /// outcome.
    ///
    /// # Errors
    /// The refusal; or `FAILED_PRECONDITION` when a voter is too old for the operation; or
    /// `UNAVAILABLE` when this node does not lead or is overloaded; or `UNKNOWN` when the outcome
    /// is not known, and a retry with the same request id is safe.
    pub async fn commit(
        &self,
        request: Option<Request>,
        bytes: usize,
        build: Build,
    ) -> Result<Outcome, Status> {
        let (reply, answer) = oneshot::channel();
        let term = self.term.unwrap_or_else(|| self.raft.status().term);
        let audit = AUDIT.try_with(|note| note.borrow().clone()).ok().flatten().map(Box::new);
        let overloaded = || {
            let message = "too many calls wait to be committed; try again";
            status(Code::Unavailable, "OVERLOADED", message, &[])
        };
        let fleet = OF_FLEET.try_with(Clone::clone).ok().flatten();
        let place = fleet.map(|it| self.places.take(it).ok_or_else(overloaded)).transpose()?;
        let by_admin = is_by_admin();
        let planned_at = PLANNED_AT.try_with(|it| *it).ok().flatten();
        let if_ids: Vec<UniqueId> = ids_of_call();
        let bytes: usize = bytes + if_ids.len() * SMALL;
        let job = Job {
            term,
            request,
            bytes,
            build,
            reply,
            audit,
            by_admin,
            planned_at,
            if_ids,
            _place: place,
        };
        self.jobs.try_send(job).map_err(|_| overloaded())?;
        let answer = tokio::time::timeout(PATIENCE, answer).await.map_err(|_| {
            let why = format!("no majority of the voters stored the command within {PATIENCE:?}");
            failed(&ProposeError::Unknown(why))
        })?;
        let outcome = answer.map_err(|_| Status::unavailable("the node is stopping"))??;
        // The leader's own tasks answer no call, and so have no such value.
        let _ = HAS_COMMITTED.try_with(|has_committed| has_committed.set(true));
        let _ = AUDIT.try_with(RefCell::take);
        Ok(outcome)
    }

    /// Commits an operation that needs no plan.
    ///
    /// # Errors
    /// As [`Proposer::commit`].
    pub async fn submit(&self, operation: Operation) -> Result<Outcome, Status> {
        self.commit(None, SMALL, Box::new(move |_| Ok(operation))).await
    }
}

/// The times from the proposal of a log entry until the entry is applied.
pub static COMMIT_SECONDS: std::sync::LazyLock<prometheus::Histogram> =
    std::sync::LazyLock::new(|| {
        let help = "Time until a majority of the voters has a log entry on its disks.";
        let options = prometheus::HistogramOpts::new("fleet_commit_seconds", help);
        prometheus::Histogram::with_opts(options).expect("a valid name")
    });

async fn timed<T>(commit: impl Future<Output = T>) -> T {
    let _observed_when_dropped = COMMIT_SECONDS.start_timer();
    commit.await
}

/// Returns how many of the first jobs fit into one entry; at least one job.
fn batch_length(waiting: &[Job]) -> usize {
    let mut bytes: usize = 0;
    let fits = waiting.iter().take_while(|job| {
        bytes += job.bytes;
        bytes <= limits::BATCH_BYTES_MAX
    });
    fits.count().max(1)
}

/// Waits until this node knows the cluster's time, which its leader has usually told it long ago.
pub(crate) async fn await_agreed_time(raft: &Node) {
    /// Longest wait, because a voter may be down.
    const WAIT_MAX: Duration = Duration::from_millis(500);
    let end: Instant = Instant::now() + WAIT_MAX;
    while clock::agreed().is_none() && raft.status().is_leader && Instant::now() < end {
        match raft.agreeing_clocks() {
            Some(agreement) => clock::set_agreed(Some(agreement.time)),
            None => tokio::time::sleep(WAIT_MAX / 100).await,
        }
    }
}

/// Waits only before the first entry of a term, because the clocks may never agree.
async fn await_agreed_time_once(raft: &Node, compared_term: &mut u64) {
    if clock::agreed().is_none() && raft.status().term != *compared_term {
        *compared_term = raft.status().term;
        await_agreed_time(raft).await;
    }
}

async fn run(raft: Node, mut queue: mpsc::Receiver<Job>) {
    let mut waiting = Vec::new();
    let mut gathering: Gathering = Gathering::new();
    let mut compared_term: u64 = 0;
    while !waiting.is_empty() || gathering.receive(&mut queue, &mut waiting).await {
        await_agreed_time_once(&raft, &mut compared_term).await;
        let count: usize = batch_length(&waiting);
        let (mut replies, mut commands) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let term: u64 = raft.status().term;
        let rules = raft.rules();
        raft.read(|state| {
            let (planner, loss_check) = (Planner::beside_moves(state), LossCheck::new(state));
            let mut draft = Draft { planner, loss_check };
            let (at, end) = (clock::cluster_now(), Instant::now() + BUILDING_MAX);
            let mut jobs = waiting.drain(..count);
            let mut weight: usize = 0;
            for job in jobs.by_ref() {
                if job.reply.is_closed() {
                    continue;
                }
                if job.term != term {
                    let _ = job.reply.send(Err(not_leader(raft.leader())));
                    continue;
                }
                let built = match (job.build)(&mut draft) {
                    Ok(op) => check_readable(&op, &job.if_ids, rules).map(|()| op),
                    Err(rejection) => Err(from_rejection_in(state, &rejection)),
                };
                match built {
                    Ok(operation) => {
                        weight += operation.weight(state);
                        replies.push(job.reply);
                        commands.push(Command {
                            at,
                            request: job.request,
                            operation,
                            audit: job.audit,
                            by_admin: job.by_admin,
                            planned_at: job.planned_at,
                            if_ids: job.if_ids,
                        });
                    }
                    Err(refusal) => {
                        // A caller that hung up does not want its answer.
                        let _ = job.reply.send(Err(refused(&raft, refusal)));
                        // End the entry here. The planner still counts the room that it gave to the
                        // refused command, so the other commands need a new plan.
                        break;
                    }
                }
                if weight >= limits::ENTRY_WEIGHT_MAX || Instant::now() >= end {
                    break;
                }
            }
            let late: Vec<Job> = jobs.collect();
            waiting.splice(..0, late);
        });
        if commands.is_empty() {
            tokio::task::yield_now().await;
            continue;
        }
        let committed = timed(raft.propose(term, rules, &commands)).await;
        gathering.note_entry(commands.len() + waiting.len() + queue.len());
        answer(&raft, replies, committed);
    }
}

fn answer(
    raft: &Node,
    replies: Vec<oneshot::Sender<Result<Outcome, Status>>>,
    committed: Result<Vec<Result<Outcome, Rejection>>, ProposeError>,
) {
    match committed {
        Ok(results) => {
            let refusal = |rejection| raft.read(|state| from_rejection_in(state, &rejection));
            for (reply, result) in replies.into_iter().zip(results) {
                // A caller that hung up does not want its answer.
                let _ = reply.send(result.map_err(refusal));
            }
        }
        Err(error) => {
            for reply in replies {
                let _ = reply.send(Err(failed(&error)));
            }
        }
    }
}

/// Returns the answer to a call that this node's view of the state refuses. If the node no longer
/// leads, its view may be outdated, so the answer names the leader instead.
fn refused(raft: &Node, refusal: Status) -> Status {
    let leader = raft.leader();
    if leader == Some(raft.id()) { refusal } else { not_leader(leader) }
}

fn failed(error: &ProposeError) -> Status {
    match error {
        ProposeError::NotLeader { leader } => not_leader(*leader),
        ProposeError::Unknown(why) => {
            let message =
                format!("the outcome is not known; retry with the same request id: {why}");
            status(Code::Unknown, "OUTCOME_UNKNOWN", message, &[])
        }
    }
}

#[cfg(test)]
mod tests;
