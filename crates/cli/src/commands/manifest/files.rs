//! The key `files` of fleets and agents, and the reading of the files that it names.

use std::{
    collections::BTreeMap, fmt, fs, io::Read, os::unix::fs::PermissionsExt, path::Path, sync::Arc,
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use base64::{Engine, prelude::BASE64_STANDARD};
use fleet_proto::{
    convert::files::{check_path, check_total, file_set},
    v1::{File, FileSet},
};
use fleet_types::limits::FLEET_FILES_BYTES_MAX;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, MapAccess, Visitor, value::MapAccessDeserializer},
};
use walkdir::WalkDir;

use super::parts::is_default;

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
pub(super) struct Settings {
    /// File or folder, relative to the manifest.
    #[serde(skip_serializing_if = "is_default")]
    from: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    write: Write,
    #[serde(skip_serializing_if = "is_default")]
    executable: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    text: Option<String>,
    /// Content that is no text.
    #[serde(skip_serializing_if = "is_default")]
    base64: Option<String>,
}

/// A value that a manifest states as a text or as a map.
#[derive(Clone, PartialEq)]
pub(super) enum TextOr<T> {
    Text(String),
    Map(Arc<T>),
}

/// Entries by their paths in HOME. A text is the content of a file.
pub(super) type Entries = BTreeMap<String, TextOr<Settings>>;

/// The files of a fleet or an agent. A text names one of the fleet's `file_sets`.
///
/// The agents of a `count` share one value.
pub(super) type Files = TextOr<Entries>;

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

    /// Reads a file, or all files of a folder except those of git.
    fn add_from(&mut self, path: &str, source: &Path, settings: &Settings) -> Result<()> {
        let reading = |path: &Path| format!("reading {}", path.display());
        // The manifest may name a link. Links further down could lead to files that nobody meant.
        let source = source.canonicalize().with_context(|| reading(source))?;
        let entries = WalkDir::new(&source).sort_by_file_name().into_iter();
        let count = self.files.len();
        for entry in entries.filter_entry(|entry| entry.depth() == 0 || entry.file_name() != ".git")
        {
            let entry = entry?;
            if entry.file_type().is_dir() {
                continue;
            }
            let shown = entry.path().display();
            ensure!(
                entry.file_type().is_file(),
                "{shown} is a symbolic link or a special file: put a copy in its place"
            );
            let below = entry.path().strip_prefix(&source)?.to_str();
            let path = match below.with_context(|| format!("{shown} needs a name in UTF-8"))? {
                "" => path.to_owned(),
                below => format!("{path}/{below}"),
            };
            let mut content = Vec::new();
            let file = fs::File::open(entry.path()).with_context(|| reading(entry.path()))?;
            let is_program = file.metadata()?.permissions().mode() & 0o100 != 0;
            let read = file.take(FLEET_FILES_BYTES_MAX as u64 + 1).read_to_end(&mut content);
            read.with_context(|| reading(entry.path()))?;
            self.add(&path, content, settings, is_program)?;
        }
        ensure!(self.files.len() > count, "{} has no files", source.display());
        Ok(())
    }

    fn add_entry(&mut self, path: &str, entry: &TextOr<Settings>, beside: &Path) -> Result<()> {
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
        match (&settings.from, &settings.text, &settings.base64) {
            (Some(from), None, None) => self.add_from(path, &beside.join(from), settings),
            (None, Some(text), None) => self.add(path, text.clone().into(), settings, false),
            (None, None, Some(coded)) => {
                let coded: String = coded.split_whitespace().collect();
                let content = BASE64_STANDARD.decode(coded).context("base64")?;
                self.add(path, content, settings, false)
            }
            _ => bail!("state exactly one of from, text and base64"),
        }
    }
}

/// Returns whether the author of a manifest probably meant a text as the name of a file.
fn looks_like_path(text: &str) -> bool {
    let has_ending = text.rsplit_once('.').is_some_and(|(_, ending)| {
        (1..=4).contains(&ending.len()) && ending.bytes().all(|byte| byte.is_ascii_lowercase())
    });
    !text.contains(char::is_whitespace) && (has_ending || text.contains('/'))
}

/// Reads and checks the files of a manifest in the directory `beside`; none if there are none.
pub(super) fn read(entries: &Entries, beside: &Path) -> Result<Option<FileSet>> {
    let mut reading = Reading::default();
    for (path, entry) in entries {
        let path = path.strip_suffix('/').unwrap_or(path);
        check_path(path).map_err(|why| anyhow!(why))?;
        reading.add_entry(path, entry, beside).with_context(|| path.to_owned())?;
    }
    file_set(reading.files).map_err(|why| anyhow!(why))
}

/// Returns files as a manifest states them, with their contents.
pub(super) fn written(set: FileSet) -> Entries {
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

    fn stated(text: &str, beside: &Path) -> Result<FileSet, String> {
        let text = Text::from_bytes("f".into(), text.into()).unwrap();
        let entries: Entries =
            yaml::documents(&text).unwrap()[0].decode().map_err(|e| e.to_string())?;
        read(&entries, beside).map(Option::unwrap).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn any_bytes_are_the_same_after_an_export() {
        let folder = tempfile::tempdir().unwrap();
        let contents: [&[u8]; 7] = [
            b"\xef\xbb\xbfa\r\nb\r\n",
            b"\xff\x00",
            b"\x00\x1b",
            b"",
            b"  a\n\tb\n\n",
            b"5",
            b"a.md",
        ];
        for (number, content) in contents.iter().enumerate() {
            fs::write(folder.path().join(number.to_string()), content).unwrap();
        }
        let set =
            stated("a/: {from: .}\nb: {text: x, write: once, executable: true}", folder.path());
        let set = set.unwrap();
        assert!(set.files.iter().zip(contents).all(|(file, content)| file.content == content));
        let exported = crate::output::yaml::to_string(&written(set.clone())).unwrap();
        assert_eq!(stated(&exported, Path::new("/nonexistent")), Ok(set));
    }

    #[test]
    fn mistakes_name_the_file_and_the_way_out() {
        let folder = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/etc/hostname", folder.path().join("link")).unwrap();
        fs::write(folder.path().join("z"), vec![0; FLEET_FILES_BYTES_MAX + 1]).unwrap();
        for (text, expected) in [
            ("../a: x", "leaves HOME"),
            ("a: soul.md", "a: the content \"soul.md\" looks like a path: write {from: soul.md}"),
            ("a: {from: none}", "No such file"),
            ("a: {from: .}", "link is a symbolic link"),
            ("a: {from: z}", "at most 1048576"),
            ("a: {from: z, text: x}", "exactly one"),
            ("a: {text: x, write: twice}", "once"),
        ] {
            let why = stated(text, folder.path()).unwrap_err();
            assert!(why.contains(expected), "{text}: {why}");
        }
    }
}
