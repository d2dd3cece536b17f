//! Reads a file by the ending of its name. An error is a sentence that follows that name.

mod markdown;
pub(crate) mod marks;
mod pdf;
pub(crate) mod xml;

use anyhow::{Context, Result, bail, ensure};
use fleet_text::guess::decode_any;

use crate::{
    passages::Document,
    tables::{csv, workbook},
    word,
};

const NO_TEXT: &str = "is no text, or UTF-16 without a byte order mark: give it the ending of its \
                       format, or save it as UTF-8";
/// Fewer letters beyond ASCII make the guess of an encoding unreliable.
const TELLING_LETTERS_MIN: usize = 12;

fn is_encoding_in_doubt(bytes: &[u8]) -> bool {
    // UTF-16 and the formats of office programs have zeros.
    let is_text = !bytes.contains(&0) && !bytes.starts_with(b"%PDF-");
    is_text
        && str::from_utf8(bytes).is_err()
        && bytes.iter().filter(|it| !it.is_ascii()).count() < TELLING_LETTERS_MIN
}

pub(crate) fn read(name: &str, bytes: &[u8]) -> Result<Document> {
    ensure!(!bytes.is_empty(), "is empty: save it again");
    let mut document = Document::default();
    let text = || decode_any(bytes).context(NO_TEXT);
    match name.rsplit_once('.').unwrap_or_default().1.to_lowercase().as_str() {
        _ if bytes.starts_with(b"%PDF-") => pdf::add(&mut document, bytes),
        "pdf" => pdf::add(&mut document, bytes),
        "docx" => word::add(&mut document, bytes),
        "xlsx" | "xls" | "ods" => workbook::add(&mut document, bytes),
        "csv" | "tsv" => csv::add(&mut document, &text()?),
        "txt" if csv::has_tabs(&text()?) => csv::add(&mut document, &text()?),
        "md" | "markdown" | "txt" | "" => markdown::add(&mut document, &text()?),
        _ => bail!("has an unknown format: save it as PDF, DOCX, XLSX, CSV, Markdown or text"),
    }?;
    if is_encoding_in_doubt(bytes) {
        document.warn("few letters tell its encoding, so check them, or save it as UTF-8");
    }
    document.warn_of_tallies();
    if document.passages.is_empty() {
        ensure!(document.warning.is_empty(), "shows no text: {}", document.warning);
        bail!("has no text, and the bot cannot search pictures");
    }
    Ok(document)
}
