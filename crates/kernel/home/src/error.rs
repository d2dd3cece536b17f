//! Error of an operation on one file.

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

/// A file cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[error("cannot access {path:?}")]
pub struct FileError {
    /// Path of the file. Paths in a HOME, copy or point are relative to it.
    pub path: PathBuf,
    /// Reason.
    pub source: io::Error,
}

/// Adds the path of a file to an error.
pub(crate) trait At<T> {
    /// Adds an absolute path.
    fn at(self, path: &Path) -> Result<T, FileError>;
    /// Adds a path below HOME.
    fn at_inner(self, path: &[u8]) -> Result<T, FileError>;
}

impl<T, E: Into<io::Error>> At<T> for Result<T, E> {
    fn at(self, path: &Path) -> Result<T, FileError> {
        self.map_err(|error| FileError { path: path.into(), source: error.into() })
    }

    fn at_inner(self, path: &[u8]) -> Result<T, FileError> {
        self.at(Path::new(OsStr::from_bytes(path)))
    }
}
