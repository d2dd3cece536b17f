//! Explains why no leader answers, for `status`, `top` and the page.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use anyhow::Result;
use fleet_client::{Client, Context};
use fleet_proto::v1::WatchResponse;
use futures::{StreamExt, stream};
use tokio::{net::TcpStream, time::timeout};

use crate::{args::Global, client::chosen_context, exit, lookup::cluster_status};

/// Longest time in which a node must accept a connection.
const CONNECTING: Duration = Duration::from_secs(1);

/// Time for which a leader must fail to answer before an explanation is due.
const CONFIRMING: Duration = Duration::from_secs(3);

/// Most connections that are tried at the same time.
const CONNECTIONS_MAX: usize = 200;

/// Most silent nodes that are named.
const NAMED_MAX: usize = 10;

/// The known nodes: the words for each node, by its address.
#[derive(Clone)]
pub struct KnownNodes(Arc<Mutex<BTreeMap<String, String>>>);

async fn if_silent((address, words): (String, String)) -> Option<String> {
    let connected = timeout(CONNECTING, TcpStream::connect(address)).await;
    (!matches!(connected, Ok(Ok(_)))).then_some(words)
}

/// Returns the effect, the silent nodes and the way out, as sentences.
fn explanation(silent: &[String], known: usize) -> Vec<String> {
    let effect: &str = if silent.len() == known {
        "Strict agents have stopped, unless their nodes are held or only this machine is cut off."
    } else {
        "Strict agents have stopped, unless their nodes are held or a majority of the voters works \
         out of this machine's reach."
    };
    if silent.is_empty() {
        let ports: &str = "All known nodes accept connections. Check the ports between the voters.";
        return vec![effect.into(), ports.into()];
    }
    let (named, rest) = silent.split_at(silent.len().min(NAMED_MAX));
    let more: String =
        if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    let way_out: &str = "Start their machines and daemons. If most voters are gone for good, run \
                         `fleet-cluster recover` on a voter that is left, or `fleet-cluster \
                         restore` if none is.";
    vec![
        effect.into(),
        format!("These nodes do not answer: {}{more}", named.join(", ")),
        way_out.into(),
    ]
}

impl KnownNodes {
    /// Begins with the addresses in the context file.
    pub fn of(global: &Global) -> Result<Self> {
        let Context { members, endpoints, .. } = chosen_context(global, false)?;
        let addresses: Vec<String> = if members.is_empty() { endpoints } else { members };
        Ok(Self(Arc::new(Mutex::new(addresses.into_iter().map(|it| (it.clone(), it)).collect()))))
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.0.lock().expect("no holder panics")
    }

    /// Learns the present nodes and their names.
    pub fn note(&self, response: &WatchResponse) {
        let Some(status) = &response.status else { return };
        let nodes = status.nodes.iter().map(|node| (&node.api_address, &node.display_name));
        *self.all() = nodes.map(|(at, name)| (at.clone(), format!("{name} ({at})"))).collect();
    }

    /// Tries all nodes, and returns sentences about the effect, the cause and the way out.
    pub async fn explain(&self) -> Vec<String> {
        let nodes: BTreeMap<String, String> = self.all().clone();
        let known: usize = nodes.len();
        let tried = stream::iter(nodes).map(if_silent).buffered(CONNECTIONS_MAX);
        let silent: Vec<String> = tried.filter_map(std::future::ready).collect().await;
        explanation(&silent, known)
    }

    /// Does [`KnownNodes::explain`], but returns nothing if a leader answers after all.
    pub async fn explain_if_leaderless(&self, client: &Client) -> Vec<String> {
        match tokio::join!(timeout(CONFIRMING, cluster_status(client)), self.explain()) {
            (Err(_), sentences) => sentences,
            (Ok(Err(error)), sentences)
                if error.downcast_ref().is_some_and(exit::is_unanswered) =>
            {
                sentences
            }
            _ => Vec::new(),
        }
    }
}
