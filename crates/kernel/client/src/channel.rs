//! Opens connections to nodes.
//!
//! A connection is opened on first use, checks the certificate of the node, and is kept alive.

use std::{error::Error, iter::successors, time::Duration};

use fleet_types::{HostPort, NodeId};
use hyper::rt::Executor;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{
    Status,
    transport::{Channel, Endpoint},
};

use crate::{
    certificate_errors,
    connector::Connector,
    identity::{Identity, member_name, node_name},
};

/// Time without traffic after which the connection is probed.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The same for one of thousands of connections.
const RARE_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Longest time that a probe may stay unanswered before the connection is closed.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);

fn parse(address: &str) -> Result<HostPort, Status> {
    let malformed = |e| Status::invalid_argument(format!("the address {e}"));
    HostPort::parse_stored(address).map_err(malformed)
}

/// Most streams that a node lets one connection have open.
pub const STREAMS_MAX: u32 = 1_024;
/// Most bytes of one stream that may wait for their reader.
const STREAM_BYTES: u32 = 1024 * 1024;
/// The same for connections that carry bytes of agents, whose readers may stand still for long.
const STREAM_OF_AGENTS_BYTES: u32 = 128 * 1024;

fn connector(identity: &Identity, name: String) -> Result<Connector, Status> {
    Connector::new(identity, name).map_err(|why| {
        Status::invalid_argument(format!("certificate and key cannot be used: {why}"))
    })
}

fn endpoint(address: &HostPort, stream_bytes: u32) -> Result<Endpoint, Status> {
    let endpoint = Endpoint::from_shared(format!("https://{address}"))
        .map_err(|e| Status::invalid_argument(format!("{address} cannot be called: {e}")))?;
    let endpoint = endpoint
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(stream_bytes)
        // The window of the connection holds the windows of all streams. Otherwise a few readers
        // that stand still would block the other streams.
        .initial_connection_window_size(stream_bytes * STREAMS_MAX);
    Ok(endpoint)
}

fn open(
    identity: &Identity,
    address: &HostPort,
    name: String,
    stream_bytes: u32,
) -> Result<Channel, Status> {
    Ok(connector(identity, name)?.into_channel(endpoint(address, stream_bytes)?))
}

/// Runs the tasks of a connection until the token is cancelled.
struct UntilCancelled(CancellationToken);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for UntilCancelled {
    fn execute(&self, task: F) {
        tokio::spawn(self.0.clone().run_until_cancelled_owned(task));
    }
}

/// Returns a connection to `node` at `address`. Calls fail if another node answers there.
///
/// # Errors
/// When the address is malformed.
pub fn connect_node(identity: &Identity, node: NodeId, address: &str) -> Result<Channel, Status> {
    let address = identity.route(node, parse(address)?);
    open(identity, &address, node_name(&identity.cluster, node), STREAM_BYTES)
}

/// Returns a connection like [`connect_node`] that also works where large packets vanish.
///
/// # Errors
/// When the address is malformed.
pub fn connect_with_small_packets(
    identity: &Identity,
    node: NodeId,
    address: &str,
) -> Result<Channel, Status> {
    let address = identity.route(node, parse(address)?);
    let connector = connector(identity, node_name(&identity.cluster, node))?;
    Ok(connector.with_small_packets().into_channel(endpoint(&address, STREAM_BYTES)?))
}

/// Returns a connection like [`connect_node`] or [`connect_with_small_packets`], which costs less
/// while it idles, and notices a dead node later.
///
/// # Errors
/// When the address is malformed.
pub fn connect_with_rare_pings(
    identity: &Identity,
    node: NodeId,
    address: &str,
    has_small_packets: bool,
) -> Result<Channel, Status> {
    let endpoint = endpoint(&identity.route(node, parse(address)?), STREAM_BYTES)?;
    let usual = connector(identity, node_name(&identity.cluster, node))?;
    let connector = if has_small_packets { usual.with_small_packets() } else { usual };
    Ok(connector.into_channel(endpoint.http2_keep_alive_interval(RARE_KEEPALIVE_INTERVAL)))
}

/// Returns a connection to `node` for calls that carry bytes between callers and agents.
///
/// # Errors
/// When the address is malformed.
pub fn connect_to_agents(
    identity: &Identity,
    node: NodeId,
    address: &str,
) -> Result<Channel, Status> {
    let address = identity.route(node, parse(address)?);
    open(identity, &address, node_name(&identity.cluster, node), STREAM_OF_AGENTS_BYTES)
}

/// Returns a connection like [`connect_to_agents`], and a guard that closes it when dropped.
///
/// Use this connection if the node must learn that the caller has gone. Dropping the answers of a
/// call does not cancel the call while a request waits for a node that does not read.
///
/// # Errors
/// When the address is malformed.
pub fn connect_for_one_call(
    identity: &Identity,
    node: NodeId,
    address: &str,
) -> Result<(Channel, DropGuard), Status> {
    let address = identity.route(node, parse(address)?);
    let name = node_name(&identity.cluster, node);
    let endpoint = endpoint(&address, STREAM_OF_AGENTS_BYTES)?;
    let closed = CancellationToken::new();
    let channel =
        connector(identity, name)?.into_channel(endpoint.executor(UntilCancelled(closed.clone())));
    Ok((channel, closed.drop_guard()))
}

/// Returns a connection to any node of the cluster at `address`.
///
/// # Errors
/// When the address is malformed.
pub fn connect_any_member(identity: &Identity, address: &str) -> Result<Channel, Status> {
    open(identity, &parse(address)?, member_name(&identity.cluster), STREAM_BYTES)
}

/// Returns the reason why a call got no answer, in the system's words, such as `connection
/// refused`.
pub fn cause(status: &Status) -> String {
    if let Some(meaning) = certificate_errors::explain(status) {
        return meaning.into();
    }
    let deepest = successors(status.source(), |cause| (*cause).source()).last();
    let text = deepest.map_or_else(|| status.message().to_owned(), ToString::to_string);
    let text = text.split(" (os error").next().unwrap_or_default();
    match text {
        "" | "deadline has elapsed" | "Timeout expired" => "no answer".into(),
        // Other texts keep their case, because they may begin with a name, such as that of a
        // certificate.
        text if text.starts_with("Connection ") || text.starts_with("No route") => {
            text.to_lowercase()
        }
        text => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn the_cause_is_the_system_error() {
        let refused = io::Error::from_raw_os_error(111);
        let layered = Status::from_error(Box::new(io::Error::other(refused)));
        assert_eq!(cause(&layered), "connection refused");
        let unreachable = Status::from_error(Box::new(io::Error::from_raw_os_error(113)));
        assert_eq!(cause(&unreachable), "no route to host");
        assert_eq!(cause(&Status::unavailable("no leader")), "no leader");
    }
}
