//! Follows the installed versions of runtimes, which people add while the host runs.

use std::{collections::BTreeMap, time::Duration};

use fleet_definition::Runtimes;
use fleet_proto::{
    host::{InstalledChannels, InstalledTuning},
    v1::InstalledRuntime,
};
use tokio::sync::watch;

use crate::host::Host;

/// Pause between two searches for installed versions.
const POLL_PAUSE: Duration = Duration::from_secs(10);

/// The software for agents that a node has.
#[derive(Clone, Debug, PartialEq)]
pub struct Software {
    /// The runtimes with their versions.
    pub runtimes: Vec<InstalledRuntime>,
    /// The channels of each version.
    pub channels: Vec<InstalledChannels>,
    /// The tuning of each version.
    pub tuning: Vec<InstalledTuning>,
    /// The digest of each runtime definition.
    pub definitions: BTreeMap<String, String>,
}

/// Returns the runtimes of this node with their versions and channels. This blocks.
pub(super) fn find(runtimes: &Runtimes) -> Software {
    let (available, _) = runtimes.available();
    let installed = |(name, versions): (fleet_types::RuntimeName, Vec<String>)| InstalledRuntime {
        name: name.to_string(),
        versions,
    };
    let channels = runtimes.installed_channels();
    Software {
        runtimes: available.into_iter().map(installed).collect(),
        channels,
        tuning: runtimes.installed_tuning(),
        definitions: runtimes.digests(),
    }
}

impl Host {
    /// Returns the runtimes that this node can start, with their versions, as they change.
    pub fn installed(&self) -> watch::Receiver<Software> {
        self.installed.subscribe()
    }

    /// Searches for new and removed versions. Never returns.
    pub(super) async fn follow_versions(self) {
        loop {
            tokio::time::sleep(POLL_PAUSE).await;
            let host = self.clone();
            let found = tokio::task::spawn_blocking(move || find(host.runtimes())).await;
            let Ok(found) = found else { continue };
            self.installed.send_if_modified(|before| {
                let is_news = *before != found;
                if is_news {
                    tracing::info!(?found.runtimes, "the installed runtimes have changed");
                }
                *before = found;
                is_news
            });
        }
    }
}
