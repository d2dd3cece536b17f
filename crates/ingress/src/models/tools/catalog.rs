//! Remembers the tools of each server, because gateways ask for them before each turn.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_proto::{
    convert::bot_tools::name_for_model,
    host::FleetRoutes,
    v1::{Bot, BotTools},
};
use fleet_types::AgentId;
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::client::Server;
use crate::models::{Entry, entry::routes_of};

/// Age from which a list is read again. Meanwhile, and after a failure, the old list serves.
const FRESH_MAX: Duration = Duration::from_secs(60);
/// Longest wait of a turn for a first list. The server may have lost its node with the bot.
const LIST_TIMEOUT: Duration = Duration::from_secs(20);
/// The same manifest may have created the server, which is still starting.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(120);
/// Most lists. The node does not learn which bots have left.
const LISTS_MAX: usize = 2_000;

type Tools = Arc<[Value]>;
/// The fingerprint of a route, and the names of the wanted tools.
type Key = (u64, Vec<String>);

#[derive(Clone, Default)]
pub(in crate::models) struct Catalogs(Arc<Mutex<BTreeMap<Key, (Tools, Instant)>>>);

fn key_of(server: &Server) -> Key {
    (server.subject.fingerprint, server.wanted.clone())
}

impl Catalogs {
    /// Stores the wanted tools that a server has, and fails unless it has all.
    async fn read(self, server: Server, limit: Duration) -> Result<(), String> {
        let all = server.list(Instant::now() + limit).await?;
        let names = Vec::from_iter(all.iter().filter_map(|it| it["name"].as_str()));
        let wanted = all.iter().filter(|tool| server.wanted.iter().any(|it| tool["name"] == *it));
        let mut lists = self.0.lock().expect("no holder panics");
        if lists.len() >= LISTS_MAX {
            lists.pop_first();
        }
        lists.insert(key_of(&server), (wanted.cloned().collect(), Instant::now()));
        let missing = server.wanted.iter().find(|it| !names.contains(&it.as_str()));
        let why =
            missing.map(|tool| format!("has no tool {tool}, only [{:.300}]", names.join(", ")));
        server.noted(why.map_or(Ok(()), Err))
    }

    fn known(&self, server: &Server) -> Option<Tools> {
        let mut lists = self.0.lock().expect("no holder panics");
        let (tools, read_at) = lists.get_mut(&key_of(server))?;
        if read_at.elapsed() > FRESH_MAX {
            *read_at = Instant::now();
            fleet_runtime::spawn(self.clone().read(server.clone(), LIST_TIMEOUT));
        }
        Some(tools.clone())
    }

    pub(super) async fn tools_of(&self, server: &Server) -> Result<Tools, String> {
        if let Some(tools) = self.known(server) {
            return Ok(tools);
        }
        // A gateway that gives up early must find the list at its next attempt.
        let read = fleet_runtime::spawn(self.clone().read(server.clone(), LIST_TIMEOUT)).await;
        self.known(server).ok_or_else(|| read.ok().and_then(Result::err).unwrap_or_default())
    }
}

impl Entry {
    pub(super) async fn server(
        &self,
        agent: &AgentId,
        stated: &BotTools,
    ) -> Result<Server, String> {
        let all = self.routes_with(agent, &stated.route).await.ok();
        let fleet = all.as_ref().and_then(|it| routes_of(it, agent));
        Server::new(self, fleet.ok_or("has no route on this node yet")?, agent, stated)
    }

    /// Fails unless some server answers, so that a gateway asks again.
    pub(super) async fn list_tools(&self, agent: &AgentId, bot: &Bot) -> Result<Value, String> {
        let lists = join_all(bot.tools.values().map(|stated| async {
            self.catalogs.tools_of(&self.server(agent, stated).await?).await
        }))
        .await;
        let for_model = |tool: &Value| {
            json!({
                "name": name_for_model(tool["name"].as_str().unwrap_or_default()),
                "description": tool["description"].as_str().unwrap_or_default(),
                "inputSchema": tool["inputSchema"],
            })
        };
        let tools = Vec::from_iter(lists.iter().flatten().flat_map(|it| it.iter()).map(for_model));
        match lists.into_iter().find_map(Result::err) {
            Some(why) if tools.is_empty() => Err(format!("the server {why}")),
            _ => Ok(json!({"tools": tools})),
        }
    }

    /// Checks that each server of a bot has the bot's tools, without calling one. Uses the routes
    /// of `fleet`, or else those that this node knows.
    pub(in crate::models) async fn try_tools(
        &self,
        fleet: Option<&FleetRoutes>,
        agent: &AgentId,
    ) -> Result<(), String> {
        for (name, stated) in self.backend.bot_of(agent).unwrap_or_default().tools {
            let route = &stated.route;
            let explain = |why| {
                format!("the server of route {route} {why}; correct the route or bot.tools.{name}")
            };
            let server = match fleet {
                Some(fleet) => Server::new(self, fleet, agent, &stated),
                None => self.server(agent, &stated).await,
            };
            let server = server.map_err(explain)?;
            self.catalogs.clone().read(server, TRIAL_TIMEOUT).await.map_err(explain)?;
        }
        Ok(())
    }
}
