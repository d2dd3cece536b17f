//! Explains why no leader answers, for `status`, `top` and the page.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_proto::v1::{
    ListFleetsRequest, ListVotersRequest, ListVotersResponse, Member, WatchResponse,
    cluster_service_client::ClusterServiceClient, fleet_service_client::FleetServiceClient,
};
use futures::{
    StreamExt,
    stream::{self, FuturesUnordered},
};
use tokio::{net::TcpStream, time::timeout};

use crate::{Client, Context, call, is_unanswered, lookup::cluster_status};

/// Longest time in which a node must accept a connection.
const CONNECTING: Duration = Duration::from_secs(1);

/// Time for which a leader must fail to answer before an explanation is due.
const CONFIRMING: Duration = Duration::from_secs(3);

/// Most connections that are tried at the same time.
const CONNECTIONS_MAX: usize = 200;

/// Most silent nodes that are named.
const NAMED_MAX: usize = 10;

/// The explanation for a leader that answers only small questions in time.
const BUSY_LEADER: [&str; 2] = [
    "A leader works, so agents keep running. It has not answered this call in time.",
    "Try again. If this lasts, check the load of the voters: run `fleet-cluster doctor` on each.",
];

/// A node whose address is known.
#[derive(Clone)]
struct KnownNode {
    /// The words for the node in a sentence.
    label: String,
    /// True if the node is known to vote.
    votes: bool,
}

/// The known nodes, by their addresses.
#[derive(Clone)]
pub struct KnownNodes {
    nodes: Arc<Mutex<BTreeMap<String, KnownNode>>>,
    /// A connection to each node of the context file.
    clients: Vec<Client>,
}

async fn if_silent((address, node): (String, KnownNode)) -> Option<KnownNode> {
    let connected = timeout(CONNECTING, TcpStream::connect(address)).await;
    (!matches!(connected, Ok(Ok(_)))).then_some(node)
}

/// Returns the voters that one node knows; none from a worker or from a silent node.
async fn ask_for_voters(client: Client) -> Option<ListVotersResponse> {
    let mut service = ClusterServiceClient::new(client.channel().ok()?);
    let answer = timeout(CONFIRMING, service.list_voters(ListVotersRequest {})).await;
    Some(answer.ok()?.ok()?.into_inner())
}

/// Returns whether a leader answers a question that costs almost nothing.
async fn has_leader(client: &Client) -> bool {
    let request = ListFleetsRequest { page_size: 1, ..ListFleetsRequest::default() };
    let ask = async { call!(client, FleetServiceClient::list_fleets, request).await };
    matches!(timeout(CONFIRMING, ask).await, Ok(Ok(_)))
}

/// Returns the next step while `answering` of the `voters` accept connections.
fn way_out(answering: usize, voters: usize) -> String {
    if 2 * answering > voters {
        return format!(
            "{answering} of {voters} voters accept connections, which is enough for a leader. Check \
             their disks, their load and the ports between them: run `fleet-cluster doctor` on each."
        );
    }
    "Start their machines and daemons. If most voters are gone for good, run `fleet-cluster \
     recover` on a voter that is left, or `fleet-cluster restore` if none is. If all voters run \
     at new addresses, give each one the others with `fleet-cluster set-address --peer`."
        .into()
}

/// Returns the effect, the silent nodes and the way out, as sentences.
fn explanation(silent: &[KnownNode], known: usize, voters: usize) -> Vec<String> {
    let effect: &str = if silent.len() == known {
        "Strict agents have stopped, unless their nodes are held or only this machine is cut off."
    } else {
        "Strict agents have stopped, unless their nodes are held or a majority of the voters works \
         out of this machine's reach."
    };
    if silent.is_empty() {
        let checks: &str = "All known nodes accept connections. Check the disks of the voters, \
            their load and the ports between them: run `fleet-cluster doctor` on each. Voters that \
            have swapped their addresses need `fleet-cluster set-address`.";
        return vec![effect.into(), checks.into()];
    }
    let labels: Vec<&str> = silent.iter().map(|node| node.label.as_str()).collect();
    let (named, rest) = labels.split_at(labels.len().min(NAMED_MAX));
    let more: String =
        if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    vec![
        effect.into(),
        format!("These nodes do not answer: {}{more}", named.join(", ")),
        way_out(voters - silent.iter().filter(|node| node.votes).count(), voters),
    ]
}

