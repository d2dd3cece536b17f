//! A cluster with HTTP listeners, and a client that chats with its agents.

use std::{
    fs,
    io::{Read, Write},
    net::{Ipv4Addr, TcpStream},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, until};
use rcgen::{CertifiedKey, KeyPair};
use serde_json::{Value, json};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

pub(crate) const AGENTS: u32 = 12;
/// Time after which a client gives up.
const WAIT_MAX: Duration = Duration::from_secs(180);
const HOST_NAME: &str = "agents.test";
const PORT: u16 = 8443;

/// A client of the HTTP listener of one node.
#[derive(Clone)]
pub(crate) struct App {
    node: Ipv4Addr,
    tls: Arc<ClientConfig>,
    token: String,
}

impl App {
    pub(crate) fn new(cluster: &Cluster, tls: ClientConfig, node: u32, role: &str) -> Result<Self> {
        let token = cluster.ok(&["access", "grant", "app", "--role", role, "--token"]);
        let node = Ipv4Addr::new(10, 87, 0, u8::try_from(node)?);
        Ok(Self { node, tls: Arc::new(tls), token: token.trim().into() })
    }

    pub(crate) fn chat(&self, session: u32) -> Result<()> {
        self.chat_with(&format!("f/a{}", session % AGENTS), session)
    }

    pub(crate) fn chat_with(&self, agent: &str, session: u32) -> Result<()> {
        let body: Value = json!({
            "model": agent,
            "user": format!("customer-{session}"),
            "messages": [{"role": "user", "content": "parcel"}],
        });
        let answer: String = self.post("/v1/chat/completions", &body)?;
        ensure!(answer.contains("parcel"), "{answer}");
        Ok(())
    }

    /// Returns the successful answer to a request over a new connection, with its head.
    pub(crate) fn post(&self, path: &str, body: &Value) -> Result<String> {
        let body: String = body.to_string();
        let request: String = format!(
            "POST {path} HTTP/1.1\r\nHost: {HOST_NAME}\r\nConnection: close\r\n\
             Authorization: Bearer {}\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            self.token,
            body.len()
        );
        let socket: TcpStream = TcpStream::connect((self.node, PORT))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(WAIT_MAX))?;
        let mut stream: StreamOwned<ClientConnection, TcpStream> = StreamOwned::new(
            ClientConnection::new(self.tls.clone(), HOST_NAME.try_into()?)?,
            socket,
        );
        stream.write_all(request.as_bytes())?;
        let mut answer: String = String::new();
        stream.read_to_string(&mut answer)?;
        ensure!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        Ok(answer)
    }
}

/// Starts three nodes with HTTP listeners and the agents. Also returns the settings of a client.
pub(crate) fn start(cluster: Cluster, command: &[&str]) -> Result<(Cluster, ClientConfig)> {
    let made: CertifiedKey<KeyPair> = rcgen::generate_simple_self_signed([HOST_NAME.into()])?;
    let certificate: PathBuf = cluster.shared().join("certificate.pem");
    let key: PathBuf = cluster.shared().join("key.pem");
    fs::write(&certificate, made.cert.pem())?;
    fs::write(&key, made.signing_key.serialize_pem())?;
    let listener: String = format!(
        "[webhooks]\naddress = \"0.0.0.0:{PORT}\"\ncertificate = {certificate:?}\nkey = {key:?}\n\
         api = true\nmanagement = true\n"
    );
    (1..=3).for_each(|number| cluster.configure(number, &listener));
    let cluster: Cluster = cluster.form(3, "default");
    cluster.ok(&["fleet", "create", "f"]);
    let names: Vec<String> = (0..AGENTS).map(|number| format!("f/a{number}")).collect();
    for name in &names {
        cluster.ok(&[&["agent", "create", name, "--runtime", "command", "--"], command].concat());
    }
    for name in &names {
        until(60, "a copy", || cluster.agent(name).to_string().contains("ageMs").then_some(()));
    }
    let mut roots: RootCertStore = RootCertStore::empty();
    roots.add(made.cert.der().clone())?;
    Ok((
        cluster,
        fleet_client::tls::client_builder().with_root_certificates(roots).with_no_client_auth(),
    ))
}
