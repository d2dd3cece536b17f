//! Lets the repeat of a request take over the turn of its first attempt.
//!
//! # Problem
//! Libraries repeat a request after a timeout, many also after any 5xx, and they send no
//! idempotency key. Equal bytes alone prove nothing, because a person may say "yes" twice, and so
//! may two persons.
//!
//! # Choice
//! A request without a key takes a turn over only if all of these hold:
//! - Token, path, session and body are the same.
//! - The client has hung up or run out of time before it got an answer.
//! - `x-stainless-retry-count` has risen. The repeat of a client that does not count its attempts
//!   must come within the pause that libraries make.
//!
//! Such a client may also ignore `x-should-retry`. So its repeat of a failed turn gets the same
//! error once more, with a status that ends the repeats.
//!
//! # Guarantees
//! Without a key, only one waiting client gets the answer of a turn. The table is in the memory of
//! one node. On another node, a key leads to the same request id, which the agent recognises.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_client::Client;
use http::{StatusCode, request::Parts};
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};

use super::{
    header,
    refusal::Refusal,
    turn::{Origin, Turn},
};

/// Time for which a turn waits for the next request with its key.
const KEPT_FOR_KEY: Duration = Duration::from_secs(600);
/// Time for which a turn waits for a counted repeat, which may first meet an election.
const KEPT_FOR_COUNT: Duration = Duration::from_secs(60);
/// Time that an uncounted repeat may need beyond its pause, in seconds.
const CONNECTING_SECONDS: u64 = 3;
/// Shortest pause of a library after an error. An earlier request is the next one of a loop.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
/// Most bytes of the turns for which no request waits.
const KEPT_BYTES_MAX: usize = 64 << 20;
/// Bytes that an entry counts beside its texts.
const ENTRY_BYTES: usize = 2 << 10;
const SWEEP_PAUSE: Duration = Duration::from_secs(1);

type Hash = [u8; 32];
/// The hash by which a repeat finds an entry, and the number of the request that began the turn.
type Slot = (Hash, u64);

/// The sign by which the node recognises the repeats of a client.
#[derive(Clone, Copy, PartialEq)]
enum Sign {
    Key,
    /// Number of the client's earlier attempts.
    Count(u32),
    /// The client repeats after at most 2 s, then 4 s, and so on.
    Pause,
}

/// The facts that tell a request from all others.
#[derive(Clone, Copy)]
pub(super) struct Fingerprint {
    grant: Hash,
    content: Hash,
    /// Hash of grant and key, or `content` for a request without a key.
    lookup: Hash,
    sign: Sign,
    /// Time at which the client stops waiting. A proxy may keep the connection open beyond it.
    gives_up: Option<Instant>,
}

struct Entry {
    turn: Turn,
    /// The latest request for the turn.
    request: Fingerprint,
    /// Number of that request.
    holder: u64,
    repeats: u32,
    /// Time at which that request ended.
    left: Option<Instant>,
    /// The error that the client has got, and must not answer with a repeat.
    failure: Option<Refusal>,
}

#[derive(Default)]
struct Table {
    entries: BTreeMap<Slot, Entry>,
    requests: u64,
    is_swept: bool,
}

/// The turns of one listener that a repeat may still ask for.
#[derive(Clone, Default)]
pub(super) struct Repeats(Arc<Mutex<Table>>);

/// A request's hold on a turn. Dropping the ticket offers the turn to a repeat.
pub(super) struct Ticket {
    repeats: Repeats,
    slot: Slot,
    holder: u64,
}

fn hash(parts: &[&[u8]]) -> Hash {
    let add = |sum: Sha256, part: &&[u8]| -> Sha256 {
        sum.chain_update((part.len() as u64).to_le_bytes()).chain_update(part)
    };
    parts.iter().fold(Sha256::new(), add).finalize().into()
}

/// Returns whether the client is LangChain for JavaScript, which counts each attempt as its first.
pub(super) fn is_langchain(head: &Parts) -> bool {
    head.headers.get("user-agent").is_some_and(|it| it.as_bytes().starts_with(b"langchainjs"))
}

