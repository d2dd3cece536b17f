//! Keeps the passages of all files in one SQLite database with a full-text index.
//!
//! A change writes a new database and renames it. So a search never waits, and neither a crash nor
//! a copy of HOME can catch half a file.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use rusqlite::{Connection, OpenFlags, Row, params};
use serde::Serialize;

use crate::{passages::Document, upload::Part};

const FORMAT: u32 = 1;
const SCHEMA: &str = "
    PRAGMA auto_vacuum = FULL;
    PRAGMA user_version = 1;
    CREATE TABLE files (
        id INTEGER PRIMARY KEY, file UNIQUE, size, passages, updated_ms, warning, request_id);
    CREATE TABLE passages (id INTEGER PRIMARY KEY, file_id, place, text);
    CREATE VIRTUAL TABLE words USING fts5(
        text, content = '', contentless_delete = 1,
        tokenize = \"porter unicode61 remove_diacritics 2 categories 'L* N* M* Co'\");";
const SEARCH: &str = "
    SELECT file, place, text
    FROM (SELECT rowid, bm25(words) AS score FROM words(?) ORDER BY score, rowid LIMIT 12) AS found
    JOIN passages ON passages.id = found.rowid JOIN files ON files.id = file_id
    ORDER BY score, found.rowid";
const FILES_MAX: u32 = 500;
const STORE_BYTES_MAX: u64 = 500 << 20;
/// About 1,500 tokens.
const RESULT_BYTES_MAX: usize = 6_000;
const TERMS_MAX: usize = 32;
/// A shorter word is the beginning of too many others.
const PREFIX_LETTERS_MIN: usize = 4;

#[derive(Serialize)]
pub(crate) struct StoredFile {
    pub(crate) file: String,
    size: u32,
    passages: u32,
    updated_ms: i64,
    warning: String,
    pub(crate) request_id: String,
}

#[derive(Serialize)]
pub(crate) struct Found {
    file: String,
    place: String,
    text: String,
}

pub(crate) struct Store {
    path: PathBuf,
    /// A folder that copies of HOME leave out.
    pub(crate) scratch: PathBuf,
}

/// Thai, Chinese and Japanese have no spaces, and Korean joins its particles to the words.
fn is_unspaced(letter: char) -> bool {
    matches!(letter, '\u{e00}'..='\u{eff}' | '\u{3040}'..='\u{9fff}' | '\u{ac00}'..='\u{d7af}')
}

/// Returns a text as the index must read it.
fn for_index(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            // PDFs have these ligatures and soft hyphens.
            '\u{fb00}'..='\u{fb04}' => {
                plain += ["ff", "fi", "fl", "ffi", "ffl"][letter as usize - 0xfb00]
            }
            '\u{ad}' => {}
            _ if is_unspaced(letter) => plain.extend([' ', letter, ' ']),
            _ => plain.push(letter),
        }
    }
    plain
}

/// Returns a query for any of the words. Quotes keep a guest's text from being an operator.
fn any_word(query: &str) -> String {
    let plain = for_index(query);
    let is_gap = |it: char| it.is_whitespace() || it.is_control() || it.is_ascii_punctuation();
    let words = Vec::from_iter(plain.split(is_gap).filter(|it| !it.is_empty()).take(TERMS_MAX));
    let single = words.iter().map(|word| {
        let is_prefix =
            word.chars().count() >= PREFIX_LETTERS_MIN && word.chars().all(char::is_alphabetic);
        format!("\"{word}\"{}", if is_prefix { "*" } else { "" })
    });
    // Pairs rank "item 12" above an item that costs 12.
    let pairs = words.windows(2).map(|it| format!("\"{}\"", it.join(" ")));
    Vec::from_iter(single.chain(pairs)).join(" OR ")
}

fn remove(database: &Connection, file: &str) -> Result<usize> {
    let own = "FROM passages WHERE file_id IN (SELECT id FROM files WHERE file = ?)";
    if database.execute(&format!("DELETE FROM words WHERE rowid IN (SELECT id {own})"), [file])? > 0
    {
        database.execute("INSERT INTO words(words) VALUES ('optimize')", [])?;
        database.execute(&format!("DELETE {own}"), [file])?;
    }
    Ok(database.execute("DELETE FROM files WHERE file = ?", [file])?)
}

impl Store {
    pub(crate) fn of(home: &Path) -> Self {
        Self {
            path: home.join(".fleet-knowledge.sqlite"),
            scratch: home.join("tmp/fleet-knowledge"),
        }
    }

