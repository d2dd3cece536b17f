//! The data directory of a node, with its identity, its keys and its state.
//!
//! ```text
//! node.json        who this node is and how to reach the cluster
//! node.key .crt    its identity                        (0600)
//! renewed.pem      its next identity, while that replaces the two files above
//! ca.crt           the cluster's CA
//! ca.key           the CA's key, voters only           (0600)
//! agent-token.key  voters only; see `secrets`          (0600)
//! sealing.keys     voters only; see `keyring`          (0600)
//! raft/            log, state, snapshots; voters only
//! raft/removed     exists if the cluster goes on without this voter
//! joining          seed of the directory's id, until the cluster has answered
//! host/            the last orders that the host received
//! logs/            agents' output, and their actions
//! usage            tokens that the node's agents have used lately
//! certificates-ended  exists if the cluster refuses the certificates of operators
//! ```
//!
//! `node_file.rs` reads and writes `node.json`, and `voter_secrets.rs` has what only voters hold.

mod node_file;
mod voter_secrets;

use std::{
    fs::{self, TryLockError},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use fleet_client::{Identity, private_file};
use fleet_core::NodeAddress;
use fleet_types::{ClusterId, NodeId, NodeName};
use sha2::{Digest, Sha256};

pub use self::{node_file::NodeFile, voter_secrets::VoterSecrets};
use crate::auth::{keyring::Keyring, pki::Authority};

/// File with the keys that have replaced `agent-token.key` for the encryption of secrets.
const SEALING_KEYS: &str = "sealing.keys";
/// Folder in which the host keeps the assignments of its agents.
const HOST: &str = "host";
/// File of a voter without which the cluster goes on. A recovery puts the file aside together with
/// the rest of the storage.
const REMOVED: &str = "raft/removed";
/// File with the seed from which the directory's id is derived while the node joins.
const JOINING: &str = "joining";

/// File with a new key and its certificate, which counts while the file exists.
const RENEWED: &str = "renewed.pem";

/// First line of a certificate in a PEM file.
const CERTIFICATE_BEGINS: &str = "-----BEGIN CERTIFICATE-----";

/// File of a node whose cluster refuses the certificates of operators.
const CERTIFICATES_ENDED: &str = "certificates-ended";

/// The reason why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The directory holds no node.
    #[error(
        "{} holds no node: run `fleet-cluster init` for a new cluster or `fleet-cluster join` for \
         an existing one",
        .0.display()
    )]
    Missing(PathBuf),
    /// The directory holds a node already.
    #[error(
        "{path} already belongs to node {node} ({name}) of cluster {cluster}, so nothing was \
         changed. To go on as that node: `systemctl enable --now fleet-cluster`. To start over, \
         run `fleet-cluster node drain {name}`, stop the daemon, and run `fleet-cluster node \
         remove {name}` on another node. Only then remove the directory, which holds the node's \
         keys and a voter's copy of the cluster's state",
        path = path.display()
    )]
    Occupied {
        /// The directory.
        path: PathBuf,
        /// The node in it.
        node: NodeId,
        /// The node's name.
        name: NodeName,
        /// The node's cluster.
        cluster: ClusterId,
    },
    /// The directory belongs to root, and the caller is another user.
    #[error("this command needs root, because it uses {}: run it with sudo", .0.display())]
    NeedsRoot(PathBuf),
    /// A daemon runs in the directory.
    #[error("another daemon runs in {}: `systemctl status fleet-cluster` shows it", .0.display())]
    InUse(PathBuf),
    /// A file cannot be read or written.
    #[error("{}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A file has invalid content.
    #[error("{} is damaged: {why}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The reason why the content is invalid.
        why: String,
    },
}

/// A node's data directory.
#[derive(Clone, Debug)]
pub struct DataDir {
    path: PathBuf,
}

/// Returns the error for a file or directory that cannot be used.
fn unusable(path: PathBuf, source: io::Error) -> DataDirError {
    if source.kind() == io::ErrorKind::PermissionDenied && !nix::unistd::geteuid().is_root() {
        return DataDirError::NeedsRoot(path.components().collect());
    }
    DataDirError::Io { path, source }
}

/// Keeps other daemons out of a directory until the returned file is dropped. Creates the directory
/// if it is missing.
///
/// # Errors
/// When another daemon has locked the directory, or the directory cannot be opened.
pub fn lock(path: &Path) -> Result<fs::File, DataDirError> {
    let failed = |source| unusable(path.to_owned(), source);
    fs::create_dir_all(path).map_err(failed)?;
    let directory = fs::File::open(path).map_err(failed)?;
    directory.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => DataDirError::InUse(path.to_owned()),
        TryLockError::Error(error) => failed(error),
    })?;
    Ok(directory)
}

