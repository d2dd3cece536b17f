//! A node's entry for models without a node, for the scenes of `gateways/contract`.
//!
//! Usage: `model-entry FOLDER FORMAT URL HISTORY_TOKENS TOOLS`. Serves the route `main` to one bot
//! on loopback, prints the port, and ends with its standard input. `TOOLS` is JSON with the keys
//! `names`, `server`, `idempotent`, `node` (the URL of a stand-in that copies HOME), `home`,
//! `audience`, and `timeout_s` of the route.

use std::{
    convert::Infallible,
    env, fs,
    future::pending,
    io::{self, Write},
    net::SocketAddrV4,
    path::PathBuf,
    process::Command,
    sync::Arc,
};

use anyhow::{Result, bail};
use fleet_ingress::{Backend, BookUsage, Connection, KeyHolder, Outbound, models::Entry};
use fleet_proto::{
    host::{
        Addressee, Allowance, FleetRoutes, HoldCallResponse, SetRoutesRequest, TellOutcomeRequest,
        TellOutcomeResponse, model_entry_service_server::ModelEntryService,
    },
    storage::StoredCall,
    v1::{
        Bot, BotTools, KnowledgePassage, Member, ModelRoute, SearchKnowledgeResponse,
        bot::Audience, model_route::Api,
    },
};
use fleet_types::{AgentId, HostPort};
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::{net::TcpListener, sync::watch};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

struct NoNode(Value);

impl NoNode {
    fn text(&self, key: &str) -> String {
        self.0[key].as_str().unwrap_or_default().into()
    }

    fn tools_file(&self) -> Option<PathBuf> {
        Some(PathBuf::from(self.0["home"].as_str()?).join(".fleet-tools.json"))
    }
}

fn no_node<T>() -> Result<T, Status> {
    Err(Status::unimplemented("this entry has no node"))
}

#[tonic::async_trait]
impl Backend for NoNode {
    async fn open_public(&self, _: &AgentId, _: &str) -> Result<Box<dyn Connection>, Status> {
        no_node()
    }

    async fn open_web_chat(
        &self,
        _: &AgentId,
        _: &str,
        _: bool,
    ) -> Result<Box<dyn Connection>, Status> {
        no_node()
    }

    async fn record_protection(
        &self,
        _: &AgentId,
        _: fleet_proto::host::guest_protection::Kind,
        _: &str,
        _: bool,
    ) -> Result<(), Status> {
        no_node()
    }

    async fn open_route(&self, _: &AgentId) -> Result<(Box<dyn Connection>, u32), Status> {
        no_node()
    }

    async fn open_outbound(&self, _: SocketAddrV4, _: &HostPort) -> Result<Outbound, Status> {
        no_node()
    }

    async fn send_trial_message(&self, _: &AgentId, _: &str) -> Result<String, Status> {
        no_node()
    }

    fn bot_of(&self, _: &AgentId) -> Option<Bot> {
        let mut tools: Vec<String> =
            serde_json::from_value(self.0["names"].clone()).unwrap_or_default();
        let audience: Audience =
            Audience::from_str_name(&format!("AUDIENCE_{}", self.text("audience").to_uppercase()))
                .unwrap_or_default();
        let mut take = |name: &str| tools.extract_if(.., |it| it == name).count() > 0;
        let knowledge = take("search_knowledge");
        let call_person = take("call_person");
        let server = (!tools.is_empty()).then(|| {
            ("shop".into(), BotTools { route: "shop".into(), tools, confirm: Vec::new() })
        });
        let tools = server.into_iter().collect();
        Some(Bot { knowledge, call_person, tools, audience: audience.into(), ..Bot::default() })
    }

    async fn last_tools(&self, _: &AgentId) -> Option<Vec<u8>> {
        fs::read(self.tools_file()?).ok()
    }

    async fn keep_tools(&self, _: &AgentId, list: Vec<u8>) {
        // A full disk is part of a scene.
        let _ = self.tools_file().map(|file| fs::write(file, list));
    }

    async fn hold_call(&self, _: &AgentId, _: StoredCall) -> Result<HoldCallResponse, Status> {
        no_node()
    }

    async fn tell_owner(&self, _: &AgentId, _: String, _: String) -> Result<(), Status> {
        no_node()
    }

    async fn resume(
        &self,
        _: &AgentId,
        _: TellOutcomeRequest,
    ) -> Result<TellOutcomeResponse, Status> {
        no_node()
    }

    fn note_test_call(&self, _: &str, _: &str) -> bool {
        false
    }

    fn note_test_success(&self, _: &str, _: &str) {}

    fn probe_soon(&self, _: &AgentId) {}

