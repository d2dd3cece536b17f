//! The behaviour of agents, which follows them from node to node.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use fleet_proto::host::Observation;
use fleet_types::AgentId;
use futures::future::BoxFuture;

use crate::http::Client;

/// A chat message or the prompt of a task, as an agent receives it.
#[derive(Clone, Debug)]
pub struct Message {
    /// The text.
    pub text: String,
    /// The session that the leader or the listener has named.
    pub session: String,
    /// The variables with which the agent's process has started.
    pub environment: BTreeMap<String, String>,
    /// Calls the listener for agents with the agent's key, like `$FLEET_URL` and `$FLEET_KEY`.
    pub fleet: Client,
}

/// The end of an agent's work on a message.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The agent replies with this text. In a chat, a final `…` marks a cut reply.
    Reply(String),
    /// The agent reports this error.
    Fail(String),
    /// The agent's process ends, and the host starts another one.
    Crash,
}

/// The way in which an agent fails on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// The process ends, as with a damaged library.
    Crash,
    /// The process is ready, and its channel fails.
    Channel,
    /// The agent looks well, and its node cannot reach the provider `FLEET.invalid`.
    Provider,
}

type Reaction = Arc<dyn Fn(Message) -> BoxFuture<'static, Outcome> + Send + Sync>;

/// The behaviour of one agent, and the record of its messages.
#[derive(Default)]
pub(crate) struct Script {
    /// Replaces [`shout`].
    pub(crate) reaction: Option<Reaction>,
    /// The servers behind the agent's ports, by the offset of the port.
    pub(crate) ports: BTreeMap<u32, SocketAddr>,
    /// Changes each report of the host on the agent.
    pub(crate) amendment: Option<fn(&mut Observation)>,
    /// The work that the host reports to the leader; empty for an idle agent.
    pub(crate) work: String,
    /// The node on which copies of the agent's HOME make no progress.
    pub(crate) stalled_keeper: Option<fleet_types::NodeId>,
    pub(crate) stalls_all_keepers: bool,
    /// True if the HOME exceeds the limits, so that no other node can read it.
    pub(crate) is_home_too_large: bool,
    pub(crate) received: Vec<Message>,
    /// The notes with which the node has asked the agent for a turn, by their request ids. The guest
    /// gets no answer to a note with the word `mute`.
    pub(crate) notes: BTreeMap<String, String>,
    /// The messages for the agent's owner, by their request ids.
    pub(crate) to_owner: BTreeMap<String, String>,
    /// The marks of the conversations that have had a session with a server of tools.
    pub(crate) tool_sessions: std::collections::BTreeSet<String>,
    /// The nodes on which the agent does not serve.
    pub(crate) defects: BTreeMap<fleet_types::NodeId, Defect>,
}

/// The scripts of all agents.
#[derive(Default)]
pub(crate) struct Scripts(Mutex<BTreeMap<AgentId, Script>>);

/// Replies in capitals, unless the message ends with `fail`, `crash` or `hang`.
async fn shout(message: Message) -> Outcome {
    match message.text.split_whitespace().next_back() {
        Some("fail") => Outcome::Fail("no paper".into()),
        Some("crash") => Outcome::Crash,
        Some("hang") => std::future::pending().await,
        _ => Outcome::Reply(message.text.to_uppercase()),
    }
}

impl Scripts {
    /// Reads or changes the script of an agent.
    pub(crate) fn with<T>(&self, id: &AgentId, act: impl FnOnce(&mut Script) -> T) -> T {
        act(self.0.lock().expect("no holder panics").entry(id.clone()).or_default())
    }

    /// Returns whether a node is cut off from the provider at an address.
    pub(crate) fn lacks_provider(&self, node: fleet_types::NodeId, address: &str) -> bool {
        self.0.lock().expect("no holder panics").iter().any(|(id, script)| {
            script.defects.get(&node) == Some(&Defect::Provider)
                && address.starts_with(&format!("{}.", id.fleet))
        })
    }

    /// Records a message, and lets the agent work on the message.
    pub(crate) async fn react(&self, id: &AgentId, message: Message) -> Outcome {
        self.with(id, |script| script.received.push(message.clone()));
        match self.with(id, |script| script.reaction.clone()) {
            Some(reaction) => reaction(message).await,
            None => shout(message).await,
        }
    }
}
