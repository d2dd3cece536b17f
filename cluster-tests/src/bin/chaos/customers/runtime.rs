//! The kinds of agents that can serve the customers.
//!
//! A further runtime needs a variant of [`Runtime`] and a manifest in `agents/customers`.

use std::{env, fs, os::unix::fs::symlink, path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use cluster_tests::{Cluster, nanobots, read_checkout};

use super::{nodes::NODES, record::Channel};

#[derive(Clone, Copy, ValueEnum)]
pub enum Runtime {
    /// Small programs that store each message before they acknowledge it
    Cheap,
    /// Real gateways, from the installation that FLEET_OPENCLAW names
    Openclaw,
    /// Real nanobots, from the folder of installations that FLEET_RUNTIMES names
    Nanobot,
}

/// The properties of a runtime on which a run depends.
pub struct Traits {
    pub manifest: &'static str,
    /// Default for `--channels`.
    pub channels: &'static [Channel],
    /// Default for `--rate`.
    pub rate: u32,
    /// Number of customers of each channel, who write in turn.
    pub customers: u64,
    /// Longest wait for an answer that counts as service.
    pub usual_wait: Duration,
    /// Longest time for which a customer may wait while `status` names nothing.
    pub unnamed_max: Duration,
    /// Longest time until agents serve again, on a busy machine.
    pub healing: Duration,
}

impl Runtime {
    pub fn traits(self) -> Traits {
        match self {
            Self::Cheap => Traits {
                manifest: "cheap.yaml",
                channels: &[Channel::Polling, Channel::Webhook, Channel::Chat, Channel::Stored],
                rate: 100,
                customers: 6,
                usual_wait: Duration::from_secs(2),
                unnamed_max: Duration::from_secs(60),
                healing: Duration::from_secs(180),
            },
            Self::Openclaw => Traits {
                manifest: "openclaw.yaml",
                channels: &[Channel::Polling, Channel::Webhook],
                rate: 0,
                // Few customers write twice, because the model would then also answer a message
                // whose turn the gateway has dropped.
                customers: 32,
                usual_wait: Duration::from_secs(20),
                // A turn may rest for a minute, and the node learns of that with its next probe.
                unnamed_max: Duration::from_secs(120),
                healing: Duration::from_secs(900),
            },
            Self::Nanobot => Traits {
                manifest: "nanobot.yaml",
                healing: Duration::from_secs(240),
                ..Self::Openclaw.traits()
            },
        }
    }

    /// Puts the runtime where agents can read it, and returns the nodes' settings for it.
    pub fn install(self, cluster: &Cluster) -> Result<String> {
        match self {
            Self::Cheap => {
                let program: String = read_checkout("cluster-tests/agents/customers/bot.py");
                fs::write(cluster.shared().join("bot.py"), program)?;
                Ok(String::new())
            }
            Self::Nanobot => nanobots::install(cluster),
            Self::Openclaw => {
                let folder: PathBuf = openclaw_with_cache(cluster)?;
                let node: PathBuf = folder.join("node");
                let package: PathBuf = folder.join("node_modules/openclaw");
                Ok(format!("[runtime_variables]\nnode = {node:?}\nopenclaw = {package:?}\n"))
            }
        }
    }
}

/// Gives the nodes OpenClaw with the compile cache of a real node.
/// Returns the path of the quickstart, because a cache fits only one path.
fn openclaw_with_cache(cluster: &Cluster) -> Result<PathBuf> {
    let place = "/opt/fleet-cluster";
    let source = env::var("FLEET_OPENCLAW")
        .context("set FLEET_OPENCLAW, as docs/internals/testing.md shows")?;
    let source = fs::canonicalize(&source).with_context(|| format!("FLEET_OPENCLAW: {source}"))?;
    fs::create_dir_all(place)?;
    (1..=NODES).try_for_each(|node| symlink(&source, cluster.folder(node, "opt")))?;
    let said = cluster.shell(1, &format!("{place}/tuning/build-cache"));
    ensure!(said.code == 0, "build-cache: {}", said.err);
    Ok(place.into())
}
