//! Writes the lists of keepers to the log, through the lease port of the leader.
//!
//! A node that takes no calls still reaches that port. One call is under way at a time, and has the
//! lists of all agents that need a new one.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use fleet_client::{Identity, connect_with_small_packets};
use fleet_proto::lease::{StoreListsRequest, WantedList, lease_service_client::LeaseServiceClient};
use fleet_runtime::clock::boot_ms;
use fleet_types::{NodeId, limits::EVICTIONS_MAX};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use super::{Demand, Demands, LOOK, Run, Tables, millis};
use crate::lease::renewal::{Grant, LeaseListener};

/// Time before the end of an acknowledgement's wait at which the node gives the keeper up, in
/// milliseconds.
const LEAD_MS: u64 = 1_000;
/// Pause between two calls for each agent whose list is about to change, so that the loss of a
/// keeper takes few entries. The limits apply with and without an acknowledgement that waits.
const PAUSE_PER_AGENT: Duration = Duration::from_millis(5);
const URGENT_PAUSE_MAX: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Pause after a call that has left a list unstored.
const RETRY: Duration = Duration::from_millis(200);
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Longest usual pause between two calls of the leader.
const CALLS_PAUSE: Duration = Duration::from_secs(5);

impl LeaseListener for Demands {
    fn uncalled_ms(&self) -> u64 {
        millis(self.tables().called.elapsed().saturating_sub(CALLS_PAUSE))
    }

    fn follow(&self, grant: Grant) {
        self.grant.send_replace(Some(grant));
    }
}

/// The connection to the voter that has granted the latest lease.
struct Caller {
    identity: Identity,
    node: NodeId,
    connection: Option<((NodeId, String), Channel)>,
    stamp: u64,
}

impl Caller {
    /// Returns for each list whether the log has it; none if the outcome is unknown.
    async fn store(&mut self, grant: &Grant, lists: Vec<WantedList>) -> Option<Vec<bool>> {
        if self.connection.as_ref().is_none_or(|(voter, _)| *voter != grant.voter) {
            let channel = connect_with_small_packets(&self.identity, grant.voter.0, &grant.voter.1);
            self.connection = Some((grant.voter.clone(), channel.ok()?));
        }
        // An epoch lies within one boot, so this clock also orders the calls of two daemons.
        self.stamp = boot_ms().max(self.stamp + 1);
        let request = StoreListsRequest {
            node_id: self.node.0,
            epoch: grant.epoch.0,
            stamp: self.stamp,
            relayed: false,
            lists,
        };
        let mut client = LeaseServiceClient::new(self.connection.as_ref()?.1.clone());
        let answer = timeout(CALL_TIMEOUT, client.store_lists(request)).await.ok()?;
        let answer = answer.inspect_err(|status| tracing::debug!(%status, "lists are not stored"));
        Some(answer.ok()?.into_inner().is_stored)
    }
}

impl Demands {
    pub(super) fn announce_list(&self, demand: &Demand) {
        if demand.acknowledgements.wanted_list(self.now_ms(), LEAD_MS).is_some() {
            self.list_wanted.notify_one();
        }
    }

    /// Returns the time that must lie between the last call and the next; none if no list is wanted.
    fn pause_before_call(&self) -> Option<Duration> {
        let tables: &Tables = &self.tables();
        let all = || tables.demands.values().map(|demand| &demand.acknowledgements);
        let now_ms: u64 = self.now_ms();
        // This runs 20 times a second during a drain, so it builds as few lists as it can.
        all().find_map(|it| it.wanted_list(now_ms, LEAD_MS))?;
        let is_urgent: bool = all()
            .filter(|it| it.awaits_copy())
            .any(|it| it.wanted_list(now_ms, LEAD_MS).is_some_and(|list| list.waited_ms.is_some()));
        let changing = u32::try_from(all().filter(|it| it.is_changing()).count()).ok()?;
        Some((PAUSE_PER_AGENT * changing).min(if is_urgent { URGENT_PAUSE_MAX } else { PAUSE_MAX }))
    }

    /// Returns the lists for the next call, the urgent ones first.
    pub(super) fn propose(&self) -> (Vec<Run>, Vec<WantedList>) {
        let tables: &mut Tables = &mut self.tables();
        let mut wanted = Vec::new();
        for (run, Demand { acknowledgements, .. }) in &mut tables.demands {
            let list = acknowledgements.wanted_list(self.now_ms(), LEAD_MS);
            wanted.extend(list.map(|list| (run, acknowledgements, list)));
        }
        wanted.sort_by_key(|(_, _, list)| list.waited_ms.is_none());
        let proposed =
            wanted.into_iter().take(EVICTIONS_MAX).map(|(run, acknowledgements, list)| {
                acknowledgements.propose(&list.nodes);
                let list = WantedList {
                    agent: run.0.to_string(),
                    generation: run.1,
                    node_ids: list.nodes.iter().map(|node| node.0).collect(),
                    waited_ms: list.waited_ms.unwrap_or(0),
                };
                (run.clone(), list)
            });
        proposed.unzip()
    }

    pub(super) fn commit(&self, runs: BTreeSet<&Run>) {
        for (_, demand) in self.tables().demands.iter_mut().filter(|(run, _)| runs.contains(run)) {
            demand.acknowledgements.commit();
            demand.progress.send_replace(());
        }
    }

    /// Keeps the lists in the log up to date, for as long as the daemon runs.
    pub async fn write_lists(self: Arc<Self>, identity: Identity, node: NodeId) -> Option<()> {
        let mut caller = Caller { identity, node, connection: None, stamp: 0 };
        let mut grants = self.grant.subscribe();
        let mut last_call: Instant = Instant::now();
        loop {
            let grant: Grant = grants.wait_for(Option::is_some).await.ok()?.clone()?;
            let other_grant = async {
                let is_other = |it: &Option<Grant>| it.as_ref().is_some_and(|it| *it != grant);
                drop(grants.wait_for(is_other).await);
            };
            let Some(pause) = self.pause_before_call() else {
                tokio::select! {
                    () = self.list_wanted.notified() => continue,
                    () = other_grant => continue,
                }
            };
            if last_call.elapsed() < pause {
                sleep(LOOK.min(pause.saturating_sub(last_call.elapsed()))).await;
                continue;
            }
            let (runs, lists) = self.propose();
            let stored: Option<Vec<bool>> = tokio::select! {
                stored = caller.store(&grant, lists) => stored,
                () = other_grant => continue,
            };
            let stored = runs.iter().zip(stored.unwrap_or_default()).filter(|(_, it)| *it);
            let stored: BTreeSet<&Run> = stored.map(|(run, _)| run).collect();
            let is_complete: bool = stored.len() == runs.len();
            self.commit(stored);
            last_call = Instant::now();
            if !is_complete {
                sleep(RETRY).await;
            }
        }
    }
}
