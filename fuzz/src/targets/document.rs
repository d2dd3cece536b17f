//! The files that owners give their bots: documents to search, and skills.

// A path to the folder lets each of these modules find its own folder.
#[path = "../../../crates/platform/knowledge/src"]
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

pub const CHECKS: &[Check] = &[
    text_keeps_its_words,
    markup_of_word_is_read,
    skill_is_judged,
    markup_of_xlsx_is_read,
    markup_of_ods_is_read,
    records_of_xls_are_read,
    workbooks_agree,
    comment_stays_out,
];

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
    // The reader of Markdown leaves out comments.
    let leads_nowhere = |rest: &str| rest.trim_start().starts_with(['#', '<']);
    (!text.contains("<!--") && !text.split("]:").skip(1).any(leads_nowhere)).then_some(())?;
    let found = read(["a.csv", "a.md", "a.txt"][input.variant % 3], &input.bytes)?;
    let mut letters = found.chars();
    assert!(text.chars().filter(|it| it.is_alphanumeric()).all(|own| letters.any(|it| it == own)));
    Some(())
}

fn zipped(parts: &[(&str, &[u8])]) -> Vec<u8> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    let plain = SimpleFileOptions::default().compression_method(CompressionMethod::Stored);
    for (name, bytes) in parts {
        archive.start_file(*name, plain).expect("room");
        archive.write_all(bytes).expect("room");
    }
    archive.finish().expect("room").into_inner()
}

fn markup_of_word_is_read(input: &Input) -> Option<()> {
    read("a.docx", &zipped(&[("word/document.xml", &input.bytes[..])])).map(drop)
}

fn skill_is_judged(input: &Input) -> Option<()> {
    flaw(&Bot::default(), "menu/SKILL.md", &input.bytes).map(drop)
}

fn read_xlsx(styles: &str, texts: &str, sheet: &str) -> Option<String> {
    const MAIN: &str = r#"<workbook><sheets><sheet name="s" r:id="1"/></sheets></workbook>"#;
    const RELATIONS: &str = r#"<Relationships><Relationship Id="1" Target="1.xml"/>
        <Relationship Id="2" Type="/styles" Target="2.xml"/>
        <Relationship Id="3" Type="/sharedStrings" Target="3.xml"/></Relationships>"#;
    // The part with the shared texts also serves as the sheet's drawing.
    const DRAWING: &str = r#"<Relationship Id="1" Type="/drawing" Target="3.xml"/>"#;
    let parts: [(&str, &[u8]); 6] = [
        ("xl/workbook.xml", MAIN.as_bytes()),
        ("xl/_rels/workbook.xml.rels", RELATIONS.as_bytes()),
        ("xl/1.xml", sheet.as_bytes()),
        ("xl/_rels/1.xml.rels", DRAWING.as_bytes()),
        ("xl/2.xml", styles.as_bytes()),
        ("xl/3.xml", texts.as_bytes()),
    ];
    read("a.xlsx", &zipped(&parts))
}

fn read_ods(content: &str) -> Option<String> {
    read("a.ods", &zipped(&[("content.xml", content.as_bytes())]))
}

fn record(kind: u16, data: &[u8]) -> Option<Vec<u8>> {
    let length: u16 = data.len().try_into().ok()?;
    Some([&kind.to_le_bytes()[..], &length.to_le_bytes()[..], data].concat())
}

fn read_xls(globals: &[u8], sheet: &[u8]) -> Option<String> {
    let begin: Vec<u8> = record(0x809, &[0, 6, 5, 0])?;
    let end: Vec<u8> = record(0x0a, &[])?;
    let mut stream: Vec<u8> = [&begin[..], globals].concat();
    // The record that names the sheet has 13 bytes.
    let offset: u32 = (stream.len() + 13 + end.len()).try_into().ok()?;
    stream.extend(record(0x85, &[&offset.to_le_bytes()[..], &b"\0\0\x01\0s"[..]].concat())?);
    stream.extend([&end[..], &begin[..], sheet, &end[..]].concat());
    let mut file = cfb::CompoundFile::create(Cursor::new(Vec::<u8>::new())).expect("room");
    let mut part = file.create_stream("Workbook").expect("room");
    part.write_all(&stream).expect("room");
    part.flush().expect("room");
    drop(part);
    read("a.xls", file.into_inner().get_ref())
}

