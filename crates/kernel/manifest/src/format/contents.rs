//! Reads all files that a manifest states for a fleet and its agents, and holds equal sets once.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::{Context as _, Result, anyhow};
use fleet_proto::{
    convert::{compressed_files, files::check_total},
    v1::FileSet,
};

use super::{
    Stated,
    files::{self, Entries, Files, Folder, TextOr},
};

/// A fleet of a manifest with the contents of its files.
pub struct Contents {
    pub(crate) stated: Stated,
    /// The sets with their contents, by digest. Those of a large fleet have `compressed`, too.
    pub(crate) sets: Arc<BTreeMap<String, FileSet>>,
    /// Digest of the fleet's own files; empty for none.
    pub(crate) of_fleet: String,
    /// The same for each agent, in the order of their names.
    pub(crate) of_agents: Vec<String>,
}

impl Contents {
    /// Returns the size of all files.
    pub fn files_bytes(&self) -> usize {
        self.sets.values().map(prost::Message::encoded_len).sum()
    }
}

#[derive(Default)]
struct Reader {
    sets: BTreeMap<String, FileSet>,
    /// Digests by the addresses of the entries that were read already.
    read: BTreeMap<usize, String>,
}

impl Reader {
    /// Reads the files of a fleet or an agent, and returns their digest.
    fn read(
        &mut self,
        stated: Option<&Files>,
        named: &BTreeMap<String, Entries>,
        beside: &mut dyn Folder,
    ) -> Result<String> {
        let entries: &Entries = match stated {
            None => return Ok(String::new()),
            Some(TextOr::Map(entries)) => entries,
            Some(TextOr::Text(name)) => named.get(name).with_context(|| {
                format!(
                    "files: the fleet has no {name:?} in `file_sets`; to read a folder, write \
                     files: {{PATH_IN_HOME: {{from: {name}}}}}"
                )
            })?,
        };
        let address = std::ptr::from_ref(entries).addr();
        if let Some(digest) = self.read.get(&address) {
            return Ok(digest.clone());
        }
        let set = files::read(entries, beside).context("files")?.unwrap_or_default();
        let digest = set.digest.clone();
        self.read.insert(address, digest.clone());
        if self.sets.insert(digest.clone(), set).is_some() {
            return Ok(digest);
        }
        let all = self.sets.values().flat_map(|set| &set.files);
        let total = check_total(all.clone().count(), all.map(|file| file.content.len()).sum());
        total.map_err(|why| anyhow!("files: {why}"))?;
        Ok(digest)
    }

    /// Compresses all sets if their contents would not fit into one call.
    fn compress(&mut self) -> Result<(), String> {
        let all = self.sets.values().flat_map(|set| &set.files);
        if !compressed_files::is_needed(all.map(|file| file.content.len()).sum()) {
            return Ok(());
        }
        let mut total: usize = 0;
        for set in self.sets.values_mut().filter(|set| !set.files.is_empty()) {
            set.compressed = compressed_files::compress(set.files.clone())?;
            total += set.compressed.len();
            compressed_files::check_total(total)?;
        }
        Ok(())
    }
}

impl Stated {
    /// Reads the files of the fleet and its agents.
    ///
    /// # Errors
    /// When a file is missing, or the files exceed the limits of a fleet.
    pub fn with_files(mut self, beside: &mut dyn Folder) -> Result<Contents> {
        let Self { file, name, entry: fleet, .. } = &mut self;
        let mut reader = Reader::default();
        let of_fleet = reader
            .read(fleet.files.as_ref(), &fleet.file_sets, beside)
            .with_context(|| format!("{file}: fleet {name}"))?;
        let mut of_agents = Vec::with_capacity(fleet.agents.len());
        let mut personas = BTreeMap::new();
        for (id, agent) in &mut fleet.agents {
            let place = || match fleet.lines.get(id) {
                Some(line) => format!("{file}, line {line}: {name}/{id}"),
                None => format!("{file}: {name}/{id}"),
            };
            of_agents.push(
                reader.read(agent.files.as_ref(), &fleet.file_sets, beside).with_context(place)?,
            );
            let Some(bot) = &mut agent.bot else { continue };
            bot.resolve_persona(beside, &mut personas)
                .context("bot.persona")
                .with_context(place)?;
            let skills = reader.read(bot.skills.as_ref(), &fleet.file_sets, beside);
            bot.skills = Some(TextOr::Text(skills.context("bot.skills").with_context(place)?));
        }
        reader.compress().map_err(|why| anyhow!("{file}: fleet {name}: files: {why}"))?;
        Ok(Contents { stated: self, sets: reader.sets.into(), of_fleet, of_agents })
    }
}
