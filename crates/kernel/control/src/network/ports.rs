//! Tries the ports of other machines, lets other nodes try ports, and compares clocks on the way.
//!
//! A try is a plain TCP connection. So it also works towards a machine that has no certificate yet.

use std::{collections::BTreeMap, io, time::Duration};

use fleet_client::{Identity, cause, connect_node, is_refused_by_clock};
use fleet_core::NodeAddress;
use fleet_proto::host::{TryPortsRequest, machine_service_client::MachineServiceClient};
use fleet_runtime::clock;
pub use fleet_runtime::clock::TOLERANCE_MS as CLOCK_TOLERANCE_MS;
use fleet_types::{HostPort, NodeId, Timestamp};
use futures::future::join_all;
use tokio::{net::TcpStream, time::timeout};
use tonic::Status;

/// Most addresses that a node tries for one call.
pub const ADDRESSES_MAX: usize = 64;
/// Longest time to wait for a connection. The kernel repeats a lost first packet after a second.
const CONNECTING: Duration = Duration::from_secs(2);
/// Longest time to wait for a node that tries ports.
const ASKING: Duration = Duration::from_secs(5);

/// Addresses that accept no connection, each with the reason in words.
pub type Blocked = BTreeMap<String, String>;

/// Returns the addresses of the node whose API is at `api`. The other ports follow the API's port.
pub fn address_at(api: &HostPort) -> NodeAddress {
    let at = |offset: u16| HostPort::new(api.host().clone(), api.port() + offset).to_string();
    NodeAddress { api: at(0), peer: at(1), lease: at(2) }
}

/// Returns the three addresses of a node, each with the purpose of its port.
pub fn purposes(node: &NodeAddress) -> [(&str, &'static str); 3] {
    [
        (&node.api, "commands, logs and copies of HOMEs"),
        (&node.peer, "consensus and assignments"),
        (&node.lease, "leases"),
    ]
}

/// Returns the three addresses of a node.
pub fn addresses(node: &NodeAddress) -> Vec<String> {
    purposes(node).map(|(address, _)| address.to_owned()).into()
}

/// Returns the error of a system call as a part of a sentence, such as `connection refused`.
pub fn in_words(error: &io::Error) -> String {
    error.to_string().split(" (os error").next().unwrap_or_default().to_lowercase()
}

/// Tries all addresses at the same time.
pub async fn try_ports(addresses: Vec<String>) -> Blocked {
    let tries = addresses.into_iter().map(|address| async move {
        let why = match timeout(CONNECTING, TcpStream::connect(&address)).await {
            Ok(Ok(_)) => return None,
            Ok(Err(error)) => in_words(&error),
            Err(_) => "no answer".to_owned(),
        };
        Some((address, why))
    });
    join_all(tries).await.into_iter().flatten().collect()
}

/// Returns by how many milliseconds another clock is at least ahead of this machine's; negative if
/// it is behind.
///
/// The other clock showed `other` at some moment between `sent` and `received`. Any time in that
/// span counts as equal, so that a slow call never looks like a wrong clock.
pub fn ahead_ms(other: Timestamp, sent: Timestamp, received: Timestamp) -> i64 {
    let nearest = other.0.clamp(sent.0.min(received.0), sent.0.max(received.0));
    other.0.cast_signed().saturating_sub(nearest.cast_signed())
}

/// Describes the position of a clock relative to another, like `3 min ahead of` or `9 s behind`.
pub fn clock_difference(ahead_ms: i64) -> String {
    let rounded = |unit_ms: u64| (ahead_ms.unsigned_abs() + unit_ms / 2) / unit_ms;
    let span = match rounded(1_000) {
        seconds @ 0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", rounded(60_000)),
        7_200..172_800 => format!("{} h", rounded(3_600_000)),
        _ => format!("{} days", rounded(86_400_000)),
    };
    format!("{span} {}", if ahead_ms > 0 { "ahead of" } else { "behind" })
}

/// The reaction of a node that was asked to try ports.
#[derive(Clone, Debug)]
pub enum Reaction {
    /// The node has tried the ports.
    Tried {
        /// Name of the node.
        name: String,
        /// The ports that the node could not reach.
        blocked: Blocked,
        /// Milliseconds by which the node's clock is ahead of this machine's clock.
        ahead_ms: i64,
        /// DNS names that the node serves with its own certificate; none while it starts.
        certified: Option<Vec<String>>,
    },
    /// The daemon runs, but refuses certificates because of its clock.
    WrongClock,
    /// No daemon of this cluster answers, for this reason.
    Silent(String),
}

async fn ask_at(identity: &Identity, node: NodeId, at: &str, ports: &[String]) -> Reaction {
    let sent = clock::now();
    let call = async {
        let mut client = MachineServiceClient::new(connect_node(identity, node, at)?);
        client.try_ports(TryPortsRequest { addresses: ports.to_vec() }).await
    };
    let late = |_| Err(Status::deadline_exceeded("no answer"));
    match timeout(ASKING, call).await.unwrap_or_else(late).map(tonic::Response::into_inner) {
        Ok(answer) => Reaction::Tried {
            name: answer.node_display_name,
            blocked: answer.blocked,
            ahead_ms: ahead_ms(Timestamp(answer.time_ms), sent, clock::now()),
            certified: answer.own_certificate.map(|it| it.names),
        },
        Err(status) if is_refused_by_clock(&status) => Reaction::WrongClock,
        Err(status) => Reaction::Silent(cause(&status)),
    }
}

/// Asks `node` to try `ports`. Calls the node's API port if its peer port does not answer.
pub async fn ask(
    identity: &Identity,
    node: NodeId,
    at: &NodeAddress,
    ports: &[String],
) -> Reaction {
    match ask_at(identity, node, &at.peer, ports).await {
        Reaction::Silent(_) => ask_at(identity, node, &at.api, ports).await,
        reaction => reaction,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_call_is_no_difference_of_clocks() {
        let ahead = |other| ahead_ms(Timestamp(other), Timestamp(10_000), Timestamp(70_000));
        assert_eq!([4_000, 10_000, 69_000, 79_000].map(ahead), [-6_000, 0, 0, 9_000]);
        assert_eq!(clock_difference(-6_000), "6 s behind");
        assert_eq!(clock_difference(365 * 86_400_000 - 20), "365 days ahead of");
    }
}
