//! Finds out on the node of an agent that an acknowledgement needs no round.
//!
//! # Problem
//! Most answers of a database follow no write, and a call to the keeper takes many times as long as
//! such an answer.
//!
//! # Choice
//! The kernel queues an event before most writes return, and all other writes change the times of
//! a file that somebody has opened. So the node takes the events, and compares those files
//! (`unwatched.rs` in `fleet_home`).
//!
//! # Guarantees
//! - A copy passes only if its keeper has confirmed the latest round with changes.
//! - A HOME in which a copied file is mapped for writing, or may have an asynchronous write in
//!   flight, never passes.

use std::sync::Arc;

use fleet_runtime::shares::on_thread;
use fleet_types::NodeId;

use crate::homes::{demands::Run, serving::Remembered, table::NodeHomes};

impl Remembered {
    /// Returns whether a keeper with the round `safe_round` has this state of `generation`.
    fn is_kept(&self, generation: u64, safe_round: u64) -> bool {
        let is_numbered: bool = self.number.generation == generation && self.number.round > 0;
        is_numbered && self.changed_in <= safe_round
    }
}

impl NodeHomes {
    /// Returns whether a keeper with the round `safe_round` has all that the agent wrote before the
    /// call.
    pub(crate) async fn lacks_nothing(
        self: &Arc<Self>,
        (agent, generation): &Run,
        keeper: NodeId,
        safe_round: u64,
    ) -> bool {
        let key = (agent.clone(), keeper);
        let generation: u64 = *generation;
        let is_kept = move |copy: &Remembered| copy.is_kept(generation, safe_round);
        let may_pass = |copy: &mut Remembered| Some(is_kept(copy) && copy.index.seems_unchanged());
        if self.serving.with_copy(&key, may_pass) != Some(true) {
            return false;
        }
        let homes: Arc<Self> = self.clone();
        let verify =
            move || homes.serving.look_at(&key, |copy| is_kept(copy) && copy.index.verify(0));
        on_thread(&agent.fleet, verify).await.unwrap_or(false)
    }
}