impl Fingerprint {
    pub(super) fn of(head: &Parts, body: &[u8], arrived: Instant) -> Result<Self, Refusal> {
        let text = |name: &str| header(head, name).map(Option::unwrap_or_default);
        let grant: Hash = hash(&[text("authorization")?.as_bytes()]);
        let content: Hash =
            hash(&[&grant, head.uri.path().as_bytes(), text("fleet-session")?.as_bytes(), body]);
        let (sign, lookup): (Sign, Hash) = match text("idempotency-key")? {
            "" if is_langchain(head) => (Sign::Pause, content),
            "" => {
                (text("x-stainless-retry-count")?.parse().map_or(Sign::Pause, Sign::Count), content)
            }
            key => (Sign::Key, hash(&[&grant, key.as_bytes()])),
        };
        let gives_up: Option<Instant> =
            [text("x-stainless-read-timeout")?, text("x-stainless-timeout")?]
                .iter()
                .find_map(|seconds| Duration::try_from_secs_f64(seconds.parse().ok()?).ok())
                .filter(|timeout| !timeout.is_zero() && sign != Sign::Pause)
                .and_then(|timeout| arrived.checked_add(timeout));
        Ok(Self { grant, content, lookup, sign, gives_up })
    }

    /// Returns the id for a new turn, which is the same on all nodes for a request with a key.
    fn turn_id(&self) -> String {
        match self.sign {
            Sign::Key => const_hex::encode(&hash(&[&self.lookup, &self.content])[..16]),
            _ => fleet_client::request_id(),
        }
    }

    fn has_given_up(&self) -> bool {
        self.gives_up.is_some_and(|time| time <= Instant::now())
    }
}

impl Entry {
    fn is_over(&self) -> bool {
        let kept: Duration = match self.request.sign {
            Sign::Key => KEPT_FOR_KEY,
            Sign::Pause => Duration::from_secs((2 << self.repeats.min(5)) + CONNECTING_SECONDS),
            Sign::Count(_) => KEPT_FOR_COUNT,
        };
        self.left.is_some_and(|time| time.elapsed() > kept) || self.turn.is_void()
    }

    fn awaits(&self, repeat: &Fingerprint) -> bool {
        let is_abandoned: bool = self.left.is_some() || self.request.has_given_up();
        let fits: bool = match (self.request.sign, repeat.sign) {
            (Sign::Key, Sign::Key) => true,
            (Sign::Count(before), Sign::Count(now)) => is_abandoned && now > before,
            (Sign::Pause, Sign::Pause) => is_abandoned,
            _ => false,
        };
        fits && !self.is_over()
    }
}

impl Table {
    /// Returns the error for a request that repeats a failed turn. Each failure stops one request.
    fn take_failure(&mut self, request: &Fingerprint) -> Option<Refusal> {
        let mut earlier = self.entries.range((request.lookup, 0)..=(request.lookup, u64::MAX));
        let slot: Slot = *earlier.find(|(_, it)| it.failure.is_some() && it.awaits(request))?.0;
        let entry = self.entries.remove(&slot)?;
        let has_paused = entry.left?.elapsed() >= BACKOFF_MIN;
        let mut failure = entry.failure.filter(|_| has_paused)?.with_final_status();
        failure.why += ". This repeat has run no turn; send the request again for a new turn";
        Some(failure)
    }

    /// Drops expired entries. Each grant keeps its newest entries within its share of the memory.
    fn sweep(&mut self) {
        self.entries.retain(|_, entry| !entry.is_over());
        let mut by_grant: BTreeMap<Hash, Vec<(Instant, Slot, usize)>> = BTreeMap::new();
        for (slot, entry) in &self.entries {
            if let Some(left) = entry.left {
                let bytes: usize = ENTRY_BYTES + entry.turn.bytes();
                by_grant.entry(entry.request.grant).or_default().push((left, *slot, bytes));
            }
        }
        if by_grant.values().flatten().map(|it| it.2).sum::<usize>() <= KEPT_BYTES_MAX {
            return;
        }
        let share: usize = KEPT_BYTES_MAX / by_grant.len();
        for mut kept in by_grant.into_values() {
            kept.sort_unstable();
            let mut sum: usize = 0;
            for (_, slot, bytes) in kept.into_iter().rev() {
                sum += bytes;
                if sum > share {
                    self.entries.remove(&slot);
                }
            }
        }
    }
}

