//! Conversions of records and commands to and from their stored form.
//!
//! Encoding cannot fail. Decoding fails only on bytes that fleet-cluster did not write. The caller
//! then stops the process, because a replica that skips an entry would differ from the others.
//!
//! Read `pair.rs` first. Its macro lists the fields of a struct once, and yields both directions.
//! `values.rs` and `codes.rs` convert the single fields. `records.rs` and `batch.rs` list the kinds
//! of records and commands, whose fields are in the file of their subject.

#[macro_use]
mod pair;

mod access;
mod agents;
mod batch;
mod cluster;
mod codes;
mod events;
mod homes;
mod hosting;
mod keys;
mod old_settings;
mod records;
mod rollouts;
mod tasks;
mod values;

pub use batch::{decode_batch, encode_batch};
pub use hosting::put_erased;
pub use keys::{encode_key, is_queued_work};
pub use records::{decode_record, encode_record, encode_record_in};
pub use tasks::{get_archive, get_failures, put_archive, put_failures};

/// Error for stored bytes that cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum Malformed {
    /// The bytes are not a protobuf message of the expected type.
    #[error("stored bytes are not a message")]
    Bytes(#[from] prost::DecodeError),
    /// A field holds an impossible value.
    #[error("stored {0} is not valid")]
    Field(&'static str),
}

type Result<T> = std::result::Result<T, Malformed>;
