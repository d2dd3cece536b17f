//! Starts and stops one scripted agent, and reports each step.

use std::{sync::Arc, time::Duration};

use fleet_definition::models::entry_key;
use fleet_proto::{
    host::{Assignment, Observation, Restarted},
    v1::{ChannelStatus, agent::State, channel_status},
};
use fleet_types::{AgentId, Epoch, NodeId};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    ScriptedHost,
    guests::WRITE_PAUSE,
    resting::{LOOK, idle_time},
};
use crate::script::{Defect, Message, Outcome};

/// Time for a start, for a stop, and for the pause after a crash. It is not zero, so that the
/// leader meets the states in between.
const STEP: Duration = Duration::from_millis(300);

/// Number of crashes in a row that park an agent with a defect, after about 70 s as on a real host.
const CRASHES_MAX: u32 = 6;

/// One run of an agent.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) pid: u32,
    pub(super) node: NodeId,
    /// The order with which the process has started.
    pub(super) started_with: Arc<Assignment>,
    /// Cancelled when the process has ended, at the latest with the lease.
    pub(super) ended: CancellationToken,
}

impl Process {
    fn may_go_on(&self, order: &Assignment) -> bool {
        let key = |it: &Assignment| (it.uid, it.generation, it.restarts);
        order.run && key(order) == key(&self.started_with)
    }
}

struct Supervisor {
    host: ScriptedHost,
    id: AgentId,
    orders: watch::Receiver<Arc<Assignment>>,
    lease: CancellationToken,
    starts: u32,
    crashes: u32,
    restarted: Option<Restarted>,
    /// True from the end of the idle time until the next process is ready.
    is_resting: bool,
}

impl Supervisor {
    fn defect(&self) -> Option<Defect> {
        self.host.world.scripts.with(&self.id, |it| it.defects.get(&self.host.me.node).copied())
    }

    /// Waits for a new order, for the shutdown, or for the end of a pause.
    async fn rest(&mut self, pause: Duration) {
        tokio::select! {
            Ok(()) = self.orders.changed() => {}
            () = self.host.closing.cancelled() => {}
            () = sleep(pause) => {}
        }
    }

    fn report(&self, state: State, pid: u32) {
        let order: Arc<Assignment> = self.orders.borrow().clone();
        let mut observation: Observation = Observation {
            fleet: order.fleet.clone(),
            agent: order.agent.clone(),
            uid: order.uid,
            generation: order.generation,
            revision: order.revision,
            state: state.into(),
            pid,
            starts: self.starts,
            restarted: self.restarted.clone(),
            is_resting: self.is_resting && state == State::Ready,
            gone: state == State::Stopped,
            is_curable: state == State::CrashLooping,
            has_not_arrived: self.host.awaits_home(&self.id, &order),
            ..Observation::default()
        };
        if state == State::Ready && self.defect() == Some(Defect::Channel) {
            let state = channel_status::State::Failing.into();
            observation.channels.push(ChannelStatus {
                name: "telegram".into(),
                state,
                ..Default::default()
            });
        }
        if let Some(amend) = self.host.world.scripts.with(&self.id, |script| script.amendment) {
            amend(&mut observation);
        }
        self.host.observed.report(&self.id, observation);
    }

    async fn run(mut self, adopted: Option<Process>) {
        if let Some(process) = adopted {
            self.starts += 1;
            self.watch(process).await;
        }
        // The wait fails only when the sender is gone, and the host holds the sender.
        let _ = self.host.leased.subscribe().wait_for(|is_leased| *is_leased).await;
        while !self.lease.is_cancelled() {
            let order: Arc<Assignment> = self.orders.borrow_and_update().clone();
            if order.run && !self.host.closing.is_cancelled() {
                if self.prepare(&order).await && self.await_call().await {
                    self.run_process(order).await;
                }
            } else {
                self.is_resting = false;
                if let Some(record) = self.host.world.records().get_mut(&self.id) {
                    record.has_stopped_in_order |= self.starts > 0;
                }
                self.report(State::Stopped, 0);
                // The sender goes with the lease, or when the agent has left the node.
                if self.orders.changed().await.is_err() {
                    return;
                }
            }
        }
    }

    /// Returns whether the HOME is there, and the order is still the latest.
    async fn prepare(&mut self, order: &Assignment) -> bool {
        let host = self.host.clone();
        let id = self.id.clone();
        if host.awaits_home(&id, order) {
            self.report(State::Provisioning, 0);
        }
        let opened = tokio::select! {
            biased;
            opened = host.open_home(&id, order) => opened,
            () = self.rest(Duration::MAX) => return false,
        };
        if opened.is_err() {
            self.report(State::BackingOff, 0);
            self.rest(Duration::from_secs(2)).await;
        }
        opened.is_ok()
    }

    /// Returns whether the agent is to start. A resting agent waits for a call or a new order.
    async fn await_call(&mut self) -> bool {
        if self.is_resting {
            self.report(State::Ready, 0);
        }
        while self.is_resting && !self.host.is_called(&self.id) {
            sleep(LOOK).await;
            if self.orders.has_changed().unwrap_or(true) || self.host.closing.is_cancelled() {
                return false;
            }
        }
        true
    }

