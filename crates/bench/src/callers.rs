//! Measures how long chats over HTTP wait while a node loses its power.

use std::{
    fs,
    io::{Read, Write},
    net::{Ipv4Addr, TcpStream},
    path::{Path, PathBuf},
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, host_of, until};
use rcgen::{CertifiedKey, KeyPair};
use serde_json::{Value, json};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::{median, scale::Scale};

const SESSIONS: u32 = 100;
pub(crate) const AGENTS: u32 = 12;
/// Pause of a session between an answer and the next message.
const PAUSE: Duration = Duration::from_secs(3);
/// Time in which the sessions chat before the loss.
const BEFORE: Duration = Duration::from_secs(6);
/// Time after the loss in which the sessions begin further chats.
const AFTER: Duration = Duration::from_secs(15);
/// Longest wait that meets the goal, in seconds.
const GOAL_SECONDS: f64 = 12.0;
/// Time after which a client gives up.
const WAIT_MAX: Duration = Duration::from_secs(180);
const HOST_NAME: &str = "agents.test";
const PORT: u16 = 8443;

/// The wait of one chat in seconds, and its outcome.
type Chat = (f64, Result<()>);

/// A client of the HTTP listener of one node.
#[derive(Clone)]
pub(crate) struct App {
    node: Ipv4Addr,
    tls: Arc<ClientConfig>,
    token: String,
}

impl App {
    pub(crate) fn new(cluster: &Cluster, tls: ClientConfig, node: u32) -> Result<Self> {
        let token = cluster.ok(&["access", "grant", "app", "--role", "caller", "--token"]);
        let node = Ipv4Addr::new(10, 87, 0, u8::try_from(node)?);
        Ok(Self { node, tls: Arc::new(tls), token: token.trim().into() })
    }

    pub(crate) fn chat(&self, session: u32) -> Result<()> {
        let body: String = json!({
            "model": format!("f/a{}", session % AGENTS),
            "user": format!("customer-{session}"),
            "messages": [{"role": "user", "content": "parcel"}],
        })
        .to_string();
        let request: String = format!(
            "POST /v1/chat/completions HTTP/1.1\r\nHost: {HOST_NAME}\r\nConnection: close\r\n\
             Authorization: Bearer {}\r\nContent-Length: {}\r\n\r\n{body}",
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
        ensure!(answer.starts_with("HTTP/1.1 200") && answer.contains("parcel"), "{answer}");
        Ok(())
    }

    fn chat_until(&self, session: u32, end: Instant) -> Vec<Chat> {
        thread::sleep(PAUSE * session / SESSIONS);
        let mut chats: Vec<Chat> = Vec::new();
        while Instant::now() < end {
            let began: Instant = Instant::now();
            let outcome: Result<()> = self.chat(session);
            chats.push((began.elapsed().as_secs_f64(), outcome));
            thread::sleep(PAUSE);
        }
        chats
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
         api = true\n"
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
    Ok((cluster, ClientConfig::builder().with_root_certificates(roots).with_no_client_auth()))
}

/// Prints the row of one loss, and returns whether the goal was met.
fn loss(is_of_leader: bool, scale: Scale) -> Result<bool> {
    let (mut cluster, tls) = start(Cluster::hosts(3), &["/bin/cat"])?;
    let leader: u32 = cluster.leader();
    let lost: u32 = if is_of_leader { leader } else { leader % 3 + 1 };
    let agents: Vec<Value> = cluster.agents().unwrap_or_default();
    let moving: usize = agents.iter().filter(|agent| host_of(agent) == lost).count();
    ensure!(moving > 0, "the node n{lost} has no agent");
    let app = App::new(&cluster, tls, lost % 3 + 1)?;
    let end: Instant = Instant::now() + BEFORE + AFTER;
    let begin = |session: u32| {
        let app: App = app.clone();
        thread::spawn(move || app.chat_until(session, end))
    };
    // The threads inherit the network of the cluster.
    let sessions: Vec<JoinHandle<Vec<Chat>>> =
        cluster.beside(async { (0..scale.pick(SESSIONS, AGENTS)).map(begin).collect() });
    thread::sleep(BEFORE);
    cluster.power_off(lost);
    let (waits, outcomes): (Vec<f64>, Vec<Result<()>>) =
        sessions.into_iter().flat_map(|it| it.join().expect("no session panics")).unzip();
    let errors: Vec<anyhow::Error> = outcomes.into_iter().filter_map(Result::err).collect();
    let longest: f64 = waits.iter().copied().fold(0.0, f64::max);
    let role: &str = if is_of_leader { "the leader" } else { "a follower" };
    print!("| {role} | {moving} | {} | {} ", waits.len(), errors.len());
    println!("| {:.2} | {longest:.1} |", median(waits));
    if let Some(first) = errors.first() {
        eprintln!("the first error: {first}");
    }
    Ok(errors.is_empty() && scale.passes(longest <= GOAL_SECONDS))
}

pub(crate) fn run(binary: &Path, scale: Scale) -> Result<()> {
    let sessions: u32 = scale.pick(SESSIONS, AGENTS);
    println!("\n{sessions} sessions chat with {AGENTS} agents while a node loses its power\n");
    println!("| node lost | its agents | chats | errors | median wait s | longest wait s |");
    println!("|---|---|---|---|---|---|");
    cluster_tests::use_binary(binary);
    let met: [bool; 2] = [loss(true, scale)?, loss(false, scale)?];
    ensure!(met == [true; 2], "a chat failed, or waited for more than {GOAL_SECONDS} s");
    Ok(())
}
