//! Reads XLSX cell by cell, with the styles, links and hidden parts.

use std::collections::HashMap;

use anyhow::{Context, Result, ensure};

use super::{
    formats::{RichText, Styles},
    sheet::{self, Area, HEIGHT_MIN, Position, Sheet, WIDTH_MIN, position},
    workbook::HIDDEN_SHEETS,
};
use crate::{
    documents::{
        marks::{Color, Look, Runs, SIZE_MIN, address_in},
        xml::{Archive, DAMAGED, Element, part, relations, walk},
    },
    passages::{Document, TEXT_BYTES_MAX},
};

/// Number for the first colour of a theme, which lies beyond those of the palette.
const FIRST_OF_THEME: u16 = 100;
/// The usual height of a row and width of a column, in the unit of drawings.
const ROW_UNITS: u32 = 190_500;
const COLUMN_UNITS: u32 = 609_600;

#[derive(Default)]
struct Workbook {
    styles: Styles,
    texts: Vec<RichText>,
    fills: Vec<Option<Color>>,
    /// The looks that conditional formats give.
    conditional: Vec<Look>,
}

fn area(element: &Element) -> Option<Area> {
    sheet::area(element.get("ref")?)
}

/// Returns the cells whose middle a drawing covers, as if all cells had the usual size.
fn covered(anchor: &Element) -> Option<Area> {
    let shape: Option<&Element> = anchor.child("sp").and_then(|it| it.child("spPr"));
    if anchor.child("cxnSp").is_some() || shape.is_some_and(|it| it.child("noFill").is_some()) {
        return None;
    }
    // Returns the first cell whose middle lies behind a corner.
    let after = |corner: &Element, index, offset, units: u32, more: u32| {
        let number = |name| corner.child(name)?.own_text().trim().parse::<u32>().ok();
        let offset: u32 = number(offset).unwrap_or(0).min(units).saturating_add(more);
        Some(number(index)?.saturating_add(offset.saturating_add(units / 2) / units))
    };
    let cell = |corner: &Element, (down, right): (u32, u32)| {
        let row = after(corner, "row", "rowOff", ROW_UNITS, down);
        row.zip(after(corner, "col", "colOff", COLUMN_UNITS, right))
    };
    let from: &Element = anchor.child("from")?;
    let (row, column) = match anchor.child("to") {
        Some(to) => cell(to, (0, 0))?,
        None => {
            cell(from, anchor.child("ext").and_then(|it| it.number("cy").zip(it.number("cx")))?)?
        }
    };
    Some((cell(from, (0, 0))?, (row.checked_sub(1)?, column.checked_sub(1)?)))
}

/// Assumes the usual palette, and a theme whose first two colours are white and black.
#[allow(clippy::cast_possible_truncation, reason = "a tint lies between -1 and 1")]
fn color_of(color: &Element) -> Option<Color> {
    let tint = (100.0 * color.number::<f64>("tint").unwrap_or(0.0)).round() as i8;
    match color.number::<u8>("theme") {
        Some(0) if tint >= -5 => Some(Color::WHITE),
        Some(1) if tint <= 5 => Some(Color::BLACK),
        Some(theme) => Some(Color::Numbered(FIRST_OF_THEME + u16::from(theme), tint)),
        None if let Some(digits) = color.get("rgb") => Color::parse(digits),
        None => Color::of_palette(color.number("indexed")?),
    }
}

fn fill_of(fill: &Element) -> Option<Color> {
    let Some(pattern) = fill.child("patternFill") else {
        return fill.child("gradientFill").map(|_| Color::Mixed);
    };
    match pattern.get("patternType")? {
        "none" => None,
        "solid" => match pattern.child("fgColor") {
            Some(color) => color_of(color).or(Some(Color::Mixed)),
            // Some programs leave the default out.
            None => Some(Color::BLACK),
        },
        _ => Some(Color::Mixed),
    }
}

fn look(font: &Element) -> Look {
    Look {
        is_struck: font.switch("strike") == Some(true),
        is_raised: font.setting("vertAlign") == Some("superscript"),
        is_bold: font.switch("b") == Some(true),
        is_tiny: font
            .child("sz")
            .and_then(|it| it.number("val"))
            .is_some_and(|it: f64| it < SIZE_MIN),
        color: font.child("color").and_then(color_of),
        ..Look::default()
    }
}

/// Returns the look of a conditional format. Another format of numbers counts as hiding them.
fn conditional_look(format: &Element) -> Look {
    let fill = format.child("fill").and_then(|it| it.child("patternFill")?.child("bgColor"));
    Look {
        is_hidden: format.child("numFmt").is_some(),
        fill: fill.and_then(color_of),
        ..format.child("font").map(look).unwrap_or_default()
    }
}

