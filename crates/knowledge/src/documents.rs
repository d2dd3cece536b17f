//! Reads a file by the ending of its name. An error is a sentence that follows that name.

use std::panic::{AssertUnwindSafe, catch_unwind};

use anyhow::{Context, Result, bail, ensure};
use fleet_text::guess::decode_any;
use pdf_extract::{PlainTextOutput, output_doc_page};

use crate::{passages::Document, tables, word};

fn has_words(text: &str) -> bool {
    text.contains(char::is_alphabetic)
}

fn text_of_page(pdf: &pdf_extract::Document, page: u32) -> Option<String> {
    let mut text = String::new();
    // The library panics at fonts that it does not know.
    let read =
        AssertUnwindSafe(|| output_doc_page(pdf, &mut PlainTextOutput::new(&mut text), page));
    catch_unwind(read).ok()?.ok()?;
    Some(text).filter(|it| has_words(it))
}

fn add_pdf(document: &mut Document, bytes: &[u8]) -> Result<()> {
    let pdf = pdf_extract::Document::load_mem(bytes)
        .context("is no PDF, or is damaged: save it again")?;
    ensure!(!pdf.is_encrypted(), "has a password: save it without one");
    let mut unread = Vec::new();
    for page in pdf.get_pages().into_keys() {
        let Some(text) = text_of_page(&pdf, page) else {
            unread.push(page);
            continue;
        };
        let lines = Vec::from_iter(text.lines().filter(|it| !it.trim().is_empty()));
        let has_number = |at: usize| lines.get(at).is_some_and(|it| it.contains(char::is_numeric));
        for (at, line) in lines.iter().enumerate() {
            // A PDF marks no tables, so the words above lines with numbers count as their headings.
            if !has_number(at) && has_number(at + 1) && has_number(at + 2) {
                document.set_topic(line);
            }
            document.add_line(&format!("page {page}"), line)?;
        }
    }
    ensure!(
        !document.passages.is_empty(),
        "has no text, as in a scan or a photo: run text recognition (OCR), or add the original"
    );
    if let Some(first) = unread.first() {
        document.warning =
            format!("pages without readable text: {}, the first is page {first}", unread.len());
    }
    Ok(())
}

fn add_markdown(document: &mut Document, text: &str) -> Result<()> {
    let is_rule = |line: &&str| {
        line.contains('|') && line.contains('-') && line.chars().all(|it| "|-: \t".contains(it))
    };
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        if line.contains('|') && lines.next_if(is_rule).is_some() {
            let below = std::iter::from_fn(|| lines.next_if(|it| it.contains('|')));
            let cells = |row: &str| row.trim().split('|').map(String::from).collect();
            tables::add_rows(document, [line].into_iter().chain(below).map(cells))?;
        } else if line.starts_with('#') {
            document.add_heading(line.trim_start_matches('#'))?;
        } else {
            document.add_line("", line)?;
        }
    }
    Ok(())
}

pub(crate) fn read(name: &str, bytes: &[u8]) -> Result<Document> {
    ensure!(!bytes.is_empty(), "is empty: save it again");
    let mut document = Document::default();
    let text = || decode_any(bytes).context("is no text: give it the ending of its format");
    match name.rsplit_once('.').unwrap_or_default().1.to_lowercase().as_str() {
        _ if bytes.starts_with(b"%PDF-") => add_pdf(&mut document, bytes),
        "pdf" => add_pdf(&mut document, bytes),
        "docx" => word::add(&mut document, bytes),
        "xlsx" | "xls" | "ods" => tables::add_workbook(&mut document, bytes),
        "csv" | "tsv" => tables::add_csv(&mut document, &text()?),
        "txt" if tables::has_tabs(&text()?) => tables::add_csv(&mut document, &text()?),
        "md" | "markdown" | "txt" | "" => add_markdown(&mut document, &text()?),
        _ => bail!("has an unknown format: save it as PDF, DOCX, XLSX, CSV, Markdown or text"),
    }?;
    ensure!(!document.passages.is_empty(), "has no text, and the bot cannot search pictures");
    Ok(document)
}
