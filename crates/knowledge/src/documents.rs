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

pub(crate) fn read(name: &str, bytes: &[u8]) -> Result<Document> {
    ensure!(!bytes.is_empty(), "is empty: save it again");
    let mut document = Document::default();
    let text = || decode_any(bytes).context("is no text: give it the ending of its format");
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
    document.warn_of_tallies();
    if document.passages.is_empty() {
        ensure!(document.warning.is_empty(), "shows no text: {}", document.warning);
        bail!("has no text, and the bot cannot search pictures");
    }
    Ok(document)
}
