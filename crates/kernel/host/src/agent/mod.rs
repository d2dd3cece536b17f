//! Runs one agent: each agent of the node has a [`Task`].
//!
//! The table in `fleet_supervision` decides what happens to the agent. The task feeds it with
//! events, such as an exit or a failed probe, and carries out the actions that the table returns.
//!
//! Read [`Task::run`] first: it waits for the next event. Then follow the agent's life:
//!
//! - `queueing.rs` joins the start queue.
//! - `build.rs` waits for the result of the agent's build.
//! - `start.rs` prepares and launches a process, which `start_key.rs` identifies.
//! - `preflight.rs` lets a newer version of the runtime check the agent's state first.
//! - `erasures.rs` names the guests whom an older HOME must erase or block again.
//! - `setup.rs` launches the agent's setup first, if that is due.
//! - `process.rs` takes over a launched or adopted process and explains its exit.
//! - `stopping.rs` lets open calls end, and sends the signals of a stop.
//! - `probing.rs` decides when to probe, and `probe.rs` does it.
//! - `beside.rs` runs commands beside the agent, for probes and for people.
//! - `log.rs` searches and shortens the log.
//! - `update.rs` gives the running agent new settings.
//! - `bot_files.rs` gives a running bot a new persona and new skills.
//! - `edits.rs` watches the keys that the agent writes into its configuration.
//! - `customers.rs` follows the agent's channels and tries each change, with `exchange.rs`.
//! - `tuning.rs` reads which parts of the runtime's tuning the process has applied.
//! - `served.rs` remembers in HOME which channels a change must keep up.
//! - `idling.rs` lets an idle agent doze, sleep and wake, with `sleep.rs`.
//! - `resting.rs` ends an idle agent and starts it for a call, with `rest_note.rs`.
//! - `memory.rs` decides how much memory and swap the processes may have.
//! - `work.rs` tells the leader whether a move or a restart would interrupt the agent.
//! - `outcomes.rs` remembers whether the agent's messages keep failing.
//! - `status.rs` reports the result.
//!
//! `context.rs` holds what the tasks share. This folder may import `node`, `lease` and
//! `assignments`, but not `host`.

pub(crate) mod beside;
mod bot_files;
pub mod bot_tests;
mod build;
pub(crate) mod context;
mod customers;
mod edits;
pub(crate) mod erasures;
pub(crate) mod exchange;
mod http;
mod idling;
mod log;
mod memory;
mod network;
pub(crate) mod outcomes;
mod preflight;
pub(crate) mod probe;
mod probing;
mod process;
mod queueing;
mod rest_note;
mod resting;
mod served;
mod setup;
mod sleep;
pub(crate) mod start;
pub(crate) mod start_key;
mod status;
mod stopping;
mod tuning;
pub(crate) mod turns;
mod update;
pub(crate) mod work;

use std::{fs::File, future::Future, pin::Pin, sync::Arc, time::Duration};

use fleet_definition::launch_plan::{Plan, Refusal};
use fleet_process::{Child, Group, LogFile};
use fleet_proto::host::{Assignment, Killed, Restarted};
use fleet_runtime::clock::{self, boot_ms};
use fleet_supervision::{
    Action, Event, Exit, Life, State, rest::Event as RestEvent, starts::ProcessorUsage,
};
use fleet_types::AgentId;
use futures::{FutureExt, StreamExt, channel::mpsc};
use serde_json::Value;
use tokio::time::Instant;

use crate::{
    agent::{
        bot_files::BotFiles,
        context::{ClassContext, NodeState},
        customers::Customers,
        edits::Edits,
        idling::Idling,
        probing::Probed,
        process::wait_for_exit,
        queueing::Fetch,
        resting::Resting,
        start::{Launched, Limited, Start, kill_until_empty, launch},
        start_key::StartKey,
        update::{ANSWER_POLL, Given, LiveUpdate, Updated},
    },
    node::{
        crash_history::CrashHistory,
        home_usage::HomeSize,
        log_watch::LogWatch,
        start_queue::{Permit, Ticket, TicketId},
    },
};

/// An agent killed within this time may have been started in a control group that had been killed
/// before. Recreate the group. After this time, the process also has its final mounts.
const YOUNG_MAX: Duration = Duration::from_secs(1);
/// Delay between a change of the agent and its report. More changes usually follow at once, and
/// only the last one matters.
const REPORT_DELAY: Duration = Duration::from_millis(2);

