//! A node's entry for models without a node, for the scenes of `gateways/contract`.
//!
//! Usage: `model-entry FOLDER FORMAT URL HISTORY_TOKENS`. Serves the route `main` to one bot on
//! loopback, prints the port, and ends with its standard input.

use std::{
    convert::Infallible,
    env,
    future::{pending, ready},
    io::{self, Write},
    net::SocketAddrV4,
    sync::Arc,
};

use anyhow::{Result, bail};
use fleet_ingress::{Backend, Connection, KeyHolder, Outbound, models::Entry};
use fleet_proto::{
    host::{
        Addressee, Allowance, FleetRoutes, SetRoutesRequest,
        model_entry_service_server::ModelEntryService,
    },
    v1::{Member, ModelRoute, model_route::Api},
};
use fleet_types::{AgentId, HostPort};
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpListener, sync::watch};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

struct NoNode;

fn no_node<T>() -> Result<T, Status> {
    Err(Status::unimplemented("this entry has no node"))
}

#[tonic::async_trait]
impl Backend for NoNode {
    async fn open_public(&self, _: &AgentId, _: &str) -> Result<Box<dyn Connection>, Status> {
        no_node()
    }

    async fn open_route(&self, _: &AgentId) -> Result<Box<dyn Connection>, Status> {
        no_node()
    }

    async fn open_outbound(&self, _: SocketAddrV4, _: &HostPort) -> Result<Outbound, Status> {
        no_node()
    }

    async fn send_trial_message(&self, _: &AgentId, _: &str) -> Result<String, Status> {
        no_node()
    }

    fn holder_of(&self, key: &str) -> Option<KeyHolder> {
        let id = key.strip_prefix("fk.")?.replace('.', "/").parse().ok()?;
        Some(KeyHolder {
            id,
            lease_ended: Box::pin(pending()),
            copied: Box::pin(ready(None)),
            book_usage: Arc::new(|_, _, _| ()),
        })
    }

    fn chats_run_once(&self) -> Option<bool> {
        None
    }

    fn members(&self) -> watch::Receiver<Vec<Member>> {
        watch::channel(Vec::new()).1
    }

    async fn check_leader(&self, _: Option<Addressee>) -> Result<(), Status> {
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let [_, folder, format, url, history_tokens] = &Vec::from_iter(env::args())[..] else {
        bail!("usage: model-entry FOLDER FORMAT URL HISTORY_TOKENS")
    };
    let api = if format == "anthropic" { Api::Anthropic } else { Api::Openai };
    let route = ModelRoute { api: api.into(), url: url.clone(), ..ModelRoute::default() };
    let fleet = FleetRoutes {
        routes: [("main".into(), route)].into(),
        agents: [("bot".into(), Allowance::default())].into(),
        bots: [("bot".into(), history_tokens.parse()?)].into(),
        ..FleetRoutes::default()
    };
    let entry = Arc::new(Entry::new(Arc::new(NoNode), folder.as_ref()));
    let routes = SetRoutesRequest { fleets: [("shop".into(), fleet)].into(), ..Default::default() };
    entry.set_routes(Request::new(routes)).await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    writeln!(io::stdout(), "{}", listener.local_addr()?.port())?;
    let mut input_ends = tokio::task::spawn_blocking(|| io::stdin().lines().count());
    loop {
        let (stream, _) = tokio::select! {
            accepted = listener.accept() => accepted?,
            _ = &mut input_ends => return Ok(()),
        };
        let entry = entry.clone();
        let answer = service_fn(move |request| {
            let entry = entry.clone();
            let never = CancellationToken::new();
            async move { Ok::<_, Infallible>(entry.answer(request, &never).await) }
        });
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), answer));
    }
}
