//! The sets of files of one fleet on their way between a manifest and the cluster.
//!
//! Fleets and agents hold only the digests of their files, so that ten thousand agents with the
//! same files take the memory of one set. Each call states the contents of a set once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use anyhow::Result;
use fleet_proto::{
    convert::{compressed_files::for_request, files::digest_of},
    v1::{
        Agent, File, FileSet, Fleet, GetFilesRequest, fleet_service_client::FleetServiceClient,
        manifest_step::Kind,
    },
};
use fleet_text::words::number_of;
use fleet_types::limits::MESSAGE_BYTES_MAX;
use prost::Message as _;

use super::lines::Line;
use crate::{
    format::{
        FleetEntry,
        files::{self, Files, TextOr},
    },
    session::Session,
};

/// The files that a manifest states for a fleet and its agents.
#[derive(Default)]
pub struct Sets {
    /// The sets with their contents, by digest.
    contents: Arc<BTreeMap<String, FileSet>>,
    /// Changes from one digest to another, each with the fleet or the agents that it concerns.
    changes: BTreeMap<(String, String), Vec<String>>,
}

async fn fetch(session: &Session<'_>, fleet: &str, digest: &str) -> Result<FileSet> {
    let request = GetFilesRequest { fleet: format!("fleets/{fleet}"), digest: digest.into() };
    let get = |channel| {
        // The answer has the files unpacked.
        let mut service =
            FleetServiceClient::new(channel).max_decoding_message_size(4 * MESSAGE_BYTES_MAX);
        let request = request.clone();
        async move { service.get_files(request).await }
    };
    let answer = session.client.call(get).await?;
    session.count(&answer)?;
    Ok(answer.files.unwrap_or_default())
}

/// Describes a file for a plan.
fn described(file: &File) -> String {
    let write = if file.once { "once" } else { "always" };
    format!("{}, {}, written {write}", file.path, number_of(file.content.len(), "byte"))
}

impl Sets {
    pub(crate) fn new(contents: Arc<BTreeMap<String, FileSet>>) -> Self {
        Self { contents, changes: BTreeMap::new() }
    }

    /// Notes that a fleet or an agent has the files `present`, and is to get the files `stated`.
    pub(crate) fn compare(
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
    pub(crate) fn bytes(&self) -> usize {
        // Each set makes the lengths of the messages around it longer, too.
        let bytes = |set: &FileSet| match set.compressed.is_empty() {
            true => set.encoded_len(),
            false => for_request(set).encoded_len(),
        };
        self.contents.values().map(|set| bytes(set) + 16).sum()
    }

    /// Returns the most bytes to which the leader unpacks the compressed sets.
    pub(crate) fn unpacked_bytes(&self) -> usize {
        let compressed = self.contents.values().filter(|set| !set.compressed.is_empty());
        compressed.map(FileSet::encoded_len).sum()
    }

    /// Puts the contents of each set into the first part of a call that has its digest.
    pub(crate) fn attach<'a>(
        &self,
        fleet: Option<&'a mut Fleet>,
        agents: impl Iterator<Item = &'a mut Agent>,
    ) {
        let of_agents = agents.filter_map(|agent| agent.spec.as_mut()).flat_map(|spec| {
            spec.files.iter_mut().chain(spec.bot.as_mut().and_then(|bot| bot.skills.as_mut()))
        });
        let mut attached = BTreeSet::new();
        for set in fleet.and_then(|fleet| fleet.files.as_mut()).into_iter().chain(of_agents) {
            if let Some(contents) = self.contents.get(&set.digest)
                && attached.insert(&contents.digest)
            {
                *set = for_request(contents);
            }
        }
    }

    /// Returns a line for each file that is added, changed or removed.
    pub(crate) async fn lines(&self, session: &Session<'_>, fleet: &str) -> Result<Vec<Line>> {
        let mut lines = Vec::new();
        for ((present, stated), names) in &self.changes {
            let name = match names.len() {
                1 => names[0].clone(),
                count => format!("{} and {} more", names[0], count - 1),
            };
            let present = match present.as_str() {
                "" => FileSet::default(),
                digest => fetch(session, fleet, digest).await?,
            };
            // Each change lists the files of its set again.
            self.contents.get(stated).map_or(Ok(()), |set| session.count(set))?;
            let mut left: BTreeMap<&str, &File> =
                present.files.iter().map(|file| (file.path.as_str(), file)).collect();
            for file in self.contents.get(stated).iter().flat_map(|set| &set.files) {
                let (what, note) = match left.remove(file.path.as_str()) {
                    None => (Kind::AddFile, ""),
                    Some(old) if old == file => continue,
                    Some(_) if file.once => {
                        (Kind::UpdateFile, ": only new agents get this content")
                    }
                    Some(_) => (Kind::UpdateFile, ""),
                };
                lines.push(Line::new(what, name.clone(), described(file) + note));
            }
            for file in left.into_values() {
                let note = if file.once { ": agents keep their copies" } else { "" };
                lines.push(Line::new(
                    Kind::RemoveFile,
                    name.clone(),
                    format!("{}{note}", file.path),
                ));
            }
        }
        Ok(lines)
    }
}

/// Replaces the digests in an exported fleet by the files.
///
/// Files that several agents have go to `file_sets`, so that the export holds them once.
pub(crate) async fn export(
    session: &Session<'_>,
    name: &str,
    fleet: &mut FleetEntry,
) -> Result<()> {
    let of_agents = fleet.agents.values_mut().flat_map(|agent| {
        agent.bot.iter_mut().map(|bot| &mut bot.skills).chain([&mut agent.files])
    });
    let mut users: BTreeMap<String, Vec<&mut Option<Files>>> = BTreeMap::new();
    for files in of_agents.chain([&mut fleet.files]) {
        if let Some(TextOr::Text(digest)) = files {
            users.entry(digest.clone()).or_default().push(files);
        }
    }
    for (digest, mut users) in users {
        let entries = files::written(fetch(session, name, &digest).await?);
        match &mut users[..] {
            [only] => **only = Some(TextOr::Map(Arc::new(entries))),
            _ => drop(fleet.file_sets.insert(digest, entries)),
        }
    }
    Ok(())
}
