//! The handle by which openraft passes a snapshot file around.
//!
//! `snapshot` reads and writes such files.

use std::{path::PathBuf, sync::Arc};

use tempfile::TempPath;

/// A complete snapshot file. Its checksum was written or checked before this handle was made.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotFile {
    pub(crate) path: PathBuf,
    /// Set for a received file. The file is deleted with the last clone of this handle, unless it
    /// was published under a new name before.
    _received: Option<Arc<TempPath>>,
}

impl SnapshotFile {
    /// Returns a handle to a file that stays when the handle is dropped.
    pub(crate) fn published(path: PathBuf) -> Self {
        Self { path, _received: None }
    }

    /// Returns a handle to a file that another node sent.
    pub(crate) fn received(path: TempPath) -> Self {
        Self { path: path.to_path_buf(), _received: Some(Arc::new(path)) }
    }
}
