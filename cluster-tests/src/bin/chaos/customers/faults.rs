//! The faults that hit one node at a time, or the provider of the model, while customers write.

use anyhow::Result;
use clap::ValueEnum;
use cluster_tests::Cluster;

use super::{NODES, Options, shop::operate};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Fault {
    /// The node loses its processes, and all writes that are not on its disks
    PowerLoss,
    /// Nobody reaches the node
    CutOff,
    /// Customers and Telegram reach the node, but other nodes do not
    CutFromPeers,
    /// The operator drains the node
    Drain,
    /// Guards and daemon start their programs again, as in `scripts/install`
    Upgrade,
    /// The first provider of the route fails, in the next of ten ways
    Provider,
}

/// Returns both directions of each link between a node and its peers.
fn links(node: u32) -> impl Iterator<Item = (u32, u32)> {
    (1..=NODES).filter(move |peer| *peer != node).flat_map(move |peer| [(node, peer), (peer, node)])
}

impl Fault {
    /// Returns whether the node's agents move if the fault lasts.
    pub fn moves_agents(self) -> bool {
        !matches!(self, Self::Upgrade | Self::Provider)
    }

    pub fn begin(self, cluster: &mut Cluster, node: u32, options: &Options) -> Result<()> {
        match self {
            Self::PowerLoss if options.keep_page_cache => cluster.power_off(node),
            Self::PowerLoss => cluster.cut_power(&[node]),
            Self::CutOff => cluster.cut(node),
            Self::CutFromPeers => links(node).for_each(|(from, to)| cluster.silence(from, to)),
            Self::Drain => {
                operate(cluster, &["node", "drain", &format!("n{node}"), "--no-wait"], "")?;
            }
            Self::Upgrade => {
                cluster.signal_guards(node, "HUP");
                cluster.end(node, "TERM");
            }
            Self::Provider => {}
        }
        Ok(())
    }

    pub fn end(self, cluster: &mut Cluster, node: u32) -> Result<()> {
        match self {
            Self::PowerLoss => crate::power_on(cluster, node),
            Self::CutOff => cluster.mend(node),
            Self::CutFromPeers => links(node).for_each(|(from, to)| cluster.unsilence(from, to)),
            Self::Drain => {
                operate(cluster, &["node", "uncordon", &format!("n{node}")], "")?;
            }
            Self::Upgrade => cluster.start(node),
            Self::Provider => {}
        }
        Ok(())
    }
}
