//! The command `agent connect`.

use std::{io, sync::Arc};

use anyhow::{Context, Result};
use clap::Args;
use fleet_client::{Client, IF_IDS};
use fleet_proto::v1::{
    ConnectionOpened, ConnectionStart, OpenConnectionRequest, OpenConnectionResponse,
    access_service_client::AccessServiceClient, open_connection_request,
    open_connection_response::Part,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, tcp::OwnedReadHalf},
    sync::{Mutex, mpsc},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::{client::request_id, commands::browser::browse, exit::describe, lookup::parse_agent};

/// Most bytes in one message.
const PART_BYTES: usize = 64 * 1024;
/// Messages that wait for the network.
const PARTS_WAITING: usize = 4;
/// Path at which the browser gets the address of the control page. A one-time code follows.
const ENTRANCE: &str = "/fleet-open/";

/// Arguments of `agent connect`.
#[derive(Args)]
pub struct Connect {
    /// Name of the agent, like demo/a1
    #[arg(value_name = "FLEET/AGENT")]
    agent: String,
    /// Local port to listen on [default: a free one]
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Which of the agent's ports to connect to, counted from 0
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    agent_port: u32,
    /// Open the agent's control page in the browser
    #[arg(long, conflicts_with = "agent_port")]
    open: bool,
}

type Requests = mpsc::Sender<OpenConnectionRequest>;
type Answers = Streaming<OpenConnectionResponse>;

/// Opens a connection to the agent.
async fn open(
    client: &Client,
    start: &ConnectionStart,
) -> Result<(Requests, Answers, ConnectionOpened), Status> {
    let begin = |channel| {
        let part = Some(open_connection_request::Part::Start(start.clone()));
        let (requests, others) = mpsc::channel(PARTS_WAITING);
        async move {
            // The queue is empty, so there is room.
            let _ = requests.send(OpenConnectionRequest { part }).await;
            let others = ReceiverStream::new(others);
            let answers = AccessServiceClient::new(channel).open_connection(others).await?;
            Ok(answers.map(|answers| (requests, answers)))
        }
    };
    let (requests, mut answers) =
        client.with_attempt(crate::commands::idle::WAKE_WAIT).call(begin).await?;
    let first = answers.message().await?.and_then(|answer| answer.part);
    let Some(Part::Opened(opened)) = first else {
        return Err(Status::aborted("the node did not confirm the connection"));
    };
    Ok((requests, answers, opened))
}

async fn send(mut from: OwnedReadHalf, requests: Requests) {
    loop {
        let mut data = Vec::with_capacity(PART_BYTES);
        if !matches!(from.read_buf(&mut data).await, Ok(1..)) {
            return;
        }
        let part = Some(open_connection_request::Part::Data(data.into()));
        if requests.send(OpenConnectionRequest { part }).await.is_err() {
            return;
        }
    }
}

/// Carries bytes between a local connection and the agent.
async fn carry(client: &Client, start: &ConnectionStart, local: TcpStream) -> Result<()> {
    let (requests, mut answers, _) = open(client, start).await?;
    local.set_nodelay(true)?;
    let (from, mut to) = local.into_split();
    let sending = fleet_runtime::spawn(send(from, requests));
    let mut receive = async || -> Result<()> {
        while let Some(answer) = answers.message().await? {
            if let Some(Part::Data(data)) = answer.part {
                to.write_all(&data).await?;
            }
        }
        Ok(to.shutdown().await?)
    };
    let received = receive().await;
    if received.is_err() {
        sending.abort();
    }
    received
}

/// Leads a browser to the control page, once.
///
/// The address of the page contains the agent's token. The user gets a one-time code instead, which
/// may appear in the terminal.
struct Entrance {
    request: String,
    page: Mutex<Option<String>>,
}

impl Entrance {
    /// Returns whether a new connection asked for the entrance, and answers it then.
    async fn answer(&self, local: &mut TcpStream) -> io::Result<bool> {
        if self.page.lock().await.is_none() {
            return Ok(false);
        }
        // Browsers open connections that they may never use, so do not hold the lock here.
        let mut begin = vec![0; self.request.len()];
        let length = local.peek(&mut begin).await?;
        if length < begin.len() || begin != self.request.as_bytes() {
            return Ok(false);
        }
        let Some(page) = self.page.lock().await.take() else { return Ok(false) };
        let page = serde_json::to_string(&page).map_err(io::Error::other)?;
        let page = page.replace('<', "\\u003c");
        let html =
            format!("<!doctype html><title>…</title><script>location.replace({page})</script>");
        let head = "HTTP/1.1 200 OK\r\nContent-Type: text/html; charset=utf-8\r\nCache-Control: \
                    no-store\r\nReferrer-Policy: no-referrer\r\nConnection: close";
        let answer = format!("{head}\r\nContent-Length: {}\r\n\r\n{html}", html.len());
        local.write_all(answer.as_bytes()).await?;
        // Read the request to its end. Otherwise the system would reset the connection.
        local.shutdown().await?;
        let mut rest = Vec::new();
        local.take(PART_BYTES as u64).read_to_end(&mut rest).await?;
        Ok(true)
    }
}

/// Listens on a local port, and carries each connection to the agent until the user ends the
/// command.
pub async fn run(client: &Client, args: Connect) -> Result<()> {
    let (_, name) = parse_agent(&args.agent)?;
    let start = ConnectionStart { name, port_offset: args.agent_port, ..Default::default() };
    // Fail at once if the agent cannot be reached.
    let (_, _, opened) = open(client, &start).await?;
    let listener = TcpListener::bind(("127.0.0.1", args.port)).await;
    let listener = listener.with_context(|| {
        format!("port {} of this machine cannot be used: choose another one with --port", args.port)
    })?;
    let address = listener.local_addr()?;
    let (agent, node) = (&args.agent, &opened.node_display_name);
    eprintln!("connected to port {} of {agent} on {node}; Ctrl+C ends the connection", opened.port);
    println!("http://{address}/");
    let code = request_id();
    if args.open {
        anyhow::ensure!(
            !opened.page.is_empty(),
            "the runtime of agent {agent} has no control page"
        );
        let link: String = format!("http://{address}{ENTRANCE}{code}");
        eprintln!("this link opens the control page once: {link}");
        browse(&link).await;
    }
    let page = Mutex::new(args.open.then_some(opened.page));
    let entrance = Entrance { request: format!("GET {ENTRANCE}{code} "), page };
    let shared = Arc::new((client.clone(), start, entrance));
    loop {
        let (mut local, _) = listener.accept().await?;
        let shared = shared.clone();
        let ids: Vec<String> = IF_IDS.try_with(Clone::clone).unwrap_or_default();
        fleet_runtime::spawn(IF_IDS.scope(ids, async move {
            let (client, start, entrance) = &*shared;
            if !entrance.answer(&mut local).await.unwrap_or(false)
                && let Err(error) = carry(client, start, local).await
            {
                eprintln!("a connection ended: {}", describe(&error));
            }
        }));
    }
}