/// Order from the host to an agent's task. If the host drops the channel, the lease has ended and
/// all processes were killed.
pub(crate) enum Order {
    /// Follow this assignment.
    Assign(Arc<Assignment>),
    /// The agent no longer belongs to this node. Stop it, report that it is gone, and end once the
    /// host drops the channel.
    Remove,
    /// The daemon is about to end. Stop the agent as with [`Order::Remove`], but keep its crash
    /// history for the next daemon.
    Detach,
}

/// Operation in progress, if there is one.
type Pending<T> = Option<Pin<Box<dyn Future<Output = T> + Send>>>;

/// Waits for a future and removes it when it has finished. Waits forever if there is none.
async fn finished<T>(pending: &mut Pending<T>) -> T {
    match pending {
        Some(future) => {
            let result = future.await;
            *pending = None;
            result
        }
        None => std::future::pending().await,
    }
}

/// State of one agent's task. Each [`Pending`] field holds an operation whose end is an event.
pub(crate) struct Task {
    id: AgentId,
    node: Arc<NodeState>,
    class: Arc<ClassContext>,
    group: Group,
    log: LogFile,
    assignment: Arc<Assignment>,
    life: Life,
    /// Crash history on disk, which the next daemon reads.
    history: CrashHistory,
    /// True once the agent must leave this node.
    removing: bool,
    /// True if a restart was requested before this daemon adopted the process.
    outdated: bool,
    /// Number of starts since the agent was assigned to the node.
    starts: u32,
    plan: Option<Arc<Plan>>,
    child: Option<Child>,
    /// The main process that has ended in a stop. Init remembers it until the stop is over, so that
    /// the next daemon adopts the remaining processes.
    stopped_child: Option<Box<Child>>,
    /// Version of the runtime that the agent ran last here; none if it is unknown.
    version: Option<String>,
    /// Time of the last launch.
    launched_at: Instant,
    /// Mount namespace of the previous process, kept open for a moment so that the kernel reports
    /// the exit first and dismantles the mounts afterwards.
    old_mounts: Option<File>,
    /// Resource limits of the control group.
    limited: Option<Limited>,
    /// Memory kills in the control group before the current process started.
    memory_kills: u64,
    /// Permission to start. The box saves memory, because most agents hold no permit.
    permit: Option<Box<Permit>>,
    permit_request: Pending<Permit>,
    fetch: Fetch,
    /// Place in the start queue that the agent got before its task ran.
    early_ticket: Option<Box<Ticket>>,
    /// Identifies the agent's latest place in the start queue.
    ticket_id: Option<TicketId>,
    /// Counters of the control group at the last launch or adoption.
    usage_at_launch: ProcessorUsage,
    /// True if the last launch was the repair command.
    is_repair: bool,
    /// True if the last process was the agent's setup.
    is_setup: bool,
    building: build::Building,
    launching: Pending<Result<Launched, Refusal>>,
    emptying: Pending<()>,
    /// The wait of a stop for the open calls.
    ending_calls: Pending<()>,
    /// Exit of a process that init did not report, after a delay.
    unreported_exit: Pending<Exit>,
    readiness_probe: Pending<Probed>,
    /// True if that probe waits for long, because the agent's memory lies in swap.
    has_rare_probes: bool,
    /// Time at which the agent last passed its readiness probe, or woke.
    answered_at: Instant,
    /// Time since which all readiness probes of the ready agent have timed out.
    hangs_since: Option<Instant>,
    /// True if the current process was probed at least once.
    was_probed: bool,
    /// The running liveness probe.
    liveness_probe: Pending<Probed>,
    /// Result of the last scan of HOME.
    home_size: Option<HomeSize>,
    /// The next scan of HOME.
    home_scan: Pending<HomeSize>,
    log_watch: LogWatch,
    /// The next write to a quiet log.
    log_change: Pending<()>,
    /// Time at which overflow of the log was last kept.
    log_cut_at: Option<Instant>,
    /// Line of the log that reveals another live copy of the agent's session; empty if there is
    /// none.
    double_run: String,
    /// Process that listens on the agent's ports, in words; empty if there is none.
    ports_taken: String,
    /// Reason for the last automatic restart after a crash; none before the first one.
    restarted: Option<Restarted>,
    /// The last stop that needed SIGKILL, unless the agent has crashed since.
    killed: Option<Killed>,
    /// Settings that the process has.
    given: Given,
    /// New settings that the running agent is being given.
    updating: Pending<Updated>,
    /// Progress of the last settings that the process got while it ran.
    update: Option<Box<LiveUpdate>>,
    bot_files: BotFiles,
    customers: Customers,
    edits: Edits,
    idling: Idling,
    resting: Resting,
    tuned: tuning::Tuned,
    /// Number of ends in the crash history that the agent itself has caused.
    own_crashes: usize,
}

