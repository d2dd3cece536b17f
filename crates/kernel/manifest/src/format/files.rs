//! The key `files` of fleets and agents, and the reading of the files that it names.

use std::{collections::BTreeMap, fmt, sync::Arc};

use anyhow::{Context as _, Result, anyhow, bail};
use base64::{Engine, prelude::BASE64_STANDARD};
use fleet_proto::{
    convert::files::{check_path, check_total, file_set},
    v1::{File, FileSet, ManifestFile},
};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, MapAccess, Visitor, value::MapAccessDeserializer},
};

use super::{
    parts::is_default,
    pin::{self, Pin},
};

/// The files beside a manifest.
pub trait Folder {
    /// Gives `add` the file `from` with an empty path, or each file of the folder `from` with its
    /// path below that folder.
    ///
    /// # Errors
    /// When there is no such file, when Git may ignore files of the folder, or when `add` fails.
    fn read(&mut self, from: &str, add: &mut dyn FnMut(ManifestFile) -> Result<()>) -> Result<()>;

    /// Works like [`Folder::read`], with a stated choice for the files that Git ignores.
    ///
    /// # Errors
    /// When there is no such file, or when `add` fails.
    fn read_with(
        &mut self,
        from: &str,
        ignored: GitIgnored,
        add: &mut dyn FnMut(ManifestFile) -> Result<()>,
    ) -> Result<()>;

    /// Returns the files of a pinned skill, with their paths below its folder.
    ///
    /// # Errors
    /// When the source fails, or when the files do not have the digest of the pin.
    fn fetch(&mut self, pin: &Pin) -> Result<Vec<File>>;
}

/// Treatment of the files in a folder that Git ignores.
#[derive(Clone, Copy, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum GitIgnored {
    /// The files are left out.
    Skip,
    /// The files are stored.
    Store,
}

/// Time at which the node writes a file.
#[derive(Clone, Copy, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Write {
    #[default]
    Always,
    Once,
}

/// A file or a folder with its settings.
#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Settings {
    /// File or folder, relative to the manifest.
    #[serde(skip_serializing_if = "is_default")]
    from: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    gitignored: Option<GitIgnored>,
    #[serde(skip_serializing_if = "is_default")]
    write: Write,
    #[serde(skip_serializing_if = "is_default")]
    executable: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    text: Option<String>,
    /// Content that is no text.
    #[serde(skip_serializing_if = "is_default")]
    base64: Option<String>,
    /// This key and all below pin a skill.
    #[serde(skip_serializing_if = "is_default")]
    git: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    path: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    clawhub: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    commit: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    version: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    sha256: Option<String>,
}

impl Settings {
    fn pin(&self) -> Result<Option<Pin>> {
        let keys = pin::Keys {
            git: self.git.as_deref(),
            path: self.path.as_deref(),
            clawhub: self.clawhub.as_deref(),
            commit: self.commit.as_deref(),
            version: self.version.as_deref(),
            sha256: self.sha256.as_deref(),
        };
        let pin: Option<Pin> = keys.pin()?;
        let is_local = self.from.is_some() || self.text.is_some() || self.base64.is_some();
        if pin.is_some() && (is_local || self.gitignored.is_some()) {
            bail!("git and clawhub take no from, text, base64 or gitignored: remove that key");
        }
        Ok(pin)
    }
}

/// A value that a manifest states as a text or as a map.
#[derive(Clone, PartialEq)]
pub(crate) enum TextOr<T> {
    Text(String),
    Map(Arc<T>),
}

/// Entries by their paths in HOME. A text is the content of a file.
pub(crate) type Entries = BTreeMap<String, TextOr<Settings>>;

/// The files of a fleet or an agent. A text names one of the fleet's `file_sets`.
///
/// The agents of a `count` share one value.
pub(crate) type Files = TextOr<Entries>;

struct Either<T>(std::marker::PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Either<T> {
    type Value = TextOr<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text, or a map such as {from: SOUL.md}; put a number in quotes")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(TextOr::Text(text.to_owned()))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
        Ok(TextOr::Map(Arc::new(T::deserialize(MapAccessDeserializer::new(map))?)))
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for TextOr<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Either(std::marker::PhantomData))
    }
}

