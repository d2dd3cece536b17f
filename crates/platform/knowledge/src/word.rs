//! Reads the paragraphs, headings and tables of a DOCX file.

use std::{collections::HashMap, io::Cursor, mem::take};

use anyhow::{Context, Result, ensure};
use zip::ZipArchive;

use crate::{
    documents::{
        marks::{Color, HIDDEN_TEXTS, Look, Runs, SIZE_MIN, address_in},
        xml::{Element, part, relations, walk},
    },
    passages::Document,
    tables::{Cell, Row, add_rows},
};

const NO_DOCX: &str = "is no DOCX, or has a password: save it again without one";
/// Only a program that lays the pages out knows which text lies under a drawing.
const COVERED: &str = "has a picture or a shape in front of its text: save it as PDF, or let the \
    text wrap around that drawing";
/// A lower or narrower drawing covers no letter. This is 4 points, in the unit of drawings.
const COVER_UNITS_MIN: u64 = 50_800;
/// A table of Word has no more columns.
const COLUMNS_MAX: usize = 63;
/// Limits the chain of a style's parents, which could be a circle.
const PARENTS_MAX: usize = 10;
/// Parts of the ids of heading styles in several languages.
const HEADINGS: [&str; 5] = ["Heading", "Tit", "berschrift", "tulo", "Kop"];
/// Word gives this level of the outline to ordinary text.
const BODY_LEVEL: usize = 9;

#[derive(Default)]
struct Reader {
    styles: HashMap<String, Element>,
    links: HashMap<String, Element>,
    /// The instructions of the open fields, one of which may be a link.
    fields: Vec<String>,
    rows: Vec<Row>,
    /// Number of unknown symbols since the last paragraph or cell.
    unread_symbols: usize,
}

/// Returns the sign for a tick or a tick box of a symbol font.
fn tick(symbol: &Element) -> Option<&'static str> {
    let code = u16::from_str_radix(symbol.get("char")?, 16).ok()? & 0xff;
    Some(match (symbol.get("font")?, code) {
        ("Wingdings", 0xfe) | ("Wingdings 2", 0x52) => "☑",
        ("Wingdings", 0xfd) | ("Wingdings 2", 0x53 | 0x54) => "☒",
        ("Wingdings", 0x6f | 0xa8) | ("Wingdings 2", 0xa3) => "☐",
        ("Wingdings", 0xfc) | ("Wingdings 2", 0x50) => "✓",
        ("Wingdings", 0xfb) | ("Wingdings 2", 0x4f) => "✗",
        _ => return None,
    })
}

/// Returns the background in the settings of a run, a paragraph or a cell.
fn fill_of(settings: &Element) -> Option<Color> {
    match settings.setting("highlight") {
        None | Some("none") => Color::parse(settings.child("shd")?.get("fill")?),
        Some("white") => Some(Color::WHITE),
        Some("black") => Some(Color::BLACK),
        Some(_) => Some(Color::Mixed),
    }
}

/// Returns the elements of a name, also those inside content controls.
fn descendants<'a>(parent: &'a Element, name: &str) -> Vec<&'a Element> {
    let find = |it: &'a Element| if it.name == name { vec![it] } else { descendants(it, name) };
    parent.children.iter().flat_map(find).collect()
}

/// Returns whether a paragraph or a row has an opaque drawing that floats in front of the text.
fn has_cover(element: &Element) -> bool {
    descendants(element, "anchor").into_iter().any(|anchor| {
        let size = |name| anchor.child("extent")?.number::<u64>(name);
        let is_filled = |it: &&Element| it.child("noFill").is_none();
        !anchor.is_set("behindDoc")
            && anchor.child("wrapNone").is_some()
            && size("cx").min(size("cy")) >= Some(COVER_UNITS_MIN)
            && (descendants(anchor, "spPr").iter().any(is_filled)
                || !descendants(anchor, "blip").is_empty())
    })
}

impl Reader {
    fn chain(&self, style: Option<&str>) -> impl Iterator<Item = &Element> {
        let parent = |it: &&Element| self.styles.get(it.setting("basedOn")?);
        std::iter::successors(style.and_then(|it| self.styles.get(it)), parent).take(PARENTS_MAX)
    }

