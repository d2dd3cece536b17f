//! The program `fleet-knowledge`, which stores and searches the text of a bot's files.
//!
//! A node starts it for each request, as the bot's user, without a network, and with limits of time
//! and memory. So no parser of documents runs in the daemon, and an idle bot pays no memory.
//! The program reads one request as JSON, and writes one reply.
//!
//! - `upload.rs` joins the parts of a file.
//! - `documents.rs`, `tables.rs` and `word.rs` read it into the `passages.rs` that a search finds.
//! - `store.rs` keeps the passages in HOME, and searches them.

#![forbid(unsafe_code)]

mod documents;
mod passages;
mod store;
mod tables;
mod upload;
mod word;

use std::{env, io, panic::catch_unwind, path::Path};

use anyhow::{Result, anyhow};
use serde::Deserialize;
use serde_json::{Value, json};

use self::{
    store::Store,
    upload::{Part, Progress},
};

#[derive(Deserialize)]
#[serde(tag = "op")]
enum Request {
    #[serde(rename = "put_knowledge")]
    Put(Part),
    #[serde(rename = "list_knowledge")]
    List,
    #[serde(rename = "delete_knowledge")]
    Delete { file: String },
    #[serde(rename = "search_knowledge")]
    Search { query: String },
}

fn put(store: &Store, part: &Part) -> Result<Value> {
    let stored = || store.files().map(|all| all.into_iter().find(|it| it.file == part.file));
    if stored()?.is_none_or(|it| it.request_id != part.request_id) {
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
    Ok(json!({"files": Vec::from_iter(stored()?)}))
}

fn answer() -> Result<Value> {
    let store = Store::of(Path::new(&env::var("HOME")?));
    Ok(match serde_json::from_str(&io::read_to_string(io::stdin())?)? {
        Request::Put(part) => put(&store, &part)?,
        Request::List => json!({"files": store.files()?}),
        Request::Delete { file } => json!({"erased": store.delete(&file)?}),
        Request::Search { query } => json!({"passages": store.search(&query)?}),
    })
}

fn main() -> Result<()> {
    let reply =
        answer().unwrap_or_else(|why| json!({"error": "refused", "message": why.to_string()}));
    Ok(serde_json::to_writer(io::stdout().lock(), &reply)?)
}
