//! Keeps the keys that an agent writes into its own configuration file.
//!
//! Problem: the cluster and the agent both write one file. The cluster's keys must always hold, and
//! a customer's settings must outlive restarts, changes and moves.
//!
//! Choice: a note beside the file says which keys the cluster stated last. All other keys in the
//! file are the agent's own. The note lies in HOME, so it follows the agent.
//!
//! Guarantees: a stated key wins. A key that the cluster no longer states disappears. Whenever the
//! host drops an edit, the earlier file stays beside the new one. An agent that refuses its own
//! edits gets the own keys back that the agent accepted last. Gap: an edit in the milliseconds
//! between the host's read and its write is lost.
//!
//! Example: the cluster stated `{model: a}`, and the file has `{model: b, owner: 7}`. A change to
//! `{theme: dark}` gives `{owner: 7, theme: dark}`.

use std::{
    io,
    path::{Path, PathBuf},
};

use fleet_process::{FileStamp, HomeFolder, LaunchFile};
use fleet_text::Text;
use fleet_types::{PortBlock, limits::QUOTE_CHARS_MAX};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::{
    channels::one_line,
    config_format::ConfigFormat,
    config_merge::{differences, get, merge, paths_at, set, without},
    definition::ConfigFile,
};

/// Largest configuration file whose keys the host keeps, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Largest note, in bytes. A note holds the stated and the own keys.
const NOTE_BYTES_MAX: u64 = 4 * FILE_BYTES_MAX;
/// Most own keys that the host reports by name.
const KEYS_SHOWN_MAX: usize = 64;
/// Longest reported key, in characters.
const KEY_CHARS_MAX: usize = 128;

/// Ending of the note's name.
const NOTE: &str = ".stated";
/// Ending of the note's name from a reset until the host writes the file.
const RESET: &str = ".reset";
/// Ending of the name of the last file with edits that the host dropped.
const REPLACED: &str = ".replaced";

/// The table `config.own` of a runtime definition.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct OwnTable {
    /// Dotted keys that the host never keeps.
    pub never: Vec<String>,
    /// Dotted keys that the runtime writes for itself. The host always keeps and never lists them.
    pub bookkeeping: Vec<String>,
    /// Dotted keys of entries that disappear with their own keys when the owner removes the entry.
    pub whole: Vec<String>,
    /// Endings of the names of the agent's own good copies of the file, the newest first. The host
    /// reads them in place of a broken file, and removes them so that the agent cannot go back.
    pub copies: Vec<String>,
    /// The one of `copies` that the agent makes of each file that it accepts. Without such a copy,
    /// the host cannot undo edits that the agent refuses.
    pub accepted: Option<String>,
    /// Environment variables of a locked agent.
    pub locked_environment: std::collections::BTreeMap<String, String>,
}

/// Content of the note.
#[derive(Serialize, Deserialize)]
struct Note {
    /// Keys that the cluster stated.
    stated: Value,
    /// Keys of the agent, also those that a stated key hides.
    own: Value,
    /// Own keys that the agent accepted last; none if these are `own`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    accepted: Option<Value>,
}

/// Identifies one state of the file and of its notes.
pub type Stamps = [Option<FileStamp>; 3];

/// Reason why the host must write the file of a running agent again.
#[derive(Debug, PartialEq, Eq)]
pub enum Fault {
    /// The owner has reset the own keys.
    Reset,
    /// An edit must be undone, for this reason.
    Edit(String),
}

/// The next state of the file.
#[derive(Default)]
pub(crate) struct Rewrite {
    /// The file and its note.
    pub(crate) files: Vec<LaunchFile>,
    /// Dotted keys whose edits the host drops because the agent refuses them.
    pub(crate) refused: Vec<String>,
    /// True if the file has these keys and values already.
    pub(crate) is_same: bool,
}

/// Result of a look at the file of a running agent.
pub struct Seen {
    /// The state of the file that was read.
    pub stamps: Stamps,
    /// The agent's own keys.
    pub keys: Vec<String>,
    /// Dotted keys of edits that the agent has not accepted so far.
    pub unaccepted: Vec<String>,
    /// None if the file is in order.
    pub fault: Option<Fault>,
}

