//! The formats of backups.
//!
//! This file has the format of a backup of the state. A backup at a target has such a file, a
//! [`catalog`] of the HOMEs, and the HOMEs. [`repository`] says how they lie in restic's snapshots,
//! and [`retention`] which backups stay. `upkeep.rs` checks, repairs and removes backups.
//!
//! # Format of the state
//!
//! 1. The line `fleet-cluster backup FORMAT SHA256`, with the hash of the next line.
//! 2. A line of JSON, the [`Description`].
//! 3. The state, as [`fleet_raft::Node::copy_state`] writes it.
//!
//! So `head -2` tells a person what a file is. Every change of the description needs a new number
//! of the format, because the encrypted keys open only with the exact text of the description.
//!
//! This folder may import the folders before it and `data_dir`.

pub mod catalog;
pub mod repository;
pub mod retention;
pub mod upkeep;

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
};

use digest_io::IoWrapper;
use fleet_core::RULES;
use fleet_proto::v1;
use fleet_raft::Saved;
use fleet_runtime::VERSION;
use fleet_types::{ClusterId, Timestamp};
use prost::Message;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{auth::recovery_code::RecoveryCode, data_dir::VoterSecrets};

/// Begin of every backup.
const MAGIC: &str = "fleet-cluster backup";
/// Number of the format that this build writes. It reads no later format.
const FORMAT: u32 = 1;
/// Longest line of a backup, in bytes. The certificate takes most of it.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// The reason why a backup cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file cannot be read.
    #[error("cannot read {}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file is something else.
    #[error("{} is no backup: `fleet-cluster backup export-state` writes one", .0.display())]
    Other(PathBuf),
    /// A later version wrote the file.
    #[error("version {version} wrote {}: install that version here first", path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// The version of fleet-cluster that wrote the file.
        version: String,
    },
    /// The end of the file is missing.
    #[error(
        "{} is cut off after {found} bytes. Copy the file again, or use an earlier backup",
        path.display()
    )]
    Cut {
        /// The file.
        path: PathBuf,
        /// Length of the file, in bytes.
        found: u64,
    },
    /// The content of the file was changed.
    #[error(
        "{} was changed after it was written ({what} does not match its checksum). Copy the file \
         again, or use an earlier backup",
        path.display()
    )]
    Changed {
        /// The file.
        path: PathBuf,
        /// The changed part.
        what: &'static str,
    },
    /// The code does not open the keys.
    #[error(
        "the recovery code does not open the keys in {}: it is the code of another cluster than \
         {cluster}, or `secret replace-key` has changed the code and the backup needs the one of \
         its time. Root on a voter can print the present code with `fleet-cluster backup code`",
        path.display()
    )]
    WrongCode {
        /// The file.
        path: PathBuf,
        /// Id of the backup's cluster.
        cluster: String,
    },
}

/// The facts about a backup that are not part of the cluster's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Description {
    /// Id of the cluster.
    pub cluster: String,
    /// Version of fleet-cluster that wrote the backup.
    pub version: String,
    /// Newest apply rules that the state can need.
    pub rules: u32,
    /// Time of the state, in milliseconds since 1970.
    pub taken_ms: u64,
    /// Certificate of the cluster's CA, PEM.
    pub ca_pem: String,
    /// Length of the state, in bytes.
    pub state_bytes: u64,
    /// SHA-256 of the state, as hexadecimal digits.
    pub state_sha256: String,
    /// Random bytes with which the keys were encrypted, as hexadecimal digits.
    pub salt: String,
    /// The encrypted keys of voters, as hexadecimal digits.
    pub keys: String,
}

impl Description {
    /// Returns the text that the encrypted keys belong to.
    fn about(&self) -> Vec<u8> {
        let about = Self { keys: String::new(), ..self.clone() };
        serde_json::to_vec(&about).expect("plain values have a JSON form")
    }

    /// Returns the two lines before the state.
    fn lines(&self) -> String {
        let line = serde_json::to_string(self).expect("plain values have a JSON form");
        format!("{MAGIC} {FORMAT} {}\n{line}\n", digest(line.as_bytes()))
    }
}

fn digest(bytes: &[u8]) -> String {
    const_hex::encode(Sha256::digest(bytes))
}

/// Returns the SHA-256 of everything that follows in `source`, and its length in bytes.
fn digest_rest(mut source: impl Read) -> io::Result<(String, u64)> {
    let mut hash = IoWrapper(Sha256::new());
    let bytes = io::copy(&mut source, &mut hash)?;
    Ok((const_hex::encode(hash.0.finalize()), bytes))
}

