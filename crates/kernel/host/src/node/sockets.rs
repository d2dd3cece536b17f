//! Counts the public WebSockets of each agent here, because callers arrive at the entries of all
//! nodes.

use std::sync::{Arc, Mutex, Weak};

use fleet_types::AgentId;
use tokio::sync::watch;

/// Most WebSockets of one agent.
pub(crate) const SOCKETS_MAX: usize = 64;
/// Most WebSockets of an agent with a host name, where each visitor may have one.
pub(crate) const WEBSITE_SOCKETS_MAX: usize = 512;

/// The public WebSockets of this node's agents.
#[derive(Default)]
pub(crate) struct Sockets {
    /// The agent of each WebSocket.
    open: Mutex<Vec<Weak<AgentId>>>,
    reassigned: watch::Sender<()>,
}

fn number_of(id: &AgentId, open: &[Weak<AgentId>]) -> usize {
    open.iter().filter_map(Weak::upgrade).filter(|it| **it == *id).count()
}

impl Sockets {
    /// Lets each WebSocket check whether the assignment of its agent still allows it.
    pub(crate) fn review(&self) {
        self.reassigned.send_replace(());
    }

    /// Returns a channel that changes with each [`Self::review`].
    pub(crate) fn reviews(&self) -> watch::Receiver<()> {
        self.reassigned.subscribe()
    }

    /// Returns the number of an agent's open WebSockets.
    pub(crate) fn open_of(&self, id: &AgentId) -> usize {
        number_of(id, &self.open.lock().expect("no holder panics"))
    }

    /// Counts a WebSocket until the result is dropped; none if the agent has `most` already.
    pub(crate) fn count(&self, id: &AgentId, most: usize) -> Option<Arc<AgentId>> {
        let mut open = self.open.lock().expect("no holder panics");
        open.retain(|it| it.strong_count() > 0);
        let own: usize = number_of(id, &open);
        let counted: Option<Arc<AgentId>> = (own < most).then(|| Arc::new(id.clone()));
        open.extend(counted.as_ref().map(Arc::downgrade));
        counted
    }
}