/// The configuration file of one agent.
#[derive(Clone)]
pub struct SharedFile {
    pub(crate) home: PathBuf,
    pub(crate) uid: u32,
    /// Path below HOME.
    pub(crate) path: PathBuf,
    pub(crate) format: ConfigFormat,
    pub(crate) table: OwnTable,
    /// True if the host keeps no own keys.
    pub(crate) is_locked: bool,
}

fn nothing() -> Value {
    Value::Object(Map::new())
}

/// Returns only the values of `config` at the dotted `keys`.
fn picked(config: &Value, keys: &[String]) -> Value {
    let mut picked = nothing();
    for (path, value) in keys.iter().flat_map(|key| paths_at(config, key)) {
        set(&mut picked, &path, value.clone());
    }
    picked
}

/// Returns `config` without the values at `paths`.
fn removed<'a>(config: &Value, paths: impl Iterator<Item = Vec<&'a str>>) -> Value {
    let mut mask = nothing();
    paths.for_each(|path| set(&mut mask, &path, Value::Null));
    without(config, &mask)
}

/// Returns `config` without the values at the dotted `keys`.
fn except(config: &Value, keys: &[String]) -> Value {
    removed(config, keys.iter().flat_map(|key| paths_at(config, key)).map(|(path, _)| path))
}

/// Returns the dotted keys of all single values.
fn keys_of(config: &Value) -> Vec<String> {
    differences(&nothing(), config)
}

/// Returns the stated keys that have another value in `present`.
fn overridden(present: &Value, stated: &Value) -> Vec<String> {
    let mut mended = present.clone();
    merge(&mut mended, stated);
    differences(present, &mended)
}

/// Returns the first keys for a message.
fn some_of(keys: &[String]) -> String {
    one_line(&keys.join(", "), QUOTE_CHARS_MAX)
}

impl SharedFile {
    fn name(&self, ending: &str) -> String {
        format!("{}{ending}", self.path.file_name().unwrap_or_default().display())
    }

    /// Tells the owner that the host has undone the edits of `keys`, which the agent refuses.
    pub fn refusal_notice(&self, keys: &[String], words: &str) -> String {
        let (keys, earlier) = (some_of(keys), self.replaced());
        format!(
            "the agent refused its own edit of {keys} ({words}), and has the keys back that it \
             accepted last; the refused file is ~/{earlier}"
        )
    }

    /// Returns the path below HOME of the last file with edits that the host dropped.
    pub fn replaced(&self) -> String {
        format!("{}{REPLACED}", self.path.display())
    }

    /// Opens the folder with the file.
    ///
    /// # Errors
    /// If the folder is missing, or lies outside HOME.
    pub fn folder(&self) -> io::Result<HomeFolder> {
        HomeFolder::open(&self.home, self.path.parent().unwrap_or(Path::new("")), self.uid)
    }

    /// Reads the file or one of its copies; none if the file is missing.
    fn read(&self, folder: &HomeFolder, ending: &str) -> Result<Option<Value>, String> {
        let name = self.name(ending);
        let text = folder.read(&name, FILE_BYTES_MAX).map_err(|error| error.to_string())?;
        let Some(text) = text else { return Ok(None) };
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        let value: Value = self.format.read(&Text { name, text })?;
        if !value.is_object() {
            return Err("it has no keys with values".into());
        }
        // The host writes the file with indentation, and must be able to read the file again.
        if self.format.write(&value)?.len() as u64 > FILE_BYTES_MAX {
            return Err(format!("it has more than {FILE_BYTES_MAX} bytes with indentation"));
        }
        Ok(Some(value))
    }

    fn note(&self, folder: &HomeFolder, ending: &str) -> Option<Note> {
        serde_json::from_str(&folder.read(&self.name(ending), NOTE_BYTES_MAX).ok()??).ok()
    }

    fn has_reset(&self, folder: &HomeFolder) -> bool {
        folder.stamp(&self.name(RESET)).is_some()
    }

