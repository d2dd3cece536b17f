//! Starts and stops one scripted agent, and reports each step.

use std::{sync::Arc, time::Duration};

use fleet_definition::models::entry_key;
use fleet_proto::{
    host::{Assignment, Observation, Restarted},
    v1::agent::State,
};
use fleet_types::AgentId;
use tokio::{sync::watch, time::sleep};
use tokio_util::sync::CancellationToken;

use super::ScriptedHost;
use crate::script::{Message, Outcome};

/// Time for a start, for a stop, and for the pause after a crash. It is not zero, so that the
/// leader meets the states in between.
const STEP: Duration = Duration::from_millis(300);

/// One run of an agent.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) pid: u32,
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
    restarted: Option<Restarted>,
}

impl Supervisor {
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
            gone: state == State::Stopped,
            ..Observation::default()
        };
        if let Some(amend) = self.host.world.scripts.with(&self.id, |script| script.amendment) {
            amend(&mut observation);
        }
        self.host.observed.report(&self.id, observation);
    }

    async fn run(mut self) {
        while !self.lease.is_cancelled() {
            let order: Arc<Assignment> = self.orders.borrow_and_update().clone();
            if order.run {
                self.run_process(order).await;
            } else {
                self.report(State::Stopped, 0);
                // The sender goes with the lease, or when the agent has left the node.
                if self.orders.changed().await.is_err() {
                    return;
                }
            }
        }
    }

    /// Creates a process. Panics if the agent still runs on any node.
    fn launch(&mut self, order: Arc<Assignment>) -> Process {
        self.starts += 1;
        self.host.open_home(&self.id, &order);
        self.host.state().last_pid += 1;
        let pid: u32 = self.host.state().last_pid;
        let process: Process =
            Process { pid, started_with: order, ended: self.lease.child_token() };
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
        self.report(State::Starting, process.pid);
        sleep(STEP).await;
        self.host.state().ready.insert(self.id.clone(), process.clone());
        while !process.ended.is_cancelled() && process.may_go_on(&self.orders.borrow_and_update()) {
            self.report(State::Ready, process.pid);
            process.ended.run_until_cancelled(self.orders.changed()).await;
        }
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
        } else {
            self.report(State::Stopping, process.pid);
        }
        sleep(STEP).await;
        process.ended.cancel();
    }
}

impl ScriptedHost {
    /// Lets an agent follow `first` and all further orders, until the lease ends.
    pub(super) fn supervise(
        &self,
        id: AgentId,
        first: Arc<Assignment>,
        lease: CancellationToken,
    ) -> watch::Sender<Arc<Assignment>> {
        let (sender, orders) = watch::channel(first);
        let supervisor: Supervisor = Supervisor {
            host: self.clone(),
            id,
            orders,
            lease: lease.clone(),
            starts: 0,
            restarted: None,
        };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = lease.cancelled() => {}
                () = supervisor.run() => {}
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
