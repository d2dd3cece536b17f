//! Remembers the sessions of a program.
//!
//! Callers choose the names of sessions, and programs choose their own ids. The list of both lies
//! in HOME, so that it moves together with the program's files.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

use fleet_runner::Usage;
use fleet_types::SessionName;
use serde::{Serialize, de::DeserializeOwned};

use crate::process::Program;

/// Folder of the runner in HOME.
const FOLDER: &str = ".fleet-runner";
/// File in that folder with the name and the id of each session, the last used one last.
const SESSIONS: &str = "sessions.json";
/// File with the names that had to leave that list, the oldest first.
const FORGOTTEN: &str = "forgotten.json";
/// File with the usage of each session by its id, for programs that report only totals.
const TOTALS: &str = "totals.json";
/// Most sessions that are remembered.
const SESSIONS_MAX: usize = 10_000;
/// Most chains of responses that are remembered in addition, so that they push no session out.
const CHAINS_MAX: usize = 2_000;
/// Most names of forgotten sessions that are kept.
const FORGOTTEN_MAX: usize = 50_000;
/// Most single chats of an earlier release that one turn removes from the list.
const STRAYS_MAX: usize = 20;
/// Length of `{short_id}`, in bytes.
const SHORT_ID_BYTES: usize = 8;

/// Names and ids.
type List = Vec<(String, String)>;

/// The sessions of a program.
pub struct Sessions<'a>(pub &'a Program);

/// Returns the entries of a folder that fit a name with at most one `*`.
fn matching(folder: &Path, pattern: &str) -> Vec<PathBuf> {
    let Some((start, end)) = pattern.split_once('*') else { return vec![folder.join(pattern)] };
    let fits =
        |name: &str| -> bool { name.strip_prefix(start).is_some_and(|it| it.ends_with(end)) };
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter(|it| it.file_name().to_str().is_some_and(fits)).map(|it| it.path()).collect()
}

impl Sessions<'_> {
    fn read<T: DeserializeOwned + Default>(&self, file: &str) -> T {
        let bytes: Vec<u8> = fs::read(self.0.home.join(FOLDER).join(file)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    fn write(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        let folder: PathBuf = self.0.home.join(FOLDER);
        fs::create_dir_all(&folder)?;
        let new: PathBuf = folder.join(name).with_extension("new");
        let mut file: File = File::create(&new)?;
        file.write_all(&serde_json::to_vec(value)?)?;
        file.sync_data()?;
        fs::rename(new, folder.join(name))
    }

    /// Returns the program's id for a session.
    pub fn id(&self, name: &str) -> Option<String> {
        self.read::<List>(SESSIONS).into_iter().find(|(other, _)| other == name).map(|(_, id)| id)
    }

    /// Returns whether newer sessions have pushed a session out of the list.
    pub fn is_forgotten(&self, name: &str) -> bool {
        self.read::<Vec<String>>(FORGOTTEN).iter().any(|other| other == name)
    }

    /// Returns the total usage that the program last reported for a session.
    pub fn total(&self, id: &str) -> Option<Usage> {
        self.read::<BTreeMap<String, Usage>>(TOTALS).remove(id)
    }

    /// Notes a session as the last used one, with its total usage.
    pub fn remember(&self, name: &str, id: &str, total: Option<Usage>) -> io::Result<()> {
        let mut sessions: List = self.read(SESSIONS);
        let session: (String, String) = (name.into(), id.into());
        if sessions.last() != Some(&session) {
            sessions.retain(|(other, _)| other != name);
            sessions.push(session);
            let dropped: List = self.make_room(&mut sessions)?;
            self.write(SESSIONS, &sessions)?;
            dropped.iter().try_for_each(|(_, id)| self.remove_files(id))?;
        }
        let Some(total) = total else { return Ok(()) };
        let ids: BTreeSet<&String> = sessions.iter().map(|(_, id)| id).collect();
        let mut totals: BTreeMap<String, Usage> = self.read(TOTALS);
        totals.retain(|id, _| ids.contains(id));
        totals.insert(id.into(), total);
        self.write(TOTALS, &totals)
    }

    /// Takes the sessions that have no place out of the list, and returns them.
    fn make_room(&self, sessions: &mut List) -> io::Result<List> {
        let strays = sessions.extract_if(.., |(name, _)| SessionName::of_message(name).is_once());
        let mut dropped: List = strays.take(STRAYS_MAX).collect();
        let mut oldest: List = Vec::new();
        for (is_chain, most) in [(true, CHAINS_MAX), (false, SESSIONS_MAX)] {
            let counts = |name: &str| SessionName::of_message(name).is_of_responses() == is_chain;
            let count: usize = sessions.iter().filter(|(name, _)| counts(name)).count();
            let of_kind = sessions.extract_if(.., |(name, _)| counts(name));
            oldest.extend(of_kind.take(count.saturating_sub(most)));
        }
        if !oldest.is_empty() {
            let mut forgotten: Vec<String> = self.read(FORGOTTEN);
            forgotten.extend(oldest.iter().map(|(name, _)| name.clone()));
            forgotten.drain(..forgotten.len().saturating_sub(FORGOTTEN_MAX));
            self.write(FORGOTTEN, &forgotten)?;
            dropped.extend(oldest);
        }
        Ok(dropped)
    }

    /// Removes the program's files of a session that nobody can continue.
    pub fn remove_files(&self, id: &str) -> io::Result<()> {
        let is_plain: bool = id.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
        let Some(short) = id.get(..SHORT_ID_BYTES).filter(|_| is_plain) else { return Ok(()) };
        let is_shared = || self.read::<List>(SESSIONS).iter().any(|it| it.1.starts_with(short));
        for pattern in &self.0.turn.session_files {
            if pattern.contains("{short_id}") && is_shared() {
                continue;
            }
            let mut paths: Vec<PathBuf> = vec![self.0.home.clone()];
            for name in pattern.replace("{id}", id).replace("{short_id}", short).split('/') {
                paths = paths.iter().flat_map(|folder| matching(folder, name)).collect();
            }
            for path in paths.iter().filter(|path| path.exists()) {
                if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
            }
        }
        Ok(())
    }
}