    /// Returns the keys of `own` that the host may keep, without the runtime's bookkeeping.
    fn allowed(&self, own: &Value) -> Value {
        if self.is_locked {
            return nothing();
        }
        except(&except(own, &self.table.never), &self.table.bookkeeping)
    }

    /// Returns the edits in `present` that the host does not keep, as dotted keys.
    fn forbidden(&self, present: &Value, stated: &Value) -> Vec<String> {
        let own = except(&without(present, stated), &self.table.bookkeeping);
        [overridden(present, stated), differences(&self.allowed(&own), &own)].concat()
    }

    /// Returns the keys of `own` that stay in a file with newly `stated` keys.
    fn kept(&self, own: &Value, note: &Note, stated: &Value) -> Value {
        let entries = self.table.whole.iter().flat_map(|key| paths_at(&note.stated, key));
        let gone = entries.map(|(path, _)| path).filter(|path| get(stated, path).is_none());
        self.allowed(&removed(own, gone))
    }

    /// Returns the agent's own keys for a file with newly `stated` keys.
    fn own_keys(&self, present: Option<&Value>, note: &Note, stated: &Value) -> Value {
        let Some(present) = present else { return self.kept(&note.own, note, stated) };
        // Own keys that a stated key has hidden come back with a change that is put back.
        let mut own = without(&note.own, &without(&note.own, &note.stated));
        merge(&mut own, &without(present, &note.stated));
        self.kept(&own, note, stated)
    }

    /// Returns the last file that the agent has accepted since the host wrote the `note`.
    fn accepted_copy(&self, folder: &HomeFolder, note: &Note) -> Option<Value> {
        let copy = self.read(folder, self.table.accepted.as_ref()?).ok()??;
        // A slow agent may have copied a file from before the note.
        overridden(&copy, &note.stated).is_empty().then_some(copy)
    }

    /// Returns the own keys that the agent accepted last, for a file with newly `stated` keys.
    fn accepted_keys(&self, copy: Option<&Value>, note: &Note, stated: &Value) -> Value {
        match (copy, &note.accepted) {
            (None, Some(accepted)) => self.kept(accepted, note, stated),
            _ => self.own_keys(copy, note, stated),
        }
    }

    /// Returns the dotted keys of the edits in `present` that the agent has not accepted.
    fn unaccepted(&self, folder: &HomeFolder, present: &Value, note: &Note) -> Vec<String> {
        if self.table.accepted.is_none() {
            return Vec::new();
        }
        let (copy, stated) = (self.accepted_copy(folder, note), &note.stated);
        let accepted = self.accepted_keys(copy.as_ref(), note, stated);
        let mut keys = differences(&accepted, &self.own_keys(Some(present), note, stated));
        let bookkeeping = |config| picked(config, &self.table.bookkeeping);
        if let Some(copy) = &copy {
            keys.extend(differences(&bookkeeping(copy), &bookkeeping(present)));
        }
        keys
    }

    /// Returns whether `content` lacks an edit of the `present` file.
    fn drops_edits(&self, present: &Value, note: Option<&Note>, content: &Value) -> bool {
        let Some(Note { stated: earlier, .. }) = note else {
            let bookkeeping = &self.table.bookkeeping;
            return except(present, bookkeeping) != except(content, bookkeeping);
        };
        let lost = without(&without(present, earlier), content);
        lost != nothing() || !overridden(present, earlier).is_empty()
    }