impl<T: Serialize> Serialize for TextOr<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => to.serialize_str(text),
            Self::Map(map) => map.serialize(to),
        }
    }
}

/// Files that were read so far.
#[derive(Default)]
struct Reading {
    files: Vec<File>,
    bytes: usize,
}

impl Reading {
    fn add(
        &mut self,
        path: &str,
        content: Vec<u8>,
        settings: &Settings,
        is_program: bool,
    ) -> Result<()> {
        self.bytes += content.len();
        let once = settings.write == Write::Once;
        let executable = settings.executable.unwrap_or(is_program);
        self.files.push(File { path: path.into(), content, once, executable });
        check_total(self.files.len(), self.bytes).map_err(|why| anyhow!(why))
    }

    fn add_entry(
        &mut self,
        path: &str,
        entry: &TextOr<Settings>,
        beside: &mut dyn Folder,
    ) -> Result<()> {
        let settings = match entry {
            TextOr::Map(settings) => settings,
            TextOr::Text(text) if looks_like_path(text) => bail!(
                "the content {text:?} looks like a path: write {{from: {text}}} to read that file, \
                 or {{text: {text}}}"
            ),
            TextOr::Text(text) => {
                return self.add(path, text.clone().into(), &Settings::default(), false);
            }
        };
        if let Some(pin) = settings.pin()? {
            return beside.fetch(&pin)?.into_iter().try_for_each(|file| {
                self.add(&format!("{path}/{}", file.path), file.content, settings, file.executable)
            });
        }
        match (&settings.from, &settings.text, &settings.base64) {
            (Some(from), None, None) => {
                let mut add = |file: ManifestFile| {
                    let path = match file.path.as_str() {
                        "" => path.to_owned(),
                        below => format!("{path}/{below}"),
                    };
                    self.add(&path, file.content, settings, file.executable)
                };
                match settings.gitignored {
                    Some(choice) => beside.read_with(from, choice, &mut add),
                    None => beside.read(from, &mut add),
                }
            }
            (None, ..) if settings.gitignored.is_some() => bail!("gitignored needs from"),
            (None, Some(text), None) => self.add(path, text.clone().into(), settings, false),
            (None, None, Some(coded)) => {
                let coded: String = coded.split_whitespace().collect();
                let content = BASE64_STANDARD.decode(coded).context("base64")?;
                self.add(path, content, settings, false)
            }
            _ => bail!("state exactly one of from, text, base64, git and clawhub"),
        }
    }
}

/// Returns whether the author of a manifest probably meant a text as the name of a file.
pub fn looks_like_path(text: &str) -> bool {
    let has_ending = text.rsplit_once('.').is_some_and(|(_, ending)| {
        (1..=4).contains(&ending.len()) && ending.bytes().all(|byte| byte.is_ascii_lowercase())
    });
    !text.contains(char::is_whitespace) && (has_ending || text.contains('/'))
}

/// Reads and checks the files of a manifest in the folder `beside`; none if there are none.
pub(crate) fn read(entries: &Entries, beside: &mut dyn Folder) -> Result<Option<FileSet>> {
    let mut reading = Reading::default();
    for (path, entry) in entries {
        let path = path.strip_suffix('/').unwrap_or(path);
        check_path(path).map_err(|why| anyhow!(why))?;
        reading.add_entry(path, entry, beside).with_context(|| path.to_owned())?;
    }
    file_set(reading.files).map_err(|why| anyhow!(why))
}

