//! Reads a repository back, and repairs its index.
//!
//! Restic stores no data that its index lists, even if the target has lost that data. A repair
//! makes the index true again. The next backup then stores the lost data, which also heals each
//! earlier snapshot with the same content.

use std::{collections::BTreeSet, path::PathBuf};

use crate::{Effort, Restic, ResticError, fresh_directory, objects::Action, remove_directory};

/// Most objects whose content one check compares with their names.
const SUSPECTS_MAX: usize = 100;
/// Length of the id of an object, in hexadecimal digits.
const ID_CHARS: usize = 64;
/// Words with which restic says that it got an object, and that the content is wrong.
const WRONG_CONTENT: [&str; 5] = [
    "ID does not match",
    "unexpected pack id",
    "unexpected file size",
    "verification failed",
    "invalid data",
];

/// The data that a check reads beside the structure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// No data.
    Nothing,
    /// The share with the first number, counted from 1, of as many shares as the second number.
    Share(u32, u32),
    /// All data.
    All,
}

/// The damage that a check has found.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Paths of the objects that the index lists and the target lacks.
    pub lost: BTreeSet<String>,
    /// Paths of the objects with wrong content.
    pub corrupt: BTreeSet<String>,
    /// Set if snapshots need data that the index lacks.
    pub has_gaps: bool,
    /// The reason why the daemon could not read the objects in `corrupt` itself. Their paths may
    /// then have only the beginning of an id, and no repair can begin.
    pub unconfirmed: Option<String>,
}

/// Returns the id, or its beginning, that follows `words` in a line.
fn id_after<'a>(line: &'a str, words: &str) -> Option<&'a str> {
    let id: &str = line.split_once(words)?.1.split(|it: char| !it.is_ascii_hexdigit()).next()?;
    (8..=ID_CHARS).contains(&id.len()).then_some(id)
}

fn path(kind: &str, id: &str) -> String {
    if kind == "packs" { format!("data/{id:.2}/{id}") } else { format!("{kind}/{id}") }
}

/// Returns the kind and the id of the object at a [`path`].
fn object_at(path: &str) -> Option<(&str, &str)> {
    let folder = path.split_once('/')?.0;
    Some((if folder == "data" { "packs" } else { folder }, path.rsplit_once('/')?.1))
}

/// The messages of `restic check`, sorted.
#[derive(Default)]
struct Complaints<'a> {
    findings: Findings,
    /// Kind and id of each object that restic could not read.
    suspects: BTreeSet<(&'static str, &'a str)>,
    /// Set if a directory has wrong content. Restic 0.14 does not name its object.
    has_corrupt_tree: bool,
    /// Set if a download has failed.
    has_failed: bool,
}

impl<'a> Complaints<'a> {
    fn suspect(&mut self, kind: &'static str, id: &'a str, line: &str) {
        self.suspects.insert((kind, id));
        let has_wrong_content = WRONG_CONTENT.iter().any(|words| line.contains(words));
        if has_wrong_content && self.findings.corrupt.len() < SUSPECTS_MAX {
            self.findings.corrupt.insert(path(kind, id));
        }
    }

    fn add(&mut self, line: &'a str) {
        let pack: Option<&str> = id_after(line, "pack ").or(id_after(line, "match, want "));
        // The first test keeps the names of agents' files from the other tests.
        if line.ends_with("not found in index") || line.ends_with("not found in repository") {
            self.findings.has_gaps = true;
        } else if ["retr", "not referenced", "several indexes", "mix of"]
            .iter()
            .any(|it| line.contains(it))
        {
            // Restic has repeated a request, or describes the harmless remains of a killed backup.
        } else if let Some(id) = pack.filter(|id| line == format!("pack {id}: does not exist")) {
            self.findings.lost.insert(path("packs", id));
        } else if let Some(id) = pack {
            self.suspect("packs", id, line);
        } else if let Some(id) = id_after(line, "loading index ").or(id_after(line, "<index/")) {
            self.suspect("index", id, line);
        } else if let Some(id) = id_after(line, "<snapshot/") {
            self.suspect("snapshots", id, line);
        } else {
            self.has_corrupt_tree |= line.contains("decrypting blob");
            self.has_failed |= line.contains("<data/") || line.contains("download");
        }
    }
}

