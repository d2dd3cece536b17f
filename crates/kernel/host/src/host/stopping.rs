//! Stops agents: when a lease has ended, when the daemon ends, or all at once.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use fleet_proto::host::Assignment;
use fleet_types::{AgentClass, AgentId, Epoch};
use futures::future::join_all;

use crate::{
    agent::Order,
    host::{AgentTask, Host, class_of},
};

/// Pause between two checks whether all agents have ended for a shutdown.
const STOPPED_POLL: Duration = Duration::from_millis(20);

impl Host {
    /// Ends the tasks of all agents that the end of the node's lease has killed, and waits for
    /// them.
    ///
    /// After that, no such agent runs, and none starts until a new epoch begins.
    pub async fn fenced(&self) {
        self.state.lock().expect("no holder panics").epoch = Epoch(0);
        self.ended(AgentClass::Strict).await;
    }

    /// Ends the tasks of a class whose agents were all killed, and waits for them.
    async fn ended(&self, of: AgentClass) {
        let (tasks, ended) = {
            let mut state = self.state.lock().expect("no holder panics");
            let of_class =
                |(id, running): (&AgentId, &AgentTask)| (running.class == of).then(|| id.clone());
            let ended: BTreeSet<AgentId> = state.agents.iter().filter_map(of_class).collect();
            // A task ends when its channel closes.
            state.agents.retain(|_, running| running.class != of);
            (std::mem::take(&mut state.tasks[of as usize]), ended)
        };
        tasks.join_all().await;
        self.shared.observed.forget(&ended);
    }

    /// Restarts the agents of a class that outlasts the node's lease. These agents end with the
    /// lease of their class or with their guard. Those that are still assigned start again under
    /// the next lease.
    pub(super) async fn restart_when_ended(self, of: AgentClass) {
        let mut lease = self.class_context(of).guard.watch();
        // Waiting fails only if the sender is gone, but the guard's handle holds it.
        while lease.wait_for(Option::is_some).await.is_ok() {
            let _ = lease.wait_for(Option::is_none).await;
            self.ended(of).await;
            let _ = lease.wait_for(Option::is_some).await;
            self.start_assigned(of);
        }
    }

    /// Starts the missing tasks of a class for assignments of the current epoch.
    fn start_assigned(&self, of: AgentClass) {
        let mut state = self.state.lock().expect("no holder panics");
        if state.assignments.epoch != state.epoch.0 {
            return;
        }
        let missing = |(id, assigned): &(&AgentId, &Arc<Assignment>)| {
            class_of(assigned) == of && !state.agents.contains_key(id)
        };
        let missing = state.assignments.agents.iter().filter(missing);
        let missing: Vec<_> =
            missing.map(|(id, assigned)| (id.clone(), state.in_force(assigned))).collect();
        let _batch = self.shared.start_queue.batch();
        for (id, assigned) in missing {
            self.start_task(&mut state, id, assigned, None);
        }
    }

    /// Kills all agents at once and waits until none runs.
    pub async fn kill_all(&self) {
        // This prevents new starts, even if a restarted guard receives a new lease.
        self.state.lock().expect("no holder panics").epoch = Epoch(0);
        let ended = AgentClass::ALL.into_iter().zip(&*self.classes).map(|(class, context)| {
            let mut lease = context.guard.watch();
            context.guard.end();
            async move {
                // While the system shuts down, no new guard may come to report the end of the
                // lease. So also check the control group itself.
                tokio::select! {
                    _ = lease.wait_for(Option::is_none) => {}
                    _ = context.group.emptied() => {}
                }
                self.ended(class).await;
            }
        });
        join_all(ended).await;
    }

    /// Stops all agents for good and waits for them, while the host goes on to follow the leader.
    ///
    /// The leader can therefore move each agent as soon as the agent has ended.
    pub async fn stop_for_shutdown(&self) {
        {
            let mut state = self.state.lock().expect("no holder panics");
            state.is_shutting_down = true;
            // The previous node of an agent that has just arrived may shut down, too.
            let arrived = state.assignments.agents.values().filter(|it| it.home_source.is_some());
            arrived.for_each(|assignment| self.bring_home(assignment));
        }
        let mut ordered = BTreeSet::new();
        while self.order_stops(&mut ordered) {
            tokio::time::sleep(STOPPED_POLL).await;
        }
    }

    /// Orders the tasks that are not in `ordered` to stop. Returns whether an agent may still run.
    fn order_stops(&self, ordered: &mut BTreeSet<AgentId>) -> bool {
        let mut state = self.state.lock().expect("no holder panics");
        let mut may_run = false;
        for (id, task) in state.agents.iter_mut().filter(|(_, task)| !task.orders.is_closed()) {
            // A full queue takes the order at the next call.
            if !ordered.contains(id) && task.orders.try_send(Order::Detach).is_ok() {
                ordered.insert(id.clone());
            }
            may_run |= !self.shared.observed.is_gone(id, task.revision);
        }
        may_run
    }

    /// Stops all agents and waits for them. Each agent has the stop timeout of its runtime.
    pub async fn stop_all(&self) {
        let tasks = {
            let mut state = self.state.lock().expect("no holder panics");
            // From here on, the host rejects the leader's messages, so that no agent starts again.
            state.epoch = Epoch(0);
            for mut running in std::mem::take(&mut state.agents).into_values() {
                // If the queue is full, the task ends because its channel closes.
                let _ = running.orders.try_send(Order::Detach);
            }
            std::mem::take(&mut state.tasks)
        };
        for tasks in tasks {
            tasks.join_all().await;
        }
    }
}
