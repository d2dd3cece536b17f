//! The files that owners give their bots: documents to search, and skills.

// A path to the folder lets each of these modules find its own folder.
#[path = "../../../crates/knowledge/src"]
pub mod readers {
    pub mod documents;
    pub mod passages;
    pub mod tables;
    pub mod word;
}

use std::io::{Cursor, Write};

use fleet_definition::bots::skills::flaw;
use fleet_proto::v1::Bot;
use fleet_text::guess::decode_any;
use zip::{CompressionMethod, ZipWriter, write::SimpleFileOptions};

use crate::{Check, Input};

pub const CHECKS: &[Check] = &[text_keeps_its_words, markup_of_word_is_read, skill_is_judged];

/// A passage with the beginning of its row.
const PASSAGE_BYTES_MAX: usize = 2_000;

fn read(name: &str, bytes: &[u8]) -> Option<String> {
    let passages = readers::documents::read(name, bytes).ok()?.passages;
    assert!(passages.iter().all(|it| (1..=PASSAGE_BYTES_MAX).contains(&it.text.len())));
    Some(passages.into_iter().map(|it| it.text).collect())
}

fn text_keeps_its_words(input: &Input) -> Option<()> {
    // A library reads PDF, and the line `sep=` is no content.
    let text = decode_any(&input.bytes).filter(|it| !it.starts_with(['%', 's']))?;
    let found = read(["a.csv", "a.md", "a.txt"][input.variant % 3], &input.bytes)?;
    let mut letters = found.chars();
    assert!(text.chars().filter(|it| it.is_alphanumeric()).all(|own| letters.any(|it| it == own)));
    Some(())
}

fn markup_of_word_is_read(input: &Input) -> Option<()> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    let plain = SimpleFileOptions::default().compression_method(CompressionMethod::Stored);
    archive.start_file("word/document.xml", plain).expect("room");
    archive.write_all(&input.bytes).expect("room");
    read("a.docx", archive.finish().expect("room").get_ref()).map(drop)
}

fn skill_is_judged(input: &Input) -> Option<()> {
    flaw(&Bot::default(), "menu/SKILL.md", &input.bytes).map(drop)
}
