//! Files and environment variables that agents get.
//!
//! # Problem
//! A fleet may give a megabyte of files to ten thousand agents. During a change, some of these
//! agents have the new files and some the previous ones.
//!
//! # Choice
//! The state stores each content once, as a [`Bundle`], and specifications hold only its digest.
//! The specification of an agent also has the digests of its fleet, so that new files of a fleet
//! are rolled out and undone like every other new specification.

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

use fleet_types::{FleetName, Timestamp};

/// A file for the HOME of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BundleFile {
    /// Path below HOME.
    pub path: String,
    /// Content of the file.
    pub content: Vec<u8>,
    /// True if the file belongs to the agent after its first writing.
    pub once: bool,
    /// True if the agent may execute the file.
    pub executable: bool,
}

/// Files or environment variables, stored once for all agents of a fleet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bundle {
    /// The fleet, which need not exist yet.
    pub fleet: FleetName,
    /// Identifies the content.
    pub digest: String,
    /// The files, sorted by path.
    pub files: Arc<[BundleFile]>,
    /// The files in the compressed form that the log and the disk get; none if these get `files`.
    /// It stays in memory, so that a snapshot need not compress anything.
    pub compressed: Option<Arc<[u8]>>,
    /// The variables, sorted by name.
    pub environment: Box<[(String, String)]>,
    /// Time at which the bundle was last stored.
    pub stored: Timestamp,
}

impl Bundle {
    /// Returns the size of all paths, contents and variables in memory, in bytes.
    pub fn bytes(&self) -> usize {
        let files = self.files.iter().map(|file| file.path.len() + file.content.len());
        let variables = self.environment.iter().map(|(name, value)| name.len() + value.len());
        files.chain(variables).chain(self.compressed.as_ref().map(|it| it.len())).sum()
    }

    /// Returns the size in the log, in bytes.
    pub fn stored_bytes(&self) -> usize {
        self.compressed.as_ref().map_or_else(|| self.bytes(), |it| it.len())
    }
}

/// Digests of the bundles that a fleet gives all its agents. An empty digest stands for none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shared {
    /// Bundle with files.
    pub files: String,
    /// Bundle with environment variables.
    pub environment: String,
}