    fn look(&self, run: &Element, paragraph_style: Option<&str>) -> Look {
        let styles = self.chain(run.child("rPr").and_then(|it| it.setting("rStyle")));
        let owners = [run].into_iter().chain(styles).chain(self.chain(paragraph_style));
        let all = Vec::from_iter(owners.filter_map(|it| it.child("rPr")));
        let is_on = |name| all.iter().find_map(|it| it.switch(name)) == Some(true);
        let height = all.iter().find_map(|it| it.setting("position")?.parse::<i32>().ok());
        let setting = |name| all.iter().find_map(|it| it.setting(name));
        // Unlike a black shading, a black highlight leaves the automatic colour black.
        let automatic = (setting("highlight") == Some("black")).then_some(Color::BLACK);
        let half_points = setting("sz").and_then(|it| it.parse::<f64>().ok());
        Look {
            is_struck: is_on("strike") || is_on("dstrike"),
            is_raised: all.iter().find_map(|it| it.setting("vertAlign")) == Some("superscript")
                || height.is_some_and(|half_points| half_points > 4),
            is_bold: is_on("b"),
            is_hidden: is_on("vanish"),
            is_tiny: half_points.is_some_and(|it| it < 2.0 * SIZE_MIN),
            color: setting("color").and_then(Color::parse).or(automatic),
            fill: all.iter().copied().find_map(fill_of),
        }
    }

    fn level(&self, paragraph: &Element) -> Option<usize> {
        let style = paragraph.child("pPr")?.setting("pStyle");
        let mut owners = [paragraph].into_iter().chain(self.chain(style));
        if let Some(level) =
            owners.find_map(|it| it.child("pPr")?.setting("outlineLvl")?.parse::<usize>().ok())
        {
            return (level < BODY_LEVEL).then(|| level + 1);
        }
        let style = style.filter(|id| HEADINGS.iter().any(|it| id.contains(it)))?;
        Some(style.trim_start_matches(|it: char| !it.is_ascii_digit()).parse().unwrap_or(0))
    }