fn named(address: &str, name: &str, votes: bool) -> (String, KnownNode) {
    (address.into(), KnownNode { label: format!("{name} ({address})"), votes })
}

impl KnownNodes {
    /// Begins with the addresses in the context file.
    pub fn of(mut context: Context, connect: impl Fn(&Context) -> Option<Client>) -> Self {
        let members: Vec<String> = std::mem::take(&mut context.members);
        // The context of a grant lists only voters.
        let votes: bool = !context.token.is_empty() && !members.is_empty();
        let addresses: Vec<String> =
            if members.is_empty() { context.endpoints.clone() } else { members };
        let connect = |address: &String| {
            connect(&Context { endpoints: vec![address.clone()], ..context.clone() })
        };
        let asked = addresses.iter().take(CONNECTIONS_MAX);
        let clients: Vec<Client> = asked.filter_map(connect).collect();
        let nodes = addresses.into_iter().map(|label| (label.clone(), KnownNode { label, votes }));
        Self { nodes: Arc::new(Mutex::new(nodes.collect())), clients }
    }

    /// Begins with the voters that a node knows.
    pub fn of_voters(voters: &[Member]) -> Self {
        let addresses = voters.iter().map(|it| it.api_address.clone());
        let nodes = addresses.map(|label| (label.clone(), KnownNode { label, votes: true }));
        Self { nodes: Arc::new(Mutex::new(nodes.collect())), clients: Vec::new() }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<String, KnownNode>> {
        self.nodes.lock().expect("no holder panics")
    }

    /// Learns the present nodes and their names.
    pub fn note(&self, response: &WatchResponse) {
        let Some(status) = &response.status else { return };
        let nodes = status.nodes.iter();
        *self.all() = nodes.map(|it| named(&it.api_address, &it.display_name, it.votes)).collect();
    }

    /// Asks the nodes which of them vote, unless that is known.
    async fn learn_voters(&self) {
        if self.all().values().any(|node| node.votes) {
            return;
        }
        let calls: FuturesUnordered<_> = self.clients.iter().cloned().map(ask_for_voters).collect();
        let Some(voters) = calls.filter_map(std::future::ready).next().await else { return };
        self.all().extend(voters.api_addresses.iter().map(|(name, at)| named(at, name, true)));
    }

    /// Returns sentences about the effect, the cause and the way out, after a call got no answer.
    pub async fn explain(&self, client: &Client) -> Vec<String> {
        match tokio::join!(has_leader(client), self.try_nodes()) {
            (true, _) => BUSY_LEADER.map(String::from).into(),
            (false, sentences) => sentences,
        }
    }

    /// Tries all nodes, and explains why the cluster has no leader.
    async fn try_nodes(&self) -> Vec<String> {
        self.learn_voters().await;
        let nodes: BTreeMap<String, KnownNode> = self.all().clone();
        let known: usize = nodes.len();
        let voters: usize = nodes.values().filter(|node| node.votes).count();
        let tried = stream::iter(nodes).map(if_silent).buffered(CONNECTIONS_MAX);
        let silent: Vec<KnownNode> = tried.filter_map(std::future::ready).collect().await;
        explanation(&silent, known, voters)
    }

    /// Does [`KnownNodes::explain`], but returns nothing if a leader answers after all.
    pub async fn explain_if_leaderless(&self, client: &Client) -> Vec<String> {
        match tokio::join!(timeout(CONFIRMING, cluster_status(client)), self.explain(client)) {
            (Err(_), sentences) => sentences,
            (Ok(Err(error)), sentences) if is_unanswered(&error) => sentences,
            _ => Vec::new(),
        }
    }
}
