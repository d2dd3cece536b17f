//! Keeps the passages of all files in one SQLite database with a full-text index.
//!
//! A change writes a new database and renames it. So a search never waits, and neither a crash nor
//! a copy of HOME can catch half a file.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use rusqlite::{Connection, OpenFlags, Params, params};
use serde::Serialize;

use crate::{language, passages::Document, search::for_index, upload::Part, vectors};

const FORMAT: u32 = 1;
const SCHEMA: &str = "
    PRAGMA auto_vacuum = FULL;
    PRAGMA user_version = 1;
    CREATE TABLE files (
        id INTEGER PRIMARY KEY, file UNIQUE, size, passages, updated_ms, warning, request_id);
    CREATE TABLE passages (id INTEGER PRIMARY KEY, file_id, place, text);";
pub(crate) const TOKENIZER: &str =
    "tokenize = \"porter unicode61 remove_diacritics 2 categories 'L* N* M* Co'\"";
/// Tables that a database from release 0.6.0 lacks until its next change.
const ADDITIONS: &str = "
    CREATE TABLE readings (id INTEGER PRIMARY KEY, version, language);
    CREATE TABLE vectors (id INTEGER PRIMARY KEY, vector);
    CREATE TABLE embedder (model, sample);";
/// Delete the rows of those tables with their files and passages. `remove` relies on this.
const TRIGGERS: &str = "
    CREATE TRIGGER reading_ends AFTER DELETE ON files
        BEGIN DELETE FROM readings WHERE id = old.id; END;
    CREATE TRIGGER vector_ends AFTER DELETE ON passages
        BEGIN DELETE FROM vectors WHERE id = old.id; END;";
/// Raise this after the mend of a reader, and name the files that it concerns in [`OUTDATED`].
const READING_VERSION: u32 = 2;
/// Selects the files that are out of the search, because an earlier release may have misread them.
/// Release 0.6.0 has noted no reading. Release 0.7.0 could misread each format without a warning,
/// and the store has no originals to read again.
pub(crate) const OUTDATED: &str =
    "SELECT id FROM files LEFT JOIN readings USING (id) WHERE coalesce(version, 0) < 2";
const FILES_MAX: u32 = 500;
const STORE_BYTES_MAX: u64 = 500 << 20;

#[derive(Serialize)]
pub(crate) struct StoredFile {
    pub(crate) file: String,
    size: u32,
    pub(crate) passages: u32,
    updated_ms: i64,
    warning: String,
    pub(crate) request_id: String,
    pub(crate) outdated: bool,
    pub(crate) language: String,
    pub(crate) first_passages: Vec<Found>,
}

#[derive(Serialize)]
pub(crate) struct Found {
    #[serde(skip)]
    pub(crate) id: i64,
    file: String,
    place: String,
    pub(crate) text: String,
}

impl Found {
    pub(crate) fn bytes(&self) -> usize {
        self.file.len() + self.place.len() + self.text.len()
    }
}

pub(crate) struct Store {
    path: PathBuf,
    /// A folder that copies of HOME leave out.
    pub(crate) scratch: PathBuf,
}

fn has_additions(database: &Connection) -> Result<bool> {
    Ok(database.table_exists(Some("main"), "readings")?)
}

pub(crate) fn files(database: &Connection) -> Result<Vec<StoredFile>> {
    let mut select = database.prepare(&format!(
        "SELECT *, id IN ({OUTDATED}) AS outdated FROM files LEFT JOIN readings USING (id)
        ORDER BY file"
    ))?;
    let all = select.query_map([], |row| {
        Ok(StoredFile {
            file: row.get("file")?,
            size: row.get("size")?,
            passages: row.get("passages")?,
            updated_ms: row.get("updated_ms")?,
            warning: row.get("warning")?,
            request_id: row.get("request_id")?,
            outdated: row.get("outdated")?,
            language: row.get::<_, Option<String>>("language")?.unwrap_or_default(),
            first_passages: Vec::new(),
        })
    })?;
    Ok(all.collect::<Result<_, _>>()?)
}

/// Returns the first passages that fulfil an SQL condition, in the order of their files.
pub(crate) fn passages(
    database: &Connection,
    condition: &str,
    values: impl Params,
    limit: usize,
) -> Result<Vec<Found>> {
    let mut select = database.prepare(&format!(
        "SELECT passages.id, file, place, text FROM passages CROSS JOIN files ON files.id = file_id
        WHERE {condition} ORDER BY passages.id LIMIT {limit}"
    ))?;
    let all = select.query_map(values, |row| {
        Ok(Found { id: row.get(0)?, file: row.get(1)?, place: row.get(2)?, text: row.get(3)? })
    })?;
    Ok(all.collect::<Result<_, _>>()?)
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

    /// Opens the present state for reading. Missing tables appear as empty ones.
    pub(crate) fn open(&self) -> Result<Connection> {
        if !self.path.try_exists()? {
            let empty = Connection::open_in_memory()?;
            empty.execute_batch(&[SCHEMA, ADDITIONS].concat())?;
            return Ok(empty);
        }
        let database = Connection::open_with_flags(&self.path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        let format: u32 = database.pragma_query_value(None, "user_version", |it| it.get(0))?;
        ensure!(format == FORMAT, "its knowledge has the format {format}: upgrade this node");
        database.execute_batch("PRAGMA temp_store = MEMORY")?;
        if !has_additions(&database)? {
            database.execute_batch(&ADDITIONS.replace("TABLE", "TEMP TABLE"))?;
        }
        Ok(database)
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
            Connection::open(draft)?.execute_batch(&format!(
                "{SCHEMA} CREATE VIRTUAL TABLE words USING fts5(
                    text, content = '', contentless_delete = 1, {TOKENIZER})"
            ))?;
        }
        let database = Connection::open(draft)?;
        database.execute_batch(
            "PRAGMA journal_mode = OFF; PRAGMA temp_store = MEMORY; \
             PRAGMA secure_delete = ON; BEGIN",
        )?;
        if !has_additions(&database)? {
            database.execute_batch(&[ADDITIONS, TRIGGERS].concat())?;
        }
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

    pub(crate) fn change<T>(&self, edit: impl FnOnce(&Connection) -> Result<T>) -> Result<T> {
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
            let earlier = vectors::SetAside::take(database, file)?;
            remove(database, file)?;
            let count = u32::try_from(document.passages.len())?;
            let file_id = database
                .prepare("INSERT INTO files VALUES (NULL, ?, ?, ?, unixepoch() * 1000, ?, ?)")?
                .insert(params![file, size, count, document.warning, request_id])?;
            database.execute(
                "INSERT INTO readings VALUES (?, ?, ?)",
                params![file_id, READING_VERSION, language::of(document)],
            )?;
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
            earlier.give_back(database, file_id)
        })
    }

    /// Returns the number of removed files.
    pub(crate) fn delete(&self, file: &str) -> Result<usize> {
        if files(&self.open()?)?.iter().all(|it| it.file != file) {
            return Ok(0);
        }
        self.change(|database| remove(database, file))
    }
}
