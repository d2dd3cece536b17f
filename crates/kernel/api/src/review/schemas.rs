//! Fetches the schemas of runtimes from the nodes, because the leader need not have any runtime.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_client::connect_node;
use fleet_core::{NodeStatus, State};
use fleet_definition::schema::Schema;
use fleet_proto::host::{GetSchemaRequest, machine_service_client::MachineServiceClient};
use fleet_types::{ExactVersion, NodeId, RuntimeName};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, timeout};

use crate::Api;

/// Time for which a schema is cached. A new build of the same version may have further plugins.
const FOUND_LIFETIME: Duration = Duration::from_secs(600);
/// Time for which the lack of a schema is cached.
const LACK_LIFETIME: Duration = Duration::from_secs(10);
/// Longest wait for the nodes. Clients repeat a call after 5 s.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of nodes that are asked at once, so that a dead node delays nothing.
const NODES_ASKED: usize = 3;

/// The result of the search for a schema.
#[derive(Clone)]
pub(super) enum Lookup {
    Found(Arc<Schema>),
    /// Nodes have this version of the runtime, and have sent no schema.
    Lacking(String),
    /// No node has the runtime, which the plan says anyway.
    NotInstalled,
}

/// The results by runtime and version, each with the time at which it expires.
#[derive(Default)]
pub struct Schemas(Mutex<BTreeMap<(RuntimeName, String), (Lookup, Instant)>>);

/// Returns the stated or else the newest version, with the peer addresses of nodes that have it.
fn sources(
    state: &State,
    runtime: &RuntimeName,
    stated: Option<&str>,
) -> Option<(String, Vec<(NodeId, String)>)> {
    let nodes = state.nodes().values().filter(|node| node.status == NodeStatus::Active);
    let reports = nodes.filter_map(|node| Some((node, node.report.as_ref()?)));
    let versions = reports.clone().flat_map(|(_, report)| report.versions(runtime));
    let eligible = versions.filter(|version| stated.is_none_or(|it| it == *version));
    let version = eligible.max_by_key(|it| it.parse::<ExactVersion>().ok())?;
    let holders = reports.filter(|(_, report)| report.versions(runtime).any(|it| it == version));
    let addresses = holders.take(NODES_ASKED).map(|(node, _)| (node.id, node.address.peer.clone()));
    Some((version.to_owned(), addresses.collect()))
}

impl Api {
    async fn fetch_schema(
        &self,
        request: &GetSchemaRequest,
        nodes: Vec<(NodeId, String)>,
    ) -> Option<String> {
        let ask = |(node, address): (NodeId, String)| async move {
            let channel = connect_node(&self.identity, node, &address).ok()?;
            let answer =
                MachineServiceClient::new(channel).get_schema(request.clone()).await.ok()?;
            Some(answer.into_inner().schema_json).filter(|it| !it.is_empty())
        };
        let answers: FuturesUnordered<_> = nodes.into_iter().map(ask).collect();
        timeout(FETCH_TIMEOUT, answers.filter_map(std::future::ready).next()).await.ok()?
    }

    /// Returns the schema of a version of a runtime, or of its newest version.
    pub(super) async fn schema(&self, runtime: &RuntimeName, version: Option<&str>) -> Lookup {
        let found = self.raft.read(|state| sources(state, runtime, version));
        let Some((version, nodes)) = found else { return Lookup::NotInstalled };
        let key = (runtime.clone(), version.clone());
        {
            let mut cache = self.schemas.0.lock().expect("no holder panics");
            cache.retain(|_, (_, expires)| *expires > Instant::now());
            if let Some((known, _)) = cache.get(&key) {
                return known.clone();
            }
        }
        let request = GetSchemaRequest { runtime: runtime.to_string(), version };
        let text = self.fetch_schema(&request, nodes).await;
        let parsed = tokio::task::spawn_blocking(move || Schema::parse(&text?)).await;
        let (lookup, lifetime) = match parsed {
            Ok(Some(schema)) => (Lookup::Found(Arc::new(schema)), FOUND_LIFETIME),
            _ => (Lookup::Lacking(request.version), LACK_LIFETIME),
        };
        let entry = (lookup.clone(), Instant::now() + lifetime);
        self.schemas.0.lock().expect("no holder panics").insert(key, entry);
        lookup
    }
}
