//! Reads a PDF with Poppler, which knows the most fonts and tells where each word stands.

mod blocks;
mod drawings;
mod invisible;
mod layout;
mod ligatures;
mod pictures;
mod words;

use std::{
    io::{BufReader, Write},
    panic::{AssertUnwindSafe, catch_unwind},
    process::{Child, ChildStdout, Command, Stdio},
    thread,
};

use anyhow::{Context, Result, ensure};

use self::{
    invisible::Versions,
    layout::Line,
    pictures::{EDGE_PIXELS, Picture, Pictures},
    words::{Area, Word},
};
use super::xml::walk;
use crate::passages::Document;

const NO_PDF: &str = "is no PDF, or is damaged: save it again";
const TOO_MUCH: &str = "is too much for the reader of PDFs: save it again, or in parts";
/// More words would not fit into the memory of the program.
const WORDS_MAX: usize = 3_000_000;
/// Fewer words tell nothing about the quality of a page.
const JUDGED_WORDS_MIN: usize = 10;

/// The pages that need a warning.
#[derive(Default)]
struct Faults {
    unread: Vec<u32>,
    fragmented: Vec<u32>,
    hidden: Vec<u32>,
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

/// Starts a program of Poppler as a child, which shares the user and the limits of this program.
fn start(program: &str, arguments: &[&str]) -> Result<Child> {
    Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .with_context(|| {
            format!("needs {program}, which does not start: install poppler-utils on the node")
        })
}

/// Lets Poppler list the words and draw the pages, and returns the lines of all pages.
fn run_poppler(bytes: &[u8], versions: &Versions, faults: &mut Faults) -> Result<Vec<Line>> {
    let cleaned: &[u8] = versions.cleaned.as_deref().unwrap_or(bytes);
    let draw = || start("pdftoppm", &["-cropbox", "-scale-to", &EDGE_PIXELS.to_string(), "-"]);
    let list: Child = start("pdftotext", &["-bbox", "-cropbox", "-enc", "UTF-8", "-", "-"])?;
    let mut children: [Child; 3] = [list, draw()?, draw()?];
    let lines: Result<Vec<Line>> = thread::scope(|scope| {
        for (child, bytes) in children.iter_mut().zip([cleaned, bytes, &versions.bare]) {
            let mut input = child.stdin.take().expect("the input is a pipe");
            scope.spawn(move || input.write_all(bytes));
        }
        let outputs = children.each_mut().map(|it| it.stdout.take().expect("the output is a pipe"));
        read_lines(outputs, cleaned, &versions.with_images, faults)
    });
    let [listed, _, _] = children.map(|mut it| it.wait());
    let lines: Vec<Line> = lines?;
    let status = listed?;
    ensure!(status.code().is_some(), TOO_MUCH);
    ensure!(status.success(), NO_PDF);
    Ok(lines)
}

fn read_lines(
    [output, whole, bare]: [ChildStdout; 3],
    bytes: &[u8],
    with_images: &[u32],
    faults: &mut Faults,
) -> Result<Vec<Line>> {
    let mut drawn: [BufReader<ChildStdout>; 2] = [whole, bare].map(BufReader::new);
    let mut page_edge: f32 = 0.0;
    let pdf = catch_unwind(|| pdf_extract::Document::load_mem(bytes).ok()).ok().flatten();
    let pages = pdf.as_ref().map(|it| it.get_pages()).unwrap_or_default();
    let mut lines = Vec::new();
    let mut words = Vec::new();
    let mut page = 0;
    let mut count = 0;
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
        } else if it.name == "page" {
            page_edge = edge("width").max(edge("height"));
        } else if it.name == "/page" {
            page += 1;
            let mut words = std::mem::take(&mut words);
            let [whole, bare] = drawn.each_mut().map(Picture::read);
            let (whole, bare): (Picture, Picture) = whole.zip(bare).context(TOO_MUCH)?;
            let pictures = Pictures { whole, bare, edge: page_edge };
            if pictures.remove_unseen(&mut words, with_images.contains(&page)) {
                faults.hidden.push(page);
            }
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
    })?;
    Ok(lines)
}

pub(super) fn add(document: &mut Document, bytes: &[u8]) -> Result<()> {
    let versions: Versions = invisible::prepare(bytes)?;
    let mut faults = Faults { hidden: versions.with_unseen.clone(), ..Faults::default() };
    layout::add(document, run_poppler(bytes, &versions, &mut faults)?)?;
    faults.hidden.sort_unstable();
    faults.hidden.dedup();
    ensure!(
        !document.passages.is_empty(),
        "has no text, as in a scan or a photo: run text recognition (OCR), or add the original"
    );
    for (fault, pages) in [
        ("pages without readable text", &faults.unread[..]),
        ("pages whose text is mostly fragments", &faults.fragmented),
        ("pages with invisible text that is left out", &faults.hidden),
    ] {
        if let Some(first) = pages.first() {
            document.warn(&format!("{fault}: {}, the first is page {first}", pages.len()));
        }
    }
    Ok(())
}
