//! Finds out whether large packets reach a node and return.
//!
//! Problem: a wrong MTU lets TCP handshakes and renewals pass, but stops copies and even the
//! handshake of TLS. A daemon that is merely busy looks the same.
//!
//! Choice: after a failed echo, send the same message over two new connections, of which one has
//! small packets. The network is to blame only if that connection alone works.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use fleet_client::{Identity, OTHER_NODE, cause, connect_node, connect_with_small_packets};
use fleet_proto::host::{
    EchoRequest, Echoed, TryNodeRequest, TryNodeResponse,
    machine_service_client::MachineServiceClient,
};
use fleet_types::NodeId;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Status, transport::Channel};

use super::ports::try_ports;

/// Size of the message that decides, in bytes.
const FULL_BYTES: usize = 64 << 10;
/// Size of the message of the frequent check, in bytes. It fills one jumbo frame.
const ROUTINE_BYTES: usize = 9_000;
const ROUTINE_TIMEOUT: Duration = Duration::from_millis(1_500);
const IDENTITY_TIMEOUT: Duration = Duration::from_millis(500);
const FULL_TIMEOUT: Duration = Duration::from_secs(4);
/// Least time that the usual connection gets after the one with small packets has succeeded.
const GRACE_MIN: Duration = Duration::from_secs(1);
/// Time after which an unused connection may be closed.
const IDLE_MAX: Duration = Duration::from_secs(60);

async fn echo(channel: Result<Channel, Status>, bytes: usize, limit: Duration) -> bool {
    let Ok(mut client) = channel.map(MachineServiceClient::new) else { return false };
    let answer = timeout(limit, client.echo(EchoRequest { payload: vec![0; bytes] })).await;
    answer.is_ok_and(|it| it.is_ok())
}

async fn compare(usual: impl Future<Output = bool>, small: impl Future<Output = bool>) -> Echoed {
    let began = Instant::now();
    let control = async {
        let works = small.await;
        sleep(GRACE_MIN.max(began.elapsed())).await;
        works
    };
    tokio::select! {
        biased;
        true = usual => Echoed::Returned,
        true = control => Echoed::OnlyInSmallPackets,
        else => Echoed::Unspecified,
    }
}

/// Lets the node at the peer port `address` echo 64 KiB over new connections.
pub async fn examine(identity: &Identity, node: NodeId, address: &str) -> Echoed {
    let usual = echo(connect_node(identity, node, address), FULL_BYTES, 2 * FULL_TIMEOUT);
    let small = echo(connect_with_small_packets(identity, node, address), FULL_BYTES, FULL_TIMEOUT);
    compare(usual, small).await
}

/// Tries other nodes for the leader. Keeps its connections, because TLS handshakes are costly.
pub struct Witness {
    identity: Identity,
    channels: Mutex<BTreeMap<(NodeId, String), (Channel, Instant)>>,
}

impl Witness {
    /// Creates a witness that calls with this node's certificate.
    pub fn new(identity: Identity) -> Self {
        Self { identity, channels: Mutex::default() }
    }

    fn channel(&self, node: NodeId, address: &str) -> Result<Channel, Status> {
        let mut channels = self.channels.lock().expect("no holder panics");
        let key = (node, address.to_owned());
        if let Some((channel, used)) = channels.get_mut(&key) {
            *used = Instant::now();
            return Ok(channel.clone());
        }
        channels.retain(|_, (_, used)| used.elapsed() < IDLE_MAX);
        let channel = connect_node(&self.identity, node, address)?;
        channels.insert(key, (channel.clone(), Instant::now()));
        Ok(channel)
    }

    /// Returns whether another node of the cluster answers at the peer address of `node`.
    async fn meets_other_node(&self, node: NodeId, address: &str) -> bool {
        let Ok(channel) = connect_with_small_packets(&self.identity, node, address) else {
            return false;
        };
        let mut client = MachineServiceClient::new(channel);
        let answer = timeout(IDENTITY_TIMEOUT, client.echo(EchoRequest::default())).await;
        answer.is_ok_and(|it| it.is_err_and(|status| cause(&status) == OTHER_NODE))
    }

    /// Tries a node. The ports get new connections, because a firewall may spare the open ones.
    pub async fn try_node(&self, request: TryNodeRequest) -> TryNodeResponse {
        let TryNodeRequest { node_id, api_address, peer_address, lease_address } = request;
        let node = NodeId(node_id);
        let ports: Vec<String> = vec![api_address, peer_address.clone(), lease_address];
        let (mut blocked, has_returned) = tokio::join!(
            try_ports(ports.clone()),
            echo(self.channel(node, &peer_address), ROUTINE_BYTES, ROUTINE_TIMEOUT),
        );
        let echoed = if has_returned {
            Echoed::Returned
        } else if blocked.contains_key(&peer_address) {
            Echoed::Unspecified
        } else if self.meets_other_node(node, &peer_address).await {
            blocked.extend(ports.into_iter().map(|port| (port, OTHER_NODE.to_owned())));
            Echoed::Unspecified
        } else {
            examine(&self.identity, node, &peer_address).await
        };
        TryNodeResponse { blocked, echoed: echoed.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_busy_or_hanging_daemon_is_no_loss_of_packets() {
        let after = async |ms, works| {
            sleep(Duration::from_millis(ms)).await;
            works
        };
        assert_eq!(compare(after(5_000, true), after(3_000, true)).await, Echoed::Returned);
        assert_eq!(compare(after(2_000, false), after(2_000, false)).await, Echoed::Unspecified);
        assert_eq!(compare(after(2_000, false), after(5, true)).await, Echoed::OnlyInSmallPackets);
    }
}