    /// Returns the files that give the agent the `stated` keys and its own, and sets a file with
    /// dropped edits aside. `is_refused` says that the agent refuses the present file. This blocks.
    ///
    /// # Errors
    /// If the earlier file cannot be kept.
    pub(crate) fn rewrite(
        &self,
        config: &ConfigFile,
        stated: &Value,
        block: PortBlock,
        is_refused: bool,
    ) -> io::Result<Rewrite> {
        let (mut content, mut rewrite) = (stated.clone(), Rewrite::default());
        let mut next = Note { stated: stated.clone(), own: nothing(), accepted: None };
        // The folder is missing before the first start.
        if let Ok(folder) = self.folder() {
            let (present, is_reset) = (self.read(&folder, ""), self.has_reset(&folder));
            let note = self.note(&folder, NOTE).filter(|_| !is_reset);
            let copy = || self.table.copies.iter().find_map(|it| self.read(&folder, it).ok()?);
            let mut readable = present.clone().ok().flatten().or_else(copy);
            if let Some(note) = &note {
                let copy = self.accepted_copy(&folder, note);
                let accepted = self.accepted_keys(copy.as_ref(), note, stated);
                let edits = readable.as_ref().map(|it| self.unaccepted(&folder, it, note));
                let edits = edits.unwrap_or_default();
                next.own = self.own_keys(readable.as_ref(), note, stated);
                if is_refused && !edits.is_empty() {
                    (next.own, readable, rewrite.refused) = (accepted, copy, edits);
                } else if !edits.is_empty() {
                    next.accepted = Some(accepted);
                }
            }
            content = without(&next.own, stated);
            config.assign_own_ports(&mut content, block);
            // The host's choice of ports must not look like an edit.
            merge(&mut next.own, &content);
            if let Some(readable) = &readable {
                merge(&mut content, &picked(readable, &self.table.bookkeeping));
            }
            merge(&mut content, stated);
            let drops_edits = match &present {
                Ok(None) => false,
                Ok(Some(present)) => self.drops_edits(present, note.as_ref(), &content),
                Err(_) => true,
            };
            rewrite.is_same = present.as_ref().is_ok_and(|it| it.as_ref() == Some(&content));
            if drops_edits || !rewrite.refused.is_empty() && present != Ok(None) {
                folder.keep_as(&self.name(""), &self.name(REPLACED))?;
            }
            let copies = self.table.copies.iter().map(String::as_str);
            for ending in copies.chain(is_reset.then_some(RESET)) {
                // The agent cannot go back to an entry that is no file.
                let _ = folder.remove(&self.name(ending));
            }
        }
        let content: String = self.format.write(&content).map_err(io::Error::other)?;
        // The note comes last. Otherwise, after a crash in between, keys that the cluster no longer
        // states would pass as the agent's own.
        rewrite.files = vec![
            LaunchFile { path: self.path.clone(), content },
            LaunchFile {
                path: self.path.with_file_name(self.name(NOTE)),
                content: json!(next).to_string(),
            },
        ];
        Ok(rewrite)
    }

    /// Looks at the file of a running agent. Returns none if the file is as at `last`. This blocks.
    pub fn look(&self, last: Option<Stamps>) -> Option<Seen> {
        let folder = self.folder().ok();
        let stamps = ["", NOTE, RESET].map(|it| folder.as_ref()?.stamp(&self.name(it)));
        if last == Some(stamps) {
            return None;
        }
        let mut seen = Seen { stamps, keys: Vec::new(), unaccepted: Vec::new(), fault: None };
        let Some(folder) = folder else { return Some(seen) };
        if let Some(note) = self.note(&folder, NOTE).or_else(|| self.note(&folder, RESET)) {
            let (own, fault) = match self.read(&folder, "") {
                Ok(Some(present)) => {
                    seen.unaccepted = self.unaccepted(&folder, &present, &note);
                    let keys = self.forbidden(&present, &note.stated);
                    let why =
                        || format!("the cluster decides {}: change the manifest", some_of(&keys));
                    (without(&present, &note.stated), (!keys.is_empty()).then(why))
                }
                Ok(None) => (note.own, Some("the file was missing".into())),
                Err(why) => (note.own, Some(format!("the file was unreadable, because {why}"))),
            };
            let all = keys_of(&self.allowed(&own));
            let shown = all.iter().take(KEYS_SHOWN_MAX).map(|key| one_line(key, KEY_CHARS_MAX));
            let more = all.len().saturating_sub(KEYS_SHOWN_MAX);
            seen.keys = shown.chain((more > 0).then(|| format!("and {more} more"))).collect();
            seen.fault = fault.map(Fault::Edit);
        }
        if self.has_reset(&folder) {
            seen.fault = Some(Fault::Reset);
        }
        Some(seen)
    }