/// Returns the event for the result of a liveness probe.
fn liveness(result: Result<Value, String>) -> Event {
    result.map_or_else(|why| Event::LivenessFailed { why }, |_| Event::LivenessOk)
}

impl Task {
    /// Creates the task of an agent. `adopted` is the process that an earlier daemon started.
    pub(crate) fn new(
        id: AgentId,
        node: Arc<NodeState>,
        class: Arc<ClassContext>,
        group: Group,
        log: LogFile,
        assignment: Arc<Assignment>,
        adopted: Option<(StartKey, Child)>,
    ) -> Self {
        let (history, past, starts) = node.crash_histories.of(&id, &assignment);
        let life = Life::resume(node.context.policy(&assignment), past);
        let starts = adopted.as_ref().map_or(starts, |(key, _)| key.start);
        // Also search what the agent logged while no daemon ran.
        let log_watch = LogWatch::since(adopted.as_ref().and_then(|(key, _)| key.log), &log);
        let outdated = adopted.as_ref().is_some_and(|(key, _)| key.restarts != assignment.restarts);
        // An earlier daemon may not have finished giving the process its latest settings.
        let latest = (history.definition() == assignment.definition).then(|| assignment.clone());
        let freezer = fleet_process::Freezer::new(group.clone(), node.thawer.clone());
        let rest = node.rests.add(&id, class.limiter.memory(&class.group_name(&id)), freezer);
        if adopted.is_some() {
            // The previous daemon may have ended while this start gave way to another.
            class.limiter.give_way(&class.group_name(&id), false);
        }
        Self {
            id,
            node,
            class,
            group,
            log,
            given: latest.clone().map_or_else(Given::default, Given::all),
            bot_files: BotFiles::of(latest),
            assignment,
            life,
            history,
            removing: false,
            outdated,
            starts,
            plan: None,
            child: adopted.map(|(_, child)| child),
            stopped_child: None,
            version: None,
            launched_at: Instant::now(),
            old_mounts: None,
            limited: None,
            memory_kills: 0,
            permit: None,
            permit_request: None,
            fetch: Fetch::default(),
            early_ticket: None,
            ticket_id: None,
            usage_at_launch: ProcessorUsage::default(),
            is_repair: false,
            is_setup: false,
            building: build::Building::default(),
            launching: None,
            emptying: None,
            ending_calls: None,
            unreported_exit: None,
            readiness_probe: None,
            has_rare_probes: false,
            answered_at: Instant::now(),
            hangs_since: None,
            was_probed: false,
            liveness_probe: None,
            home_size: None,
            home_scan: None,
            log_watch,
            log_change: None,
            log_cut_at: None,
            double_run: String::new(),
            ports_taken: String::new(),
            restarted: None,
            killed: None,
            updating: None,
            update: None,
            customers: Customers::default(),
            edits: Edits::default(),
            idling: Idling::new(rest),
            resting: Resting::default(),
            tuned: tuning::Tuned::default(),
            own_crashes: 0,
        }
    }

    /// Takes over the running process, or waits until no old process is left. Returns false if the
    /// host dropped the channel.
    async fn begin(&mut self, orders: &mut mpsc::Receiver<Order>) -> bool {
        if self.child.is_none() {
            self.erase_purged_output();
        }
        if self.assignment.run || self.child.is_some() {
            self.node.log_masks.note_found(&self.log, &self.assignment, self.outdated);
        }
        if self.child.is_some() {
            self.adopt();
        } else {
            let Some(event) = self.wait_until_empty(orders).await else { return false };
            self.handle(event);
            // An order to stop may have come first.
            self.early_ticket = None;
            self.remember();
        }
        self.follow_stop();
        self.report();
        // Begin probing here, because a quiet adopted agent causes no event that would do it.
        self.begin_due_work();
        true
    }

