//! Opens a secret link in the user's browser.
//!
//! Every account can read the arguments of a process, so the browser gets only a port on loopback.
//! That port redirects once, and only a connection of this user. A private file would not do,
//! because a browser in a snap or behind a remote editor cannot read one.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    process::Stdio,
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    process::Command,
    time::timeout,
};

/// Longest wait for a request, because browsers open connections that they may never use.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the user of the open socket from `client` to `server`, in a table like `/proc/net/tcp`.
fn owner(table: &str, client: SocketAddr, server: SocketAddr) -> Option<u32> {
    const ESTABLISHED: &str = "01";
    let spell = |address: SocketAddr| match address {
        SocketAddr::V4(it) => {
            Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(it.ip().octets()), it.port()))
        }
        SocketAddr::V6(_) => None,
    };
    let (client, server) = (spell(client)?, spell(server)?);
    let wanted: [&str; 3] = [&client, &server, ESTABLISHED];
    let mut rows = table.lines().map(|line| Vec::from_iter(line.split_whitespace()));
    rows.find(|row| row.get(1..4) == Some(&wanted[..]))?.get(7)?.parse().ok()
}

/// Answers a request, and returns whether it has got the link.
async fn answer(mut stream: TcpStream, link: &str, user: u32) -> io::Result<bool> {
    let mut request: Vec<u8> = Vec::with_capacity(64 << 10);
    if stream.read_buf(&mut request).await? == 0 {
        return Ok(false);
    }
    let table: String = tokio::fs::read_to_string("/proc/net/tcp").await.unwrap_or_default();
    let is_user: bool = owner(&table, stream.peer_addr()?, stream.local_addr()?) == Some(user);
    let head = "Connection: close\r\nCache-Control: no-store\r\nContent-Type: text/plain\r\n\r\n";
    let answer: String = if is_user {
        format!("HTTP/1.1 303 See Other\r\nLocation: {link}\r\n{head}")
    } else {
        format!("HTTP/1.1 403 Forbidden\r\n{head}Open the link that your terminal shows.\n")
    };
    stream.write_all(answer.as_bytes()).await?;
    Ok(is_user)
}

/// Leads the first request of `user` to `link`.
async fn redirect(listener: TcpListener, link: String, user: u32) {
    while let Ok((stream, _)) = listener.accept().await {
        if let Ok(Ok(true)) = timeout(REQUEST_TIMEOUT, answer(stream, &link, user)).await {
            return;
        }
    }
}

async fn start(program: &str, link: &str) -> io::Result<()> {
    let listener: TcpListener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address: String = format!("http://{}/", listener.local_addr()?);
    Command::new(program).arg(address).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    fleet_runtime::spawn(redirect(listener, link.into(), nix::unistd::geteuid().as_raw()));
    Ok(())
}

/// Starts the user's browser. The caller prints the link, too, because that can fail unseen.
pub async fn browse(link: &str) {
    let program: String = std::env::var("BROWSER").unwrap_or_else(|_| "xdg-open".into());
    if let Err(error) = start(&program, link).await {
        eprintln!("the browser {program} does not start ({error}): open the link yourself");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINK: &str = "http://127.0.0.1:7480/#login/secret";

    async fn visit(address: SocketAddr) -> io::Result<String> {
        let mut stream: TcpStream = TcpStream::connect(address).await?;
        stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await?;
        let mut answer: String = String::new();
        stream.read_to_string(&mut answer).await?;
        Ok(answer)
    }

    #[tokio::test]
    async fn only_the_user_gets_the_link_and_only_once() {
        let own: u32 = nix::unistd::geteuid().as_raw();
        for user in [own + 1, own] {
            let listener: TcpListener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address: SocketAddr = listener.local_addr().unwrap();
            let serving = fleet_runtime::spawn(redirect(listener, LINK.into(), user));
            let answer: String = visit(address).await.unwrap();
            assert_eq!(answer.contains(&format!("Location: {LINK}\r\n")), user == own, "{answer}");
            if user == own {
                serving.await.unwrap();
            } else {
                // A stranger's visit leaves the link to the user.
                assert!(visit(address).await.unwrap().starts_with("HTTP/1.1 403"));
            }
        }
    }
}
