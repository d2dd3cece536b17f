//! Small files that describe HOMEs, copies and points.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::Path,
    time::SystemTime,
};

use fleet_types::StateNumber;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::to_ms;

/// Describes the HOME that an agent uses, or has used, on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeLabel {
    /// Unix user id of the agent.
    pub uid: u32,
    /// Generation under which the agent last used the HOME.
    pub generation: u64,
}

/// Says where a HOME or a copy comes from. All numbers are 0 in labels of release 0.2.0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    /// Id of the cluster.
    pub cluster: u64,
    /// Line of the state, see [`fleet_types::Descent`].
    pub line: u64,
    /// The line with whose last state `line` began; 0 for none.
    pub continues: u64,
    /// Uid of the agent, if another cluster made the state. The label has the uid 0 then, so that
    /// no agent of this cluster takes the state for its own.
    #[serde(skip)]
    pub foreign_uid: u32,
}

impl Origin {
    /// Returns the origin of a HOME that begins a new line.
    pub(super) fn new_line(cluster: u64, continues: u64) -> Self {
        Self { cluster, line: rand::random_range(1..=u64::MAX), continues, foreign_uid: 0 }
    }

    /// Moves `uid` into `foreign_uid` if the state is of another cluster than `cluster`.
    pub(super) fn disown(&mut self, uid: &mut u32, cluster: u64) {
        if cluster != 0 && self.cluster != 0 && self.cluster != cluster {
            self.foreign_uid = std::mem::take(uid);
        }
    }
}

/// Content of the file that describes a HOME.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct HomeFile {
    #[serde(flatten)]
    pub(super) label: HomeLabel,
    #[serde(default)]
    pub(super) origin: Origin,
}

/// Describes a complete copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyLabel {
    /// Unix user id of the agent.
    pub uid: u32,
    /// Generation under which the agent last used the HOME.
    pub generation: u64,
    /// True if the agent had stopped for good on its node before the copy was last updated.
    #[serde(rename = "final")]
    pub is_final: bool,
    /// `base` of the last response; 0 if the copy was made in another way.
    pub base: u64,
    /// Number of files, directories and links; 0 if it is unknown.
    pub entries: u64,
    /// Size of all files, in bytes; 0 if it is unknown.
    pub bytes: u64,
    /// Digest of all paths and contents; none if a node before 0.6.0 or a restore made the copy.
    #[serde(default)]
    pub digest: Option<u64>,
    /// True if the files have differed from that digest.
    #[serde(default)]
    pub is_damaged: bool,
    /// Epoch of the copy's [number](Self::number).
    #[serde(default)]
    pub epoch: u64,
    /// Round of that number; 0 if a node before 0.7.0 or a restore made the copy.
    #[serde(default)]
    pub round: u64,
    /// Epoch and round of the HOME's [`fleet_types::Numbering::acknowledged`] at that number.
    #[serde(default)]
    pub acknowledged: (u64, u64),
    /// Cluster and line of the HOME.
    #[serde(default)]
    pub origin: Origin,
    /// Time at which the copy was last known to be equal to its HOME.
    ///
    /// It is the time of modification of the label's file, so that a copy of a HOME that does not
    /// change costs no writing.
    #[serde(skip, default = "SystemTime::now")]
    pub synced: SystemTime,
}

impl CopyLabel {
    /// Returns the number of the state that the copy has.
    pub fn number(&self) -> StateNumber {
        StateNumber { generation: self.generation, epoch: self.epoch, round: self.round }
    }
}

/// Describes a point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PointLabel {
    pub(super) uid: u32,
    pub(super) generation: u64,
    /// Time at which an agent had this HOME, in milliseconds since 1970.
    pub(super) at_ms: u64,
    /// Size of all files, in bytes; 0 if it is unknown.
    pub(super) bytes: u64,
    /// `base` of the copy from which the point was made; 0 if there was none.
    #[serde(default)]
    pub(super) base: u64,
    /// Digest of the sound files; none if the point comes from no copy with a digest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) digest: Option<u64>,
    /// True for a HOME that a restore or an import has replaced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_replaced: bool,
}

impl PointLabel {
    /// Describes a point that has the files of a copy.
    pub(super) fn of_copy(copy: &CopyLabel) -> Self {
        let CopyLabel { uid, generation, base, bytes, digest, synced, .. } = *copy;
        Self { uid, generation, at_ms: to_ms(synced), bytes, base, digest, is_replaced: false }
    }
}

/// Reads a label. Returns none if it does not exist or is not valid.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// Reads the label of a copy.
pub(super) fn read_copy(path: &Path) -> Option<CopyLabel> {
    let label: CopyLabel = read(path)?;
    Some(CopyLabel { synced: fs::metadata(path).and_then(|about| about.modified()).ok()?, ..label })
}

/// Replaces a label.
pub(super) fn write(path: &Path, label: &impl Serialize) -> io::Result<()> {
    write_at(path, label, SystemTime::now())
}

/// Replaces a label, and sets the time of its modification.
pub(super) fn write_at(path: &Path, label: &impl Serialize, time: SystemTime) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(&serde_json::to_vec(label)?)?;
    file.set_modified(time)?;
    file.sync_all()?;
    fs::rename(new, path)?;
    path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
}