    /// Runs the agent until it is gone or the host drops the channel.
    ///
    /// Each round waits for the next event, passes the event to the supervision table, and then
    /// starts the probes and scans that are due.
    pub(crate) async fn run(mut self: Box<Self>, mut orders: mpsc::Receiver<Order>) {
        if !self.begin(&mut orders).await {
            return self.fenced().await;
        }
        let mut next_poll = self.regular_poll();
        let (mut host_is_gone, mut report_at) = (false, None::<Instant>);
        loop {
            let due = self.due();
            // Use one timer for all purposes. A node has many tasks, and this future makes up most
            // of a task's memory.
            let next = due.into_iter().chain(report_at).fold(next_poll, Instant::min);
            let event = tokio::select! {
                biased;
                order = orders.next(), if !host_is_gone => match order {
                    Some(Order::Assign(assignment)) => { self.assign(assignment); None }
                    Some(Order::Remove) => { self.removing = true; Some(Event::Unwant) }
                    Some(Order::Detach) => { self.detach(); Some(Event::Unwant) }
                    None if self.removing => { host_is_gone = true; None }
                    None => return self.fenced().await,
                },
                permit = finished(&mut self.permit_request) => self.permitted(permit),
                home = finished(&mut self.fetch.work) => { self.fetched(home); None }
                why = finished(&mut self.building.end) => { self.build_ended(why); None }
                launched = finished(&mut self.launching) => Some(self.launched(launched)),
                exit = wait_for_exit(&mut self.child) => self.exited(exit),
                exit = finished(&mut self.unreported_exit) => Some(Event::Exited(exit)),
                () = finished(&mut self.emptying) => Some(Event::Emptied),
                () = finished(&mut self.ending_calls) => Some(Event::CallsEnded),
                ready = finished(&mut self.readiness_probe) => self.take_probe(ready),
                step = finished(&mut self.customers.work) => { self.customers.conclude(step); None }
                step = finished(&mut self.bot_files.work) => { self.bot_files.conclude(step); None }
                seen = finished(&mut self.edits.watch) => { self.edited(seen); None }
                lives = finished(&mut self.liveness_probe) => lives.map(liveness),
                step = finished(&mut self.idling.work) => { self.idled(step); None }
                note = finished(&mut self.resting.files) => { self.filed(note); None }
                parts = finished(&mut self.tuned.reading) => { self.take_tuning(parts); None }
                () = finished(&mut self.log_change) => None,
                size = finished(&mut self.home_scan) => self.home_scanned(size),
                updated = finished(&mut self.updating) => {
                    self.updated(updated);
                    next_poll = Instant::now() + ANSWER_POLL;
                    None
                }
                () = tokio::time::sleep_until(next) => {
                    if due == Some(next) {
                        Some(self.time_event())
                    } else if report_at == Some(next) {
                        self.publish();
                        report_at = None;
                        continue;
                    } else {
                        let has_news;
                        (next_poll, has_news) = self.poll();
                        if !has_news {
                            continue;
                        }
                        None
                    }
                }
            };
            if event.is_some() || !host_is_gone {
                report_at = report_at.or_else(|| Some(Instant::now() + REPORT_DELAY));
            }
            self.proceed(event);
            next_poll = next_poll.min(self.regular_poll());
            if host_is_gone && self.life.at_rest() && !self.works_on_home() {
                return self.end(report_at.is_some());
            }
        }
    }

    fn permitted(&mut self, permit: Permit) -> Option<Event> {
        // A new assignment has outdated the fetch, and the launch would repeat it within the slot.
        if self.source_to_fetch().is_some() {
            drop(permit);
            self.ask_permit();
            return None;
        }
        self.permit = Some(Box::new(permit));
        Some(Event::Permit)
    }

    /// Returns whether the host works on the files of HOME, so that the agent is not gone yet.
    fn works_on_home(&self) -> bool {
        self.resting.files.is_some() || self.bot_files.is_writing()
    }

    fn proceed(&mut self, event: Option<Event>) {
        if let Some(event) = event {
            self.handle(event);
        }
        self.begin_due_work();
    }

