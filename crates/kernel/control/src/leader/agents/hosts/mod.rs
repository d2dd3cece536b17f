//! Keeps one session with each registered host, which decides what the host is told.
//!
//! Read `session.rs` first, which describes the steps of a session.
//!
//! - `backlog.rs` joins the reports that wait for a busy session.
//! - `builds.rs` names the builds of agents, and sends a host its orders for builds.
//! - `changes.rs` wakes a session when a record changes that concerns its host.
//! - `conditions.rs` collects the facts for the condition of an agent.
//! - `loads.rs` polls a host for the memory and the processor time of its agents.
//! - `models.rs` sends a host its model routes, and reads the tokens that it has counted.
//! - `needs.rs` tells a host which agents must start first.
//! - `observations.rs` holds the reports of all hosts in memory.
//! - `reports.rs` records in the state those reports that the state needs.

mod backlog;
mod builds;
mod changes;
mod conditions;
mod files;
mod first_agent;
mod loads;
mod models;
mod needs;
pub(in crate::leader) mod observations;
pub(in crate::leader) use changes::members;
mod purges;
mod reports;
mod session;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fleet_core::NodeStatus;
use fleet_types::{Epoch, NodeId};
use tokio::task::JoinSet;

use self::{changes::ChangeRouter, session::Session};
use crate::leader::{
    Leader,
    driver::{Duty, Next, Rhythm, Topic},
};

/// The epoch and the address of a host. A session ends when either changes.
type Place = (Epoch, String);

pub(in crate::leader) const RHYTHM: Rhythm =
    Rhythm::new("sessions with hosts", &[Topic::Nodes]).stretched(20, Duration::from_millis(500));

/// Keeps a session with every registered host.
pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty, term: u64) {
    let mut sessions: BTreeMap<NodeId, (Place, tokio::task::AbortHandle)> = BTreeMap::new();
    let mut tasks = JoinSet::new();
    let router = Arc::new(ChangeRouter::new());
    leader.start(&mut tasks, changes::RHYTHM, |leader, duty| router.clone().run(leader, duty));
    loop {
        let hosts: BTreeMap<NodeId, Place> = leader.raft.read(|state| {
            let active = state.nodes().values().filter(|n| n.status == NodeStatus::Active);
            active.map(|n| (n.id, (n.epoch, n.address.peer.clone()))).collect()
        });
        sessions.retain(|node, (place, session)| {
            let keep = hosts.get(node) == Some(place);
            if !keep {
                session.abort();
                router.close(*node);
                leader.observed.forget_node(*node);
                // A node that registers again may have lost the HOME of an agent between two nodes.
                if hosts.contains_key(node) && leader.raft.read(has_agents_between_nodes) {
                    leader.copies.note_loss(&hosts.keys().copied().collect());
                }
                leader.copies.forget_node(*node);
                leader.meters.note_problem(*node, String::new());
            }
            keep
        });
        for (node, (epoch, address)) in hosts {
            sessions.entry(node).or_insert_with(|| {
                let session = Session {
                    leader: leader.clone(),
                    term,
                    node,
                    epoch,
                    changes: router.open(node),
                    members: router.members(),
                    removals: router.removals(),
                    settings: router.settings(),
                };
                ((epoch, address.clone()), tasks.spawn(session.run(address)))
            });
        }
        while tasks.try_join_next().is_some() {}
        duty.rest(Next::Change).await;
    }
}

fn has_agents_between_nodes(state: &fleet_core::State) -> bool {
    state.agents().values().any(|agent| agent.placement.as_ref().is_none_or(|it| it.evicting))
}
