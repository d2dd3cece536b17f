//! Continues a conversation by `previous_response_id`, although the cluster stores no response.
//!
//! The id of a response names the agent and its session, so any node can continue the chain. The id
//! never opens a session that a client has named, because such names can be guessed.
//!
//! The item of a response has the same id behind its prefix, so an `item_reference` works alike.
//!
//! An agent cannot go back to an earlier reply. Two branches would see each other's messages, so a
//! node refuses an id that it has already continued.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex},
};

use fleet_client::Client;
use fleet_mcp::tasks::parse_group;
use fleet_proto::resource::shortened;
use fleet_types::SessionName;
use http::StatusCode;
use sha2::{Digest, Sha256};

use super::{
    members::members,
    prompt::{Prompt, Session},
    refusal::Refusal,
    turn::Origin,
};

const FIELD: &str = "previous_response_id";
/// Libraries that send references do so only for stored responses.
const WAY_OUT: &str = "send the history, with `store: false`";
/// Most continued ids that a node remembers.
const CONTINUED_MAX: usize = 100_000;
/// Numbers of hexadecimal digits in an id. Clients keep ids, so no release may change the layout.
const CHAIN_DIGITS: usize = 32;
const AGENT_DIGITS: usize = 12;
const TURN_DIGITS: usize = 12;

/// The conversation to which the id of a response leads.
#[derive(PartialEq)]
pub(super) enum Chain {
    /// The request had `store: false`.
    Unstored,
    /// The response begins a chain, which gets the id of the turn.
    New,
    /// The response belongs to the chain with this id.
    Known(String),
    /// The client has named a session with this hash.
    Named(String),
}

fn digits(text: &str, count: usize) -> String {
    const_hex::encode(&Sha256::digest(text)[..count / 2])
}

fn not_found(id: &str, why: &str) -> Refusal {
    let why: String = format!("{FIELD}: \"{id:.80}\" {why}");
    Refusal::new(StatusCode::NOT_FOUND, "RESPONSE_NOT_FOUND", why)
}

/// Returns the chain of an id, and the hash of the agent's name.
fn parse(id: &str) -> Option<(Chain, &str)> {
    let (kind, rest): (&str, &str) = id.strip_prefix("resp_")?.split_at_checked(1)?;
    let is_digit = |byte: u8| -> bool { matches!(byte, b'0'..=b'9' | b'a'..=b'f') };
    if rest.len() != CHAIN_DIGITS + AGENT_DIGITS + TURN_DIGITS || !rest.bytes().all(is_digit) {
        return None;
    }
    let chain: Chain = match kind {
        "0" => Chain::Unstored,
        "1" => Chain::Known(rest[..CHAIN_DIGITS].into()),
        "2" => Chain::Named(rest[..CHAIN_DIGITS].into()),
        _ => return None,
    };
    Some((chain, &rest[CHAIN_DIGITS..][..AGENT_DIGITS]))
}

impl Chain {
    /// Returns the chain of a request, and addresses the prompt to the chain's agent and session.
    pub(super) async fn resolve(client: &Client, prompt: &mut Prompt) -> Result<Self, Refusal> {
        let own: Self = match &prompt.session {
            Session::Once => Self::Unstored,
            Session::NewChain => Self::New,
            Session::Named(name) => Self::Named(digits(name.as_str(), CHAIN_DIGITS)),
        };
        let Some(id) = prompt.previous_response_id.as_deref() else { return Ok(own) };
        let unknown = || not_found(id, &format!("is no id of this cluster: {WAY_OUT}"));
        let (chain, agent): (Self, &str) = parse(id).ok_or_else(unknown)?;
        match (&chain, &own) {
            (Self::Unstored, _) => {
                return Err(not_found(id, "had `store: false`: send the history"));
            }
            (Self::Known(known), Self::New | Self::Unstored) => {
                prompt.session = Session::Named(SessionName::of_responses(known));
            }
            _ if chain == own => {}
            _ => {
                let why: &str = "is of another session: keep `user` and Fleet-Session unchanged";
                return Err(not_found(id, why));
            }
        }
        let names: Vec<String> =
            members(client, &prompt.to).await?.iter().map(|it| shortened(&it.name)).collect();
        let Some(name) = names.iter().find(|name| digits(name, AGENT_DIGITS) == agent) else {
            return Err(not_found(id, &format!("is of no agent {}: {WAY_OUT}", prompt.to)));
        };
        prompt.to = parse_group("model", name)?;
        Ok(chain)
    }

    /// Returns the id of a response and of its item, without their prefixes.
    pub(super) fn id_of(&self, origin: &Origin) -> String {
        let (kind, chain): (u8, &str) = match self {
            Self::Unstored => (0, &origin.id),
            Self::New => (1, &origin.id),
            Self::Known(id) => (1, id),
            Self::Named(hash) => (2, hash),
        };
        let agent: String = digits(&origin.agent, AGENT_DIGITS);
        format!("{kind}{chain}{agent}{}", &origin.id[..TURN_DIGITS])
    }
}

type Hash = [u8; 32];

#[derive(Default)]
struct Ids {
    /// Number of claims on each id that are open or in `done`. A repeat adds a claim.
    taken: BTreeMap<Hash, usize>,
    /// Ids that have a successor, the oldest first.
    done: VecDeque<Hash>,
}

/// The ids that one listener has continued.
#[derive(Clone, Default)]
pub(super) struct Continued(Arc<Mutex<Ids>>);

/// The right to continue an id. The id becomes free again unless the client has got a reply.
pub(super) struct Claim {
    continued: Continued,
    id: Hash,
    is_first: bool,
    pub(super) has_reply: bool,
}

impl Continued {
    pub(super) fn claim(&self, id: &str) -> Claim {
        let id: Hash = Sha256::digest(id).into();
        let ids: &mut Ids = &mut self.0.lock().expect("no holder panics");
        let claims: &mut usize = ids.taken.entry(id).or_default();
        *claims += 1;
        Claim { continued: self.clone(), id, is_first: *claims == 1, has_reply: false }
    }
}

impl Claim {
    /// Refuses a new turn if another request has a claim on the id.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        if self.is_first {
            return Ok(());
        }
        let why: String = format!(
            "{FIELD}: another request has continued this response, and an agent's conversation \
             cannot branch: name the latest response, or {WAY_OUT}"
        );
        Err(Refusal::new(StatusCode::CONFLICT, "RESPONSE_CONTINUED", why))
    }
}

impl Ids {
    fn release(&mut self, id: Hash) {
        if let Some(claims @ 2..) = self.taken.remove(&id) {
            self.taken.insert(id, claims - 1);
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let ids: &mut Ids = &mut self.continued.0.lock().expect("no holder panics");
        if !self.has_reply {
            return ids.release(self.id);
        }
        ids.done.push_back(self.id);
        if ids.done.len() > CONTINUED_MAX
            && let Some(oldest) = ids.done.pop_front()
        {
            ids.release(oldest);
        }
    }
}
