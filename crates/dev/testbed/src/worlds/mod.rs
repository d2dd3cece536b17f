//! Searches for faults in random worlds.
//!
//! A seed chooses a cluster, its faults and the work of its operator (`plot.rs`). The real daemons
//! run with scripted hosts on a network in memory (`machines.rs`), and `stage.rs` plays the events.
//! Then the faults stay, and `judge.rs` looks only at what became of the agents.
//! `alarms.rs` demands a ground for each problem in `status`.
//!
//! A seed fixes the plot. It does not fix the elections, so a failure may need several runs.
//!
//! `scene.rs` plays a plot that a test has written.

mod alarms;
mod judge;
mod machines;
mod plot;
mod scene;
mod stage;

use std::{collections::BTreeMap, sync::Arc};

pub use self::scene::Scene;
use self::{
    machines::Founding,
    plot::{Plot, VOTERS},
    stage::Stage,
};

/// Plays worlds, and founds each size of cluster only once.
#[derive(Default)]
pub struct Search {
    foundings: BTreeMap<usize, Founding>,
}

impl Search {
    /// Plays the world of a seed.
    ///
    /// # Errors
    /// The story of a world that has not met the judge's demands.
    pub fn play(&mut self, seed: u64) -> Result<(), String> {
        let plot = Plot::from_seed(seed);
        let nodes = plot.nodes;
        let founding = self.foundings.entry(nodes).or_insert_with(|| Founding::new(nodes, VOTERS));
        let stage = Arc::new(Stage::new(founding.nodes.clone(), founding.operator.clone()));
        let played = stage.clone();
        let verdict = founding.run(&stage, async move {
            played.play(plot).await;
            judge::watch(&played).await
        });
        verdict.map_err(|why| {
            format!("world {seed}, of {nodes} nodes:\n{}FAILED: {why}", stage.story())
        })
    }
}
