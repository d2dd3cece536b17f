//! Tries whether this node reaches the providers of models.
//!
//! A try resolves the name and opens a TCP connection. It sends nothing, so it needs no key, costs
//! nothing, and does not depend on any request of an agent.

use std::{
    io,
    net::{SocketAddr, ToSocketAddrs},
    time::Duration,
};

use fleet_client::outbound::connect_first;
use futures::future::join_all;
use tokio::{sync::oneshot, time::timeout};

use super::ports::{Blocked, in_words};

/// Longest time to resolve a name. The C library asks the second name server after 5 s.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(7);
/// Longest time to connect. The kernel repeats a lost first packet after 1 s and after 3 s.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(3_500);

/// Resolves a name on a thread of its own, because work for agents may fill tokio's pool.
async fn resolve(address: String) -> io::Result<Vec<SocketAddr>> {
    if let Ok(numeric) = address.parse() {
        return Ok(vec![numeric]);
    }
    let (sender, receiver) = oneshot::channel();
    let look_up = move || drop(sender.send(address.to_socket_addrs().map(Vec::from_iter)));
    std::thread::Builder::new().name("resolve".into()).spawn(look_up)?;
    let found = timeout(RESOLVE_TIMEOUT, receiver).await.ok().and_then(Result::ok);
    found.ok_or_else(|| io::Error::other("no name server answers"))?
}

async fn try_provider(address: String) -> Result<(), String> {
    let unresolved = |error| format!("DNS does not resolve the name ({})", in_words(&error));
    let addresses = resolve(address).await.map_err(unresolved)?;
    let connected = timeout(CONNECT_TIMEOUT, connect_first(addresses)).await;
    connected.map_err(|_| "no answer")?.map(drop).map_err(|it| in_words(&io::Error::other(it)))
}

/// Tries all addresses at the same time, and returns those that fail.
pub async fn try_providers(addresses: Vec<String>) -> Blocked {
    let tries = addresses.into_iter().map(|address| async move {
        try_provider(address.clone()).await.err().map(|why| (address, why))
    });
    join_all(tries).await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use tokio::{io::AsyncReadExt, net::TcpSocket};

    use super::*;

    #[tokio::test]
    async fn a_try_names_the_error_and_sends_nothing() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        assert_eq!(try_providers(vec![address.clone()]).await[&address], "connection refused");
        let provider = socket.listen(1).unwrap();
        assert_eq!(try_providers(vec![address]).await, Blocked::new());
        assert_eq!(provider.accept().await.unwrap().0.read(&mut [0]).await.unwrap(), 0);
    }
}
