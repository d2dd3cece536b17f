//! Reads ODS, which stores beside each value the text that its cell shows.

use std::{cmp::Ordering, collections::HashMap, mem::take};

use anyhow::{Context, Result, ensure};

use super::{
    sheet::{CONDITIONS, DRAWINGS, HEIGHT_MIN, Position, Sheet, WIDTH_MIN, area},
    workbook::{HIDDEN_SHEETS, NO_WORKBOOK},
};
use crate::{
    documents::{
        marks::{Color, Look, Runs, SIZE_MIN, address_in},
        xml::{Archive, Element, part, walk},
    },
    passages::Document,
};

pub(super) const CONTENT: &str = "content.xml";
/// Limits the chain of a style's parents, which could be a circle.
const PARENTS_MAX: usize = 10;
const COLUMNS_MAX: u32 = 16_384;
/// Width of a letter in the usual font, in points.
const LETTER_POINTS: f64 = 5.25;
/// The drawings that can cover cells.
const COVERS: [&str; 8] =
    ["frame", "custom-shape", "rect", "ellipse", "circle", "polygon", "path", "g"];
/// The formats of cells and of their values.
const STYLES: [&str; 8] = [
    "style",
    "number-style",
    "currency-style",
    "percentage-style",
    "date-style",
    "time-style",
    "boolean-style",
    "text-style",
];

#[derive(Default)]
struct Reader {
    styles: HashMap<String, Element>,
    /// The style of the cells that name none, from each of these columns on.
    column_styles: Vec<(u32, Option<String>)>,
    /// The name of the sheet, unless it is hidden.
    name: Option<String>,
    sheet: Sheet,
    next: Position,
}

fn count(element: &Element, attribute: &str) -> u32 {
    element.number(attribute).unwrap_or(1).max(1)
}

/// Converts a length such as `0.889in`.
fn points(length: &str) -> Option<f64> {
    let units: [(&str, f64); 4] = [("in", 72.0), ("cm", 28.35), ("mm", 2.835), ("pt", 1.0)];
    units
        .into_iter()
        .find_map(|(unit, factor)| Some(length.strip_suffix(unit)?.parse::<f64>().ok()? * factor))
}

fn has_cover(element: &Element) -> bool {
    element.children.iter().any(|it| COVERS.contains(&&*it.name) || it.name == "a" && has_cover(it))
}

/// Returns whether a condition of a number format, such as `value()>=0`, holds.
fn holds(condition: &str, value: f64) -> Option<bool> {
    let test: &str = condition.strip_prefix("value()")?;
    let (signs, limit) = test.split_at(test.find(|it| !"<>=!".contains(it))?);
    let sign: char = match value.partial_cmp(&limit.trim().parse().ok()?)? {
        Ordering::Less => '<',
        Ordering::Equal => '=',
        Ordering::Greater => '>',
    };
    Some(signs.replace("!=", "<>").contains(sign))
}

