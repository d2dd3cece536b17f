//! Ends an idle agent with `idle: stop`, and starts it again, as the table of rest says.
//!
//! For the table of supervision, the rest is a planned stop and the wake is a start. The leader
//! sees neither: the agent is reported as ready until a start fails.
//!
//! ```text
//!            order to run          note covers the order
//!  Running ──────────────► Unread ──► Reading ──────────► Resting ──► Waking ──► Running
//!     │ idle                             │ no note           ▲    call, job   ready
//!     └──► Ending ───────────────────────┼───────────────────┘
//!                                        └──► Running
//! ```

use std::{
    future::pending,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use fleet_definition::bots::why_awake;
use fleet_proto::{
    convert::api::home,
    host::Assignment,
    v1::{ChannelStatus, Resources, agent_spec::Idle},
};
use fleet_runtime::{clock, shares::on_thread};
use fleet_supervision::{
    Event, State,
    rest::{Event as RestEvent, State as RestState, Stopper},
};
use fleet_types::limits::IDLE_AFTER_SECONDS_DEFAULT;
use futures::{FutureExt, future::Either};
use tokio::time::{Instant, sleep};

use crate::{
    agent::{
        Pending, Task,
        context::ClassContext,
        customers::Customers,
        idling::Step,
        rest_note::RestNote,
        sleep::{Sleep, Talk},
        start::{until_lease_ends, within_lease},
    },
    homes::{demands::Run, marks::Mark},
    node::rest::Rest,
};

/// Place of an agent that requests less memory or none, in bytes.
const PLACE_BYTES_MIN: u64 = 8 << 20;
/// An agent whose next job comes within its idle time keeps running, but for at most this long.
const JOB_WAIT_MAX: Duration = Duration::from_secs(30);
/// Longest wait for the keeper before an end, and the same while other agents wait for a place.
const COPY_WAIT_MAX: Duration = Duration::from_secs(10);
const CROWDED_COPY_WAIT_MAX: Duration = Duration::from_secs(2);
const COPY_POLL: Duration = Duration::from_millis(10);

/// The part of a rest that the table does not know.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// The table of supervision follows the leader's orders.
    #[default]
    Running,
    /// HOME must show whether the agent needs a start.
    Unread,
    /// The host fetches HOME, and reads the note.
    Reading,
    /// The planned stop runs.
    Ending(RestNote),
    Resting(RestNote),
    /// A call or a job has begun a start.
    Waking(RestNote),
}

/// The rest of an agent without a process.
#[derive(Default)]
pub(super) struct Resting {
    phase: Phase,
    /// Work on HOME, with the note that it has read. Nothing cancels this work, because no start and
    /// no move may overlap it.
    pub(super) files: Pending<Option<RestNote>>,
    /// States of the channels before the end.
    pub(super) channels: Vec<ChannelStatus>,
    /// The obstacle that the table knows of.
    obstacle: Option<String>,
    /// True once the owner's stop has removed the note.
    is_note_removed: bool,
}

impl Resting {
    /// Forgets the rest, because the agent has been on another node or is another agent.
    pub(super) fn forget(&mut self) {
        self.phase = Phase::Running;
        self.channels.clear();
    }

    /// Returns whether the agent has no process, and the host may or may not start one.
    pub(super) fn is_undecided(&self) -> bool {
        matches!(self.phase, Phase::Unread | Phase::Reading | Phase::Resting(_))
    }
}

/// Waits until the keepers have the agent's files, so that a loss during the stop loses nothing.
///
/// A full node goes on without them, because a broken keeper must not keep calls waiting.
async fn await_copy(talk: &Talk, rest: &Rest) -> Result<(), String> {
    let run: Run = (talk.id.clone(), talk.assignment.generation);
    let began: Instant = Instant::now();
    talk.node.homes.demands.start_round(&run);
    while talk.node.homes.demands.has_open_round(&run) {
        if rest.view().calls > 0 {
            return Err(String::new());
        }
        if began.elapsed() >= CROWDED_COPY_WAIT_MAX && talk.node.rests.lacks_places() {
            break;
        }
        if began.elapsed() >= COPY_WAIT_MAX {
            return Err("the copy of its HOME is not current".into());
        }
        sleep(COPY_POLL).await;
    }
    Ok(())
}

