//! The program `fleet-knowledge`, which stores and searches the text of a bot's files.
//!
//! A node starts it for each request, as the bot's user, without a network, and with limits of time
//! and memory. So no parser of documents runs in the daemon, and an idle bot pays no memory.
//! The program reads one request as JSON, and writes one reply.
//!
//! - `upload.rs` joins the parts of a file.
//! - `documents.rs`, `tables.rs` and `word.rs` read it into the `passages.rs` that a search finds.
//! - `store.rs` keeps the passages in HOME, with their `language.rs` and their `vectors.rs`.
//! - `search.rs` finds them.

#![forbid(unsafe_code)]

mod documents;
mod language;
mod passages;
mod search;
mod store;
mod tables;
mod upload;
mod vectors;
mod word;

use std::{env, io, panic::catch_unwind, path::Path};

use anyhow::{Result, anyhow};
use serde::Deserialize;
use serde_json::{Value, json};

use self::{
    store::Store,
    upload::{Part, Progress},
    vectors::{Embedded, Embedder, Meaning},
};

/// Number of the passages that an upload shows.
const PREVIEW_PASSAGES: usize = 5;
/// Most passages in a page of an export.
const PAGE_PASSAGES: usize = 4_000;
/// Size of the texts at which such a page ends, in bytes. A reply may have 3 MiB, and JSON can make
/// a text six times as long.
const PAGE_BYTES: usize = 400_000;

#[derive(Deserialize)]
#[serde(tag = "op")]
enum Request {
    #[serde(rename = "put_knowledge")]
    Put(Part),
    #[serde(rename = "list_knowledge")]
    List,
    #[serde(rename = "export_knowledge")]
    Export { cursor: String },
    #[serde(rename = "delete_knowledge")]
    Delete { file: String },
    #[serde(rename = "search_knowledge")]
    Search { query: String, meaning: Option<Meaning>, context_tokens: Option<usize> },
    #[serde(rename = "list_unembedded")]
    ListUnembedded { embedder: Embedder },
    #[serde(rename = "put_vectors")]
    PutVectors { embedder: Embedder, vectors: Vec<Embedded> },
}

fn put(store: &Store, part: &Part) -> Result<Value> {
    let stored = |database: &_| {
        store::files(database).map(|all| all.into_iter().find(|it| it.file == part.file))
    };
    if stored(&store.open()?)?.is_none_or(|it| it.request_id != part.request_id) {
        let bytes = match part.add_to(&store.scratch)? {
            Progress::Open => return Ok(json!({})),
            Progress::Lost => return Ok(json!({"error": "upload_lost"})),
            Progress::Whole(bytes) => bytes,
        };
        let read = catch_unwind(|| documents::read(&part.file, &bytes));
        match read.unwrap_or_else(|_| Err(anyhow!("is damaged: save it again"))) {
            Ok(document) => store.put(part, &document)?,
            Err(why) => {
                return Ok(
                    json!({"error": "unreadable", "message": format!("{} {why}", part.file)}),
                );
            }
        }
    }
    let database = store.open()?;
    let mut files = Vec::from_iter(stored(&database)?);
    for it in &mut files {
        it.first_passages = store::passages(&database, "file = ?", [&it.file], PREVIEW_PASSAGES)?;
    }
    Ok(json!({"files": files, "coverage": vectors::coverage(&database, None)?}))
}

/// Returns one page of all passages. The cursor is the id of the page's first passage.
fn export(store: &Store, cursor: &str) -> Result<Value> {
    let Ok(first) = (if cursor.is_empty() { "0" } else { cursor }).parse::<i64>() else {
        return Ok(json!({"error": "bad_cursor"}));
    };
    let found = store::passages(&store.open()?, "passages.id >= ?", [first], PAGE_PASSAGES + 1)?;
    let mut bytes: usize = 0;
    let fitting = found.iter().take(PAGE_PASSAGES).take_while(|it| {
        let has_room: bool = bytes < PAGE_BYTES;
        bytes += it.bytes();
        has_room
    });
    let (page, rest) = found.split_at(fitting.count());
    let next: String = rest.first().map(|it| it.id.to_string()).unwrap_or_default();
    Ok(json!({"passages": page, "next": next}))
}

fn answer() -> Result<Value> {
    let store = Store::of(Path::new(&env::var("HOME")?));
    let mut reply: Value = match serde_json::from_str(&io::read_to_string(io::stdin())?)? {
        Request::Put(part) => put(&store, &part)?,
        Request::List => {
            let database = store.open()?;
            let coverage = vectors::coverage(&database, None)?;
            json!({"files": store::files(&database)?, "coverage": coverage})
        }
        Request::Export { cursor } => export(&store, &cursor)?,
        Request::Delete { file } => {
            let erased = store.delete(&file)?;
            json!({"erased": erased, "coverage": vectors::coverage(&store.open()?, None)?})
        }
        Request::Search { query, meaning, context_tokens } => {
            json!(search::run(&store.open()?, &query, meaning.as_ref(), context_tokens)?)
        }
        Request::ListUnembedded { embedder } => {
            let database = store.open()?;
            let coverage = vectors::coverage(&database, Some(&embedder))?;
            json!({"unembedded": vectors::lacking(&database, &embedder)?, "coverage": coverage})
        }
        Request::PutVectors { embedder, vectors } => {
            json!({"coverage": store.change(|it| vectors::put(it, &embedder, &vectors))?})
        }
    };
    let outdated = store::files(&store.open()?)?.into_iter().filter(|it| it.outdated);
    reply["outdated_files"] = outdated.count().into();
    Ok(reply)
}

fn main() -> Result<()> {
    let reply =
        answer().unwrap_or_else(|why| json!({"error": "refused", "message": why.to_string()}));
    Ok(serde_json::to_writer(io::stdout().lock(), &reply)?)
}
