//! Accepts connections for listeners that must outlast a shortage on their machine.

use std::{net::SocketAddr, time::Duration};

use tokio::{
    net::{TcpListener, TcpStream},
    time::sleep,
};

/// Returns the next connection with the caller's address.
///
/// The kernel may have no file descriptors or memory for the moment. So a failure leads to a new
/// attempt after `pause`, and to a line in the log, which calls the connection `what`.
pub async fn next_connection(
    listener: &TcpListener,
    what: &str,
    pause: Duration,
) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => tracing::warn!(%error, "{what} could not be accepted"),
        }
        sleep(pause).await;
    }
}
