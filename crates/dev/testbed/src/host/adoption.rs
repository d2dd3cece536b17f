//! Lets agents outlive their daemon, for as long as the lease lasts.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_runtime::clock;
use fleet_types::NodeId;
use tokio::time::sleep;

use super::{ScriptedHost, State, World};

impl World {
    /// Notes the death of a daemon. The result plays the guard, and must run on another machine.
    pub(crate) fn lose_daemon(&self, node: NodeId) -> impl Future<Output = ()> + use<> {
        self.homes().forget_orders(node);
        let state = self.states.lock().expect("no holder panics").get(&node).cloned();
        let state: Arc<Mutex<State>> = state.unwrap_or_default();
        let lease = move || {
            let state = state.lock().expect("no holder panics");
            (state.lease.clone(), state.deadline_ms)
        };
        let (token, deadline_ms) = lease();
        async move {
            sleep(Duration::from_millis(deadline_ms.saturating_sub(clock::raw_ms()))).await;
            if lease().1 == deadline_ms {
                token.cancel();
            }
        }
    }
}

impl ScriptedHost {
    /// Takes over the ledger and the living agents of the node's previous daemon, if there was one.
    pub(crate) fn adopting(mut self) -> Self {
        let node: NodeId = self.me.node;
        let world: &World = &self.world;
        self.state =
            world.states.lock().expect("no holder panics").entry(node).or_default().clone();
        self.adopt();
        self
    }

    fn adopt(&self) {
        if self.state().epoch == 0 || self.state().lease.is_cancelled() {
            return self.end_epoch();
        }
        let latest = self.world.latest.lock().expect("no holder panics").clone();
        let state: &mut State = &mut self.state();
        state.orders.clear();
        state.missing.clear();
        state.nodes = None;
        for (id, order) in state.assignments.agents.iter().chain(&state.assignments.leaving) {
            let process = latest.get(id).cloned();
            let living = process.filter(|it| it.node == self.me.node && !it.ended.is_cancelled());
            let supervise = || self.supervise(id, order, &state.lease, living);
            state.orders.entry(id.clone()).or_insert_with(supervise);
        }
        self.leased.send_replace(true);
    }
}
