//! Follows the changes of a bot's chats with one request, however many visitors wait.
//!
//! A position is `RUN NUMBER`: the process of the bot, and the number of its changes so far.
//!
//! A resting bot has no changes. But only a node that has followed the bot without a gap knows the
//! bot's last position. So a visitor who comes to any other node starts the bot, once.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_types::AgentId;
use serde::Deserialize;
use serde_json::json;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{Chat, gateway::PAUSE};

/// Shortest time between two requests, in which changes gather.
const GATHERING: Duration = Duration::from_millis(50);
/// Time for which a node follows a bot without visitors, who are between two requests.
const LINGERING: Duration = Duration::from_secs(10);
/// Longest gap before a rest in which a bot is taken to have had no change.
const GAP_MAX: Duration = Duration::from_secs(10);

/// The latest changes of a bot.
#[derive(Default, Deserialize)]
struct Changes {
    run: String,
    count: usize,
    /// The visitor of each change, the latest last.
    visitors: Vec<String>,
}

#[derive(Default)]
pub(super) struct News(Mutex<BTreeMap<AgentId, watch::Sender<Changes>>>);

impl News {
    pub(super) fn follows(&self, bot: &AgentId) -> bool {
        self.0.lock().expect("no holder panics").contains_key(bot)
    }
}

impl Changes {
    fn may_concern(&self, visitor: &str, seen: usize) -> bool {
        let unseen = self.count.saturating_sub(seen);
        unseen > self.visitors.len()
            || self.visitors.iter().rev().take(unseen).any(|it| it == visitor)
    }
}

impl Chat {
    async fn follow(self: Arc<Self>, bot: AgentId, sender: watch::Sender<Changes>) {
        let mut position = String::new();
        let mut needed_at = Instant::now();
        loop {
            let began = Instant::now();
            let request = json!({"op": "news", "position": position});
            let reply = self.gateways.ask_if_running(&bot, request).await;
            if reply == Ok(None) && began.elapsed() < GAP_MAX {
                // A visitor with the position of another run waits for this sign.
                sender.send_modify(|_| {});
                sleep(PAUSE).await;
            } else if let Some(changes) =
                reply.ok().flatten().and_then(|it| Changes::deserialize(it).ok())
            {
                position = format!("{} {}", changes.run, changes.count);
                sender.send_replace(changes);
                sleep(GATHERING).await;
            } else {
                // An empty run makes each visitor ask the bot, and so learn that the chat is away.
                sender.send_replace(Changes::default());
                position.clear();
                sleep(PAUSE).await;
            }
            let mut all = self.news.0.lock().expect("no holder panics");
            if !sender.is_closed() {
                needed_at = Instant::now();
            } else if needed_at.elapsed() >= LINGERING {
                all.remove(&bot);
                return;
            }
        }
    }

    /// Returns when a visitor's chat may have changed after a position.
    pub(super) async fn await_change(
        self: &Arc<Self>,
        bot: &AgentId,
        visitor: &str,
        position: &str,
    ) {
        let start = || {
            let sender = watch::Sender::default();
            fleet_runtime::spawn(self.clone().follow(bot.clone(), sender.clone()));
            sender
        };
        let mut changes = self
            .news
            .0
            .lock()
            .expect("no holder panics")
            .entry(bot.clone())
            .or_insert_with(start)
            .subscribe();
        let (run, seen) = position.split_once(' ').unwrap_or_default();
        let mut seen = seen.parse().unwrap_or(0);
        // The visitor may have reached a new process before this node has news of it.
        if changes.borrow_and_update().run != run {
            let _ = changes.changed().await;
        }
        let concerns = |it: &Changes| {
            let before = seen;
            seen = it.count.max(before);
            it.run != run || it.may_concern(visitor, before)
        };
        // The sender lasts as long as a receiver does.
        drop(changes.wait_for(concerns).await);
    }
}