    /// Reports the ready process, until it ends or has to stop.
    async fn serve(&mut self, process: &Process) {
        let has_guests = self.host.world.has_guests;
        let mut reported = None;
        let mut last_work: Instant = Instant::now();
        self.is_resting = false;
        while !process.ended.is_cancelled()
            && !self.host.closing.is_cancelled()
            && process.may_go_on(&self.orders.borrow_and_update())
        {
            let news = (self.orders.borrow().clone(), self.defect());
            if reported.replace(news.clone()) != Some(news) {
                self.report(State::Ready, process.pid);
            }
            if has_guests && self.defect().is_none() {
                tokio::spawn(self.host.clone().write(self.id.clone(), process.clone()));
            }
            if self.host.may_rest(&self.id, &process.started_with, &mut last_work) {
                self.is_resting = true;
                return;
            }
            let quiet = idle_time(&process.started_with).map_or(Duration::MAX, |_| LOOK);
            let pause = if has_guests { WRITE_PAUSE } else { quiet };
            process.ended.run_until_cancelled(self.rest(pause)).await;
            if self.defect() == Some(Defect::Crash) {
                process.ended.cancel();
            }
        }
    }

    /// Pauses after a crash that will repeat.
    async fn back_off(&mut self) {
        self.crashes += 1;
        if self.crashes < CRASHES_MAX {
            self.rest(Duration::from_millis(800 << self.crashes)).await;
        } else {
            self.report(State::CrashLooping, 0);
            self.rest(Duration::MAX).await;
            self.crashes = 0;
        }
    }

    /// Creates a process. Panics if the agent still runs on any node.
    fn launch(&mut self, order: Arc<Assignment>) -> Process {
        self.starts += 1;
        self.host.note_start(&self.id);
        self.host.state().last_pid += 1;
        let pid: u32 = self.host.state().last_pid;
        let process: Process = Process {
            pid,
            node: self.host.me.node,
            started_with: order,
            ended: self.lease.child_token(),
        };
        let previous: Option<Process> = self
            .host
            .world
            .latest
            .lock()
            .expect("no holder panics")
            .insert(self.id.clone(), process.clone());
        assert!(previous.is_none_or(|it| it.ended.is_cancelled()), "{} runs twice", self.id);
        process
    }

    async fn run_process(&mut self, order: Arc<Assignment>) {
        std::fs::create_dir_all(self.host.files.home(&self.id)).expect("a writable folder");
        let process: Process = self.launch(order);
        if !self.is_resting {
            self.report(State::Starting, process.pid);
        }
        sleep(STEP).await;
        self.watch(process).await;
    }

    /// Follows a process that has started, until it has ended.
    async fn watch(&mut self, process: Process) {
        self.host.state().ready.insert(self.id.clone(), process.clone());
        self.serve(&process).await;
        self.host.state().ready.remove(&self.id);
        if process.ended.is_cancelled() {
            self.restarted = Some(Restarted {
                start: self.starts,
                at_ms: fleet_runtime::clock::now().0,
                why: "ended by itself with exit code 1".into(),
                definition: process.started_with.definition,
                is_for_repair: false,
            });
            self.report(State::BackingOff, 0);
            if self.defect() == Some(Defect::Crash) && process.may_go_on(&self.orders.borrow()) {
                self.back_off().await;
            }
        } else if self.is_resting {
            self.report(State::Ready, 0);
        } else {
            self.report(State::Stopping, process.pid);
        }
        sleep(STEP).await;
        process.ended.cancel();
    }
}

impl ScriptedHost {
    /// Returns the epoch, and a future that stops all agents for good.
    pub(crate) fn close(&self) -> (Epoch, impl Future<Output = ()>) {
        let stop = async {
            self.closing.cancel();
            sleep(STEP * 3).await;
        };
        (Epoch(self.state().epoch), stop)
    }

    /// Lets an agent follow `first` and all further orders, until the lease ends.
    pub(super) fn supervise(
        &self,
        id: &AgentId,
        first: &Arc<Assignment>,
        lease: &CancellationToken,
        adopted: Option<Process>,
    ) -> watch::Sender<Arc<Assignment>> {
        let (sender, orders) = watch::channel(first.clone());
        let lease: CancellationToken = lease.clone();
        let supervisor: Supervisor = Supervisor {
            host: self.clone(),
            id: id.clone(),
            orders,
            lease: lease.clone(),
            starts: 0,
            crashes: 0,
            restarted: None,
            is_resting: false,
        };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = lease.cancelled() => {}
                () = supervisor.run(adopted) => {}
            }
        });
        sender
    }

    /// Lets a process work on a message. The work ends with the process.
    pub(super) async fn work(
        &self,
        id: &AgentId,
        process: &Process,
        text: String,
        session: String,
    ) -> Outcome {
        let order: &Assignment = &process.started_with;
        let message: Message = Message {
            text,
            session,
            environment: order.spec.clone().unwrap_or_default().environment,
            fleet: self.listener.with_bearer(&entry_key(order)),
        };
        let reacting = process.ended.run_until_cancelled(self.world.scripts.react(id, message));
        let outcome: Outcome = reacting.await.unwrap_or(Outcome::Crash);
        if matches!(outcome, Outcome::Crash) {
            process.ended.cancel();
        }
        outcome
    }
}