/// The parts of a new backup that do not follow from the state.
pub struct Subject<'a> {
    /// The cluster.
    pub cluster: &'a ClusterId,
    /// Certificate of the cluster's CA, PEM.
    pub ca_pem: &'a str,
    /// The keys of the voters.
    pub secrets: &'a VoterSecrets,
    /// Apply rules that are in force.
    pub rules: u32,
    /// Time of the state.
    pub taken: Timestamp,
}

/// Returns what comes before the state in a backup, and moves `state` to its beginning.
///
/// # Errors
/// When the state cannot be read.
pub fn head(subject: &Subject<'_>, state: &mut File) -> io::Result<Vec<u8>> {
    state.rewind()?;
    let (state_sha256, state_bytes) = digest_rest(BufReader::new(&mut *state))?;
    state.rewind()?;
    let salt: [u8; 32] = rand::random();
    let mut description = Description {
        cluster: subject.cluster.to_string(),
        version: VERSION.into(),
        rules: subject.rules,
        taken_ms: subject.taken.0,
        ca_pem: subject.ca_pem.to_owned(),
        state_bytes,
        state_sha256,
        salt: const_hex::encode(salt),
        keys: String::new(),
    };
    let code = subject.secrets.sealing.code();
    let keys = subject.secrets.to_wire().encode_to_vec();
    description.keys = const_hex::encode(code.seal(&salt, &description.about(), &keys));
    Ok(description.lines().into_bytes())
}

/// A complete backup that was read from a file.
pub struct Backup {
    /// The file.
    path: PathBuf,
    /// The facts about the backup.
    pub description: Description,
    /// The state of the cluster.
    pub saved: Saved,
}

/// Reads a line, and returns it without its end. Returns none if the file ends before the line
/// does.
fn read_line(file: &mut impl BufRead) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    file.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    Ok((line.pop() == Some(b'\n')).then_some(line))
}

impl Backup {
    /// Reads a backup and checks that nothing in it is missing or was changed.
    ///
    /// # Errors
    /// When the file is no complete backup, or a later version wrote it.
    pub fn read(path: &Path) -> Result<Self, BackupError> {
        let path = path.to_owned();
        let failed = |source| BackupError::Io { path: path.clone(), source };
        let changed = |what| BackupError::Changed { path: path.clone(), what };
        let file = File::open(&path).map_err(failed)?;
        let found = file.metadata().map_err(failed)?.len();
        let mut file = BufReader::new(file);
        let first = read_line(&mut file).map_err(failed)?.unwrap_or_default();
        let first = String::from_utf8(first).map_err(|_| BackupError::Other(path.clone()))?;
        let Some((format, sum)) =
            first.strip_prefix(MAGIC).and_then(|it| it.trim().split_once(' '))
        else {
            return Err(BackupError::Other(path));
        };
        let Some(line) = read_line(&mut file).map_err(failed)? else {
            return Err(BackupError::Cut { path, found });
        };
        if format.parse::<u32>().is_ok_and(|format| format > FORMAT) {
            let described: Option<serde_json::Value> = serde_json::from_slice(&line).ok();
            let version = described.and_then(|it| Some(it.get("version")?.as_str()?.to_owned()));
            let version = version.unwrap_or_else(|| "a later one".into());
            return Err(BackupError::Newer { path, version });
        }
        if digest(&line) != sum {
            return Err(changed("its description"));
        }
        let description: Description =
            serde_json::from_slice(&line).map_err(|_| changed("its description"))?;
        if description.rules > RULES {
            return Err(BackupError::Newer { path, version: description.version });
        }
        let begin = file.stream_position().map_err(failed)?;
        if found < begin + description.state_bytes {
            return Err(BackupError::Cut { path, found });
        }
        if digest_rest(&mut file).map_err(failed)?.0 != description.state_sha256 {
            return Err(changed("its state"));
        }
        file.seek(SeekFrom::Start(begin)).map_err(failed)?;
        let saved = Saved::read(file).map_err(failed)?;
        Ok(Self { path, description, saved })
    }

    /// Returns the keys of the voters, which `code` opens.
    ///
    /// # Errors
    /// When the code is that of another cluster.
    pub fn keys(&self, code: &RecoveryCode) -> Result<VoterSecrets, BackupError> {
        let Description { salt, keys, cluster, .. } = &self.description;
        let open = || {
            let (salt, keys) =
                (const_hex::decode_to_array(salt).ok()?, const_hex::decode(keys).ok()?);
            let opened = code.open(&salt, &self.description.about(), &keys)?;
            VoterSecrets::from_wire(v1::VoterSecrets::decode(&*opened).ok()?)
        };
        open().ok_or_else(|| BackupError::WrongCode {
            path: self.path.clone(),
            cluster: cluster.clone(),
        })
    }
}
