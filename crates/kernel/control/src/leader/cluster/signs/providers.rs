//! Lets a node try the providers of all fleets that have agents.
//!
//! Every node tries them, whether or not it has such agents or sees calls. A gateway without an
//! uplink gets no message and so calls no model, and only the success of other nodes tells a sick
//! node from the outage of a provider.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fleet_client::outbound::remote_server;
use fleet_core::{
    State,
    model::{ModelApi, Provider},
    scheduler::healing::Check,
};
use fleet_proto::{convert::health::lacks_files, host::TryProvidersRequest};
use fleet_types::{HostPort, NodeId};
use tokio::time::{sleep, timeout};

use super::{Client, Leader, Links};
use crate::network::ports::ADDRESSES_MAX;

const PAUSE: Duration = Duration::from_secs(7);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// The routes that connect to one server.
#[derive(Default)]
struct Users {
    urls: BTreeSet<String>,
    fleets: usize,
}

/// Returns whether an agent may listen at an address, and could so choose which nodes fail.
fn is_port_of_agent(state: &State, server: &str) -> bool {
    let Ok(server) = HostPort::parse_stored(server) else { return false };
    state.nodes().values().any(|node| {
        let range = node.report.as_ref().map(|report| report.port_range);
        range.is_some_and(|it| (it.first()..=it.last()).contains(&server.port()))
            && HostPort::parse_stored(&node.address.api).is_ok_and(|it| it.host() == server.host())
    })
}

/// Returns the servers that most fleets use. For a route with a proxy, that is the proxy.
fn servers(state: &State) -> Vec<(String, Users)> {
    let mut all: BTreeMap<String, Users> = BTreeMap::new();
    for fleet in state.fleets().values() {
        if state.fleet_agents(&fleet.name).next().is_none() {
            continue;
        }
        let mut counted = BTreeSet::new();
        // MySQL blocks a machine that often connects without logging in.
        for route in fleet.models.routes.values().filter(|it| it.api != ModelApi::Tcp) {
            let Provider::Url(url) = &route.provider else { continue };
            let first_hop = if route.options.proxy.is_empty() { url } else { &route.options.proxy };
            let Some(server) = remote_server(first_hop) else { continue };
            let users = all.entry(server.clone()).or_default();
            users.urls.insert(url.clone());
            users.fleets += usize::from(counted.insert(server));
        }
    }
    let mut all = Vec::from_iter(all);
    all.sort_by_key(|(_, users)| Reverse(users.fleets));
    all.into_iter().filter(|(at, _)| !is_port_of_agent(state, at)).take(ADDRESSES_MAX).collect()
}

async fn round(leader: &Leader, client: &mut Client) -> Option<BTreeMap<String, Check>> {
    let servers = Some(leader.raft.read(servers)).filter(|all| !all.is_empty())?;
    let addresses = servers.iter().map(|(server, _)| server.clone()).collect();
    let answer = timeout(ANSWER_TIMEOUT, client.try_providers(TryProvidersRequest { addresses }));
    let unreached = answer.await.ok()?.ok()?.into_inner().unreached;
    if unreached.values().any(|why| lacks_files(why)) {
        return None;
    }
    let mut checks = BTreeMap::new();
    for (server, users) in servers {
        let check: Check =
            unreached.get(&server).map_or(Ok(()), |why| Err(format!("{server}: {why}")));
        for url in users.urls {
            // A success counts, so that the proxy of one fleet cannot move the agents of another.
            if check.is_ok() || !checks.contains_key(&url) {
                checks.insert(url, check.clone());
            }
        }
    }
    Some(checks)
}

pub(super) async fn run(leader: &Leader, node: NodeId, mut client: Client) {
    loop {
        let checks = round(leader, &mut client).await.unwrap_or_default();
        if let Some(probed) = leader.links.probes.all().get_mut(&node) {
            let has_failed =
                |url: &&String| probed.signs.providers.get(*url).is_some_and(Result::is_err);
            probed.missed_before = checks.keys().filter(has_failed).cloned().collect();
        }
        leader.note_probe(node, |signs| signs.providers = checks);
        sleep(leader.links.probes.pause(PAUSE)).await;
    }
}

impl Links {
    /// Returns the URLs of the providers that each node has missed twice in a row, with an error.
    pub fn unreached_providers(&self) -> BTreeMap<String, String> {
        let mut errors: BTreeMap<&String, Option<&str>> = BTreeMap::new();
        let all = self.probes.all();
        for probed in all.values() {
            for (url, check) in &probed.signs.providers {
                let error = check.as_ref().err().filter(|_| probed.missed_before.contains(url));
                // The server before the error may be the proxy of another fleet.
                let error = error.and_then(|it| Some(it.split_once(": ")?.1));
                errors.entry(url).and_modify(|known| *known = known.and(error)).or_insert(error);
            }
        }
        errors.into_iter().filter_map(|(url, it)| Some((url.clone(), it?.to_owned()))).collect()
    }
}
