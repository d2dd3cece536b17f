//! Lets a host erase the files and the counters of purged fleets.

use std::collections::BTreeMap;

use fleet_client::connect_node;
use fleet_core::{Operation, State, commands::ConfirmFleetPurged};
use fleet_proto::host::{
    Addressee, ReadCountersRequest, ReadCountersResponse,
    model_entry_service_client::ModelEntryServiceClient,
};
use fleet_runtime::clock;
use fleet_types::limits::ENDED_MAX;
use tonic::{Status, transport::Channel};

use super::session::Session;
use crate::leader::hosting::usage;

impl Session {
    /// Returns the fleets that the host must erase next, each with its uid limit.
    pub(super) fn fleet_purges(&self, state: &State) -> BTreeMap<String, u32> {
        let own = state.fleet_purges().filter(|it| it.nodes.contains(&self.node));
        own.take(ENDED_MAX).map(|it| (it.fleet.to_string(), it.below_uid)).collect()
    }

    /// Stores the last usage of fleets, and then lets the host forget that usage.
    async fn settle_usage(&self, purged_fleets: Vec<String>) -> Result<(), Status> {
        let address = |state: &State| Some(state.nodes().get(&self.node)?.address.peer.clone());
        let address: String = self.leader.raft.read(address).unwrap_or_default();
        let mut client: ModelEntryServiceClient<Channel> =
            ModelEntryServiceClient::new(connect_node(&self.leader.identity, self.node, &address)?);
        let request = || ReadCountersRequest {
            addressee: Some(Addressee {
                term: self.term,
                node_id: self.node.0,
                epoch: self.epoch.0,
            }),
            now_ms: clock::cluster_now().0,
            ..ReadCountersRequest::default()
        };
        let ReadCountersResponse { run, version, counters, .. } =
            client.read_counters(request()).await?.into_inner();
        self.leader.raft.read(|state| self.leader.meters.note(state, self.node, counters));
        usage::commit(&self.leader).await?;
        let forget: ReadCountersRequest =
            ReadCountersRequest { run, version, purged_fleets, ..request() };
        client.read_counters(forget).await.map(drop)
    }

    /// Records that the host has erased the files of fleets.
    pub(super) async fn confirm_fleets(
        &self,
        erased: &BTreeMap<String, u32>,
    ) -> Result<(), Status> {
        let mut awaited: BTreeMap<String, u32> = self.leader.raft.read(|it| self.fleet_purges(it));
        awaited.retain(|fleet, below_uid| erased.get(fleet) == Some(&*below_uid));
        if awaited.is_empty() {
            return Ok(());
        }
        self.settle_usage(awaited.keys().cloned().collect()).await?;
        for (name, below_uid) in awaited {
            let Ok(fleet) = name.parse() else { continue };
            let confirm: ConfirmFleetPurged =
                ConfirmFleetPurged { node: self.node, epoch: self.epoch, fleet, below_uid };
            self.leader.proposer.submit(Operation::ConfirmFleetPurged(confirm)).await?;
        }
        Ok(())
    }
}
