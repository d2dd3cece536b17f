//! All messages on the wire and on disk, and the conversions between messages and plain values.
//!
//! `cargo xtask gen-proto` generates `gen/` from `proto/`. The generated code is committed, so that
//! a build needs no protobuf compiler.
//!
//! [`v1`] is the public API. [`host`], [`home`], [`lease`] and [`raft`] are the messages between
//! nodes.
//! [`storage`] is the disk format.
#![forbid(unsafe_code)]

mod attachments;
pub mod bill;
mod chat_repeats;
mod codec;
pub mod convert;
pub mod csv;
pub mod error;
pub mod guests;
pub mod home_reports;
pub mod inspect;
pub mod json;
pub mod later_fields;
mod map_values;
pub mod mask;
pub mod node_report;
pub mod omissions;
pub mod problems;
pub mod providers;
pub mod request_rule;
pub mod resource;

#[allow(missing_docs, clippy::all, clippy::too_many_lines, clippy::large_futures)]
mod generated {
    pub mod fleet {
        pub mod v1 {
            include!("gen/fleet.v1.rs");
        }
        pub mod internal {
            pub mod host {
                pub mod v1 {
                    include!("gen/fleet.internal.host.v1.rs");
                }
            }
            pub mod home {
                pub mod v1 {
                    include!("gen/fleet.internal.home.v1.rs");
                }
            }
            pub mod lease {
                pub mod v1 {
                    include!("gen/fleet.internal.lease.v1.rs");
                }
            }
            pub mod raft {
                pub mod v1 {
                    include!("gen/fleet.internal.raft.v1.rs");
                }
            }
            pub mod storage {
                pub mod v1 {
                    include!("gen/fleet.internal.storage.v1.rs");
                }
            }
        }
    }
}

pub use fleet_macros::service;
pub use generated::fleet::{
    internal::{
        home::v1 as home, host::v1 as host, lease::v1 as lease, raft::v1 as raft,
        storage::v1 as storage,
    },
    v1,
};

/// The compiled `proto/` files, as a serialized `google.protobuf.FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!("gen/descriptors.bin");
