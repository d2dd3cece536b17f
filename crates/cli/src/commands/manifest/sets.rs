//! The sets of files of one fleet on their way between a manifest and the cluster.
//!
//! Fleets and agents hold only the digests of their files, so that ten thousand agents with the
//! same files take the memory of one set. Each call states the contents of a set once.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use anyhow::{Context as _, Result, anyhow};
use fleet_client::Client;
use fleet_proto::{
    convert::files::{check_total, digest_of, reference},
    v1::{Agent, File, FileSet, Fleet, GetFilesRequest, fleet_service_client::FleetServiceClient},
};
use prost::Message as _;
use tonic::{Code, Status};

use super::{
    file::FleetEntry,
    files::{self, Entries, Files, TextOr},
    lines::Line,
};
use crate::{client::call, output::number_of};

/// The files that a manifest states for a fleet and its agents.
#[derive(Default)]
pub struct Sets {
    /// The sets with their contents, by digest.
    contents: BTreeMap<String, FileSet>,
    /// Digests by the addresses of the entries that were read already.
    read: BTreeMap<usize, String>,
    /// Changes from one digest to another, each with the fleet or the agents that it concerns.
    changes: BTreeMap<(String, String), Vec<String>>,
}

async fn fetch(client: &Client, fleet: &str, digest: &str) -> Result<FileSet, Status> {
    let request = GetFilesRequest { fleet: format!("fleets/{fleet}"), digest: digest.into() };
    Ok(call!(client, FleetServiceClient::get_files, request).await?.files.unwrap_or_default())
}

/// Refuses a leader that would silently drop files, a fleet's variables and an agent's secrets.
pub async fn check_known(client: &Client) -> Result<(), Status> {
    match fetch(client, "a", "").await {
        Err(status) if status.code() == Code::Unimplemented => Err(Status::failed_precondition(
            "the node that leads runs an older version without `files`, `models`, `network`, `idle`, \
             `description`, `callers`, `schedules`, budgets, the `environment` of fleets and the \
             `secrets` of agents: upgrade it first",
        )),
        _ => Ok(()),
    }
}

/// Describes a file for a plan.
fn described(file: &File) -> String {
    let write = if file.once { "once" } else { "always" };
    format!("{}, {}, written {write}", file.path, number_of(file.content.len(), "byte"))
}

impl Sets {
    /// Reads the files of a fleet or an agent, and returns their digest.
    pub(super) fn read(
        &mut self,
        stated: Option<&Files>,
        fleet: &FleetEntry,
        beside: &Path,
    ) -> Result<Option<FileSet>> {
        let entries: &Entries = match stated {
            None => return Ok(None),
            Some(TextOr::Map(entries)) => entries,
            Some(TextOr::Text(name)) => fleet.file_sets.get(name).with_context(|| {
                format!(
                    "files: the fleet has no {name:?} in `file_sets`; to read a folder, write \
                     files: {{PATH_IN_HOME: {{from: {name}}}}}"
                )
            })?,
        };
        let address = std::ptr::from_ref(entries).addr();
        if let Some(digest) = self.read.get(&address) {
            return Ok(reference(digest));
        }
        let set = files::read(entries, beside).context("files")?.unwrap_or_default();
        let digest = set.digest.clone();
        self.read.insert(address, digest.clone());
        self.contents.insert(digest.clone(), set);
        let all = self.contents.values().flat_map(|set| &set.files);
        let total = check_total(all.clone().count(), all.map(|file| file.content.len()).sum());
        total.map_err(|why| anyhow!("files: {why}"))?;
        Ok(reference(&digest))
    }

    /// Notes that a fleet or an agent has the files `present`, and is to get the files `stated`.
    pub(super) fn compare(
        &mut self,
        name: &str,
        present: Option<&FileSet>,
        stated: Option<&FileSet>,
    ) {
        let (present, stated) = (digest_of(present), digest_of(stated));
        if present != stated {
            self.changes.entry((present.into(), stated.into())).or_default().push(name.into());
        }
    }

    /// Returns the most bytes that [`Sets::attach`] adds to a call.
    pub(super) fn bytes(&self) -> usize {
        // Each set makes the lengths of the messages around it longer, too.
        self.contents.values().map(|set| set.encoded_len() + 16).sum()
    }

    /// Puts the contents of each set into the first part of a call that has its digest.
    pub(super) fn attach<'a>(
        &self,
        fleet: Option<&'a mut Fleet>,
        agents: impl Iterator<Item = &'a mut Agent>,
    ) {
        let of_agents = agents.filter_map(|agent| agent.spec.as_mut()?.files.as_mut());
        let mut attached = BTreeSet::new();
        for set in fleet.and_then(|fleet| fleet.files.as_mut()).into_iter().chain(of_agents) {
            if let Some(contents) = self.contents.get(&set.digest)
                && attached.insert(&contents.digest)
            {
                set.clone_from(contents);
            }
        }
    }

    /// Returns a line for each file that is added, changed or removed.
    pub(super) async fn lines(&self, client: &Client, fleet: &str) -> Result<Vec<Line>> {
        let mut lines = Vec::new();
        for ((present, stated), names) in &self.changes {
            let name = match names.len() {
                1 => names[0].clone(),
                count => format!("{} and {} more", names[0], count - 1),
            };
            let present = match present.as_str() {
                "" => FileSet::default(),
                digest => fetch(client, fleet, digest).await?,
            };
            let mut left: BTreeMap<&str, &File> =
                present.files.iter().map(|file| (file.path.as_str(), file)).collect();
            for file in self.contents.get(stated).iter().flat_map(|set| &set.files) {
                let (what, note) = match left.remove(file.path.as_str()) {
                    None => ("add file", ""),
                    Some(old) if old == file => continue,
                    Some(_) if file.once => ("update file", ": only new agents get this content"),
                    Some(_) => ("update file", ""),
                };
                lines.push(Line::new(what, name.clone(), described(file) + note));
            }
            for file in left.into_values() {
                let note = if file.once { ": agents keep their copies" } else { "" };
                lines.push(Line::new("remove file", name.clone(), format!("{}{note}", file.path)));
            }
        }
        Ok(lines)
    }
}

/// Replaces the digests in an exported fleet by the files.
///
/// Files that several agents have go to `file_sets`, so that the export holds them once.
pub(super) async fn export(client: &Client, name: &str, fleet: &mut FleetEntry) -> Result<()> {
    let of_agents = fleet.agents.values_mut().map(|agent| &mut agent.files);
    let mut users: BTreeMap<String, Vec<&mut Option<Files>>> = BTreeMap::new();
    for files in of_agents.chain([&mut fleet.files]) {
        if let Some(TextOr::Text(digest)) = files {
            users.entry(digest.clone()).or_default().push(files);
        }
    }
    for (digest, mut users) in users {
        let entries = files::written(fetch(client, name, &digest).await?);
        match &mut users[..] {
            [only] => **only = Some(TextOr::Map(Arc::new(entries))),
            _ => drop(fleet.file_sets.insert(digest, entries)),
        }
    }
    Ok(())
}
