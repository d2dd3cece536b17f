//! Finds out when copies of HOMEs on this machine were last current.

use std::{path::Path, time::SystemTime};

use fleet_types::{AgentId, Timestamp};

use crate::Homes;

/// Returns the latest time at which the copy of any of these agents was equal to its HOME.
///
/// If all of them ran on one node that is lost, this is about the time of the loss, because copies
/// are brought up to date every few seconds.
pub fn last_synced<'a>(
    root: &Path,
    agents: impl Iterator<Item = &'a AgentId>,
) -> Option<Timestamp> {
    let homes = Homes::new(root);
    let copies = agents.filter_map(|agent| homes.of(agent).copy_label());
    let latest = copies.map(|copy| copy.synced).max()?;
    let since_epoch = latest.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    Some(Timestamp(u64::try_from(since_epoch.as_millis()).ok()?))
}
