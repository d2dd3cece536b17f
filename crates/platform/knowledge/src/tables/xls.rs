//! Reads the XLS of Excel 97 and later. The names of records are those of Microsoft's [MS-XLS].

use std::io::{Cursor, Read};

use anyhow::{Context, Result, ensure};

use super::{
    formats::{RichText, Styles},
    sheet::{Area, DRAWINGS, HEIGHT_MIN, Position, Sheet, WIDTH_MIN},
    workbook::{HIDDEN_SHEETS, NO_WORKBOOK},
};
use crate::{
    documents::{
        marks::{Color, Look, SIZE_MIN},
        xml::DAMAGED,
    },
    passages::Document,
};

const FORMULA: u16 = 0x06;
const EOF: u16 = 0x0a;
const DATE_1904: u16 = 0x22;
const FILE_PASS: u16 = 0x2f;
const FONT: u16 = 0x31;
const CONTINUE: u16 = 0x3c;
const WRITE_ACCESS: u16 = 0x5c;
const OBJ: u16 = 0x5d;
const COL_INFO: u16 = 0x7d;
const BOUND_SHEET: u16 = 0x85;
const MUL_RK: u16 = 0xbd;
const XF: u16 = 0xe0;
const MERGE_CELLS: u16 = 0xe5;
const SST: u16 = 0xfc;
const LABEL_SST: u16 = 0xfd;
const COND_FMT: u16 = 0x1b0;
const CF: u16 = 0x1b1;
const HLINK: u16 = 0x1b8;
const NUMBER: u16 = 0x203;
const LABEL: u16 = 0x204;
const BOOL_ERR: u16 = 0x205;
const STRING: u16 = 0x207;
const ROW: u16 = 0x208;
const RK: u16 = 0x27e;
const FORMAT: u16 = 0x41e;
const BOF: u16 = 0x809;
/// The kinds of objects that cover cells: rectangle, oval, chart, text box, picture, polygon, shape.
const COVERS: [u32; 7] = [2, 3, 5, 6, 8, 9, 0x1e];
/// The class id that precedes the address of a link.
const URL_MONIKER: [u8; 16] = 0x0ba9_4b00_aa00_828c_11ce_baf9_79ea_c9e0_u128.to_le_bytes();

/// The unread part of a record, and of the stream behind it.
struct Record<'a> {
    data: &'a [u8],
    rest: &'a [u8],
}

impl Record<'_> {
    /// Goes on to the next record, and returns its kind.
    fn advance(&mut self) -> Option<u16> {
        let (&[low, high, short, long], rest) = self.rest.split_first_chunk()?;
        (self.data, self.rest) = rest.split_at_checked(u16::from_le_bytes([short, long]).into())?;
        Some(u16::from_le_bytes([low, high]))
    }

    fn bytes<const N: usize>(&mut self) -> Option<[u8; N]> {
        let mut bytes = [0; N];
        for byte in &mut bytes {
            while self.data.is_empty() {
                self.advance().filter(|it| *it == CONTINUE)?;
            }
            *byte = *self.data.split_off_first()?;
        }
        Some(bytes)
    }

    fn word(&mut self) -> Option<u16> {
        self.bytes().map(u16::from_le_bytes)
    }

    fn words<const N: usize>(&mut self) -> Option<[u32; N]> {
        let words: Option<Vec<_>> = (0..N).map(|_| self.word().map(u32::from)).collect();
        words?.try_into().ok()
    }

    fn rich_text(&mut self, length: u16, fonts: &[Look]) -> Option<RichText> {
        let [mut flags] = self.bytes()?;
        let run_count = if flags & 8 == 0 { 0 } else { self.word()? };
        let phonetic_bytes = if flags & 4 == 0 { 0 } else { u32::from_le_bytes(self.bytes()?) };
        let mut units = Vec::new();
        for _ in 0..length {
            // Each further record says again how wide the letters are.
            if self.data.is_empty() {
                [flags] = self.bytes()?;
            }
            units.push(if flags & 1 == 0 { self.bytes::<1>()?[0].into() } else { self.word()? });
        }
        let mut text = RichText::with_capacity(usize::from(run_count) + 1);
        let mut look = None;
        let mut start = 0;
        for _ in 0..run_count {
            let end = usize::from(self.word()?).clamp(start, units.len());
            text.push((look, String::from_utf16_lossy(&units[start..end])));
            look = fonts.get(usize::from(self.word()?)).copied();
            start = end;
        }
        text.push((look, String::from_utf16_lossy(&units[start..])));
        (0..phonetic_bytes).try_for_each(|_| self.bytes::<1>().map(drop))?;
        Some(text)
    }

    fn text(&mut self, fonts: &[Look]) -> Option<RichText> {
        let length = self.word()?;
        self.rich_text(length, fonts)
    }

    /// Reads a number in the short form, whose lowest bits mean "hundredths" and "whole".
    fn short_number(&mut self) -> Option<f64> {
        let bits = u32::from_le_bytes(self.bytes()?);
        let whole = f64::from(bits.cast_signed() >> 2);
        let value = if bits & 2 == 0 { f64::from_bits(u64::from(bits & !3) << 32) } else { whole };
        Some(if bits & 1 == 0 { value } else { value / 100.0 })
    }

    /// Reads the look of a conditional format. Another format of numbers counts as hiding them.
    fn conditional_look(&mut self) -> Option<Look> {
        let [_, _, _, _, parts, _] = self.words()?;
        let has = |bit: u32| parts & (1 << (bit - 16)) != 0;
        let mut look = Look { is_hidden: has(25), ..Look::default() };
        if has(26) && !look.is_hidden {
            let font: [u8; 118] = self.bytes()?;
            look.is_struck = font[68] & !font[88] & 0x80 != 0;
            look.color = Color::of_palette(u32::from_le_bytes(*font[80..].first_chunk()?));
        }
        if has(29) && !has(18) && !look.is_hidden {
            // The alignment and the borders lie before the background.
            for _ in [27, 28].into_iter().filter(|bit| has(*bit)) {
                self.bytes::<8>()?;
            }
            look.fill = Color::of_palette((self.words::<2>()?[1] >> 7) & 0x7f);
        }
        Some(look)
    }

    fn link(&mut self) -> Option<(Position, String)> {
        let [row, _, column] = self.words()?;
        let at = self.data.windows(URL_MONIKER.len()).position(|it| it == URL_MONIKER)?;
        self.data = self.data.get(at + URL_MONIKER.len() + size_of::<u32>()..)?;
        let units = self.data.as_chunks().0.iter().map(|it| u16::from_le_bytes(*it));
        let units = Vec::from_iter(units.take_while(|it| *it != 0));
        Some(((row, column), String::from_utf16_lossy(&units)))
    }
}

