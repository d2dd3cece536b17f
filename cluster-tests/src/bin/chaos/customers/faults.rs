//! The faults that hit one node at a time, the provider of the model, or the chat services.

use anyhow::Result;
use clap::ValueEnum;
use cluster_tests::Cluster;

use super::nodes::{NODES, operate};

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
    /// The chat services answer 502 for 10 s
    ServiceFails,
    /// The chat services answer sends with 429 for 10 s
    ServiceLimits,
    /// The sends of 10 s never get a response
    ServiceHangs,
    /// The chat services accept the sends of 10 s, and reset the connections
    ServiceResets,
    /// The chat services are gone for as long as --away says
    ServiceAway,
    /// A bot's node loses power while its answer waits for an absent service
    ServiceAndPowerLoss,
    /// A customer blocks the bot before the answer
    Blocked,
}

/// Returns both directions of each link between a node and its peers.
fn links(node: u32) -> impl Iterator<Item = (u32, u32)> {
    (1..=NODES).filter(move |peer| *peer != node).flat_map(move |peer| [(node, peer), (peer, node)])
}

impl Fault {
    /// Returns whether the node's agents move if the fault lasts.
    pub fn moves_agents(self) -> bool {
        matches!(self, Self::PowerLoss | Self::CutOff | Self::CutFromPeers | Self::Drain)
    }

    /// Returns the stand-ins' name for the trouble of the chat services.
    pub fn trouble(self) -> Option<&'static str> {
        match self {
            Self::ServiceFails => Some("502"),
            Self::ServiceLimits => Some("429"),
            Self::ServiceHangs => Some("hang"),
            Self::ServiceResets => Some("reset"),
            Self::ServiceAway | Self::ServiceAndPowerLoss => Some("away"),
            _ => None,
        }
    }

    pub fn begin(self, cluster: &mut Cluster, node: u32, keeps_page_cache: bool) -> Result<()> {
        match self {
            Self::PowerLoss if keeps_page_cache => cluster.power_off(node),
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
            _ => {}
        }
        Ok(())
    }

    pub fn end(self, cluster: &mut Cluster, node: u32) -> Result<()> {
        match self {
            Self::PowerLoss => cluster.power_on(node),
            Self::CutOff => cluster.mend(node),
            Self::CutFromPeers => links(node).for_each(|(from, to)| cluster.unsilence(from, to)),
            Self::Drain => {
                operate(cluster, &["node", "uncordon", &format!("n{node}")], "")?;
            }
            Self::Upgrade => cluster.start(node),
            _ => {}
        }
        Ok(())
    }
}
