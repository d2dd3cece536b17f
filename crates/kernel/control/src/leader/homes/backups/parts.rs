//! Lets the voters store the HOMEs of a backup.
//!
//! Only voters get the password and the credentials of the target. A voter fetches each HOME that
//! only workers have. If that voter fails or has no room, the next voter tries. So does the
//! next voter for a HOME whose own voter has no room for a mirror.

use std::collections::{BTreeMap, BTreeSet};

use fleet_home::permission::Permission;
use fleet_proto::host::{
    AgentKey, BackUpHomesRequest, BackUpHomesResponse, BackedUpHome, DropBackupFilesRequest,
    FetchedHome,
};
use fleet_types::NodeId;
use futures::future::join_all;
use sha2::{Digest, Sha256};
use tokio::time::timeout;

use super::{
    DROP_MAX, UpNode,
    sources::{OnWorker, Sources, is_voter},
};
use crate::leader::{
    Leader,
    homes::copies::{Copies, ReadPermit},
};

/// One snapshot of a node, or the node's failure in words.
pub(super) struct Part {
    pub(super) node: String,
    /// The names of the HOMEs that the backup lacks if the answer is of no use.
    pub(super) wanted: Vec<String>,
    pub(super) answer: Result<BackUpHomesResponse, String>,
}

fn name_of(key: Option<&AgentKey>) -> String {
    key.map(|key| format!("{}/{}", key.fleet, key.agent)).unwrap_or_default()
}

/// Returns the voter for the try with the number `turn`. The order of the voters is the same in
/// each backup, so that their mirrors stay useful. A voter that has the HOME comes first.
fn voter_for(home: &OnWorker, relays: &[NodeId], turn: usize) -> Option<NodeId> {
    let mut ranked: Vec<NodeId> = relays.to_vec();
    ranked.sort_by_cached_key(|node| {
        (*node != home.worker, Sha256::digest(format!("{} {node}", home.agent)))
    });
    ranked.get(turn).copied()
}

/// Lets a voter store the HOMEs of `request`, and fetch `homes`.
async fn ask(
    leader: &Leader,
    mut node: UpNode,
    mut request: BackUpHomesRequest,
    homes: Vec<&OnWorker>,
) -> Vec<Part> {
    let permit: ReadPermit = ReadPermit::default();
    let mut wanted: Vec<String> =
        request.homes.iter().map(|it| name_of(it.agent.as_ref())).collect();
    for OnWorker { agent, worker, home, state } in homes {
        leader.copies.permit(&permit, agent, *worker, node.id);
        let permission: Permission<'_> =
            Permission { agent, uid: state.uid, generation: state.generation, reader: node.id };
        request.fetched.push(FetchedHome {
            home: Some(home.clone()),
            source: leader
                .raft
                .read(|it| Copies::sign(it, &leader.agent_token_key, *worker, &permission)),
            state: Some(state.clone()),
        });
        wanted.push(agent.to_string());
    }
    let mut first: BackUpHomesResponse = match node.client.back_up_homes(request).await {
        Ok(answer) => answer.into_inner(),
        Err(status) => {
            return vec![Part { answer: Err(node.failure(&status)), node: node.name, wanted }];
        }
    };
    let further: Vec<BackUpHomesResponse> = std::mem::take(&mut first.further);
    let part = |answer: BackUpHomesResponse| Part {
        node: node.name.clone(),
        wanted: answer.homes.iter().map(|it| name_of(it.agent.as_ref())).collect(),
        answer: Ok(answer),
    };
    [first].into_iter().chain(further).map(part).collect()
}

impl Part {
    /// Removes the failures of HOMEs that another voter may store, and returns their names.
    fn hand_over(&mut self, on_workers: &BTreeSet<String>) -> Vec<String> {
        let name = |home: BackedUpHome| name_of(home.agent.as_ref());
        match &mut self.answer {
            Ok(answer) => answer.homes.extract_if(.., |it| it.lacks_room).map(name).collect(),
            Err(_) => self.wanted.extract_if(.., |it| on_workers.contains(it)).collect(),
        }
    }
}

/// Lets workers delete the mirrors and the cache from their time as voters or under release 0.3.0.
async fn clear_workers(leader: &Leader) {
    let mut workers: Vec<UpNode> = leader.raft.read(|state| UpNode::all(&leader.identity, state));
    leader.raft.read(|state| workers.retain(|node| !is_voter(state, node.id)));
    let ask = |mut node: UpNode| async move {
        // The next backup asks again.
        let _ = timeout(DROP_MAX, node.client.drop_backup_files(DropBackupFilesRequest {})).await;
    };
    join_all(workers.into_iter().map(ask)).await;
}

async fn ask_voters(leader: &Leader, sources: &Sources, order: &BackUpHomesRequest) -> Vec<Part> {
    let Leader { raft, identity, .. } = leader;
    let relays: Vec<NodeId> =
        raft.read(|it| UpNode::voters(identity, it)).iter().map(|it| it.id).collect();
    let mut open: BTreeSet<String> =
        sources.on_workers.iter().map(|it| it.agent.to_string()).collect();
    let mut parts: Vec<Part> = Vec::new();
    for turn in 0..relays.len().max(1) {
        let mut shares: BTreeMap<Option<NodeId>, Vec<&OnWorker>> = BTreeMap::new();
        let is_open = |it: &&OnWorker| open.contains(&it.agent.to_string());
        for home in sources.on_workers.iter().chain(&sources.on_voters).filter(is_open) {
            shares.entry(voter_for(home, &relays, turn)).or_default().push(home);
        }
        let mut calls: Vec<_> = Vec::new();
        for node in raft.read(|state| UpNode::voters(identity, state)) {
            let is_further: bool = turn > 0;
            let share: Vec<&OnWorker> = shares.remove(&Some(node.id)).unwrap_or_default();
            let request: BackUpHomesRequest = BackUpHomesRequest {
                node_name: node.name.clone(),
                homes: sources
                    .wanted
                    .get(&node.id)
                    .filter(|_| !is_further)
                    .cloned()
                    .unwrap_or_default(),
                is_further,
                ..order.clone()
            };
            if !is_further || !share.is_empty() {
                calls.push(ask(leader, node, request, share));
            }
        }
        let mut answers: Vec<Part> = join_all(calls).await.into_iter().flatten().collect();
        // The voters of the remaining shares are no longer up.
        let mut next: BTreeSet<String> =
            shares.values().flatten().map(|it| it.agent.to_string()).collect();
        if turn + 1 < relays.len() {
            next.extend(answers.iter_mut().flat_map(|part| part.hand_over(&open)));
        }
        parts.append(&mut answers);
        open = next;
        if open.is_empty() {
            return parts;
        }
    }
    let why: String = "no voter that is up can fetch the HOME from its node".into();
    parts.push(Part { node: String::new(), wanted: open.into_iter().collect(), answer: Err(why) });
    parts
}

/// Lets the voters store all HOMEs. `order` has the fields that are equal for all voters.
pub(super) async fn store_homes(
    leader: &Leader,
    sources: &Sources,
    order: &BackUpHomesRequest,
) -> Vec<Part> {
    tokio::join!(ask_voters(leader, sources, order), clear_workers(leader)).0
}
