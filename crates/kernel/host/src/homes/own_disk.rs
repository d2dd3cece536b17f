//! Syncs the HOME of an agent whose acknowledgement leaves without a round.

use std::{
    collections::BTreeMap, fs::File, io, os::unix::fs::MetadataExt, path::PathBuf, sync::Arc,
    time::Instant,
};

use fleet_types::AgentId;
use tokio::{sync::Mutex, task::spawn_blocking};

use crate::homes::table::NodeHomes;

/// Time at which the latest successful sync of each file system began.
pub(super) type Syncs = Arc<Mutex<BTreeMap<u64, Instant>>>;

impl NodeHomes {
    /// Syncs the file system of a HOME. Calls that wait together share one sync, because many syncs
    /// at a time would delay the writes on which the node's lease depends.
    pub(crate) async fn sync_home(&self, agent: &AgentId) -> io::Result<()> {
        let asked: Instant = Instant::now();
        let home: PathBuf = self.of(agent).home().to_owned();
        let mut synced = self.syncs.clone().lock_owned().await;
        let sync = move || -> io::Result<()> {
            let home: File = File::open(home)?;
            let device: u64 = home.metadata()?.dev();
            if synced.get(&device).is_none_or(|began| *began < asked) {
                let began: Instant = Instant::now();
                rustix::fs::syncfs(home)?;
                synced.insert(device, began);
            }
            Ok(())
        };
        spawn_blocking(sync).await?
    }
}
