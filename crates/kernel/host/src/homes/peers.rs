//! Connections to the other nodes, for copies of HOMEs.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use fleet_client::{Identity, STREAMS_MAX};
use fleet_proto::home::{UpdateCopyRequest, home_copy_service_client::HomeCopyServiceClient};
use fleet_runtime::held_back;
use fleet_types::{NodeId, share};
use tonic::{Status, transport::Channel};

use crate::homes::{
    demands::Ask,
    turns::{Party, Pool, Turn},
};

/// Most open requests for rounds to one keeper. They wait for that node's calls, so two nodes would
/// block each other if these requests left their rounds no streams.
const ASKS_MAX: usize = STREAMS_MAX as usize / 4 * 3;

/// Connections to the API of other nodes, with their addresses.
pub(super) struct Peers {
    identity: Identity,
    channels: Mutex<BTreeMap<NodeId, (String, Channel)>>,
}

impl Peers {
    pub(super) fn new(identity: Identity) -> Self {
        Self { identity, channels: Mutex::default() }
    }

    pub(super) fn channel(&self, node: NodeId, address: &str) -> Result<Channel, Status> {
        let channels: &mut BTreeMap<_, _> = &mut self.channels.lock().expect("no holder panics");
        if let Some((_, channel)) = channels.get(&node).filter(|(known, _)| known == address) {
            return Ok(channel.clone());
        }
        let channel: Channel = fleet_client::connect_node(&self.identity, node, address)?;
        channels.insert(node, (address.to_owned(), channel.clone()));
        Ok(channel)
    }

    /// Returns the function that asks a keeper for a round.
    ///
    /// The call has no timeout, because a repeat would demand a further round, and so a HOME whose
    /// rounds take longer would never be confirmed. The call ends with its connection, or when the
    /// leader names another keeper.
    pub(super) fn asking(self: Arc<Self>) -> Ask {
        let places: Arc<Pool> = Arc::new(Pool::new(ASKS_MAX, share::most(ASKS_MAX)));
        Box::new(move |(node, address), (agent, generation), apply| {
            let channel: Result<Channel, Status> = self.channel(*node, address);
            let request: UpdateCopyRequest =
                UpdateCopyRequest { agent: agent.to_string(), generation: *generation, apply };
            let (places, party): (Arc<Pool>, Party) =
                (places.clone(), (agent.fleet.clone(), *node));
            Box::pin(async move {
                let place = places.take(&party);
                let _place: Turn =
                    held_back::await_turn(&party.0, "requests for copies", place).await;
                let Ok(mut keeper) = channel.map(HomeCopyServiceClient::new) else { return false };
                keeper.update_copy(request).await.is_ok()
            })
        })
    }
}

#[cfg(test)]
pub(super) mod tests;