    fn select<T>(
        &self,
        query: &str,
        values: impl rusqlite::Params,
        read: fn(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>> {
        if !self.path.try_exists()? {
            return Ok(Vec::new());
        }
        let database = Connection::open_with_flags(&self.path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        let format: u32 = database.pragma_query_value(None, "user_version", |it| it.get(0))?;
        ensure!(format == FORMAT, "its knowledge has the format {format}: upgrade this node");
        Ok(database.prepare(query)?.query_map(values, read)?.collect::<Result<_, _>>()?)
    }

    pub(crate) fn files(&self) -> Result<Vec<StoredFile>> {
        self.select("SELECT * FROM files ORDER BY file", [], |row| {
            Ok(StoredFile {
                file: row.get("file")?,
                size: row.get("size")?,
                passages: row.get("passages")?,
                updated_ms: row.get("updated_ms")?,
                warning: row.get("warning")?,
                request_id: row.get("request_id")?,
            })
        })
    }

    pub(crate) fn search(&self, query: &str) -> Result<Vec<Found>> {
        let query = any_word(query);
        if query.is_empty() {
            return Ok(Vec::new());
        }
        let mut all = self.select(SEARCH, [query], |row| {
            Ok(Found { file: row.get(0)?, place: row.get(1)?, text: row.get(2)? })
        })?;
        let mut bytes = 0;
        all.retain(|it| {
            bytes += it.file.len() + it.place.len() + it.text.len();
            bytes <= RESULT_BYTES_MAX
        });
        Ok(all)
    }

    fn write_draft<T>(
        &self,
        draft: &Path,
        edit: impl FnOnce(&Connection) -> Result<T>,
    ) -> Result<T> {
        if self.path.try_exists()? {
            fs::copy(&self.path, draft)?;
        } else {
            File::create(draft)?;
            Connection::open(draft)?.execute_batch(SCHEMA)?;
        }
        let database = Connection::open(draft)?;
        database.execute_batch(
            "PRAGMA journal_mode = OFF; PRAGMA temp_store = MEMORY; \
             PRAGMA secure_delete = ON; BEGIN",
        )?;
        let result = edit(&database)?;
        database.execute_batch("COMMIT")?;
        let count: u32 = database.query_row("SELECT count(*) FROM files", [], |it| it.get(0))?;
        ensure!(
            count <= FILES_MAX && draft.metadata()?.len() <= STORE_BYTES_MAX,
            "its knowledge may have {FILES_MAX} files and {} MiB: remove a file first",
            STORE_BYTES_MAX >> 20
        );
        File::open(draft)?.sync_all()?;
        Ok(result)
    }

    fn change<T>(&self, edit: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
        fs::create_dir_all(&self.scratch)?;
        let home = File::open(self.path.with_file_name("."))?;
        let lock = File::open(&self.scratch)?;
        lock.lock()?;
        let draft = self.scratch.join("draft");
        let result =
            self.write_draft(&draft, edit).inspect_err(|_| drop(fs::remove_file(&draft)))?;
        fs::rename(draft, &self.path)?;
        home.sync_all()?;
        Ok(result)
    }

    pub(crate) fn put(
        &self,
        Part { file, size, request_id, .. }: &Part,
        document: &Document,
    ) -> Result<()> {
        self.change(|database| {
            remove(database, file)?;
            let count = u32::try_from(document.passages.len())?;
            let file_id = database
                .prepare("INSERT INTO files VALUES (NULL, ?, ?, ?, unixepoch() * 1000, ?, ?)")?
                .insert(params![file, size, count, document.warning, request_id])?;
            let mut add_passage =
                database.prepare("INSERT INTO passages VALUES (NULL, ?, ?, ?)")?;
            let mut add_words =
                database.prepare("INSERT INTO words (rowid, text) VALUES (?, ?)")?;
            for it in &document.passages {
                let place = format!("{}, {}", it.place, it.topic);
                let id = add_passage.insert(params![
                    file_id,
                    place.trim_matches([',', ' ']),
                    it.text
                ])?;
                add_words
                    .execute(params![id, for_index(&format!("{} {} {file}", it.topic, it.text))])?;
            }
            Ok(())
        })
    }

    /// Returns the number of removed files.
    pub(crate) fn delete(&self, file: &str) -> Result<usize> {
        if self.files()?.iter().all(|it| it.file != file) {
            return Ok(0);
        }
        self.change(|database| remove(database, file))
    }
}