    fn push_text<'a>(
        &mut self,
        runs: &mut Runs,
        element: &'a Element,
        mut style: Option<&'a str>,
        mut look: Look,
    ) {
        match element.name.as_str() {
            "p" => {
                style = element.child("pPr").and_then(|it| it.setting("pStyle"));
                let mut owners = [element].into_iter().chain(self.chain(style));
                look.fill = owners.find_map(|it| fill_of(it.child("pPr")?)).or(look.fill);
            }
            "tc" => look.fill = element.child("tcPr").and_then(fill_of).or(look.fill),
            "r" => {
                let own = self.look(element, style);
                look = Look {
                    is_hidden: look.is_hidden || own.is_hidden,
                    fill: own.fill.or(look.fill),
                    ..own
                };
            }
            "t" => return runs.push(look, &element.own_text()),
            "tab" | "br" | "cr" => runs.push(look, " "),
            "noBreakHyphen" => runs.push(look, "-"),
            "sym" if let Some(sign) = tick(element) => runs.push(look, sign),
            "sym" => self.unread_symbols += 1,
            "checkBox" => {
                let is_ticked = element.switch("checked").or(element.switch("default"));
                runs.push(look, if is_ticked == Some(true) { "☑" } else { "☐" });
            }
            "footnoteReference" => runs.push(Look { is_raised: true, ..look }, "*"),
            "fldChar" if element.get("fldCharType") == Some("begin") => {
                self.fields.push(String::new())
            }
            "fldChar" if element.get("fldCharType") == Some("end") => {
                let field = self.fields.pop().unwrap_or_default();
                runs.push_address(address_in(&field).unwrap_or_default());
            }
            "instrText" if let Some(field) = self.fields.last_mut() => {
                *field += &element.own_text()
            }
            // These hold settings, text that has moved or gone, and a second copy of a text box.
            "pPr" | "rPr" | "del" | "moveFrom" | "Fallback" => return,
            _ => {}
        }
        for child in &element.children {
            self.push_text(runs, child, style, look);
        }
        match element.name.as_str() {
            "p" => runs.push(look, " "),
            "fldSimple" => {
                runs.push_address(element.get("instr").and_then(address_in).unwrap_or_default())
            }
            "hyperlink"
                if let Some(to) =
                    element.get("id").and_then(|id| self.links.get(id)?.get("Target")) =>
            {
                let anchor = element.get("anchor").map(|it| format!("#{it}")).unwrap_or_default();
                runs.push_address(&format!("{to}{anchor}"));
            }
            _ => {}
        }
    }

    /// Returns the text of a paragraph or a cell. An inner table counts as text of its cell.
    fn runs(&mut self, element: &Element, document: &mut Document) -> Runs {
        let mut runs = Runs::default();
        self.push_text(&mut runs, element, None, Look::default());
        document.tally(HIDDEN_TEXTS, usize::from(runs.has_unseen()));
        document.tally("symbols that are left out", take(&mut self.unread_symbols));
        runs
    }

    fn read_row(&mut self, element: &Element, document: &mut Document) {
        let settings = element.child("trPr");
        let width = |it: Option<&Element>, name| {
            Some(it?.setting(name)?.parse::<usize>().ok()?.min(COLUMNS_MAX))
        };
        let is_on = |name| settings.and_then(|it| it.switch(name)) == Some(true);
        if is_on("hidden") {
            return document.tally("hidden rows that are left out", 1);
        }
        let mut row = Row { place: format!("row {}", self.rows.len() + 1), ..Row::default() };
        let mut next = width(settings, "gridBefore").unwrap_or(0);
        let mut is_hidden = false;
        for cell in descendants(element, "tc") {
            let runs = self.runs(cell, document);
            is_hidden |= runs.has_hidden();
            let mut own = Cell::new(next, &runs.marked());
            next += width(cell.child("tcPr"), "gridSpan").unwrap_or(1).max(1);
            own.columns.1 = next - 1;
            own.is_bold = runs.is_bold() || is_on("tblHeader");
            let merge = cell.child("tcPr").and_then(|it| it.child("vMerge"));
            if merge.is_some_and(|it| it.get("val") != Some("restart")) {
                let mut above = self.rows.last().into_iter().flat_map(|it| &it.cells);
                row.cells.extend(above.find(|it| it.columns.0 == own.columns.0).cloned());
            } else if !own.text.is_empty() {
                row.cells.push(own);
            }
        }
        // A row of hidden text leaves no gap.
        if !(is_hidden && row.cells.is_empty()) {
            self.rows.push(row);
        }
    }

    fn read(&mut self, element: Element, document: &mut Document) -> Result<()> {
        match element.name.as_str() {
            "style" => {
                self.styles.extend(element.get("styleId").map(String::from).map(|it| (it, element)))
            }
            "p" => {
                let text = self.runs(&element, document).marked();
                match self.level(&element).filter(|_| !text.trim().is_empty()) {
                    Some(level) => document.add_heading("", level, &text)?,
                    None => document.add_line("", &text)?,
                }
            }
            "tr" => self.read_row(&element, document),
            "/tbl" => add_rows(document, take(&mut self.rows))?,
            _ => {}
        }
        Ok(())
    }
}

pub(crate) fn add(document: &mut Document, bytes: &[u8]) -> Result<()> {
    let mut archive = ZipArchive::new(Cursor::new(bytes)).context(NO_DOCX)?;
    let names = Vec::from_iter(archive.file_names().flatten().map(String::from));
    let mut reader = Reader::default();
    // The address and the opening hours often stand in a footer.
    for kind in ["word/styles.xml", "word/document", "word/header", "word/foot", "word/endnotes"] {
        for name in names.iter().filter(|it| it.starts_with(kind)) {
            reader.links = relations(&mut archive, name)?;
            document.add_heading("", 0, "")?;
            let source = part(&mut archive, name).context(NO_DOCX)?;
            walk(source, &["style", "p", "tr"], |it| {
                // The drawings of a header or a footer lie behind the text of the page.
                ensure!(kind != "word/document" || !has_cover(&it), COVERED);
                reader.read(it, document)
            })?;
        }
    }
    Ok(())
}
