//! Reports which quarantined ports are free again.
//!
//! The leader keeps the ports of a moved or deleted agent in quarantine while sockets may still use
//! them. The kernel does not announce that the last socket of a port is gone, so that this watcher
//! polls the quarantined ports.

use std::{collections::BTreeMap, io, time::Duration};

use fleet_definition::launch_plan::port_block;
use fleet_process::unused;
use fleet_proto::{host::AssignRequest, v1};
use fleet_types::PortBlock;
use tokio::sync::watch;

/// Pause between polls while there are quarantined ports.
const POLL_PAUSE: Duration = Duration::from_secs(1);

/// Handle to the port watcher. Dropping it stops the watcher.
pub(crate) struct PortWatcher {
    kept: watch::Sender<BTreeMap<u16, PortBlock>>,
    unused: watch::Receiver<Vec<PortBlock>>,
}

impl PortWatcher {
    /// Starts the watcher without any ports.
    pub(crate) fn start() -> Self {
        let (kept, of) = watch::channel(BTreeMap::new());
        let (found, unused) = watch::channel(Vec::new());
        fleet_runtime::spawn(run(of, found));
        Self { kept, unused }
    }

    /// Updates the quarantined ports from a message of the leader.
    pub(crate) fn update(&self, said: &AssignRequest) {
        if said.quarantined.is_none() && said.kept.is_empty() && said.freed.is_empty() {
            return;
        }
        self.kept.send_modify(|kept| {
            if let Some(all) = &said.quarantined {
                *kept = blocks(&all.blocks).collect();
            }
            kept.extend(blocks(&said.kept));
            kept.retain(|first, _| !said.freed.contains(&u32::from(*first)));
        });
    }

    /// Returns the quarantined blocks that no socket uses.
    pub(crate) fn unused(&self) -> watch::Receiver<Vec<PortBlock>> {
        self.unused.clone()
    }
}

/// Returns port blocks with their first port as key.
fn blocks(said: &[v1::PortBlock]) -> impl Iterator<Item = (u16, PortBlock)> {
    said.iter().map(|block| port_block(*block)).map(|block| (block.base, block))
}

async fn run(
    mut kept: watch::Receiver<BTreeMap<u16, PortBlock>>,
    found: watch::Sender<Vec<PortBlock>>,
) {
    loop {
        let blocks: Vec<PortBlock> = kept.borrow_and_update().values().copied().collect();
        let none = blocks.is_empty();
        let looked = tokio::task::spawn_blocking(move || unused(&blocks)).await;
        let free = looked.map_err(io::Error::other).flatten().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot check which ports are in use; they stay in quarantine");
            Vec::new()
        });
        found.send_if_modified(|before| {
            let news = *before != free;
            *before = free;
            news
        });
        let changed = if none {
            kept.changed().await
        } else {
            tokio::time::timeout(POLL_PAUSE, kept.changed()).await.unwrap_or(Ok(()))
        };
        if changed.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::host::Quarantined;

    use super::*;

    #[tokio::test]
    async fn messages_replace_extend_and_shrink_the_quarantine() {
        let watcher = PortWatcher::start();
        let says = |all: Option<&[(u16, u16)]>, kept: &[(u16, u16)], freed: &[u32]| {
            let block =
                |&(base, size): &(u16, u16)| v1::PortBlock { base: base.into(), size: size.into() };
            let blocks = |all: &[(u16, u16)]| all.iter().map(block).collect();
            let quarantined = all.map(|all| Quarantined { blocks: blocks(all) });
            let (kept, freed) = (blocks(kept), freed.to_vec());
            watcher.update(&AssignRequest { quarantined, kept, freed, ..Default::default() });
            let kept = watcher.kept.borrow();
            kept.values().map(|block| (block.base, block.size)).collect::<Vec<_>>()
        };
        assert_eq!(says(Some(&[(8, 8), (16, 8)]), &[], &[]), [(8, 8), (16, 8)]);
        assert_eq!(says(None, &[(32, 8)], &[8]), [(16, 8), (32, 8)]);
        assert_eq!(says(None, &[], &[]), [(16, 8), (32, 8)]);
        assert_eq!(says(None, &[(16, 16)], &[8]), [(16, 16), (32, 8)], "in a larger block");
        assert_eq!(says(Some(&[]), &[], &[]), []);
    }
}