/// Waits until the agent may use the disk. A called agent does not wait for hundreds of others.
async fn await_turn<T>(turn: impl Future<Output = T>, rest: &Rest) -> Option<T> {
    tokio::select! {
        biased;
        turn = turn => Some(turn),
        () = rest.until(|state| state != RestState::Stopped) => None,
    }
}

/// Prepares the HOME of an agent, and returns its note. Without a note the agent starts, and that
/// start reports any failure.
async fn arrive(talk: Talk, class: Arc<ClassContext>, rest: Arc<Rest>) -> Option<RestNote> {
    let Talk { node, id, assignment } = talk;
    // A fetch waits for another node, so it must not hold one of the few turns for the disk.
    let _turn = match node.homes.awaited_source(&id, &assignment) {
        Some(source) => {
            let turn = node.homes.first_copies.take((id.fleet.clone(), source), pending());
            Either::Left(await_turn(turn, &rest).await)
        }
        None => Either::Right(await_turn(node.rests.disk_turns.take(&id.fleet), &rest).await),
    };
    if rest.state() == RestState::Off {
        return None;
    }
    let _starting: Mark<'_> = node.homes.starting.mark(&id);
    within_lease(&class, node.homes.arrive(&id, &assignment, None)).await.ok()?;
    let (state, id) = (node.clone(), id.clone());
    let read = move || {
        let note: RestNote = RestNote::read(Path::new(&home(&id)), assignment.uid)?;
        state.homes.note_start(&id, &assignment).ok().map(|()| note)
    };
    until_lease_ends(&class, read).await.ok()?
}

/// Writes the note, and has the keepers copy it.
async fn store(talk: Talk, rest: Arc<Rest>, note: RestNote) {
    let Talk { node, id, assignment } = talk;
    let _turn = await_turn(node.rests.disk_turns.take(&id.fleet), &rest).await;
    let home: String = home(&id);
    if let Ok(Err(error)) = on_thread(&id.fleet, move || note.write(Path::new(&home))).await {
        tracing::warn!(agent = %id, %error, "cannot note the rest; a new daemon will start the agent");
    }
    node.homes.demands.start_round(&(id, assignment.generation));
}

/// Removes the note of an agent that its owner has stopped, because no trial sees the edits of a
/// stopped agent. Its next start then shows whether they work.
async fn remove_note(talk: Talk) {
    let Talk { node, id, assignment } = talk;
    let (home, uid): (String, u32) = (home(&id), assignment.uid);
    let remove = move || {
        RestNote::read(Path::new(&home), uid).map(|_| RestNote::remove(Path::new(&home), uid))
    };
    match on_thread(&id.fleet, remove).await {
        Ok(Some(Ok(()))) => _ = node.homes.demands.start_round(&(id, assignment.generation)),
        Ok(Some(Err(error))) => tracing::warn!(agent = %id, %error, "cannot end the rest"),
        Ok(None) | Err(_) => {}
    }
}

fn requests(assignment: &Assignment) -> Resources {
    assignment.spec.as_ref().and_then(|spec| spec.requests).unwrap_or_default()
}

impl Task {
    /// Returns the agent's facts for its place; none unless the agent stops when it is idle.
    pub(super) fn stopper(&self) -> Option<Stopper> {
        let spec = self.assignment.spec.as_ref().filter(|spec| spec.idle() == Idle::Stop)?;
        // A bot that listens by itself gets no call, so it would never get a place on a full node.
        if spec.bot.as_ref().is_some_and(|bot| why_awake(bot).is_some()) {
            return None;
        }
        let seconds: u32 = match spec.idle_after_seconds {
            0 => IDLE_AFTER_SECONDS_DEFAULT,
            stated => stated,
        };
        Some(Stopper {
            idle_after_ms: u64::from(seconds) * 1_000,
            place_bytes: requests(&self.assignment).memory_bytes.max(PLACE_BYTES_MIN),
            fleet: BuildHasherDefault::<DefaultHasher>::new().hash_one(&self.assignment.fleet),
            has_obstacle: self.resting.obstacle.is_some(),
        })
    }

    fn is_wanted(&self) -> bool {
        self.assignment.run && !self.removing
    }

    /// Returns whether the agent counts as ready, although no process serves.
    pub(super) fn is_resting(&self) -> bool {
        match self.resting.phase {
            Phase::Ending(note) | Phase::Resting(note) | Phase::Waking(note) => {
                self.is_wanted() && note.covers(&self.assignment)
            }
            Phase::Running | Phase::Unread | Phase::Reading => false,
        }
    }

