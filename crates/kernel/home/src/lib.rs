//! Copies of agents' HOMEs: files only, no network.
//!
//! A HOME is the directory in which an agent keeps everything that it remembers. Another node has a
//! copy of it, which it brings up to date every few seconds, and earlier states, called *points*.
//! All functions block; async callers use `spawn_blocking`.
//!
//! # The node where the agent runs
//!
//! [`Source::sync`] sends the difference between a HOME and the [`Index`] of a copy. The caller
//! keeps the index together with the `base` that it sent in `SyncEnd`, and discards both if the
//! other node names another `base`. It then fills a new index with [`Index::add_known`].
//! With a [`Watcher`], a round reads only the paths that have changed. Read `round.rs` first.
//! [`Index::verify`] spares the rounds of an agent that writes nothing.
//!
//! # The node that has the copy
//!
//! [`Homes`] is the directory with all HOMEs, and [`HomeStore`] has everything of one agent there:
//! the HOME, the copy and the points. [`HomeStore::receive`] returns a [`Receiver`], which takes
//! the changes. [`HomeStore::install`] makes the copy or a point the HOME of an agent.
//!
//! Operations that change the files of an agent wait for each other, and for each [`OpenState`] of
//! the agent. A thread that has an [`OpenState`] must drop it before it calls them. The same holds
//! for a [`Receiver`], but only for that of a first copy.
//!
//! # Reading back
//!
//! Each round brings a digest of the whole HOME, against which [`HomeStore::check_copy`] reads the
//! copy back. [`HomeStore::check_home`] finds files in a HOME that have changed without a write.
//!
//! # Example
//!
//! ```
//! use std::path::Path;
//! use fleet_home::{HomeLabel, Homes, Index, Skip, Source};
//! use fleet_proto::home::{SyncEnd, SyncResponse};
//!
//! fn copy(home: &Path, uid: u32, other: &Homes) -> Result<(), Box<dyn std::error::Error>> {
//!     let store = other.of(&"sales/alice".parse()?);
//!     let mut receiver = store.receive(uid)?;
//!     // The receiver's base is unknown here, so it lists the files that its copy has.
//!     let mut index = Index::default();
//!     receiver.known(&mut |known| {
//!         index.add_known(known);
//!         Ok(())
//!     })?;
//!
//!     let skip = Skip::new(&["logs".into(), "*-shm".into()])?;
//!     let mut messages = Vec::new();
//!     // A running agent needs a `Freezer`, otherwise its files change while they are read.
//!     let round = Source::new(home, &skip, uid).sync(&mut index, None, &mut |changes| {
//!         messages.push(SyncResponse { changes, ..SyncResponse::default() });
//!         Ok(())
//!     })?;
//!     let (entries, bytes) = (round.entries, round.bytes);
//!     let end = Some(SyncEnd { base: 1, entries, bytes, ..SyncEnd::default() });
//!     messages.push(SyncResponse { end, ..SyncResponse::default() });
//!
//!     for message in messages {
//!         receiver.add(message)?;
//!     }
//!     receiver.finish()?;
//!     store.install("copy", HomeLabel { uid, generation: 7 })?;
//!     Ok(())
//! }
//! # let dir = tempfile::tempdir()?;
//! # let home = dir.path().join("home");
//! # std::fs::create_dir(&home)?;
//! # std::fs::write(home.join("memory"), "likes tea")?;
//! # let uid = std::os::unix::fs::MetadataExt::uid(&std::fs::metadata(&home)?);
//! # let other = Homes::new(dir.path());
//! # copy(&home, uid, &other)?;
//! # assert_eq!(std::fs::read(dir.path().join("sales/alice/memory"))?, b"likes tea");
//! # Ok::<_, Box<dyn std::error::Error>>(())
//! ```
#![forbid(unsafe_code)]

mod archive;
mod attributes;
mod blocks;
mod digests;
mod error;
mod extended;
mod finding;
mod folding;
mod hashes;
mod index;
mod journal;
mod large_files;
mod last_synced;
mod left_out;
mod marks;
mod memory;
mod open_files;
mod outbox;
pub mod permission;
mod quiet;
mod receiver;
pub mod room;
mod round;
mod sending;
mod skip;
mod source;
mod store;
pub mod task_archive;
pub mod task_folder;
pub mod task_inputs;
#[cfg(test)]
mod tests;
mod trash;
mod tree;
mod unsynced;
mod unwatched;
mod watch;
mod watchers;
mod writer;

pub use digests::{Digests, Pace};
pub use error::FileError;
pub use folding::unfold;
pub use index::Index;
pub use last_synced::last_synced;
pub use left_out::drop_skipped;
pub use memory::IndexMemory;
pub use receiver::Receiver;
pub use skip::Skip;
pub use source::{Abilities, Freezer, FrozenFiles, Limits, Round, Source, SourceError};
pub use store::{
    BuildFolder, CopyLabel, HomeLabel, HomeStore, Homes, Imported, OpenState, Origin,
    OwnPointError, PointReceiver, StoreError, VERSION_FILE, is_same_state, platform, retained,
};
pub use watch::Watcher;
pub use watchers::Watchers;
