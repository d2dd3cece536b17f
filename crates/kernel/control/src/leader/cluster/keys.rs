//! Replaces the key that encrypts secrets, and completes a replacement that was interrupted.
//!
//! 1. Every voter stores the new key. The key never enters the log, because the holder of the
//!    previous key may get a later snapshot.
//! 2. Every voter activates the key.
//! 3. The leader encrypts the existing values again, in commands of a limited size.
//!
//! Every voter can decrypt every value after each step.

use std::{collections::BTreeMap, time::Duration};

use fleet_client::{Identity, cause, connect_node};
use fleet_core::{
    Operation, Role, SealedPlace, State,
    commands::{Reseal, Resealed},
};
use fleet_proto::{
    error::status,
    host::{ExchangeKeysRequest, registration_service_client::RegistrationServiceClient},
    v1::SealingKey,
};
use fleet_raft::Node;
use fleet_types::{Epoch, NodeId, NodeName, limits::SEALING_KEYS_MAX};
use futures::future::join_all;
use tokio::time::timeout;
use tonic::{Code, Status, transport::Channel};

use crate::{
    auth::{
        keyring::Keyring,
        sealing::{Resealing, reseal},
    },
    leader::{
        Leader,
        driver::{Duty, Next, Rhythm},
    },
    proposer::{Proposer, SMALL, not_leader},
};

/// Longest time to wait until a voter has stored keys.
const EXCHANGE_MAX: Duration = Duration::from_secs(10);
/// Pause between two checks for new keys and new voters.
const POLL: Duration = Duration::from_secs(10);
/// Time after which the encryption of all values counts as hanging.
const RESEALING_MAX: Duration = Duration::from_secs(3_600);
/// Size from which a command takes no further value, in bytes.
const COMMAND_BYTES: usize = 256 << 10;
/// Most passes over the state. A further pass finds values that were on their way into the log.
const PASSES_MAX: usize = 5;

/// The name, the peer address and the epoch of each voter.
type Voters = BTreeMap<NodeId, (NodeName, String, Epoch)>;

/// The numbers of values that a pass over the state has found.
#[derive(Default)]
pub struct Tally {
    /// Values that had the current key already.
    pub current: u32,
    /// Values that no key decrypts.
    pub unreadable: u32,
    resealed: u32,
}

/// The parts of the leader that a replacement needs.
pub struct Replacement<'a> {
    /// This node's Raft instance.
    pub raft: &'a Node,
    /// Proposes the commands.
    pub proposer: &'a Proposer,
    /// This node's certificate.
    pub identity: &'a Identity,
    /// This node's keys.
    pub keyring: &'a Keyring,
}

fn voters(state: &State) -> Voters {
    state
        .nodes()
        .values()
        .filter(|node| node.role == Role::Voter)
        .map(|node| (node.id, (node.name.clone(), node.address.peer.clone(), node.epoch)))
        .collect()
}

fn not_replaced(why: String) -> Status {
    let message: String = format!("the key is not replaced, because {why}");
    status(Code::FailedPrecondition, "KEY_NOT_REPLACED", message, &[])
}

fn unfinished(why: String) -> Status {
    let message: String = format!(
        "the new key and a new recovery code are in use, but {why}. Repeat the command then"
    );
    status(Code::FailedPrecondition, "KEY_PARTLY_REPLACED", message, &[])
}