/// Decodes the letters that Excel writes like `_x000D_`.
fn decoded(text: &Element) -> String {
    let text = text.own_text();
    let mut pieces = text.split("_x");
    let mut all = String::from(pieces.next().unwrap_or_default());
    for piece in pieces {
        let code = piece.split_once('_').filter(|it| it.0.len() == 4);
        match code.and_then(|it| char::from_u32(u32::from_str_radix(it.0, 16).ok()?)) {
            Some(letter) => all.extend([letter].into_iter().chain(piece[5..].chars())),
            None => all.extend(["_x", piece]),
        }
    }
    all
}

fn rich_text(element: &Element) -> RichText {
    let runs = [element].into_iter().chain(element.all("r"));
    let mut text = Vec::from_iter(
        runs.filter_map(|it| Some((it.child("rPr").map(look), decoded(it.child("t")?)))),
    );
    text.shrink_to_fit();
    text
}

impl Workbook {
    fn read_style(&mut self, element: &Element) {
        match element.name.as_str() {
            "numFmts" => self.styles.codes.extend(
                element
                    .all("numFmt")
                    .filter_map(|it| Some((it.number("numFmtId")?, it.get("formatCode")?.into()))),
            ),
            "fonts" => self.styles.fonts.extend(element.all("font").map(look)),
            "fills" => self.fills.extend(element.all("fill").map(fill_of)),
            "dxf" => self.conditional.push(conditional_look(element)),
            "cellXfs" => {
                for style in element.all("xf") {
                    let fill: usize = style.number("fillId").unwrap_or(0);
                    self.styles.cells.push((
                        style.number("fontId").unwrap_or(0),
                        style.number("numFmtId").unwrap_or(0),
                        self.fills.get(fill).copied().flatten(),
                    ));
                }
            }
            _ => {}
        }
    }

    fn shown(&mut self, cell: &Element, document: &mut Document) -> Result<Runs> {
        let style = cell.number("s").unwrap_or(0);
        if let Some(text) = cell.child("is") {
            return Ok(self.styles.text(style, &rich_text(text)));
        }
        let value = cell.child("v").map(decoded).unwrap_or_default();
        let text = match (cell.get("t").unwrap_or("n"), value.trim()) {
            (kind, "") => {
                let is_unknown = kind != "str" && cell.child("f").is_some();
                document.tally("formulas without a stored value", usize::from(is_unknown));
                return Ok(Runs::default());
            }
            ("s", index) => {
                let text = index.parse().ok().and_then(|at: usize| self.texts.get(at));
                return Ok(self.styles.text(style, text.context(DAMAGED)?));
            }
            ("n", digits) if let Ok(number) = digits.parse() => {
                return Ok(self.styles.number(style, number, document));
            }
            ("b", "0") => "FALSE",
            ("b", _) => "TRUE",
            ("d", date) => date.trim_end_matches("T00:00:00"),
            (_, text) => text,
        };
        Ok(self.styles.text(style, &[(None, text.into())]))
    }

    /// Checks the rules for some cells. Newer rules have their area and their look as children.
    fn check_conditions(&self, sheet: &Sheet, rules: &Element) -> Result<()> {
        let own: Option<String> = rules.child("sqref").map(Element::own_text);
        let names: &str = rules.get("sqref").or(own.as_deref()).unwrap_or_default();
        for rule in rules.all("cfRule") {
            let shared = rule.number("dxfId").and_then(|it: usize| self.conditional.get(it));
            if let Some(look) = rule.child("dxf").map(conditional_look).or(shared.copied()) {
                names.split(' ').try_for_each(|it| sheet.check_condition(sheet::area(it), look))?;
            }
        }
        Ok(())
    }