impl DataDir {
    /// Returns the data directory at `path`.
    pub fn new(path: &Path) -> Self {
        Self { path: path.to_owned() }
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the folder in which Raft keeps its log and the state.
    pub fn raft(&self) -> PathBuf {
        self.path.join("raft")
    }

    /// Returns the folder of the agents' output.
    pub fn logs(&self) -> PathBuf {
        self.path.join("logs")
    }

    fn failed(&self, name: &str) -> impl FnOnce(io::Error) -> DataDirError {
        let path = self.path.join(name);
        move |source| unusable(path, source)
    }

    fn read(&self, name: &str) -> Result<String, DataDirError> {
        fs::read_to_string(self.path.join(name)).map_err(self.failed(name))
    }

    fn write(&self, name: &str, text: &str) -> Result<(), DataDirError> {
        private_file::write(&self.path.join(name), text.as_bytes()).map_err(self.failed(name))
    }

    /// Returns whether the cluster goes on without this voter, which must not vote any more.
    pub fn is_removed(&self) -> bool {
        self.path.join(REMOVED).exists()
    }

    /// Notes that the cluster goes on without this voter.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn note_removed(&self) -> Result<(), DataDirError> {
        self.write(REMOVED, "")
    }

    /// Creates the directory, unless it holds a node already.
    ///
    /// # Errors
    /// When the directory holds a node already or cannot be created.
    pub fn claim(&self) -> Result<(), DataDirError> {
        match self.load() {
            Err(DataDirError::Missing(_)) => {}
            Err(error) => return Err(error),
            Ok(node) => {
                let path = self.path.clone();
                return Err(DataDirError::Occupied {
                    path,
                    node: node.node,
                    name: node.name,
                    cluster: node.cluster,
                });
            }
        }
        fs::create_dir_all(&self.path).map_err(self.failed("."))?;
        let private = fs::Permissions::from_mode(0o700);
        fs::set_permissions(&self.path, private).map_err(self.failed("."))
    }

    /// Returns the random id of this directory for the node called `name` at `address`.
    ///
    /// The id is the same at every attempt to join, so that the cluster recognizes a node that its
    /// first answer did not reach. An attempt under another name or address counts as another node.
    ///
    /// # Errors
    /// When the seed of the id cannot be read or written.
    pub fn storage_id(
        &self,
        name: &NodeName,
        address: &NodeAddress,
    ) -> Result<String, DataDirError> {
        let seed = match self.read(JOINING) {
            Err(DataDirError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                let seed = const_hex::encode(rand::random::<[u8; 16]>());
                self.write(JOINING, &seed)?;
                seed
            }
            read => read?,
        };
        let id = Sha256::digest(format!("{seed} {name} {}", address.api));
        Ok(const_hex::encode(id.first_chunk::<16>().expect("32 bytes")))
    }

    /// Removes the seed of the [`DataDir::storage_id`], because the node has joined and `node.json`
    /// holds the id.
    ///
    /// # Errors
    /// When the seed cannot be removed.
    pub fn joined(&self) -> Result<(), DataDirError> {
        fs::remove_file(self.path.join(JOINING)).map_err(self.failed(JOINING))
    }

    /// Reads `node.json`.
    ///
    /// # Errors
    /// When the directory holds no node, or the file is damaged.
    pub fn load(&self) -> Result<NodeFile, DataDirError> {
        let path = self.path.join("node.json");
        if !path.try_exists().map_err(self.failed("."))? {
            return Err(DataDirError::Missing(self.path.clone()));
        }
        let text = self.read("node.json")?;
        NodeFile::from_json(&text).map_err(|why| DataDirError::Damaged { path, why })
    }