impl Replacement<'_> {
    async fn store(&self, keys: Vec<SealingKey>) -> Result<(), String> {
        let failed = |error| format!("the leader cannot store keys ({error}): check its disk");
        self.keyring.merge(keys).await.map_err(failed)
    }

    /// Sends this node's keys to a voter, and returns the keys of that voter.
    async fn call(&self, node: NodeId, address: &str) -> Result<Vec<SealingKey>, Status> {
        let mut client: RegistrationServiceClient<Channel> =
            RegistrationServiceClient::new(connect_node(self.identity, node, address)?);
        let request: ExchangeKeysRequest = ExchangeKeysRequest { keys: self.keyring.to_wire() };
        let late = |_| Status::unavailable("no answer");
        Ok(timeout(EXCHANGE_MAX, client.exchange_keys(request))
            .await
            .map_err(late)??
            .into_inner()
            .keys)
    }

    /// Merges this node's keys with those of all other voters.
    ///
    /// A node that becomes a voter later gets the keys with the other secrets of voters.
    async fn exchange(&self) -> Result<(), String> {
        let mut others: Voters = self.raft.read(voters);
        others.remove(&self.raft.id());
        let answers: Vec<Result<Vec<SealingKey>, Status>> =
            join_all(others.iter().map(|(id, (_, address, _))| self.call(*id, address))).await;
        let mut result: Result<(), String> = Ok(());
        for ((name, ..), answer) in others.values().zip(answers) {
            match answer {
                Ok(keys) => self.store(keys).await?,
                Err(status) => {
                    result = Err(format!(
                        "voter {name} has not stored the keys ({}): bring the voter back, or \
                         remove it with `fleet-cluster node remove {name}`",
                        cause(&status)
                    ));
                }
            }
        }
        result
    }

    /// Encrypts the values at the next `places`. Returns a command's values, and the bytes read.
    fn next_values(
        &self,
        state: &State,
        places: &mut std::vec::IntoIter<SealedPlace>,
        tally: &mut Tally,
    ) -> (Vec<Resealed>, usize) {
        let mut values: Vec<Resealed> = Vec::new();
        let mut bytes: usize = 0;
        while bytes < COMMAND_BYTES
            && let Some(place) = places.next()
        {
            let Some(value) = state.sealed_at(&place) else { continue };
            bytes += SMALL + value.bytes.len();
            match reseal(self.keyring, place, &value) {
                Resealing::Current => tally.current += 1,
                Resealing::Unreadable => tally.unreadable += 1,
                Resealing::Done(value) => {
                    tally.resealed += 1;
                    values.push(value);
                }
            }
        }
        (values, bytes)
    }

    /// Encrypts values with the current key, until a pass finds no value under another key.
    async fn reseal_all(&self) -> Result<Tally, Status> {
        for _ in 0..PASSES_MAX {
            let mut tally: Tally = Tally::default();
            let mut places: std::vec::IntoIter<SealedPlace> =
                self.raft.read(State::sealed_places).into_iter();
            while !places.as_slice().is_empty() {
                let (values, bytes) =
                    self.raft.read(|state| self.next_values(state, &mut places, &mut tally));
                if values.is_empty() {
                    tokio::task::yield_now().await;
                    continue;
                }
                let operation: Operation = Operation::Reseal(Reseal { values });
                self.proposer.commit(None, bytes, Box::new(|_| Ok(operation))).await?;
            }
            if tally.resealed == 0 {
                return Ok(tally);
            }
        }
        Err(unfinished("calls still store values under the previous key: wait a minute".into()))
    }

    /// Lets all voters encrypt with a new key.
    ///
    /// # Errors
    /// When a voter does not store the key, or this node no longer leads.
    pub async fn begin(&self) -> Result<(), Status> {
        let proposer: Proposer = self.proposer.of(self.raft.status().term);
        self.raft.linearize().await.map_err(|_| not_leader(None))?;
        // An absent voter fails this first exchange, so that a refused call adds no key.
        self.exchange().await.map_err(not_replaced)?;
        let full =
            || not_replaced(format!("a cluster can get {SEALING_KEYS_MAX} new keys at most"));
        let key: SealingKey = self.keyring.generate().ok_or_else(full)?;
        self.store(vec![key.clone()]).await.map_err(not_replaced)?;
        self.exchange().await.map_err(not_replaced)?;
        // This command writes the audit, and proves that no other leader has admitted a voter.
        proposer.submit(Operation::Reseal(Reseal::default())).await?;
        self.store(vec![SealingKey { active: true, ..key }]).await.map_err(not_replaced)?;
        tracing::info!("a new key encrypts the secrets");
        Ok(())
    }

    /// Brings the current key to all voters and to all values.
    ///
    /// # Errors
    /// When a voter does not store the key, or this node no longer leads.
    pub async fn complete(&self) -> Result<Tally, Status> {
        let exchanged: Result<(), String> = self.exchange().await;
        let tally: Tally = self.reseal_all().await?;
        exchanged.map(|()| tally).map_err(unfinished)
    }
}

pub(in crate::leader) const RHYTHM: Rhythm = Rhythm::new("replacement of keys", &[]);

/// Keeps the keys of the voters equal, and all values under the current key. Never returns.
pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let Leader { raft, proposer, identity, secrets, .. } = &leader;
    let keyring: &Keyring = &secrets.sealing;
    let replacement: Replacement<'_> = Replacement { raft, proposer, identity, keyring };
    let mut exchanged: Option<(Voters, Vec<SealingKey>)> = None;
    let mut resealed: [u8; 32] = secrets.agent_token_key;
    loop {
        let present: Option<(Voters, Vec<SealingKey>)> =
            Some((raft.read(voters), keyring.to_wire()));
        if present != exchanged && duty.wait(replacement.exchange()).await.is_ok() {
            exchanged = present;
        }
        let current: [u8; 32] = keyring.current();
        if current != resealed {
            match duty.wait_long(RESEALING_MAX, replacement.reseal_all()).await {
                Ok(_) => resealed = current,
                Err(status) => duty.fail(cause(&status)),
            }
        }
        // Keys are not in the log, so no topic announces them.
        duty.rest(Next::Poll(POLL)).await;
    }
}