/// The input has a line with the styles, a line with the shared texts, and the sheet.
fn markup_of_xlsx_is_read(input: &Input) -> Option<()> {
    let (styles, rest): (&str, &str) = input.text()?.split_once('\n')?;
    let (texts, sheet): (&str, &str) = rest.split_once('\n')?;
    read_xlsx(styles, texts, sheet).map(drop)
}

fn markup_of_ods_is_read(input: &Input) -> Option<()> {
    let text: &str = input.text()?;
    // A few bytes may repeat a cell up to the reader's limit of 5,000,000 cells.
    let has_tens: bool = input.bytes.windows(2).any(|it| it.iter().all(u8::is_ascii_digit));
    if has_tens && text.contains("repeated") {
        return None;
    }
    read_ods(text).map(drop)
}

/// Reads a record from each line. A hexadecimal word is two bytes, and another word is its letters.
fn records(lines: &str) -> Option<Vec<u8>> {
    let mut all: Vec<u8> = Vec::new();
    for line in lines.lines() {
        let mut bytes: Vec<u8> = Vec::new();
        for word in line.split(' ') {
            match u16::from_str_radix(word, 16) {
                Ok(number) => bytes.extend(number.to_le_bytes()),
                Err(_) => bytes.extend(word.bytes()),
            }
        }
        let (kind, data): (&[u8; 2], &[u8]) = bytes.split_first_chunk()?;
        all.extend(record(u16::from_le_bytes(*kind), data)?);
    }
    Some(all)
}

/// An empty line separates the records of the workbook from those of the sheet.
fn records_of_xls_are_read(input: &Input) -> Option<()> {
    let (globals, sheet): (&str, &str) = input.text()?.split_once("\n\n")?;
    read_xls(&records(globals)?, &records(sheet)?).map(drop)
}

/// Writes the same rows in three formats. In the input, `|` separates the cells.
fn workbooks_agree(input: &Input) -> Option<()> {
    // XLSX gives `_x` a meaning.
    let text: &str = input.text().filter(|it| !it.contains("_x"))?;
    let mut xlsx: String = String::new();
    let mut ods: String = String::new();
    let mut xls: Vec<u8> = Vec::new();
    for (row, line) in (0..50_u16).zip(text.lines()) {
        xlsx.push_str("<row>");
        ods.push_str("<table-row>");
        for (column, cell) in (0..50_u16).zip(line.split('|')) {
            let escaped: String = cell.replace('&', "&amp;").replace('<', "&lt;");
            xlsx.push_str(&["<c><is><t>", &escaped, "</t></is></c>"].concat());
            ods.push_str(&["<table-cell><p>", &escaped, "</p></table-cell>"].concat());
            let length: u16 = cell.encode_utf16().count().try_into().ok()?;
            let mut label: Vec<u8> = [row, column, 0, length].map(u16::to_le_bytes).concat();
            // This flag says that each letter has two bytes.
            label.push(1);
            label.extend(cell.encode_utf16().flat_map(u16::to_le_bytes));
            xls.extend(record(0x204, &label)?);
        }
        xlsx.push_str("</row>");
        ods.push_str("</table-row>");
    }
    let found: Option<String> = read_xlsx("", "", &xlsx);
    assert_eq!(found, read_ods(&format!("<table name=\"s\">{ods}</table>")));
    assert_eq!(found, read_xls(&[], &xls));
    assert!(found.is_some() || !text.starts_with(char::is_alphanumeric));
    Some(())
}

/// The first `@` of the input marks the place of a comment.
fn comment_stays_out(input: &Input) -> Option<()> {
    let text: &str = input.text().filter(|it| !it.contains('§'))?;
    // A file that begins like a PDF is read as one.
    let (before, after): (&str, &str) = text.split_once('@').filter(|_| !text.starts_with('%'))?;
    let found: String = read("a.md", format!("{before}<!-- § -->{after}").as_bytes())?;
    assert!(!found.contains('§'), "{found:?}");
    Some(())
}
