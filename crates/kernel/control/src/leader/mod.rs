//! The tasks that run only on the leader, and decide where agents run.
//!
//! Read [`Leader::run`] first, which starts the loops of these folders:
//!
//! - `cluster/` fences silent and sick nodes, and keeps the voters.
//! - `agents/` places and moves agents, and talks to the hosts.
//! - `homes/` decides which nodes keep copies of the HOMEs, and makes backups.
//! - `rollouts/` gives agents their new definitions.
//! - `hosting/` counts usage, tries models, and purges fleets.
//!
//! The loops of the platform start through [`Leader::start_platform`].
//!
//! `driver/` wakes the tasks, and notices those that hang or keep failing.
//! Each task reads the state, calls a pure function of `fleet_core`, and proposes the result as a
//! command. Applying the command checks the decision again, so a task may act on an old state.
//!
//! This folder may import `registration` and the folders before it.

mod agents;
pub mod cluster;
pub mod driver;
pub mod homes;
pub mod hosting;
mod rollouts;

use std::{path::PathBuf, sync::Arc, time::Duration};

pub use agents::{hosts::observations::Observed, ongoing::count_moving, turns::Turns};
pub use cluster::healing::Remedies;
use fleet_client::Identity;
use fleet_core::State;
use fleet_definition::Runtimes;
use fleet_raft::Node;
use fleet_runtime::{Timers, task::boxed};
use fleet_types::LeaseTiming;
pub use homes::copies::Copies;
pub use hosting::{
    budgets::Budgets,
    ledger::{Ledger, Spending},
    usage::Meters,
};
pub use rollouts::host_view::HostView;
use tokio::task::JoinSet;

use self::{
    agents::{hosts, moves, placing, relocation},
    cluster::{
        agreed_time, elections, fencing, healing, keys, links, meeting, outages, raft_members,
        signs, voters,
    },
    driver::{Driver, Duty, Rhythm, Topic},
    homes::{backups, copies, lists},
    hosting::{purges, usage},
    rollouts::changes,
};
use crate::{data_dir::VoterSecrets, lease::table::Leases, proposer::Proposer};

/// Pause before a failed step is tried again.
pub const RETRY: Duration = Duration::from_millis(200);
/// Time for which a task collects further log entries before it reads the state. A task that woke
/// for every entry would delay the entry that it waits for next.
const GATHER: Duration = Duration::from_millis(5);
/// Number of nodes beyond which the pauses between checks grow, so that the load stays small.
const NODES_AT_FULL_RATE: usize = 50;

/// Everything that the leader's tasks share.
#[derive(Clone)]
pub struct Leader {
    /// This node's Raft instance.
    pub raft: Node,
    /// Proposes commands to Raft.
    pub proposer: Proposer,
    /// The leader's record of the leases that it grants.
    pub leases: Arc<Leases>,
    /// Durations of leases and of the waiting times that follow from them.
    pub timing: LeaseTiming,
    /// Waiting times from this node's configuration.
    pub timers: Timers,
    /// This node's certificate, with which the leader calls hosts.
    pub identity: Identity,
    /// Key from which the gateway tokens of agents are derived.
    pub agent_token_key: [u8; 32],
    /// The keys of the voters, which go into backups.
    pub secrets: VoterSecrets,
    /// This node's data directory.
    pub data_dir: PathBuf,
    /// The runtimes that this node knows.
    pub runtimes: Runtimes,
    /// The hosts' reports on their agents.
    pub observed: Arc<Observed>,
    /// The HOMEs and copies that the hosts have.
    pub copies: Arc<Copies>,
    /// The blocked ports and wrong clocks that the leader has found.
    pub links: Arc<links::Links>,
    /// Wakes and watches the tasks.
    pub driver: Arc<Driver>,
    /// The tokens that the hosts have counted.
    pub meters: Arc<Meters>,
    /// Starts the loops of the platform for a term, each with [`Leader::start`].
    pub start_platform: fn(&Leader, &mut JoinSet<()>, u64),
}

impl Leader {
    /// Returns whether the cluster is so large that idle connections and empty hosts get fewer
    /// checks.
    fn is_large(state: &State) -> bool {
        state.nodes().len() > NODES_AT_FULL_RATE
    }

    /// Starts a loop, which ends with the term.
    pub fn start<F>(
        &self,
        loops: &mut JoinSet<()>,
        rhythm: Rhythm,
        run: impl FnOnce(Self, Duty) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        loops.spawn(boxed(run(self.clone(), self.driver.add(rhythm))));
    }

    /// Starts all loops of a term.
    fn start_all(&self, loops: &mut JoinSet<()>, term: u64) {
        let Self { driver, raft, .. } = self.clone();
        loops.spawn(boxed(async move { driver::announce(&driver, &raft).await }));
        self.start(loops, fencing::RHYTHM, fencing::run);
        self.start(loops, healing::RHYTHM, healing::run);
        self.start(loops, outages::RHYTHM, |leader, duty| outages::run(leader, duty, term));
        self.start(loops, elections::RHYTHM, |leader, duty| elections::run(leader, duty, term));
        self.start(loops, placing::RHYTHM, placing::run);
        self.start(loops, moves::RHYTHM, moves::run);
        self.start(loops, copies::RHYTHM, copies::run);
        self.start(loops, lists::RHYTHM, lists::run);
        self.start(loops, relocation::RHYTHM, relocation::run);
        self.start(loops, changes::RHYTHM, changes::run);
        self.start(loops, backups::RHYTHM, backups::run);
        self.start(loops, raft_members::RHYTHM, raft_members::run);
        self.start(loops, voters::RHYTHM, voters::run);
        self.start(loops, keys::RHYTHM, keys::run);
        self.start(loops, links::RHYTHM, links::run);
        self.start(loops, signs::RHYTHM, signs::run);
        self.start(loops, signs::lease_port::RHYTHM, signs::lease_port::run);
        self.start(loops, agreed_time::RHYTHM, agreed_time::run);
        (self.start_platform)(self, loops, term);
        self.start(loops, usage::RHYTHM, usage::run);
        self.start(loops, purges::RHYTHM, purges::run);
        self.start(loops, meeting::RHYTHM, meeting::run);
        self.start(loops, hosts::RHYTHM, |leader, duty| hosts::run(leader, duty, term));
    }

    /// Runs the tasks whenever this node leads. Never returns.
    pub async fn run(self) {
        let mut status = self.raft.status();
        loop {
            while !status.is_leader {
                status = self.raft.status_after(&status).await;
            }
            let term = status.term;
            // This call succeeds only once an entry of this term is committed.
            if self.raft.linearize().await.is_err() {
                tokio::time::sleep(RETRY).await;
                status = self.raft.status();
                continue;
            }
            self.leases.begin_term(self.raft.since_predecessors(term), &self.timing);
            self.leases.note_outage(self.raft.outage_before(term));
            self.observed.clear();
            self.raft.read(|state| self.meters.forget_purged(state));
            self.raft.read(|state| self.copies.clear(state, &self.timers));
            self.observed.turns.reset(&self.timers);
            tracing::info!(raft.term = term, "this node leads");
            crate::proposer::await_agreed_time(&self.raft).await;
            let leader = Self { proposer: self.proposer.of(term), ..self.clone() };
            let mut loops = JoinSet::new();
            leader.start_all(&mut loops, term);
            while status.is_leader && status.term == term {
                status = self.raft.status_after(&status).await;
                self.driver.wake(&[Topic::Raft]);
            }
            loops.shutdown().await;
            self.leases.end_term();
            tracing::info!(raft.term = term, "this node no longer leads");
        }
    }
}