impl Reader {
    fn chain(&self, style: Option<&str>) -> impl Iterator<Item = &Element> + use<'_> {
        let parent = |it: &&Element| self.styles.get(it.get("parent-style-name")?);
        std::iter::successors(style.and_then(|it| self.styles.get(it)), parent).take(PARENTS_MAX)
    }

    fn property(&self, style: Option<&str>, attribute: &str) -> Option<&str> {
        self.chain(style).flat_map(|it| &it.children).find_map(|it| it.get(attribute))
    }

    /// Returns whether a row or a column is hidden, or has fewer points than `least`.
    fn is_hidden(&self, element: &Element, size: &str, least: f64) -> bool {
        let style: Option<&str> = element.get("style-name");
        let is_fixed: bool = self.property(style, "use-optimal-row-height") != Some("true");
        element.get("visibility").is_some_and(|it| it != "visible")
            || is_fixed && self.property(style, size).and_then(points).is_some_and(|it| it < least)
    }

    /// Returns the look of a conditional format. Another format of numbers counts as hiding them.
    fn conditional_look(&self, condition: &Element) -> Look {
        let name: Option<&str> = condition.get("apply-style-name");
        let displayed = || self.styles.values().find(|it| it.get("display-name") == name);
        let style: Option<&Element> = name.and_then(|it| self.styles.get(it).or_else(displayed));
        let look: Look = self.look(style.and_then(|it| it.get("name")), Look::default());
        Look { is_hidden: style.is_some_and(|it| it.get("data-style-name").is_some()), ..look }
    }

    /// Returns the colour that the number format of a style gives a value.
    fn color_of_format(&self, style: Option<&str>, value: Option<f64>) -> Option<Color> {
        let format: &str = self.chain(style).find_map(|it| it.get("data-style-name"))?;
        let fits = |it: &&Element| {
            it.get("condition").zip(value).and_then(|it| holds(it.0, it.1)) == Some(true)
        };
        let section = self.styles.get(format)?.all("map").find(fits);
        Color::parse(
            self.property(section.map_or(Some(format), |it| it.get("apply-style-name")), "color")?,
        )
    }

    fn style_of<'a>(&'a self, cell: &'a Element, column: u32) -> Option<&'a str> {
        let before = self.column_styles.partition_point(|it| it.0 <= column);
        let of_column = self.column_styles[..before].last().and_then(|it| it.1.as_deref());
        cell.get("style-name").or(of_column)
    }

    fn look(&self, style: Option<&str>, outer: Look) -> Look {
        let test = |attribute, is_on: fn(&str) -> bool| self.property(style, attribute).map(is_on);
        let is_raised = |it: &str| !it.starts_with(['-', '0']) && !it.starts_with("sub");
        let is_tiny = |it: &str| points(it).is_some_and(|size| size < SIZE_MIN);
        let color = |attribute| self.property(style, attribute).and_then(Color::parse);
        let line = ["text-line-through-style", "text-line-through-type"];
        let line = line.into_iter().find_map(|name| test(name, |it| it != "none"));
        Look {
            is_struck: line.unwrap_or(outer.is_struck),
            is_raised: test("text-position", is_raised).unwrap_or(outer.is_raised),
            is_bold: test("font-weight", |it| it == "bold").unwrap_or(outer.is_bold),
            is_hidden: test("display", |it| it == "none").unwrap_or(outer.is_hidden),
            is_tiny: test("font-size", is_tiny).unwrap_or(outer.is_tiny),
            color: color("color").or(outer.color),
            fill: color("background-color").or(outer.fill),
        }
    }

    fn push_text(&self, runs: &mut Runs, element: &Element, outer: Look) {
        let look = self.look(element.get("style-name"), outer);
        for child in &element.children {
            match child.name.as_str() {
                "" => runs.push(look, &child.text),
                "s" | "tab" | "line-break" => runs.push(look, " "),
                "annotation" => {}
                _ => self.push_text(runs, child, look),
            }
        }
        runs.push_address(element.get("href").unwrap_or_default());
    }

    fn shown(&self, cell: &Element, style: Option<&str>, document: &mut Document) -> Runs {
        let mut look = self.look(style, Look::default());
        look.color = self.color_of_format(style, cell.number("value")).or(look.color);
        look.is_hidden |= self.property(style, "cell-protect") == Some("hidden-and-protected");
        let mut runs = Runs::default();
        for paragraph in cell.all("p") {
            runs.push(look, " ");
            self.push_text(&mut runs, paragraph, look);
        }
        let names = ["value", "date-value", "time-value", "boolean-value", "string-value"];
        let value = names.iter().find_map(|it| cell.get(it));
        if let Some(value) = value.filter(|_| runs.marked().trim().is_empty() && !runs.has_unseen())
        {
            // A format can hide a value. Without a format, a program has only left the text out.
            let has_format =
                style.and_then(|it| self.styles.get(it)?.get("data-style-name")).is_some();
            if cell.child("p").is_none() {
                document.tally(
                    "numbers that lack their format, so check them",
                    usize::from(has_format),
                );
                runs.push(look, value);
            } else if value != "0" {
                runs.push(Look { is_hidden: true, ..look }, value);
            }
        }
        runs.push_address(cell.get("formula").and_then(address_in).unwrap_or_default());
        runs
    }

    fn read_row(&mut self, row: &Element, document: &mut Document) -> Result<()> {
        let first = self.next.0;
        self.next.0 = first.saturating_add(count(row, "number-rows-repeated"));
        if self.is_hidden(row, "row-height", HEIGHT_MIN) {
            self.sheet.hidden_rows.0.insert(first, self.next.0 - 1);
        }
        let mut end = 0_u32;
        for cell in row.children.iter().filter(|it| it.name.ends_with("table-cell")) {
            let start = end;
            end = start.saturating_add(count(cell, "number-columns-repeated")).min(COLUMNS_MAX);
            let below = count(cell, "number-rows-spanned") - 1;
            let beside = count(cell, "number-columns-spanned").min(COLUMNS_MAX) - 1;
            if below > 0 || beside > 0 {
                self.sheet
                    .merges
                    .push(((first, start), (first.saturating_add(below), start + beside)));
            }
            ensure!(!has_cover(cell), DRAWINGS);
            let style: Option<&str> = self.style_of(cell, start);
            let runs = self.shown(cell, style, document);
            for condition in self.chain(style).flat_map(|it| it.all("map")) {
                let look: Look = self.conditional_look(condition);
                ensure!(!runs.colors().any(|it| look.spoils(it)), CONDITIONS);
            }
            // Empty cells are repeated up to the end of the sheet.
            if runs.marked().trim().is_empty() {
                self.sheet.push((first, start), &runs)?;
                continue;
            }
            for column in start..end {
                (first..self.next.0).try_for_each(|row| self.sheet.push((row, column), &runs))?;
            }
        }
        Ok(())
    }

    fn read(&mut self, element: Element, document: &mut Document) -> Result<()> {
        match element.name.as_str() {
            name if STYLES.contains(&name) => {
                self.styles.extend(element.get("name").map(String::from).map(|it| (it, element)))
            }
            "table" if self.property(element.get("style-name"), "display") == Some("false") => {
                document.warn(HIDDEN_SHEETS);
            }
            "table" => self.name = Some(element.get("name").unwrap_or_default().into()),
            "table-column" if self.name.is_some() => {
                let first = self.next.1;
                self.next.1 = first.saturating_add(count(&element, "number-columns-repeated"));
                if self.is_hidden(&element, "column-width", WIDTH_MIN * LETTER_POINTS) {
                    self.sheet.hidden_columns.0.insert(first, self.next.1 - 1);
                }
                self.column_styles
                    .push((first, element.get("default-cell-style-name").map(String::from)));
            }
            "table-row" if self.name.is_some() => self.read_row(&element, document)?,
            "shapes" if self.name.is_some() => ensure!(!has_cover(&element), DRAWINGS),
            // LibreOffice writes only some conditions into the styles of cells, too.
            "conditional-format" => {
                let names: &str = element.get("target-range-address").unwrap_or_default();
                for rule in element.children.iter().filter(|it| !it.name.is_empty()) {
                    let look: Look = self.conditional_look(rule);
                    // The name of a sheet may have spaces, and then the rule may hold anywhere.
                    names
                        .split(' ')
                        .try_for_each(|it| self.sheet.check_condition(area(it), look))?;
                }
            }
            "/table" if let Some(name) = self.name.take() => {
                take(&mut self.sheet).add_to(document, &name)?;
                *self = Self { styles: take(&mut self.styles), ..Self::default() };
            }
            _ => {}
        }
        Ok(())
    }
}

pub(super) fn add(document: &mut Document, archive: &mut Archive<'_>) -> Result<()> {
    let mut reader = Reader::default();
    if let Some(source) = part(archive, "styles.xml") {
        walk(source, &[&STYLES[..], &["master-styles"]].concat(), |it| reader.read(it, document))
            .context(NO_WORKBOOK)?;
    }
    let whole = ["table-row", "shapes", "conditional-format", "tracked-changes", "dde-links"];
    let whole: Vec<&str> = [&STYLES[..], &whole].concat();
    walk(part(archive, CONTENT).context(NO_WORKBOOK)?, &whole, |it| reader.read(it, document))
}
