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
use tokio::time::{Instant, timeout};

use super::client::Server;
use crate::models::{Entry, entry::routes_of};

/// Age from which a list is read again. Meanwhile, and after a failure, the old list serves.
const FRESH_MAX: Duration = Duration::from_secs(60);
/// Longest wait of a turn for a first list. The server may have lost its node with the bot.
const LIST_TIMEOUT: Duration = Duration::from_secs(20);
/// The same wait if the bot's HOME has a list.
const REMEMBERED_TIMEOUT: Duration = Duration::from_secs(3);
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

fn for_model(tool: &Value) -> Value {
    json!({
        "name": name_for_model(tool["name"].as_str().unwrap_or_default()),
        "description": tool["description"].as_str().unwrap_or_default(),
        "inputSchema": tool["inputSchema"],
    })
}

/// Returns those tools of a stored list that the bot still has from one server.
fn wanted_of(last: &[Value], stated: &BotTools) -> Vec<Value> {
    let is_wanted =
        |tool: &&Value| stated.tools.iter().any(|it| tool["name"] == name_for_model(it));
    last.iter().filter(is_wanted).cloned().collect()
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

    /// Returns the tools of one server for the model. The `last` list in the bot's HOME stands in
    /// for a server that this node has never reached.
    async fn listed(
        &self,
        agent: &AgentId,
        stated: &BotTools,
        last: &[Value],
    ) -> Result<Vec<Value>, String> {
        let remembered: Vec<Value> = wanted_of(last, stated);
        let read = async {
            let tools: Tools = self.catalogs.tools_of(&self.server(agent, stated).await?).await?;
            Ok(tools.iter().map(for_model).collect())
        };
        if remembered.is_empty() {
            return read.await;
        }
        Ok(timeout(REMEMBERED_TIMEOUT, read).await.ok().and_then(Result::ok).unwrap_or(remembered))
    }

    /// Fails unless some server answers or has answered, so that a gateway asks again.
    pub(super) async fn list_tools(&self, agent: &AgentId, bot: &Bot) -> Result<Value, String> {
        let stored: Vec<u8> = self.backend.last_tools(agent).await.unwrap_or_default();
        let last: Vec<Value> = serde_json::from_slice(&stored).unwrap_or_default();
        let lists = join_all(bot.tools.values().map(|it| self.listed(agent, it, &last))).await;
        let tools: Vec<Value> = lists.iter().flatten().flatten().cloned().collect();
        if let Some(why) = lists.into_iter().find_map(Result::err).filter(|_| tools.is_empty()) {
            return Err(format!("the server {why}"));
        }
        if tools != last {
            self.backend.keep_tools(agent, json!(tools).to_string().into_bytes()).await;
        }
        Ok(json!({"tools": tools}))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_list_gives_only_the_tools_that_the_bot_still_has() {
        let stored =
            include_str!("../../../../../../cluster-tests/fixtures/bot-tools-1/fleet-tools.json");
        let last: Vec<Value> = serde_json::from_str(stored).unwrap();
        let stated = |name: &str| BotTools { tools: vec![name.into()], ..BotTools::default() };
        assert_eq!(wanted_of(&last, &stated("book")), last);
        assert!(wanted_of(&last, &stated("refund")).is_empty());
    }
}