    /// Returns whether the rest takes an event, so that the table of supervision must not get it.
    pub(super) fn intercept(&mut self, event: &Event) -> bool {
        if *event == Event::Unwant {
            self.resting.forget();
        }
        if !matches!(event, Event::Want | Event::Restart) {
            return false;
        }
        // The HOME of any agent may still be in use by its last rest.
        let may_rest: bool = self.stopper().is_some() || self.resting.files.is_some();
        if self.resting.phase == Phase::Running && self.life.state() == State::Stopped && may_rest {
            self.resting.phase = Phase::Unread;
        }
        !matches!(self.resting.phase, Phase::Running | Phase::Waking(_))
    }

    /// Returns whether the table of rest must keep its state, although the process does not serve.
    /// If not, this tells the waiting calls why.
    pub(super) fn holds_calls(&mut self) -> bool {
        if !matches!(self.resting.phase, Phase::Running | Phase::Waking(_)) {
            return true;
        }
        if !matches!(self.idling.rest.state(), RestState::Queued | RestState::Starting) {
            return false;
        }
        let has_failed: bool = self.life.at_rest() || self.life.state() == State::BackingOff;
        let is_coming: bool = self.is_wanted() && self.stopper().is_some() && !has_failed;
        if !is_coming {
            self.resting.forget();
            self.report();
        }
        is_coming
    }

    /// Takes the next step of the rest that is due.
    pub(super) fn follow_stop(&mut self) {
        let stopper: Option<Stopper> = self.stopper();
        let Resources { memory_bytes, resting_memory_bytes, .. } = requests(&self.assignment);
        let reserved: u64 = match resting_memory_bytes {
            _ if stopper.is_some() || !self.is_wanted() => 0,
            0 => memory_bytes,
            resting => resting,
        };
        self.idling.rest.reserved_bytes.store(reserved, Ordering::Relaxed);
        let is_stopped: bool = !self.assignment.run && !self.assignment.is_moving && !self.removing;
        self.resting.is_note_removed &= is_stopped;
        match self.resting.phase {
            _ if self.resting.files.is_some() => {}
            Phase::Running if is_stopped && stopper.is_some() && !self.resting.is_note_removed => {
                self.resting.is_note_removed = true;
                self.resting.files = Some(Box::pin(remove_note(self.talk()).map(|()| None)));
            }
            Phase::Unread => self.read_note(stopper),
            Phase::Ending(note) if self.life.state() == State::Stopped => {
                tracing::debug!(agent = %self.id, "the idle agent rests");
                // The next process reads its record again, as on another node.
                self.customers = Customers::default();
                self.idling.rest.on(&[RestEvent::Ended(stopper.unwrap_or_default())]);
                self.write_note(note);
            }
            Phase::Resting(note) => self.stay_or_start(note, stopper.is_some()),
            Phase::Waking(_)
                if self.life.state() == State::SettingUp || self.life.past().tries > 0 =>
            {
                self.resting.forget();
            }
            _ => {}
        }
        self.follow_place();
    }

    /// Continues a start that has got its place, or that has become ready.
    fn follow_place(&mut self) {
        let state: RestState = self.idling.rest.state();
        let lacks_ticket: bool = self.permit_request.is_none() && self.permit.is_none();
        match self.life.state() {
            State::Waiting if lacks_ticket => self.ask_permit(),
            State::Ready if state == RestState::Starting => {
                self.resting.forget();
                // The waiting calls look for the process in the report.
                self.report();
            }
            _ => {}
        }
    }

    /// Returns whether the agent has a place or needs none. Otherwise waits for the place.
    pub(super) fn claim_place(&mut self) -> bool {
        let Some(stopper) = self.stopper() else { return true };
        let rest: Arc<Rest> = self.idling.rest.clone();
        rest.on(&[RestEvent::NeedsPlace(stopper)]);
        if rest.state() != RestState::Queued {
            return true;
        }
        self.ticket_id = None;
        self.idling.begin(async move {
            rest.until(|state| state != RestState::Queued).await;
            Step::Waited(RestState::Queued)
        });
        false
    }

