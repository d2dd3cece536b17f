//! The context file, which holds the addresses of a cluster and the identity for calling it.
//!
//! The file has mode 0600, because it holds a private key or a token.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{
    grant::{GrantToken, InvalidGrantToken},
    identity::Identity,
    private_file,
};

/// Endpoints and credentials of one cluster.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    /// Id of the cluster.
    pub cluster: String,
    /// `host:port` of the public API of some nodes. Each of them can answer every call.
    pub endpoints: Vec<String>,
    /// `host:port` of the public API of the current nodes, as the cluster reported them.
    ///
    /// They are tried before `endpoints`, and replaced when nodes join or leave. The first one is
    /// the node that answered last.
    #[serde(default)]
    pub members: Vec<String>,
    /// Certificate of the cluster's CA, PEM.
    pub ca_pem: String,
    /// Own certificate, PEM. Empty in the context of a grant.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub certificate_pem: String,
    /// Own private key, PEM. Empty in the context of a grant.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key_pem: String,
    /// Token of a grant. Empty in a context with a certificate.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub token: String,
}

/// Reasons why a context file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ContextError {
    /// The file does not exist.
    #[error(
        "no cluster to talk to: {} does not exist; copy it from where you have one, name one with \
         --context, or make one on a voter, as root: `fleet-cluster context`. A new cluster begins \
         with `fleet-cluster init`, and a further machine with `fleet-cluster join`",
        .0.display()
    )]
    Missing(PathBuf),
    /// Other users can read the file.
    #[error("{} holds a private key or a token, and is open to others: chmod 600 it", .0.display())]
    Exposed(PathBuf),
    /// The file cannot be read.
    #[error("cannot read {}", .0.display())]
    Read(PathBuf, #[source] io::Error),
    /// The file is not a context, or has a wrong value.
    #[error("{path} is not a context file: {why}", path = .0.display(), why = .1)]
    Malformed(PathBuf, String),
}

impl Context {
    /// Reads a context file.
    ///
    /// # Errors
    /// When the file is missing, open to other users, or not a context.
    pub fn load(path: &Path) -> Result<Self, ContextError> {
        let read = |e: io::Error| match e.kind() {
            io::ErrorKind::NotFound => ContextError::Missing(path.to_owned()),
            _ => ContextError::Read(path.to_owned(), e),
        };
        let mode = fs::metadata(path).map_err(read)?.permissions().mode();
        if mode & 0o077 != 0 {
            return Err(ContextError::Exposed(path.to_owned()));
        }
        let text = fs::read_to_string(path).map_err(read)?;
        let malformed = |why: String| ContextError::Malformed(path.to_owned(), why);
        let text = text.trim_start_matches('\u{feff}');
        if text.parse::<GrantToken>().is_ok() {
            let why = "it has only a token; `access grant` without --token prints a whole context";
            return Err(malformed(why.into()));
        }
        let context: Self = serde_json::from_str(text).map_err(|e| malformed(e.to_string()))?;
        match context.token() {
            Err(error) => Err(malformed(format!("token: {error}"))),
            Ok(None) if context.key_pem.is_empty() => {
                Err(malformed("it has neither a token nor a key".into()))
            }
            Ok(_) => Ok(context),
        }
    }

    /// Returns the token of the context's grant; none for a context with a certificate.
    ///
    /// # Errors
    /// When the token is malformed.
    pub fn token(&self) -> Result<Option<GrantToken>, InvalidGrantToken> {
        (!self.token.is_empty()).then(|| self.token.parse()).transpose()
    }

    /// Writes the context file with mode 0600, and creates its directory if needed.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }
        let text = serde_json::to_string_pretty(self).map_err(io::Error::other)?;
        private_file::write(path, text.as_bytes())
    }

    /// Returns the identity in the context. `path` names the file in errors.
    ///
    /// # Errors
    /// When the cluster id is malformed.
    pub fn identity(&self, path: &Path) -> Result<Identity, ContextError> {
        let malformed =
            |e: fleet_types::InvalidId| ContextError::Malformed(path.to_owned(), e.to_string());
        Ok(Identity {
            cluster: self.cluster.parse().map_err(malformed)?,
            ca_pem: self.ca_pem.clone(),
            certificate_pem: self.certificate_pem.clone(),
            key_pem: self.key_pem.clone(),
            own: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exposed_and_malformed_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("context.json");
        assert!(matches!(Context::load(&path), Err(ContextError::Missing(_))));
        fs::write(&path, "{}").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(matches!(Context::load(&path), Err(ContextError::Exposed(_))));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        assert!(matches!(Context::load(&path), Err(ContextError::Malformed(..))));
    }
}