    /// Starts the probes, scans and updates that are due.
    fn begin_due_work(&mut self) {
        self.read_tuning_next();
        self.follow_stop();
        self.follow_rest();
        if self.idling.rest.state().is_suspended() {
            return;
        }
        self.probe_next();
        self.scan_home_next();
        self.write_bot_files_next();
        self.update_next();
        self.check_next();
        self.watch_edits_next();
        if self.stopper().is_some() {
            // These steps may have removed an obstacle, and no further event would show that.
            self.follow_rest();
        }
    }

    /// Forgets the agent, which is gone from this node.
    fn end(&mut self, has_news: bool) {
        if has_news && self.node.observed.knows(&self.id) {
            self.publish();
        }
        self.forget();
        self.remove_group();
    }

    /// Returns when the supervision table needs its next [`Event::Time`].
    fn due(&self) -> Option<Instant> {
        let left = self.life.deadline()?.saturating_sub(boot_ms());
        Some(Instant::now() + Duration::from_millis(left))
    }

    /// Waits until the control group is empty, and returns the event for the orders that arrived
    /// meanwhile. Returns none if the host dropped the channel.
    ///
    /// Processes that init no longer knows may have left children. The next start must not inherit
    /// them, and the agent is not gone while they run.
    async fn wait_until_empty(&mut self, orders: &mut mpsc::Receiver<Order>) -> Option<Event> {
        let group = self.group.clone();
        let mut emptied = std::pin::pin!(kill_until_empty(&group));
        let mut must_restart = false;
        loop {
            let order = tokio::select! {
                () = &mut emptied => break,
                order = orders.next() => order?,
            };
            match order {
                // The crash history belongs to the previous assignment.
                Order::Assign(new) => must_restart |= !new.run | self.take_assignment(new),
                Order::Remove => (self.removing, must_restart) = (true, true),
                Order::Detach => self.detach(),
            }
        }
        Some(match (self.assignment.run && !self.removing, must_restart) {
            (false, _) => Event::Unwant,
            (true, true) => Event::Restart,
            (true, false) => Event::Want,
        })
    }

    /// Follows a new assignment: stops, restarts or keeps the agent.
    fn assign(&mut self, new: Arc<Assignment>) {
        let must_restart = self.take_assignment(new);
        match (self.assignment.run, must_restart) {
            (false, _) => self.handle(Event::Unwant),
            (true, true) => self.handle(Event::Restart),
            (true, false) => self.handle(Event::Want),
        }
    }

    /// Stores a new assignment. Returns whether the agent must be restarted for it.
    fn take_assignment(&mut self, new: Arc<Assignment>) -> bool {
        let old = std::mem::replace(&mut self.assignment, new);
        self.removing = false;
        // An earlier agent with the same name had another uid.
        let of = |assignment: &Assignment| (assignment.uid, assignment.generation);
        let moved = of(&old) != of(&self.assignment);
        if moved {
            self.starts = 0;
            self.resting.forget();
            self.ports_taken.clear();
            (self.restarted, self.killed) = (None, None);
        }
        // A new stop signal counts for the running process, too.
        self.life.follow(self.node.context.policy(&self.assignment));
        if old.uid != self.assignment.uid {
            self.log = self.node.log(&self.id);
            self.erase_purged_output();
            self.home_size = None;
            self.version = None;
            self.edits = Edits::default();
        }
        if self.assignment.run {
            self.node.log_masks.note(&self.log, &self.assignment, false);
        }
        self.begin_trial(&old);
        self.follow_build(&old);
        self.follow_route_ports(&old);
        moved || old.restarts != self.assignment.restarts
    }

    /// Follows an event, unless it is an order that a resting agent fulfils without a start.
    fn handle(&mut self, event: Event) {
        if !self.intercept(&event) {
            self.supervise(event);
        }
    }

    /// Passes an event to the supervision table and carries out the resulting actions.
    fn supervise(&mut self, event: Event) {
        let was = (self.life.state(), self.life.message().to_owned());
        if event == Event::Emptied {
            self.forget_stopped_child();
        }
        self.own_crashes += usize::from(self.is_own_crash(&event));
        self.life.retry_after(self.assignment.parked_retry_ms, boot_ms());
        let actions = self.life.on(event, boot_ms(), rand::random());
        // A healthy run or a requested restart clears the history.
        self.own_crashes = self.own_crashes.min(self.life.past().crashes_ms.len());
        let now = self.life.state();
        if was.0 != now {
            let message = self.life.message();
            tracing::debug!(agent = %self.id, from = ?was.0, to = ?now, message, "agent changed");
        }
        if self.life.comes_again() {
            let is_for_repair = self.life.repair_is_due();
            let repaired = if is_for_repair { "; repaired first" } else { "" };
            let why = format!("{}{repaired}", self.life.message());
            self.killed = None;
            self.restarted = Some(Restarted {
                start: self.starts,
                at_ms: clock::now().0,
                why,
                definition: self.assignment.definition,
                is_for_repair,
            });
        }
        for action in actions {
            self.carry_out(action);
        }
    }

