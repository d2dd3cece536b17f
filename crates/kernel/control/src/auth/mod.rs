//! Decides who is calling, and whether the caller may make the call.
//!
//! Read `gate.rs` first, which every call to a listener passes.
//!
//! - `admission.rs` reads the certificate and the headers of a call.
//! - `grants.rs` checks tokens, and `caller.rs` describes a person or a program that was checked.
//! - `rights.rs` compares a caller's role and fleets with those that a method needs.
//! - `serving.rs` answers such a caller: it checks the fleets, writes the audit and hides values.
//! - `messages.rs` reads and changes the messages of a call, and `revocable.rs` ends its streams.
//! - `leader_link.rs` asks the leader on behalf of the gate, and proves that the state is current.
//! - `membership.rs` gives a worker the facts that a voter reads from its state.
//! - `pki.rs` issues certificates, and `secrets.rs` derives tokens. `recovery_code.rs` encrypts the
//!   keys in backups. `sealing.rs` encrypts values with the keys of `keyring.rs`.
//!
//! This folder may import `proposer` and `network`.

mod admission;
pub mod caller;
pub mod gate;
mod grants;
pub mod keyring;
pub mod leader_link;
pub mod links;
pub mod membership;
mod messages;
pub mod pki;
pub mod recovery_code;
pub mod request_ids;
mod revocable;
mod rights;
pub mod sealing;
pub mod secrets;
mod serving;
mod stated_ids;