enum Value {
    Number(f64),
    Text(RichText),
}

fn truth_or_error(value: u8, is_error: bool) -> Value {
    let text = if is_error { "#ERROR" } else { ["FALSE", "TRUE"][usize::from(value != 0)] };
    Value::Text(vec![(None, text.into())])
}

#[derive(Default)]
struct Workbook {
    styles: Styles,
    texts: Vec<RichText>,
    /// The offset and the name of each visible sheet.
    sheets: Vec<(u32, String)>,
}

impl Workbook {
    fn read_global(
        &mut self,
        kind: u16,
        record: &mut Record<'_>,
        document: &mut Document,
    ) -> Option<()> {
        let styles = &mut self.styles;
        match kind {
            DATE_1904 if record.word()? == 1 => styles.count_from_1904(),
            // LibreOffice names itself as the author.
            WRITE_ACCESS => styles.is_of_excel = record.data.get(3..7) != Some(b"Calc"),
            FONT => {
                let [twips, flags, color, weight, script] = record.words()?;
                let look = Look {
                    is_struck: flags & 8 != 0,
                    is_raised: script == 1,
                    is_bold: weight > 400,
                    is_tiny: f64::from(twips) < 20.0 * SIZE_MIN,
                    color: Color::of_palette(color),
                    ..Look::default()
                };
                // No font has the index 4.
                styles.fonts.extend(vec![look; if styles.fonts.len() == 4 { 2 } else { 1 }]);
            }
            FORMAT => drop(styles.codes.insert(record.word()?.into(), record.text(&[])?.pop()?.1)),
            XF => {
                let fill: Option<Color> = match *record.data {
                    [.., pattern, color, _] if pattern >> 2 == 1 => {
                        Color::of_palette((color & 0x7f).into()).or(Some(Color::Mixed))
                    }
                    [.., pattern, _, _] if pattern >> 2 > 1 => Some(Color::Mixed),
                    _ => None,
                };
                styles.cells.push((record.word()?.into(), record.word()?.into(), fill));
            }
            BOUND_SHEET => {
                let offset = u32::from_le_bytes(record.bytes()?);
                let [state, _, length] = record.bytes()?;
                match state & 3 {
                    0 => self.sheets.push((offset, record.rich_text(length.into(), &[])?.pop()?.1)),
                    _ => document.warn(HIDDEN_SHEETS),
                }
            }
            SST => {
                // The stated number of texts is wrong in some exports.
                record.bytes::<8>()?;
                while !record.data.is_empty() || record.rest.starts_with(&CONTINUE.to_le_bytes()) {
                    self.texts.push(record.text(&styles.fonts)?);
                }
            }
            _ => {}
        }
        Some(())
    }