impl Restic {
    /// Calls `act` with an empty directory, which is deleted afterwards.
    fn with_scratch<T>(
        &self,
        act: impl FnOnce(PathBuf) -> Result<T, ResticError>,
    ) -> Result<T, ResticError> {
        let scratch: PathBuf = self.cache.with_extension("scratch");
        // On a full disk, restic works without the directory.
        let _ = fresh_directory(&scratch);
        let done: Result<T, ResticError> = act(scratch.clone());
        remove_directory(&scratch)?;
        done
    }

    /// Returns the paths of the suspects whose content is wrong. A bad connection can make restic
    /// complain of a sound object, which no repair may remove.
    fn confirmed(
        &self,
        suspects: &BTreeSet<(&str, &str)>,
        known: &[String],
    ) -> Result<BTreeSet<String>, ResticError> {
        let mut paths = BTreeSet::new();
        let known = known.iter().filter_map(|path| object_at(path));
        for (kind, id) in known.chain(suspects.iter().copied()).take(SUSPECTS_MAX) {
            let ids: Vec<String> =
                if id.len() == ID_CHARS { vec![id.into()] } else { self.list(kind)? };
            paths.extend(ids.iter().filter(|it| it.starts_with(id)).map(|id| path(kind, id)));
        }
        let mut corrupt: BTreeSet<String> = BTreeSet::new();
        for path in paths.into_iter().take(SUSPECTS_MAX) {
            corrupt.extend(self.wrong_content(&path)?.map(|_| path));
        }
        Ok(corrupt)
    }

    /// Reads the structure of all snapshots and some data. Writes nothing to the target.
    ///
    /// `known` has the corrupt objects of an earlier check. Findings with lost or corrupt objects
    /// may be incomplete, so check again after [`Self::repair`].
    ///
    /// # Errors
    /// When the target cannot be read.
    pub fn check(&self, reading: Reading, known: &[String]) -> Result<Findings, ResticError> {
        let data: String = match reading {
            Reading::Nothing => "--read-data=false".into(),
            Reading::Share(number, shares) => format!("--read-data-subset={number}/{shares}"),
            Reading::All => "--read-data".into(),
        };
        let effort: Effort =
            if reading == Reading::All { Effort::Transfer } else { Effort::Upkeep };
        // The usual cache would hide damage, because it has copies of the structure.
        let checked: Result<Vec<u8>, ResticError> = self.with_scratch(|cache| {
            let cache: String = format!("--cache-dir={}", cache.display());
            self.run(effort, &["check", "--no-lock", "--quiet", &cache, &data])
        });
        let (failure, messages): (Option<String>, String) = match checked {
            Ok(_) => (None, String::new()),
            Err(ResticError::Files { said, messages }) => (Some(said), messages),
            Err(error) => return Err(error),
        };
        let mut complaints: Complaints<'_> = Complaints::default();
        messages.lines().for_each(|line| complaints.add(line.trim()));
        let Complaints { mut findings, suspects, has_corrupt_tree, has_failed } = complaints;
        findings.corrupt.extend(known.iter().cloned());
        match self.confirmed(&suspects, known) {
            Ok(corrupt) => findings.corrupt = corrupt,
            Err(error) if findings.lost.is_empty() && findings.corrupt.is_empty() => {
                return Err(error);
            }
            Err(error) => findings.unconfirmed = Some(error.to_string()),
        }
        let has_only_gaps: bool = findings.has_gaps
            && suspects.is_empty()
            && !(has_failed || has_corrupt_tree)
            && messages.contains("Fatal: repository contains errors");
        match failure {
            Some(said)
                if findings.lost.is_empty() && findings.corrupt.is_empty() && !has_only_gaps =>
            {
                match has_corrupt_tree && reading != Reading::All {
                    true => self.check(Reading::All, known),
                    false => Err(ResticError::Failed(said)),
                }
            }
            _ => Ok(findings),
        }
    }