/// Returns files as a manifest states them, with their contents.
pub(crate) fn written(set: FileSet) -> Entries {
    let entry = |File { path, content, once, executable }| {
        let write = if once { Write::Once } else { Write::Always };
        let settings =
            Settings { write, executable: executable.then_some(true), ..Settings::default() };
        let settings = match String::from_utf8(content) {
            Ok(text) if is_default(&settings) && !looks_like_path(&text) => {
                return (path, TextOr::Text(text));
            }
            Ok(text) => Settings { text: Some(text), ..settings },
            Err(bytes) => {
                Settings { base64: Some(BASE64_STANDARD.encode(bytes.as_bytes())), ..settings }
            }
        };
        (path, TextOr::Map(Arc::new(settings)))
    };
    set.files.into_iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use fleet_text::{Text, yaml};

    use super::*;
    use crate::format::Attached;

    fn attached(contents: &[&[u8]]) -> Attached {
        let file = |(number, content): (usize, &&[u8])| ManifestFile {
            path: number.to_string(),
            content: content.to_vec(),
            executable: false,
        };
        Attached::new(contents.iter().enumerate().map(file).collect()).unwrap()
    }

    fn stated(text: &str, beside: &mut dyn Folder) -> Result<FileSet, String> {
        let text = Text::from_bytes("f".into(), text.into()).unwrap();
        let entries: Entries =
            yaml::documents(&text).unwrap()[0].decode().map_err(|e| e.to_string())?;
        read(&entries, beside).map(Option::unwrap).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn any_bytes_are_the_same_after_an_export() {
        let contents: [&[u8]; 7] = [
            b"\xef\xbb\xbfa\r\nb\r\n",
            b"\xff\x00",
            b"\x00\x1b",
            b"",
            b"  a\n\tb\n\n",
            b"5",
            b"a.md",
        ];
        let set = stated(
            "a/: {from: .}\nb: {text: x, write: once, executable: true}",
            &mut attached(&contents),
        );
        let set = set.unwrap();
        assert!(set.files.iter().zip(contents).all(|(file, content)| file.content == content));
        let exported = fleet_text::yaml_writer::to_string(&written(set.clone())).unwrap();
        assert_eq!(stated(&exported, &mut attached(&[])), Ok(set));
    }

    #[test]
    fn mistakes_name_the_file_and_the_way_out() {
        let mut folder =
            attached(&[&vec![0; fleet_types::limits::FLEET_FILES_UNPACKED_BYTES_MAX + 1]]);
        for (text, expected) in [
            ("../a: x", "leaves HOME"),
            ("a: soul.md", "a: the content \"soul.md\" looks like a path: write {from: soul.md}"),
            ("a: {from: none}", "the call has no file"),
            ("a: {from: ./0}", "at most 8388608"),
            ("a: {from: z, text: x}", "exactly one"),
            ("a: {text: x, gitignored: skip}", "needs from"),
            ("a: {text: x, write: twice}", "once"),
        ] {
            let why = stated(text, &mut folder).unwrap_err();
            assert!(why.contains(expected), "{text}: {why}");
        }
    }

    #[test]
    fn a_pin_needs_all_its_keys_and_the_server_fetches_nothing() {
        for (keys, expected) in [
            ("git: URL, commit: COMMIT, sha256: SUM", "the server fetches nothing"),
            ("git: 'me@host.invalid:a', commit: COMMIT, sha256: SUM", "fetches nothing"),
            ("clawhub: '@cafe/menu', version: 1.10, sha256: SUM", "fetches nothing"),
            ("git: URL, commit: COMMIT", "sha256 is missing"),
            ("git: URL, commit: COMMIT, sha256: abc", "64 hexadecimal digits"),
            ("git: URL, commit: main, sha256: SUM", "40 hexadecimal digits"),
            ("git: URL, version: 1.0.0, sha256: SUM", "git needs commit"),
            ("git: URL, path: ../a", "no folder in a repository"),
            ("git: '--upload-pack=a@b:c'", "no address"),
            ("git: 'ext::true'", "no address"),
            ("git: 'https://token@host.invalid/a'", "has a login"),
            ("git: URL, commit: COMMIT, sha256: SUM, from: a", "take no from"),
            ("git: URL, clawhub: cafe/menu", "only one of"),
            ("clawhub: menu", "not OWNER/NAME"),
            ("clawhub: cafe/../a", "not OWNER/NAME"),
            ("clawhub: cafe/menu, sha256: SUM", "one of version and commit"),
            ("path: skills/menu", "need git or clawhub"),
        ] {
            // Digests without a letter must not count as numbers.
            let keys = keys.replace("COMMIT", &"1".repeat(40)).replace("SUM", &"0".repeat(64));
            let text = format!("a: {{{}}}", keys.replace("URL", "'https://host.invalid/a'"));
            let why = stated(&text, &mut attached(&[])).unwrap_err();
            assert!(why.contains(expected) && !why.contains("token"), "{text}: {why}");
        }
    }
}