    /// Returns the position, the style and the value of each cell in a record.
    fn cells(&self, kind: u16, record: &mut Record<'_>) -> Option<Vec<(Position, u16, Value)>> {
        let [row, column] = record.words()?;
        if matches!(kind, RK | MUL_RK) {
            let columns = (column..).take(record.data.len() / 6);
            let cell =
                |it| Some(((row, it), record.word()?, Value::Number(record.short_number()?)));
            return columns.map(cell).collect();
        }
        let style = record.word()?;
        let value = match kind {
            LABEL => Value::Text(record.text(&[])?),
            LABEL_SST => {
                Value::Text(self.texts.get(u32::from_le_bytes(record.bytes()?) as usize)?.clone())
            }
            BOOL_ERR => {
                record.bytes().map(|[value, is_error]| truth_or_error(value, is_error == 1))?
            }
            _ => match record.bytes::<8>()? {
                // The text of a formula follows in a record of its own.
                [0, .., 0xff, 0xff] => {
                    while record.advance()? != STRING {}
                    Value::Text(record.text(&[])?)
                }
                [kind @ (1 | 2), _, value, .., 0xff, 0xff] => truth_or_error(value, kind == 2),
                [.., 0xff, 0xff] => Value::Text(RichText::new()),
                bytes => Value::Number(f64::from_le_bytes(bytes)),
            },
        };
        Some(vec![((row, column), style, value)])
    }

    fn sheet(&mut self, record: &mut Record<'_>, document: &mut Document) -> Result<Sheet> {
        let mut sheet = Sheet::default();
        // A chart lies inside its sheet, and has cells of its own.
        let mut depth = 0;
        let mut conditional: Option<Area> = None;
        loop {
            match record.advance().context(DAMAGED)? {
                BOF => depth += 1,
                EOF if depth <= 1 => return Ok(sheet),
                EOF => depth -= 1,
                _ if depth > 1 => {}
                kind @ (RK | MUL_RK | NUMBER | FORMULA | LABEL | LABEL_SST | BOOL_ERR) => {
                    for (position, style, value) in self.cells(kind, record).context(DAMAGED)? {
                        let runs = match value {
                            Value::Number(it) => self.styles.number(style.into(), it, document),
                            Value::Text(it) => self.styles.text(style.into(), &it),
                        };
                        sheet.push(position, &runs)?;
                    }
                }
                ROW => {
                    let [row, _, _, height, _, _, flags] = record.words().context(DAMAGED)?;
                    let is_low =
                        flags & 0x40 != 0 && f64::from(height & 0x7fff) / 20.0 < HEIGHT_MIN;
                    sheet.hidden_rows.0.extend((flags & 0x20 != 0 || is_low).then_some((row, row)));
                }
                COL_INFO => {
                    let [first, last, width, _, flags] = record.words().context(DAMAGED)?;
                    sheet.hidden_columns.0.extend(
                        (flags & 1 != 0 || f64::from(width) / 256.0 < WIDTH_MIN)
                            .then_some((first, last)),
                    );
                }
                MERGE_CELLS => {
                    for _ in 0..record.word().context(DAMAGED)? {
                        let [top, bottom, left, right] = record.words().context(DAMAGED)?;
                        sheet.merges.push(((top, left), (bottom, right)));
                    }
                }
                COND_FMT => {
                    let [_, _, top, bottom, left, right] = record.words().context(DAMAGED)?;
                    conditional = Some(((top, left), (bottom, right)));
                }
                CF => sheet
                    .check_condition(conditional, record.conditional_look().context(DAMAGED)?)?,
                OBJ if let Some([_, _, kind]) = record.words() => {
                    ensure!(!COVERS.contains(&kind), DRAWINGS);
                }
                HLINK => sheet.links.extend(record.link()),
                _ => {}
            }
        }
    }
}

/// Returns the records of a file, if it has this format.
pub(super) fn stream(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut file = cfb::CompoundFile::open(Cursor::new(bytes)).ok()?;
    let mut stream = Vec::new();
    file.open_stream("Workbook").ok()?.take(bytes.len() as u64).read_to_end(&mut stream).ok()?;
    let mut record = Record { data: &[], rest: &stream };
    (record.advance()? == BOF && record.word()? == 0x600).then_some(stream)
}

pub(super) fn add(document: &mut Document, stream: &[u8]) -> Result<()> {
    let mut workbook = Workbook::default();
    let mut record = Record { data: &[], rest: stream };
    while let Some(kind) = record.advance().filter(|it| *it != EOF) {
        ensure!(kind != FILE_PASS, NO_WORKBOOK);
        workbook.read_global(kind, &mut record, document).context(DAMAGED)?;
    }
    for (offset, name) in std::mem::take(&mut workbook.sheets) {
        record.rest = stream.get(offset as usize..).context(DAMAGED)?;
        workbook.sheet(&mut record, document)?.add_to(document, &name)?;
    }
    Ok(())
}