    fn sheet(
        &mut self,
        archive: &mut Archive<'_>,
        name: &str,
        document: &mut Document,
    ) -> Result<Sheet> {
        let links = relations(archive, name)?;
        let mut sheet = Sheet::default();
        let mut next: Position = (0, 0);
        walk(part(archive, name).context(DAMAGED)?, &["c", "conditionalFormatting"], |it| {
            let is_hidden = |size, least| {
                it.is_set("hidden") || it.number(size).is_some_and(|it: f64| it < least)
            };
            let index = |name| it.number::<u32>(name)?.checked_sub(1);
            match it.name.as_str() {
                "col" if is_hidden("width", WIDTH_MIN) => {
                    sheet.hidden_columns.0.extend(index("min").zip(index("max")))
                }
                "row" => {
                    next = (index("r").unwrap_or(next.0), 0);
                    sheet
                        .hidden_rows
                        .0
                        .extend(is_hidden("ht", HEIGHT_MIN).then_some((next.0, next.0)));
                }
                "/row" => next.0 = next.0.saturating_add(1),
                "c" => {
                    let at = it.get("r").and_then(position).unwrap_or(next);
                    next = (at.0, at.1 + 1);
                    let mut runs = self.shown(&it, document)?;
                    let formula = it.child("f").map(Element::own_text).unwrap_or_default();
                    runs.push_address(address_in(&formula).unwrap_or_default());
                    sheet.push(at, &runs)?;
                }
                "conditionalFormatting" => self.check_conditions(&sheet, &it)?,
                "mergeCell" => sheet.merges.extend(area(&it)),
                "hyperlink" => {
                    let target = it.get("id").and_then(|id| links.get(id)?.get("Target"));
                    let anchor = it.get("location").map(|it| format!("#{it}")).unwrap_or_default();
                    let address = target.map(|it| format!("{it:.1000}{anchor}"));
                    sheet.links.extend(area(&it).map(|it| it.0).zip(address));
                }
                _ => {}
            }
            Ok(())
        })?;
        if let Some(drawing) = target_of_type(name, &links, "/drawing") {
            let anchors = ["twoCellAnchor", "oneCellAnchor"];
            walk(part(archive, &drawing).context(DAMAGED)?, &anchors, |it| {
                covered(&it).into_iter().for_each(|area| sheet.cover(area));
                Ok(())
            })?;
        }
        Ok(sheet)
    }
}

/// Returns the name of the part that a relation of the part `source` points at.
fn target(source: &str, relation: &Element) -> Option<String> {
    let folder = &source[..source.rfind('/').map_or(0, |at| at + 1)];
    let target = relation.get("Target")?;
    if let Some(beside) = target.strip_prefix("../") {
        let parent: &str = folder.trim_end_matches('/').rsplit_once('/').unwrap_or_default().0;
        return Some(format!("{parent}/{beside}").trim_start_matches('/').into());
    }
    let is_absolute = target.starts_with('/') || target.starts_with(folder);
    Some(format!("{}{}", if is_absolute { "" } else { folder }, target.trim_start_matches('/')))
}

fn target_of_type(source: &str, all: &HashMap<String, Element>, kind: &str) -> Option<String> {
    target(source, all.values().find(|it| it.get("Type").is_some_and(|it| it.ends_with(kind)))?)
}

/// Returns the name of the part that lists the sheets, if the archive is an XLSX.
pub(super) fn main_part(archive: &mut Archive<'_>) -> Result<Option<String>> {
    let name = target_of_type("", &relations(archive, "")?, "/officeDocument");
    let name = name.unwrap_or("xl/workbook.xml".into());
    let is_workbook = name.ends_with(".xml") && !name.starts_with("word/");
    Ok((is_workbook && part(archive, &name).is_some()).then_some(name))
}

pub(super) fn add(document: &mut Document, archive: &mut Archive<'_>, main: &str) -> Result<()> {
    let parts = relations(archive, main)?;
    let name_of = |kind| target_of_type(main, &parts, kind).unwrap_or(format!("xl{kind}.xml"));
    let mut workbook = Workbook::default();
    if let Some(source) = part(archive, &name_of("/styles")) {
        walk(source, &["numFmts", "fonts", "fills", "cellXfs", "dxf"], |it| {
            workbook.read_style(&it);
            Ok(())
        })?;
    }
    if let Some(source) = part(archive, &name_of("/sharedStrings")) {
        let mut bytes = 0;
        walk(source, &["si"], |it| {
            if it.name == "si" {
                let text = rich_text(&it);
                bytes += size_of::<RichText>() + text.iter().map(|it| it.1.len()).sum::<usize>();
                workbook.texts.push(text);
            }
            ensure!(bytes <= 2 * TEXT_BYTES_MAX, "has too much text: divide it");
            Ok(())
        })?;
    }
    let mut sheets = Vec::new();
    walk(part(archive, main).context(DAMAGED)?, &["sheets"], |it| {
        workbook.styles.is_of_excel |= it.get("appName") == Some("xl");
        if it.is_set("date1904") {
            workbook.styles.count_from_1904();
        }
        sheets.extend(it.children.into_iter().filter(|it| it.name == "sheet"));
        Ok(())
    })?;
    for sheet in sheets {
        if sheet.get("state").is_some_and(|it| it != "visible") {
            document.warn(HIDDEN_SHEETS);
        } else if let Some(name) = sheet.get("id").and_then(|id| target(main, parts.get(id)?)) {
            let title = sheet.get("name").unwrap_or_default();
            workbook.sheet(archive, &name, document)?.add_to(document, title)?;
        }
    }
    Ok(())
}
