//! Reads the paragraphs, headings and tables of a DOCX file.

use std::{
    io::{BufReader, Cursor, Read},
    mem::take,
};

use anyhow::{Context, Result, ensure};
use quick_xml::{Reader, escape::unescape, events::Event};
use zip::ZipArchive;

use crate::{
    passages::{Document, TEXT_BYTES_MAX},
    tables::{Row, add_rows},
};

const DAMAGED: &str = "is no DOCX, or has a password: save it again without one";
/// Word wraps each text in about this many times as much markup.
const MARKUP_PER_TEXT: u64 = 10;
/// A table of Word has no more columns.
const COLUMNS_MAX: usize = 63;
/// Parts of the names of heading styles in several languages.
const HEADINGS: [&str; 5] = ["Heading", "Tit", "berschrift", "tulo", "Kop"];

#[derive(Default)]
struct Position {
    text: String,
    is_in_text: bool,
    is_heading: bool,
    /// Number of open tables. An inner table counts as text of its cell.
    depth: usize,
    /// Number of further columns that the open cell covers.
    covered: usize,
    row: Row,
    rows: Vec<Row>,
}

impl Position {
    fn enter(&mut self, name: &str, value: &str) {
        match name {
            "t" => self.is_in_text = true,
            "tab" | "br" | "cr" => self.text.push(' '),
            "noBreakHyphen" => self.text.push('-'),
            "p" => self.is_heading = false,
            "pStyle" => self.is_heading = HEADINGS.iter().any(|it| value.contains(it)),
            "gridSpan" if self.depth == 1 => {
                self.covered = value.parse().unwrap_or(1).clamp(1, COLUMNS_MAX) - 1
            }
            "tbl" => self.depth += 1,
            _ => {}
        }
    }

    fn leave(&mut self, name: &str, document: &mut Document) -> Result<()> {
        match (name, self.depth) {
            ("t", _) => self.is_in_text = false,
            ("p", 0) if self.is_heading => document.add_heading(&take(&mut self.text))?,
            ("p", 0) => document.add_line("", &take(&mut self.text))?,
            ("p", _) => self.text.push(' '),
            ("tc", 1) => {
                self.row.push(take(&mut self.text));
                self.row.extend(vec![String::new(); take(&mut self.covered)]);
            }
            ("tr", 1) => self.rows.push(take(&mut self.row)),
            ("tbl", 1) => {
                self.depth = 0;
                add_rows(document, take(&mut self.rows))?;
            }
            ("tbl", 2..) => self.depth -= 1,
            _ => {}
        }
        Ok(())
    }
}

fn add_part(document: &mut Document, part: impl Read) -> Result<()> {
    let mut reader = Reader::from_reader(BufReader::new(part));
    reader.config_mut().expand_empty_elements = true;
    let mut position = Position::default();
    let mut buffer = Vec::new();
    loop {
        match reader.read_event_into(&mut buffer).context(DAMAGED)? {
            Event::Start(tag) => {
                let value = tag.attributes().flatten().next().map(|it| it.value);
                position.enter(tag.local_name().as_ref(), &value.unwrap_or_default());
            }
            Event::End(tag) => position.leave(tag.local_name().as_ref(), document)?,
            Event::Text(text) if position.is_in_text => position.text += &text,
            Event::GeneralRef(name) if position.is_in_text => {
                position.text += &unescape(&format!("&{};", &*name)).context(DAMAGED)?;
            }
            Event::Eof => return Ok(()),
            _ => {}
        }
        buffer.clear();
    }
}

pub(crate) fn add(document: &mut Document, bytes: &[u8]) -> Result<()> {
    let mut archive = ZipArchive::new(Cursor::new(bytes)).context(DAMAGED)?;
    for index in 0..archive.len() {
        let part = archive.by_index(index).context(DAMAGED)?;
        // The address and the opening hours often stand in a footer.
        let is_text = ["word/document", "word/header", "word/foot"]
            .iter()
            .any(|it| part.name_raw().starts_with(it.as_bytes()));
        if is_text {
            ensure!(
                part.size() / MARKUP_PER_TEXT <= TEXT_BYTES_MAX as u64,
                "has too much text: divide it"
            );
            document.add_heading("")?;
            add_part(document, part)?;
        }
    }
    Ok(())
}