impl Repeats {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().expect("no holder panics")
    }

    async fn sweep_until_empty(self) {
        loop {
            sleep(SWEEP_PAUSE).await;
            let table: &mut Table = &mut self.table();
            table.sweep();
            if table.entries.is_empty() {
                table.is_swept = false;
                return;
            }
        }
    }

    /// Forgets the turn that a request would repeat, if its agent has been deleted. The next agent
    /// of that name may belong to another customer.
    pub(super) async fn forget_if_orphaned(&self, request: &Fingerprint, client: &Client) {
        let earlier: Option<(Slot, Origin)> = self
            .table()
            .entries
            .range((request.lookup, 0)..=(request.lookup, u64::MAX))
            .rfind(|(_, entry)| entry.awaits(request))
            .and_then(|(slot, entry)| Some((*slot, entry.turn.known_origin()?)));
        if let Some((slot, origin)) = earlier
            && origin.has_lost_agent(client).await
        {
            self.table().entries.remove(&slot);
        }
    }

    /// Returns the turn that a request repeats, or else lets `begin` start a turn with a given id.
    pub(super) fn join_or_begin(
        &self,
        request: Fingerprint,
        begin: impl FnOnce(String) -> Result<Turn, Refusal>,
    ) -> Result<(Turn, Ticket), Refusal> {
        let table: &mut Table = &mut self.table();
        table.requests += 1;
        let holder: u64 = table.requests;
        let own: Slot = (request.lookup, holder);
        let ticket = |slot: Slot| -> Ticket { Ticket { repeats: self.clone(), slot, holder } };
        if let Some(failure) = table.take_failure(&request) {
            return Err(failure);
        }
        let mut earlier = table.entries.range_mut((request.lookup, 0)..own);
        if let Some((slot, entry)) =
            earlier.rfind(|(_, entry)| entry.failure.is_none() && entry.awaits(&request))
        {
            if entry.request.content != request.content {
                let why: &str = "Idempotency-Key: another request had this key: use a new key";
                return Err(Refusal::new(StatusCode::BAD_REQUEST, "REQUEST_ID_REUSED", why));
            }
            let repeats: u32 = entry.repeats.saturating_add(1);
            *entry = Entry {
                turn: entry.turn.clone(),
                request,
                holder,
                repeats,
                left: None,
                failure: None,
            };
            return Ok((entry.turn.clone(), ticket(*slot)));
        }
        let turn: Turn = begin(request.turn_id())?;
        let entry =
            Entry { turn: turn.clone(), request, holder, repeats: 0, left: None, failure: None };
        table.entries.insert(own, entry);
        if !std::mem::replace(&mut table.is_swept, true) {
            fleet_runtime::spawn(self.clone().sweep_until_empty());
        }
        Ok((turn, ticket(own)))
    }
}

impl Ticket {
    /// Notes that the client gets its status now. `failure` is an error that may cause a repeat.
    pub(super) fn answered(self, failure: Option<Refusal>) {
        let is_done = |entry: &Entry| -> bool {
            entry.holder == self.holder
                && entry.request.sign != Sign::Key
                && !entry.request.has_given_up()
        };
        let mut table: MutexGuard<'_, Table> = self.repeats.table();
        match table.entries.get_mut(&self.slot).filter(|entry| is_done(entry)) {
            Some(it) if failure.is_some() && it.request.sign == Sign::Pause => it.failure = failure,
            Some(_) => drop(table.entries.remove(&self.slot)),
            None => {}
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some(entry) = self.repeats.table().entries.get_mut(&self.slot)
            && entry.holder == self.holder
        {
            entry.left = Some(Instant::now());
        }
    }
}
