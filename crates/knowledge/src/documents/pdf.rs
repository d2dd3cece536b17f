//! Reads a PDF with Poppler, which knows the most fonts and tells where each word stands.

mod blocks;
mod drawings;
mod invisible;
mod layout;
mod ligatures;
mod words;

use std::{
    io::{ErrorKind, Write},
    panic::{AssertUnwindSafe, catch_unwind},
    process::{Child, Command, Stdio},
    thread,
};

use anyhow::{Context, Result, bail, ensure};
use pdf_extract::{PlainTextOutput, output_doc_page};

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
fn start_poppler() -> Result<Option<Child>> {
    let started = Command::new("pdftotext")
        .args(["-bbox", "-cropbox", "-enc", "UTF-8", "-", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn();
    match started {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        started => started.map(Some).context(
            "needs pdftotext, which does not start: install poppler-utils on the node again",
        ),
    }
}

/// Returns the lines of all pages, or none if Poppler cannot open the file.
fn read_lines(mut poppler: Child, bytes: &[u8], faults: &mut Faults) -> Result<Option<Vec<Line>>> {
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
    Ok(status.success().then_some(lines))
}

fn add_without_poppler(document: &mut Document, bytes: &[u8], faults: &mut Faults) -> Result<()> {
    let pdf = pdf_extract::Document::load_mem(bytes).context(NO_PDF)?;
    for page in pdf.get_pages().into_keys() {
        let mut text = String::new();
        // The library panics at fonts that it does not know.
        let read =
            AssertUnwindSafe(|| output_doc_page(&pdf, &mut PlainTextOutput::new(&mut text), page));
        if !matches!(catch_unwind(read), Ok(Ok(()))) {
            text.clear();
        }
        if faults.check(page, text.split_whitespace()) {
            let place = format!("page {page}");
            text.lines().try_for_each(|line| document.add_line(&place, line))?;
        }
    }
    Ok(())
}

pub(super) fn add(document: &mut Document, bytes: &[u8]) -> Result<()> {
    let cleaned = invisible::remove(bytes)?;
    let (bytes, hidden) = cleaned.as_ref().map_or((bytes, &[][..]), |it| (&it.0[..], &it.1[..]));
    let mut faults = Faults::default();
    let lines = start_poppler()?.map(|it| read_lines(it, bytes, &mut faults)).transpose()?;
    let remedy = match lines {
        Some(Some(lines)) => layout::add(document, lines).map(|()| None)?,
        Some(None) => Some("save it again"),
        None => Some("install poppler-utils on the node, and add the file again"),
    };
    if let Some(remedy) = remedy {
        ensure!(hidden.is_empty(), "has invisible text, which only Poppler leaves out: {remedy}");
        faults = Faults::default();
        add_without_poppler(document, bytes, &mut faults)?;
        ensure!(
            !document.passages.is_empty(),
            "is a scan, or has fonts that only Poppler reads: {remedy}"
        );
        document.warn(&format!(
            "words and columns may be wrong, because Poppler has not read it: {remedy}"
        ));
    } else if document.passages.is_empty() {
        bail!(
            "has no text, as in a scan or a photo: run text recognition (OCR), or add the original"
        );
    }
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