    async fn search_knowledge(
        &self,
        _: &AgentId,
        query: &str,
        _: &BookUsage,
    ) -> Result<SearchKnowledgeResponse, Status> {
        let request = json!({"op": "search_knowledge", "query": query}).to_string();
        let program = env::current_exe()?.with_file_name("fleet-knowledge");
        let mut shell = Command::new("sh");
        shell
            .args(["-c", r#"printf %s "$0" | "$1""#, &request])
            .arg(program)
            .env("HOME", self.text("home"));
        let reply: Value = serde_json::from_slice(&shell.output()?.stdout).unwrap_or_default();
        let passage = |it: &Value| {
            let [file, place, text] =
                ["file", "place", "text"].map(|key| it[key].as_str().unwrap_or_default().into());
            KnowledgePassage { file, place, text }
        };
        let list = |key: &str| reply[key].as_array().into_iter().flatten().map(passage).collect();
        Ok(SearchKnowledgeResponse {
            passages: list("passages"),
            other_passages: list("other_passages"),
            note: reply["note"].as_str().unwrap_or_default().into(),
            ..SearchKnowledgeResponse::default()
        })
    }

    async fn lacking_vectors(&self, _: &AgentId) -> Result<String, Status> {
        no_node()
    }

    async fn pass_tests(&self, _: &AgentId) -> Result<(), Status> {
        no_node()
    }

    fn holder_of(&self, key: &str) -> Option<KeyHolder> {
        let id = key.strip_prefix("fk.")?.replace('.', "/").parse().ok()?;
        let mut curl = Command::new("curl");
        curl.args(["-sXPOST", "--noproxy", "*", &format!("{}/home/sync", self.text("node"))]);
        let copy = move || curl.output().is_ok_and(|it| it.status.success());
        Some(KeyHolder {
            id,
            lease_ended: Box::pin(pending()),
            copied: Box::pin(async { tokio::task::spawn_blocking(copy).await.ok() }),
            book_usage: Arc::new(|_, _, _| ()),
        })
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
    let [_, folder, format, url, history_tokens, tools] = &Vec::from_iter(env::args())[..] else {
        bail!("usage: model-entry FOLDER FORMAT URL HISTORY_TOKENS TOOLS")
    };
    let api = if format == "anthropic" { Api::Anthropic } else { Api::Openai };
    let node = NoNode(serde_json::from_str(tools)?);
    let timeout_seconds: u32 = node.0["timeout_s"].as_u64().unwrap_or(0).try_into()?;
    let route =
        ModelRoute { api: api.into(), url: url.clone(), timeout_seconds, ..ModelRoute::default() };
    let shop = ModelRoute {
        api: Api::Http.into(),
        url: node.text("server"),
        allow: vec!["POST /".into()],
        idempotent: node.0["idempotent"] == true,
        ..ModelRoute::default()
    };
    let fleet = FleetRoutes {
        routes: [("main".into(), route), ("shop".into(), shop)].into(),
        agents: [("bot".into(), Allowance::default())].into(),
        bots: [("bot".into(), history_tokens.parse()?)].into(),
        ..FleetRoutes::default()
    };
    let entry = Arc::new(Entry::new(Arc::new(node), folder.as_ref()));
    let fleets = [("shop".into(), fleet)].into();
    let routes = SetRoutesRequest { fleets, page_host: "bots.test".into(), ..Default::default() };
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use fleet_proto::{
        host::{GatewayTrial, TryModelRequest},
        v1::model_trial::State,
    };
    use tokio::time::timeout;

    use super::*;

    async fn give_routes(entry: &Entry, fleet: FleetRoutes) {
        let fleets = [("shop".into(), fleet)].into();
        let routes = SetRoutesRequest { fleets, ..Default::default() };
        entry.set_routes(Request::new(routes)).await.unwrap();
    }

    /// Returns whether a gateway's trial with changed routes waits until the node has them.
    async fn trial_awaits(change: fn(&mut FleetRoutes)) -> bool {
        // The route of the tools allows no request, so a trial that has begun fails at once.
        let route =
            ModelRoute { api: Api::Http.into(), secret: "key".into(), ..Default::default() };
        let mut fleet = FleetRoutes {
            routes: ["main", "shop", "other"].map(|it| (it.into(), route.clone())).into(),
            agents: [("bot".into(), Allowance::default())].into(),
            ..FleetRoutes::default()
        };
        let folder = tempfile::tempdir().unwrap();
        let entry = Entry::new(Arc::new(NoNode(json!({"names": ["book"]}))), folder.path());
        give_routes(&entry, fleet.clone()).await;
        change(&mut fleet);
        let mut trial = entry.try_model(Request::new(TryModelRequest {
            fleet: Some(fleet.clone()),
            route: "main".into(),
            agent: "shop/bot".into(),
            gateway: Some(GatewayTrial::default()),
            ..TryModelRequest::default()
        }));
        if timeout(Duration::ZERO, &mut trial).await.is_ok() {
            return false;
        }
        give_routes(&entry, fleet).await;
        assert_eq!(trial.await.unwrap().into_inner().trial.unwrap().state(), State::BotFailed);
        true
    }

    #[tokio::test]
    async fn a_gateway_is_not_tried_through_the_old_routes_of_its_bot() {
        let waits = [
            trial_awaits(|it| it.routes.get_mut("main").unwrap().url.push('x')).await,
            trial_awaits(|it| it.keys.extend([("main".into(), "new".into())])).await,
            trial_awaits(|it| it.routes.get_mut("shop").unwrap().allow.push("GET /a".into())).await,
            trial_awaits(|it| it.routes.get_mut("other").unwrap().url.push('x')).await,
        ];
        assert_eq!(waits, [true, true, true, false]);
    }
}