    /// Stores the intact parts of an object with data anew. Returns the reason if restic cannot.
    fn salvage(&self, id: &str) -> Result<Option<String>, ResticError> {
        let version = self.version()?;
        if ["0.14.", "0.15.", "0.16.0"].iter().any(|old| version.starts_with(old)) {
            return Ok(Some(format!("restic {version} is too old for that")));
        }
        let run = |scratch: PathBuf| self.run_in(&scratch, Effort::Lookup, ["repair", "packs", id]);
        match self.alone(|| self.with_scratch(run)) {
            // Such a failure may last, and the object would keep all new backups from being sound.
            Err(ResticError::Failed(said) | ResticError::Files { said, .. }) => Ok(Some(said)),
            done => done.map(|()| None),
        }
    }

    /// Moves `corrupt` objects out of restic's sight, and makes the index list what the target has.
    /// Returns the reason if the intact parts of an object have left restic's sight, too.
    ///
    /// # Errors
    /// When the repository is locked or cannot be changed.
    pub fn repair(&self, corrupt: &[String]) -> Result<Option<String>, ResticError> {
        let mut unsalvaged = None;
        for path in corrupt {
            let Some(content) = self.wrong_content(path)? else { continue };
            let id: &str = path.rsplit('/').next().unwrap_or_default();
            let saved: Result<(), ResticError> =
                self.create_object(&format!("fleet-cluster-damaged-{id}"), &content);
            if path.starts_with("data/") {
                // Most of the object is usually intact, and may be the last copy of many files.
                saved.map_err(|error| {
                    ResticError::Invalid(format!(
                        "{path} stays, because the target takes no copy of it ({error}): make room \
                         there, or set another location with `fleet-cluster backup to`"
                    ))
                })?;
                unsalvaged = self.salvage(id)?.or(unsalvaged);
            }
            self.object(path, Action::Remove)?;
        }
        self.run_alone(Effort::Upkeep, &["rebuild-index", "--quiet"])?;
        Ok(unsalvaged)
    }

    /// Returns whether the index has all data of these snapshots, which must exist.
    ///
    /// # Errors
    /// When the target cannot be read.
    pub fn has_data_of(&self, snapshots: &[&str]) -> Result<bool, ResticError> {
        if snapshots.is_empty() {
            return Ok(true);
        }
        let count: Vec<&str> = [&["stats", "--no-lock", "--mode", "raw-data"], snapshots].concat();
        match self.run(Effort::Upkeep, &count) {
            // Restic 0.18 may escape the bracket, and warnings may precede the cause.
            Err(ResticError::Files { messages, .. })
                if ["> not found", "\\u003e not found", "not found in"]
                    .iter()
                    .any(|it| messages.contains(it)) =>
            {
                Ok(false)
            }
            counted => counted.map(|_| true),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_complaints_of_both_versions_name_their_objects() {
        let mut complaints = Complaints::default();
        [
            "pack 11111111: does not exist",
            "pack 22222222: unexpected file size: got 100, expected 204924",
            "Pack ID does not match, want 33333333, got ee2599f1",
            "pack 44444444 contains 2 errors: [blob 2f318c86: ciphertext verification failed]",
            "pack aaaaaaaa failed to download: connection reset",
            "error: error loading index 55555555: load <index/55555555>: invalid data returned",
            "error: failed to load snapshot 66666666: LoadRaw(<snapshot/66666666>): invalid data",
            "pack 77777777: not referenced in any index",
            "tree 824f7f6e: file \"pack 88888888\" blob 2f318c86 not found in index",
            "Load(<data/99999999>, 251, 750) operation successful after 1 retries",
        ]
        .into_iter()
        .for_each(|line| complaints.add(line));
        assert_eq!(complaints.findings.lost, ["data/11/11111111".to_owned()].into());
        let suspects: Vec<_> =
            complaints.suspects.iter().map(|(kind, id)| format!("{kind} {id:.1}")).collect();
        assert_eq!(
            suspects,
            ["index 5", "packs 2", "packs 3", "packs 4", "packs a", "snapshots 6"]
        );
        assert_eq!(complaints.findings.corrupt.len(), 5, "a failed download is no damage");
        assert!(complaints.findings.has_gaps && !complaints.has_failed);
    }
}
