//! Reads a PDF with Poppler, which knows the most fonts and tells where each word stands.

mod blocks;
mod drawings;
mod invisible;
mod layout;
mod ligatures;
mod words;

use std::{
    io::Write,
    panic::{AssertUnwindSafe, catch_unwind},
    process::{Child, Command, Stdio},
    thread,
};

use anyhow::{Context, Result, ensure};

use self::{
    layout::Line,
    words::{Area, Word},
};
use super::xml::walk;
use crate::passages::Document;

const NO_PDF: &str = "is no PDF, or is damaged: save it again";
/// More words would not fit into the memory of the program.
const WORDS_MAX: usize = 3_000_000;
/// Fewer words tell nothing about the quality of a page.
const JUDGED_WORDS_MIN: usize = 10;

/// The pages that need a warning.
#[derive(Default)]
struct Faults {
    unread: Vec<u32>,
    fragmented: Vec<u32>,
}

impl Faults {
    /// Returns whether a page has text.
    fn check<'a>(&mut self, page: u32, words: impl Iterator<Item = &'a str>) -> bool {
        let is_noise = |it| matches!(it, '\0'..' ' | '\u{e000}'..='\u{f8ff}' | '\u{fffd}');
        let words = Vec::from_iter(
            words.filter(|it| it.contains(|it: char| it.is_alphabetic() || is_noise(it))),
        );
        // A single letter is a whole word in Chinese, but seldom in a script with capitals.
        let is_letter =
            |it: &str| it.chars().count() == 1 && it.to_lowercase() != it.to_uppercase();
        let fragments = words.iter().filter(|it| is_letter(it) || it.contains(is_noise)).count();
        if words.is_empty() {
            self.unread.push(page);
        } else if words.len() >= JUDGED_WORDS_MIN && 2 * fragments > words.len() {
            self.fragmented.push(page);
        }
        !words.is_empty()
    }
}

/// Starts Poppler as a child, which shares the user and the limits of this program.
fn start_poppler() -> Result<Child> {
    Command::new("pdftotext")
        .args(["-bbox", "-cropbox", "-enc", "UTF-8", "-", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .context("needs pdftotext, which does not start: install poppler-utils on the node")
}

/// Returns the lines of all pages.
fn read_lines(mut poppler: Child, bytes: &[u8], faults: &mut Faults) -> Result<Vec<Line>> {
    let (mut input, output) = poppler.stdin.take().zip(poppler.stdout.take()).context(NO_PDF)?;
    let pdf = catch_unwind(|| pdf_extract::Document::load_mem(bytes).ok()).ok().flatten();
    let pages = pdf.as_ref().map(|it| it.get_pages()).unwrap_or_default();
    let mut lines = Vec::new();
    let mut words = Vec::new();
    let mut page = 0;
    let mut count = 0;
    let walked = thread::scope(|scope| {
        scope.spawn(move || input.write_all(bytes));
        walk(output, &["word", "head"], |it| {
            let edge = |name| it.number(name).filter(|it: &f32| it.is_finite()).unwrap_or(0.0);
            if it.name == "word" {
                let area = Area {
                    left: edge("xMin"),
                    right: edge("xMax"),
                    top: edge("yMin"),
                    bottom: edge("yMax"),
                };
                words.push(Word::new(area, it.own_text()));
                count += 1;
                ensure!(count <= WORDS_MAX, "has more than {WORDS_MAX} words: divide it");
            } else if it.name == "/page" {
                page += 1;
                let mut words = std::mem::take(&mut words);
                if faults.check(page, words.iter().map(|it| it.text.as_str())) {
                    if let Some((pdf, id)) = pdf.as_ref().zip(pages.get(&page)) {
                        // A panic of the library costs only the marks of this page.
                        let apply = || drawings::apply(pdf, page, *id, &mut words);
                        let _ = catch_unwind(AssertUnwindSafe(apply));
                    }
                    lines.extend(words::lines(page, words));
                }
            }
            Ok(())
        })
    });
    let status = poppler.wait()?;
    walked?;
    ensure!(
        status.code().is_some(),
        "is too much for the reader of PDFs: save it again, or in parts"
    );
    ensure!(status.success(), NO_PDF);
    Ok(lines)
}

pub(super) fn add(document: &mut Document, bytes: &[u8]) -> Result<()> {
    let cleaned = invisible::remove(bytes)?;
    let (bytes, hidden) = cleaned.as_ref().map_or((bytes, &[][..]), |it| (&it.0[..], &it.1[..]));
    let mut faults = Faults::default();
    layout::add(document, read_lines(start_poppler()?, bytes, &mut faults)?)?;
    ensure!(
        !document.passages.is_empty(),
        "has no text, as in a scan or a photo: run text recognition (OCR), or add the original"
    );
    for (fault, pages) in [
        ("pages without readable text", &faults.unread[..]),
        ("pages whose text is mostly fragments", &faults.fragmented),
        ("pages with invisible text that is left out", hidden),
    ] {
        if let Some(first) = pages.first() {
            document.warn(&format!("{fault}: {}, the first is page {first}", pages.len()));
        }
    }
    Ok(())
}