    /// Returns whether the host has yet to write the file after a reset. This blocks.
    pub fn awaits_reset(&self) -> bool {
        self.folder().is_ok_and(|folder| self.has_reset(&folder))
    }

    /// Makes the host drop all own keys when it writes the file next. This blocks.
    ///
    /// # Errors
    /// If the agent has no such file on this node.
    pub fn reset(&self) -> io::Result<()> {
        let folder = self.folder()?;
        match folder.rename(&self.name(NOTE), &self.name(RESET)) {
            // Without a note, the host keeps no keys anyway.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            renamed => renamed,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, fs, os::unix::fs::MetadataExt};

    use super::*;
    use crate::Runtimes;

    /// The file of an OpenClaw gateway in a temporary HOME.
    struct Gateway {
        file: SharedFile,
        config: ConfigFile,
        home: tempfile::TempDir,
    }

    impl Gateway {
        fn new() -> Self {
            let runtimes = Runtimes::load(&[], &BTreeMap::new()).unwrap();
            let config =
                runtimes.get(&"openclaw".parse().unwrap()).unwrap().config.clone().unwrap();
            let home = tempfile::tempdir().unwrap();
            let file = SharedFile {
                home: home.path().into(),
                uid: fs::metadata(home.path()).unwrap().uid(),
                path: "c.json".into(),
                format: ConfigFormat::Json,
                table: config.own.clone().unwrap(),
                is_locked: false,
            };
            Self { file, config, home }
        }

        fn path(&self, ending: &str) -> PathBuf {
            self.home.path().join(self.file.name(ending))
        }

        fn read(&self, ending: &str) -> Value {
            serde_json::from_slice(&fs::read(self.path(ending)).unwrap()).unwrap()
        }

        /// Writes the files as the launcher does, and returns the configuration.
        fn state(&self, stated: &Value) -> Value {
            self.rewrite(stated, false);
            self.read("")
        }

        /// Writes the files as the launcher does, and returns the keys of refused edits.
        fn rewrite(&self, stated: &Value, is_refused: bool) -> Vec<String> {
            let block = PortBlock { base: 1_000, size: 128 };
            let rewrite = self.file.rewrite(&self.config, stated, block, is_refused).unwrap();
            for file in rewrite.files {
                fs::write(self.path(".new"), file.content).unwrap();
                fs::rename(self.path(".new"), self.home.path().join(file.path)).unwrap();
            }
            rewrite.refused
        }

        fn fault(&self) -> String {
            format!("{:?}", self.file.look(None).unwrap().fault)
        }

        fn accept(&self) {
            fs::copy(self.path(""), self.path(".last-good")).unwrap();
        }

        fn edit(&self, patch: &Value) {
            let mut content = self.read("");
            merge(&mut content, patch);
            fs::write(self.path(""), content.to_string()).unwrap();
        }
    }

    #[test]
    fn own_keys_stay_and_keys_that_the_cluster_dropped_do_not() {
        let gateway = Gateway::new();
        gateway.state(&json!({"commands": {"native": true}, "channels": {"telegram": {"a": 1}}}));
        let own = json!({"commands": {"owner": [7]}, "meta": {"version": 1}, "ui": {"theme": "x"}});
        gateway.edit(&own);
        gateway.edit(&json!({"channels": {"telegram": {"enabled": true}}}));
        let seen = gateway.file.look(None).unwrap();
        assert_eq!(seen.keys, ["channels.telegram.enabled", "commands.owner", "ui.theme"]);
        assert!(seen.fault.is_none() && gateway.file.look(Some(seen.stamps)).is_none());
        assert_eq!(gateway.state(&json!({})), own, "the channel is gone as a whole");
        assert_eq!(gateway.state(&json!({"ui": {"theme": "y"}}))["ui"]["theme"], "y");
        assert_eq!(gateway.state(&json!({})), own, "a change that is put back loses nothing");
        gateway.edit(&json!({"browser": {"profiles": {"mine": {"cdpPort": 9}}}}));
        assert_eq!(gateway.state(&json!({}))["browser"]["profiles"]["mine"]["cdpPort"], 1_110);
    }

    #[test]
    fn stated_and_forbidden_keys_are_restored_and_the_edit_is_kept_aside() {
        let (mut gateway, stated) = (Gateway::new(), json!({"gateway": {"port": 1}}));
        gateway.state(&stated);
        gateway.edit(&json!({"gateway": {"port": 2, "reload": {"mode": "off"}}, "mine": 1}));
        let fault = gateway.fault();
        assert!(fault.contains("gateway.port, gateway.reload.mode:"), "{fault}");
        assert_eq!(gateway.state(&stated), json!({"gateway": {"port": 1}, "mine": 1}));
        assert_eq!(gateway.read(REPLACED)["gateway"]["port"], 2);
        gateway.file.is_locked = true;
        assert!(gateway.fault().contains("mine"));
        assert_eq!(gateway.state(&stated), stated);
    }

    #[test]
    fn refused_edits_are_undone_also_after_the_host_has_written_them() {
        let gateway = Gateway::new();
        gateway.state(&json!({"a": 1}));
        gateway.edit(&json!({"mine": 1, "browser": {"profiles": {"p": {"cdpPort": 9}}}}));
        gateway.accept();
        gateway.edit(&json!({"mine": 2, "unknown": true}));
        gateway.state(&json!({"a": 2}));
        let stated = json!({"a": 3});
        gateway.state(&stated);
        assert!(gateway.rewrite(&stated, true).contains(&"unknown".to_owned()));
        let good = json!({"a": 3, "mine": 1, "browser": {"profiles": {"p": {"cdpPort": 1_110}}}});
        assert_eq!((gateway.read(""), &gateway.read(REPLACED)["unknown"]), (good, &json!(true)));
        assert!(gateway.rewrite(&stated, true).is_empty(), "a further refusal is the cluster's");
        gateway.accept();
        gateway.edit(&json!({"meta": {"unknown": 1}}));
        assert_eq!(gateway.rewrite(&stated, true), ["meta.unknown"]);
        assert_eq!(gateway.read("")["meta"], Value::Null);
    }

    #[test]
    fn a_reset_outlives_a_write_that_was_under_way() {
        let (gateway, stated) = (Gateway::new(), json!({"a": 1}));
        gateway.state(&stated);
        gateway.edit(&json!({"mine": 1}));
        gateway.file.reset().unwrap();
        assert_eq!(gateway.file.look(None).unwrap().keys, ["mine"], "the agent still has the key");
        fs::copy(gateway.path(RESET), gateway.path(NOTE)).unwrap();
        assert_eq!(gateway.file.look(None).unwrap().fault, Some(Fault::Reset));
        assert_eq!(gateway.state(&stated), stated);
        assert!(!gateway.file.awaits_reset());
    }

    #[test]
    fn a_broken_file_loses_no_keys() {
        let (gateway, stated) = (Gateway::new(), json!({"a": 1}));
        gateway.state(&stated);
        fs::write(gateway.path(""), "\u{feff}// mine\r\n{a: 1,\tmine: 1,}\r\n").unwrap();
        assert_eq!(gateway.state(&stated), json!({"a": 1, "mine": 1}));
        for broken in ["{\"a\": ".to_owned(), "[]".into(), " ".repeat(2 << 20), "[".repeat(9_999)] {
            fs::write(gateway.path(""), &broken).unwrap();
            assert!(gateway.fault().contains("unreadable"));
            assert_eq!(gateway.state(&stated), json!({"a": 1, "mine": 1}));
            assert_eq!(fs::read_to_string(gateway.path(REPLACED)).unwrap(), broken);
        }
        fs::write(gateway.path(".last-good"), r#"{"a": 1, "mine": 2}"#).unwrap();
        fs::write(gateway.path(""), "{").unwrap();
        assert_eq!(gateway.state(&stated)["mine"], 2);
        assert!(!gateway.path(".last-good").exists());
    }

    #[test]
    fn a_stored_note_keeps_its_format() {
        let stored = r#"{"stated":{"model":"a"},"own":{"owner":7},"accepted":{"owner":6}}"#;
        let read: Note = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&read).unwrap(), stored);
    }
}
