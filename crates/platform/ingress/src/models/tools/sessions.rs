//! Keeps one MCP session for each conversation, because browsers, carts and interpreters have a
//! state between calls.
//!
//! # Guarantees
//! - No two bots, conversations or guests share a session, not even two guests of one group chat.
//! - The first result in a new session tells the model if the conversation has had another one.
//! - A bot that opens many sessions ends its own, and a full node ends those of the largest fleet.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fleet_proto::host::SetRoutesRequest;
use fleet_types::{AgentId, FleetName};
use rmcp::{
    RoleClient, ServiceError,
    model::{
        CallToolRequest, CallToolRequestParams, ClientConfig, ClientRequest, ErrorCode, PingRequest,
    },
    service::RunningService,
};
use serde_json::{Value, json};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;

use super::{client::Server, digest, link::Link};
use crate::{
    backend::Backend,
    models::{Entry, target::fingerprint},
};

/// Time after its last call for which a session stays. A browser's page takes much memory.
const IDLE_MAX: Duration = Duration::from_secs(15 * 60);
const BOT_SESSIONS_MAX: usize = 32;
const NODE_SESSIONS_MAX: usize = 1_024;

const LOSS: &str = "[The earlier session with this server has ended, so this call ran in a new \
                    one. Open pages, logins and other unsaved state are gone. Saved data stay.]\n";

type Service = RunningService<RoleClient, ClientConfig>;

/// A session, which the node ends at the server once nobody holds this value.
pub(super) struct Session {
    service: Service,
    is_kept: bool,
    /// True until the model has read that the conversation has lost its earlier session.
    has_untold_loss: AtomicBool,
}

impl Session {
    pub(super) fn for_one_call(service: Service) -> Arc<Self> {
        Arc::new(Self { service, is_kept: false, has_untold_loss: false.into() })
    }

    /// Returns whether the server still knows the session. Servers refuse an unknown session in
    /// many ways, and after some of them nobody could tell whether a call has acted.
    pub(super) async fn answers(&self, link: &Link, end: Instant) -> bool {
        let mut ping = PingRequest::default();
        ping.extensions.insert(link.clone());
        let work = async {
            match self.service.send_request(ClientRequest::PingRequest(ping)).await {
                Ok(_) => Some(()),
                Err(ServiceError::McpError(error)) if error.code == ErrorCode::METHOD_NOT_FOUND => {
                    Some(())
                }
                Err(_) => None,
            }
        };
        link.finish(end, Box::pin(work)).await.is_ok()
    }

    pub(super) async fn call(
        &self,
        link: &Link,
        params: CallToolRequestParams,
    ) -> Result<Value, ServiceError> {
        if !self.is_kept {
            // Only this method plays the further rounds of the revisions without sessions.
            return self.service.call_tool(params).await.map(|it| json!(it));
        }
        let mut call = CallToolRequest::new(params);
        call.extensions.insert(link.clone());
        self.service.send_request(ClientRequest::CallToolRequest(call)).await.map(|it| json!(it))
    }

    /// Returns the words that the model must read before the next result; mostly none.
    pub(super) fn take_news(&self) -> &'static str {
        if self.has_untold_loss.swap(false, Ordering::Relaxed) { LOSS } else { "" }
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    bot: AgentId,
    route: String,
    fingerprint: u64,
    /// Stands for route, conversation and guest, and is the same on each node.
    mark: String,
}

fn mark_of(secret: &str, route: &str, conversation: &str, guest: &str) -> String {
    digest(json!([secret, route, conversation, guest]))
}

struct Kept {
    session: Arc<Session>,
    used: Instant,
    /// Ends the session when it is idle.
    _timer: AbortOnDropHandle<()>,
}

/// The sessions of this node.
#[derive(Clone, Default)]
pub(in crate::models) struct Sessions(Arc<Mutex<BTreeMap<Key, Kept>>>);

/// Returns the session that must end now that `bot` has got another one, given their last uses.
fn surplus<'a>(all: &[(&'a Key, Instant)], bot: &AgentId) -> Option<&'a Key> {
    let of_bot = || all.iter().filter(|it| it.0.bot == *bot);
    if of_bot().count() > BOT_SESSIONS_MAX {
        return of_bot().min_by_key(|it| it.1).map(|it| it.0);
    }
    if all.len() <= NODE_SESSIONS_MAX {
        return None;
    }
    let mut counts: BTreeMap<&FleetName, usize> = BTreeMap::new();
    for (key, _) in all {
        *counts.entry(&key.bot.fleet).or_default() += 1;
    }
    let largest: &FleetName = counts.into_iter().max_by_key(|it| it.1)?.0;
    all.iter().filter(|it| it.0.bot.fleet == *largest).min_by_key(|it| it.1).map(|it| it.0)
}