    /// Writes `node.json`.
    ///
    /// Write this file last when a node is set up, because the directory holds a node as soon as
    /// the file exists.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn save(&self, node: &NodeFile) -> Result<(), DataDirError> {
        self.write("node.json", &node.to_json())
    }

    /// Writes the node's keys.
    ///
    /// # Errors
    /// When they cannot be written.
    pub fn save_keys(
        &self,
        identity: &Identity,
        secrets: Option<&VoterSecrets>,
    ) -> Result<(), DataDirError> {
        self.write("node.key", &identity.key_pem)?;
        self.write("node.crt", &identity.certificate_pem)?;
        self.write("ca.crt", &identity.ca_pem)?;
        if let Some(secrets) = secrets {
            self.save_secrets(secrets)?;
        }
        Ok(())
    }

    fn save_secrets(&self, secrets: &VoterSecrets) -> Result<(), DataDirError> {
        self.write("ca.key", &secrets.ca_key_pem)?;
        self.write(SEALING_KEYS, &secrets.sealing.to_text())?;
        self.write("agent-token.key", &const_hex::encode(secrets.agent_token_key))
    }

    /// Makes the node a voter that holds `secrets`, or a worker if there are none.
    ///
    /// A former voter keeps its Raft log, because it must not forget its votes in case it becomes a
    /// voter again.
    ///
    /// # Errors
    /// When a file cannot be written or removed.
    pub fn change_role(
        &self,
        node: &NodeFile,
        secrets: Option<&VoterSecrets>,
    ) -> Result<(), DataDirError> {
        if let Some(secrets) = secrets {
            self.save_secrets(secrets)?;
        }
        let voter = secrets.is_some();
        // The mark of the first node serves to create the cluster. The cluster exists by now, so a
        // worker drops the mark.
        self.save(&NodeFile { voter, first: node.first && voter, ..node.clone() })?;
        if !voter {
            for name in ["ca.key", "agent-token.key", SEALING_KEYS] {
                match fs::remove_file(self.path.join(name)) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    removed => removed.map_err(self.failed(name))?,
                }
            }
        }
        Ok(())
    }

    /// Forgets the agents of this node, and stores `node` with the number of the recovery that
    /// requires that.
    ///
    /// A daemon that starts without assignments ends every agent that still runs. So the
    /// assignments must go first, because a crash could come between the two steps.
    ///
    /// # Errors
    /// When a file cannot be removed or written.
    pub fn forget_agents(&self, node: &NodeFile) -> Result<(), DataDirError> {
        match fs::remove_dir_all(self.path.join(HOST)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(self.failed(HOST)(error));
            }
            _ => {}
        }
        fs::File::open(&self.path).and_then(|it| it.sync_all()).map_err(self.failed("."))?;
        self.save(node)
    }

    /// Reads the node's identity.
    ///
    /// # Errors
    /// When a file is missing.
    pub fn identity(&self, cluster: &ClusterId) -> Result<Identity, DataDirError> {
        let renewed = self.read(RENEWED).unwrap_or_default();
        let (key_pem, certificate_pem) = match renewed.find(CERTIFICATE_BEGINS) {
            Some(start) => (renewed[..start].to_owned(), renewed[start..].to_owned()),
            None => (self.read("node.key")?, self.read("node.crt")?),
        };
        Ok(Identity {
            cluster: cluster.clone(),
            ca_pem: self.read("ca.crt")?,
            certificate_pem,
            key_pem,
            own: None,
        })
    }

    /// Replaces the node's key and certificate, so that a power cut leaves a pair that matches.
    ///
    /// # Errors
    /// When a file cannot be written.
    pub fn renew(&self, key_pem: &str, certificate_pem: &str) -> Result<(), DataDirError> {
        self.write(RENEWED, &format!("{key_pem}{certificate_pem}"))?;
        self.write("node.key", key_pem)?;
        self.write("node.crt", certificate_pem)?;
        fs::remove_file(self.path.join(RENEWED)).map_err(self.failed(RENEWED))
    }

    /// Returns whether the cluster refuses the certificates of operators, as far as this node
    /// knows.
    pub fn have_certificates_ended(&self) -> bool {
        self.path.join(CERTIFICATES_ENDED).exists()
    }

    /// Notes whether the cluster refuses the certificates of operators.
    ///
    /// # Errors
    /// When the file cannot be written or removed.
    pub fn note_certificates_ended(&self, have_ended: bool) -> Result<(), DataDirError> {
        match (have_ended, self.have_certificates_ended()) {
            (true, false) => self.write(CERTIFICATES_ENDED, ""),
            (false, true) => fs::remove_file(self.path.join(CERTIFICATES_ENDED))
                .map_err(self.failed(CERTIFICATES_ENDED)),
            _ => Ok(()),
        }
    }

    /// Reads the secrets that only voters hold.
    ///
    /// # Errors
    /// When a file is missing or damaged.
    pub fn voter_secrets(&self) -> Result<VoterSecrets, DataDirError> {
        let key = self.read("agent-token.key")?;
        let agent_token_key = const_hex::decode_to_array(key.trim()).map_err(|e| {
            let path = self.path.join("agent-token.key");
            DataDirError::Damaged { path, why: e.to_string() }
        })?;
        let path: PathBuf = self.path.join(SEALING_KEYS);
        // Release 0.3.0 wrote no such file.
        let exists: bool = path.try_exists().map_err(self.failed(SEALING_KEYS))?;
        let text: String = if exists { self.read(SEALING_KEYS)? } else { String::new() };
        let why: String = "a line is no key; copy the file from another voter".into();
        let sealing: Keyring = Keyring::from_file(agent_token_key, &text, path.clone())
            .ok_or(DataDirError::Damaged { path, why })?;
        Ok(VoterSecrets { ca_key_pem: self.read("ca.key")?, agent_token_key, sealing })
    }

    /// Reads the cluster's certificate authority, which only voters hold.
    ///
    /// # Errors
    /// When a file is missing.
    pub fn authority(&self, cluster: &ClusterId) -> Result<Authority, DataDirError> {
        let (ca, key) = (self.read("ca.crt")?, self.read("ca.key")?);
        Ok(Authority::from_pem(cluster.clone(), ca, key))
    }
}