    fn read_note(&mut self, stopper: Option<Stopper>) {
        let Some(stopper) = stopper else { return self.start_anew() };
        (self.resting.phase, self.idling.work) = (Phase::Reading, None);
        self.idling.rest.on(&[RestEvent::Ended(stopper)]);
        let arrival = arrive(self.talk(), self.class.clone(), self.idling.rest.clone());
        self.resting.files = Some(Box::pin(arrival));
    }

    fn write_note(&mut self, note: RestNote) {
        let storing = store(self.talk(), self.idling.rest.clone(), note);
        self.resting.phase = Phase::Resting(note);
        self.resting.files = Some(Box::pin(storing.map(|()| None)));
    }

    /// Takes the result of the work on HOME.
    pub(super) fn filed(&mut self, note: Option<RestNote>) {
        match note {
            _ if self.resting.phase != Phase::Reading => {}
            Some(note) => self.resting.phase = Phase::Resting(note),
            None => self.start_anew(),
        }
    }

    /// Begins a start during which the agent does not count as ready.
    fn start_anew(&mut self) {
        self.resting.forget();
        if self.stopper().is_none() {
            self.idling.rest.on(&[RestEvent::Down]);
        }
        self.supervise(Event::Want);
    }

    fn stay_or_start(&mut self, note: RestNote, may_stop: bool) {
        let definition = self.node.context.definition(&self.assignment);
        let latest: RestNote = match definition.is_ok_and(|it| it.idle.next_job.is_some()) {
            true => note.after_change(&self.assignment, clock::now().0),
            false => RestNote::new(&self.assignment, note.next_job_ms),
        };
        let rest: Arc<Rest> = self.idling.rest.clone();
        if !may_stop || !note.covers(&self.assignment) {
            self.start_anew();
        } else if rest.state() != RestState::Stopped {
            self.resting.phase = Phase::Waking(latest);
            self.supervise(Event::Want);
        } else if latest != note {
            // The next node must know that this change needs no start.
            self.write_note(latest);
        } else if self.idling.work.is_none() {
            self.idling.begin(async move {
                tokio::select! {
                    () = rest.until(|state| state != RestState::Stopped) => {}
                    () = Sleep::before(note.next_job_ms).until_job() => {
                        rest.on(&[RestEvent::JobDue]);
                    }
                }
                Step::Waited(RestState::Stopped)
            });
        }
    }

    /// Returns why the running agent cannot end, as far as the host knows without asking it.
    fn stop_obstacle(&self) -> Option<String> {
        // The report at rest would hide a verdict on a change.
        let is_unsettled: bool =
            self.customers.work.is_some() || self.customers.verdict().is_some();
        let unsettled = || is_unsettled.then(|| "it has not proved its latest settings".to_owned());
        self.rest_obstacle().or_else(unsettled)
    }

    /// Stores the obstacle for the table and for the agent's owner.
    pub(super) fn note_obstacle(&mut self) {
        let obstacle: Option<String> = self.stopper().and_then(|_| self.stop_obstacle());
        if obstacle != self.resting.obstacle {
            self.idling.rest.process().obstacle = obstacle.clone().unwrap_or_default();
            self.resting.obstacle = obstacle;
        }
    }

    /// Waits for the copy, and asks the agent whether it may end.
    pub(super) fn ask_to_end(&mut self) {
        let idle_after_ms: u64 = self.stopper().map_or(0, |it| it.idle_after_ms);
        let least: Duration = JOB_WAIT_MAX.min(Duration::from_millis(idle_after_ms));
        let (talk, rest): (Talk, Arc<Rest>) = (self.talk(), self.idling.rest.clone());
        self.stop_probing();
        self.idling.begin(async move {
            Step::Suspended(match await_copy(&talk, &rest).await {
                Ok(()) => talk.suspend(least).await,
                Err(why) => Err(why),
            })
        });
    }

    /// Stops the agent that has agreed, unless a call or a change has come meanwhile.
    pub(super) fn end_idle(&mut self, sleep: Sleep) {
        let is_needed: bool = self.idling.rest.view().calls > 0 || self.stopper().is_none();
        if let Some(why) = self.stop_obstacle().or_else(|| is_needed.then(String::new)) {
            return self.resume(sleep, Step::Suspended(Err(why)));
        }
        self.resting.phase = Phase::Ending(RestNote::new(&self.assignment, sleep.next_job_ms));
        self.resting.channels = self.customers.channels();
        self.supervise(Event::Unwant);
    }
}