impl Sessions {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Key, Kept>> {
        self.0.lock().expect("no holder panics")
    }

    /// Returns the entry for a session that is being used now.
    fn used(&self, key: &Key, session: &Arc<Session>) -> Kept {
        let (sessions, key, used) = (self.clone(), key.clone(), Instant::now());
        let timer = fleet_runtime::spawn(async move {
            sleep(IDLE_MAX).await;
            let mut all = sessions.all();
            if all.get(&key).is_some_and(|it| it.used == used) {
                all.remove(&key);
            }
        });
        Kept { session: session.clone(), used, _timer: AbortOnDropHandle::new(timer) }
    }
}

/// One guest's conversation with a bot, as far as one server is concerned.
#[derive(Clone)]
pub(super) struct Conversation {
    key: Key,
    sessions: Sessions,
    backend: Arc<dyn Backend>,
    routes: watch::Receiver<Option<Arc<SetRoutesRequest>>>,
}

impl Conversation {
    /// Returns whether the route is still the one with which the session began.
    pub(super) fn has_its_route(&self) -> bool {
        let routes = self.routes.borrow();
        let fleet = routes.as_ref().and_then(|it| it.fleets.get(self.key.bot.fleet.as_str()));
        fleet.is_some_and(|it| fingerprint(it, &self.key.route) == self.key.fingerprint)
    }

    /// Returns the session of the conversation, and counts that as a use.
    pub(super) fn session(&self) -> Option<Arc<Session>> {
        let mut all = self.sessions.all();
        let kept: &mut Kept = all.get_mut(&self.key)?;
        *kept = self.sessions.used(&self.key, &kept.session);
        Some(kept.session.clone())
    }

    /// Keeps a new session in the place of `lost`, unless another call of the turn was faster.
    pub(super) async fn keep(&self, service: Service, lost: Option<Arc<Session>>) -> Arc<Session> {
        let new = Arc::new(Session { service, is_kept: true, has_untold_loss: false.into() });
        {
            let mut all = self.sessions.all();
            if let Some(kept) = all.get(&self.key)
                && lost.is_none_or(|it| !Arc::ptr_eq(&it, &kept.session))
            {
                return kept.session.clone();
            }
            all.insert(self.key.clone(), self.sessions.used(&self.key, &new));
            let uses = Vec::from_iter(all.iter().map(|(key, kept)| (key, kept.used)));
            if let Some(key) = surplus(&uses, &self.key.bot).cloned() {
                all.remove(&key);
            }
        }
        let had_one: bool = self.backend.note_tool_session(&self.key.bot, &self.key.mark).await;
        new.has_untold_loss.store(had_one, Ordering::Relaxed);
        new
    }
}

impl Entry {
    /// Lets the calls to `server` use the session of a guest's conversation.
    pub(super) fn in_conversation(
        &self,
        mut server: Server,
        conversation: &str,
        guest: &str,
    ) -> Server {
        let (bot, route) = (server.subject.agent.clone(), server.subject.route.clone());
        // With the bot's key, a later bot of this name finds no session, and no mark names a guest.
        let secret: Option<String> = self.backend.uid_and_key_of(&bot).map(|it| it.1);
        let mark: String = mark_of(&secret.unwrap_or_default(), &route, conversation, guest);
        server.conversation = (!conversation.is_empty()).then(|| Conversation {
            key: Key { bot, route, fingerprint: server.subject.fingerprint, mark },
            sessions: self.tool_sessions.clone(),
            backend: self.backend.clone(),
            routes: self.routes.subscribe(),
        });
        server
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_node_ends_the_oldest_session_of_its_largest_fleet() {
        let key = |bot: String| Key {
            bot: bot.parse().unwrap(),
            route: "shop".into(),
            fingerprint: 0,
            mark: String::new(),
        };
        let mut keys: Vec<Key> = vec![key("quiet/a".into())];
        keys.extend((0..NODE_SESSIONS_MAX).map(|it| key(format!("busy/a{it}"))));
        let start: Instant = Instant::now();
        let times = (0..).map(|it| start + Duration::from_secs(it));
        let uses: Vec<(&Key, Instant)> = keys.iter().zip(times).collect();
        let ended =
            |all: &[(&Key, Instant)]| surplus(all, &keys[0].bot).map(|it| it.bot.to_string());
        assert_eq!(ended(&uses).as_deref(), Some("busy/a0"));
        assert_eq!(ended(&uses[..NODE_SESSIONS_MAX]), None);
    }

    #[test]
    fn marks_keep_their_values_because_homes_store_them() {
        let mark: String = mark_of("key", "shop", "telegram:-7", "telegram:1");
        assert_eq!(mark, "e457daba462b617fe25ecae8113f1584");
    }
}