    /// Stores the crash history, reports the agent's state, and releases the mounts of the previous
    /// process.
    fn publish(&mut self) {
        self.remember();
        self.report();
        if let Some(mounts) = self.old_mounts.take() {
            // The kernel dismantles the mounts when the last handle closes, which takes time.
            tokio::task::spawn_blocking(move || drop(mounts));
        }
    }

    /// Prepares for the end of the daemon, and keeps the crash history for the next one.
    fn detach(&mut self) {
        if !self.removing {
            self.remember();
            self.history.close();
        }
        self.removing = true;
    }

    /// Writes the crash history to disk.
    fn remember(&mut self) {
        // The next daemon must ask the agent again for an answer that is still due.
        let is_settled: bool = !self.is_updating() && !self.lacks_bot_files();
        let definition = self.given.definition().filter(|_| is_settled).unwrap_or_default();
        let past = self.life.past();
        if let Err(error) = self.history.keep(past, self.starts, &self.assignment, definition) {
            tracing::warn!(agent = %self.id, %error, "cannot store the crash history");
        }
    }

    /// Carries out one action of the supervision table.
    fn carry_out(&mut self, action: Action) {
        match action {
            Action::AskPermit => self.ask_permit(),
            Action::ReleasePermit => {
                self.building = build::Building::default();
                (self.permit_request, self.fetch) = (None, Fetch::default());
                if let Some(permit) = self.permit.take()
                    && self.life.state() == State::Ready
                {
                    permit.started();
                }
            }
            Action::Launch | Action::Repair => {
                self.is_repair = action == Action::Repair;
                if self.is_repair {
                    let why = self.life.message();
                    tracing::warn!(agent = %self.id, why, "running the agent's repair command");
                }
                self.node.log_masks.note(&self.log, &self.assignment, true);
                let start = Start {
                    id: self.id.clone(),
                    assignment: self.assignment.clone(),
                    number: self.starts + 1,
                    crashes: self.own_crashes,
                    repair: self.is_repair,
                    group: self.group.clone(),
                    limited: self.limited.take(),
                    log: self.log.clone(),
                    used_version: self.version.clone(),
                    build_failure: std::mem::take(&mut self.building.failure),
                    fetched: self.take_fetched(),
                };
                let launching = launch(self.node.clone(), self.class.clone(), start);
                self.launching = Some(Box::pin(self.bot_files.finish().then(|()| launching)));
            }
            Action::FinishCalls => self.finish_calls(),
            Action::Terminate => self.terminate(),
            Action::TerminateLeftovers => self.terminate_leftovers(),
            Action::Kill => self.kill(),
        }
    }

    /// Cleans up after the guard has killed all processes of the agent.
    async fn fenced(&mut self) {
        self.fetch = Fetch::default();
        // A note of rest must not land after the next task has started the agent.
        if let Some(files) = self.resting.files.take() {
            self.idling.rest.on(&[RestEvent::Down]);
            files.await;
        }
        self.bot_files.finish().await;
        if let Some(launching) = self.launching.take()
            && let Ok(launched) = launching.await
        {
            self.child = Some(launched.child);
        }
        // A process may have been launched under the next guard meanwhile.
        kill_until_empty(&self.group).await;
        if let Some(child) = &mut self.child {
            child.wait().await;
        }
        self.remove_group();
    }

    /// Deletes the crash history, unless the next daemon needs it.
    fn forget(&self) {
        if let Err(error) = self.history.forget() {
            tracing::debug!(agent = %self.id, %error, "cannot delete the crash history");
        }
    }

    /// Removes the empty control group.
    fn remove_group(&self) {
        self.class.limiter.remove(&self.class.group_name(&self.id));
        if let Err(error) = self.group.remove() {
            tracing::debug!(agent = %self.id, %error, "cannot remove the control group");
        }
    }
}
