//! Checks that the passages of each format say what the owner of the file sees.

#![allow(clippy::unwrap_used, reason = "a test may")]

mod numbers;
mod pdf;
mod tables;
mod texts;
mod workbooks;

use std::{
    io::{Cursor, Write},
    process::{Command, Stdio},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use tempfile::TempDir;
use zip::{ZipWriter, write::SimpleFileOptions};

#[derive(Debug)]
struct Reading {
    /// The place and the text of each passage.
    passages: Vec<(String, String)>,
    warning: String,
}

/// Adds a file after a shell has run `setup`, and returns the reading or the refusal.
fn try_read(setup: &str, file: &str, bytes: &[u8]) -> Result<Reading, String> {
    let home = TempDir::new().unwrap();
    let mut child = Command::new("/bin/sh")
        .args(["-c", &format!("{setup}\nexec \"$0\""), env!("CARGO_BIN_EXE_fleet-knowledge")])
        .env_clear()
        .env("HOME", home.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let request = json!({
        "op": "put_knowledge", "file": file, "size": bytes.len(), "offset": 0,
        "data": BASE64_STANDARD.encode(bytes), "request_id": "1",
    });
    child.stdin.take().unwrap().write_all(request.to_string().as_bytes()).unwrap();
    let reply: Value = serde_json::from_slice(&child.wait_with_output().unwrap().stdout).unwrap();
    let warning = reply["files"][0]["warning"].as_str().ok_or(reply.to_string())?.into();
    let database = rusqlite::Connection::open(home.path().join(".fleet-knowledge.sqlite")).unwrap();
    let mut query = database.prepare("SELECT place, text FROM passages ORDER BY id").unwrap();
    let passages = query.query_map([], |it| it.try_into()).unwrap().map(Result::unwrap).collect();
    Ok(Reading { passages, warning })
}

fn read(file: &str, bytes: impl AsRef<[u8]>) -> Reading {
    try_read("", file, bytes.as_ref()).unwrap()
}

impl Reading {
    /// Returns the first passage with a word, as `[place] text`.
    #[track_caller]
    fn with(&self, word: &str) -> String {
        let found = self.passages.iter().find(|it| it.1.contains(word));
        let Some((place, text)) = found else { panic!("no passage has {word}: {self:#?}") };
        format!("[{place}] {text}")
    }

    fn has(&self, word: &str) -> bool {
        self.passages.iter().any(|it| it.0.contains(word) || it.1.contains(word))
    }
}

fn zipped(parts: &[(&str, &str)]) -> Vec<u8> {
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, text) in parts {
        zip.start_file(*name, SimpleFileOptions::default()).unwrap();
        zip.write_all(text.as_bytes()).unwrap();
    }
    zip.finish().unwrap().into_inner()
}
