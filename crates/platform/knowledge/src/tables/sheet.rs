//! Holds the cells of a sheet that have a text, and makes the rows that the owner sees.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Result, ensure};

use super::{Cell, Row, add_rows};
use crate::{
    documents::marks::{Colors, HIDDEN_TEXTS, Look, Runs, address_after},
    passages::{Document, TEXT_BYTES_MAX, one_line},
};

/// More cells would not fit into the memory of the program.
const CELLS_MAX: usize = 5_000_000;
/// Nobody sees a column below this width, in letters, or a row below this height, in points.
pub(super) const WIDTH_MIN: f64 = 0.5;
pub(super) const HEIGHT_MIN: f64 = 2.0;
/// No reader computes formulas, so none knows whether a condition holds.
pub(super) const CONDITIONS: &str = "has a conditional format that can hide, strike or reformat \
    values: remove that format, or save the file as PDF";
pub(super) const DRAWINGS: &str =
    "has pictures, shapes or charts, which may cover cells: save it as XLSX, or remove them";

/// A row and a column, counted from 0.
pub(super) type Position = (u32, u32);
/// The first and the last position of some cells.
pub(super) type Area = (Position, Position);

/// Parses a name such as `B7`, whose column has at most three letters.
pub(super) fn position(name: &str) -> Option<Position> {
    let (letters, row) =
        name.split_at(name.find(|it: char| it.is_ascii_digit()).filter(|at| *at <= 3)?);
    let column = letters.chars().try_fold(0, |sum, it| Some(26 * sum + it.to_digit(36)? - 9))?;
    Some((row.parse::<u32>().ok()?.checked_sub(1)?, column.checked_sub(1)?))
}

/// Parses a name such as `B7:C9` or `List.B7:List.C9`.
pub(super) fn area(name: &str) -> Option<Area> {
    let (first, last) = name.split_once(':').unwrap_or((name, name));
    let cell = |name: &str| position(&name.rsplit('.').next()?.replace('$', ""));
    cell(first).zip(cell(last))
}

fn overlap((first, last): Area, other: Area) -> bool {
    first.0 <= other.1.0 && other.0.0 <= last.0 && first.1 <= other.1.1 && other.0.1 <= last.1
}

/// Ranges of rows or of columns, as their last by their first.
#[derive(Default)]
pub(super) struct Hidden(pub(super) BTreeMap<u32, u32>);

impl Hidden {
    fn has(&self, index: u32) -> bool {
        self.0.range(..=index).next_back().is_some_and(|it| index <= *it.1)
    }
}

struct Value {
    position: Position,
    text: Box<str>,
    is_bold: bool,
}

#[derive(Default)]
pub(super) struct Sheet {
    values: Vec<Value>,
    bytes: usize,
    /// The first and the last position of each merged cell.
    pub(super) merges: Vec<(Position, Position)>,
    pub(super) links: BTreeMap<Position, String>,
    pub(super) hidden_rows: Hidden,
    pub(super) hidden_columns: Hidden,
    hidden_texts: usize,
    /// The smallest area around the texts in each pair of colours.
    colors: HashMap<Colors, Area>,
}

impl Sheet {
    pub(super) fn push(&mut self, position: Position, runs: &Runs) -> Result<()> {
        self.hidden_texts += usize::from(runs.has_unseen());
        let text = one_line(&runs.marked());
        self.bytes += text.len();
        ensure!(
            self.values.len() < CELLS_MAX && self.bytes <= TEXT_BYTES_MAX,
            "has a sheet with more than {CELLS_MAX} values or {} MiB of text: divide it",
            TEXT_BYTES_MAX >> 20
        );
        for colors in runs.colors() {
            let (first, last) = self.colors.entry(colors).or_insert((position, position));
            *first = (first.0.min(position.0), first.1.min(position.1));
            *last = (last.0.max(position.0), last.1.max(position.1));
        }
        if !text.is_empty() {
            self.values.push(Value { position, text: text.into(), is_bold: runs.is_bold() });
        }
        Ok(())
    }

    /// Refuses a conditional format that can spoil a text. Without an area, it may hold anywhere.
    pub(super) fn check_condition(&self, area: Option<Area>, look: Look) -> Result<()> {
        let mut reached = self.colors.iter().filter(|it| area.is_none_or(|at| overlap(at, *it.1)));
        ensure!(!reached.any(|(colors, _)| look.spoils(*colors)), CONDITIONS);
        Ok(())
    }

    /// Removes the values under a picture or a shape.
    pub(super) fn cover(&mut self, area: Area) {
        let before: usize = self.values.len();
        self.values.retain(|it| !overlap(area, (it.position, it.position)));
        self.hidden_texts += before - self.values.len();
    }

    /// Returns a value as a cell that ends in a column, unless all of its columns are hidden.
    fn cell(&self, value: &Value, last: u32) -> Option<Cell> {
        let mut shown = (value.position.1..=last).filter(|it| !self.hidden_columns.has(*it));
        let first = shown.next()?;
        let link = self.links.get(&value.position).map(|it| address_after(&value.text, it));
        Some(Cell {
            columns: (first as usize, shown.next_back().unwrap_or(first) as usize),
            text: format!("{}{}", value.text, link.unwrap_or_default()),
            is_bold: value.is_bold,
        })
    }

    pub(super) fn add_to(mut self, document: &mut Document, name: &str) -> Result<()> {
        self.values.sort_by_key(|it| it.position);
        self.merges.sort_unstable();
        let mut merges = self.merges.iter().peekable();
        // The merged cells that reach into the row, with their ends, by their first column.
        let mut open: BTreeMap<u32, (Position, Option<Cell>)> = BTreeMap::new();
        let mut hidden_rows = 0;
        let mut hidden_columns = BTreeSet::new();
        let mut end_of_last = 0;
        let rows = self.values.chunk_by(|one, next| one.position.0 == next.position.0);
        let rows = rows.filter_map(|values| {
            let row = values[0].position.0;
            let follows_gap = row > end_of_last;
            while let Some((first, last)) = merges.next_if(|it| it.0.0 <= row) {
                let at = self.values.binary_search_by_key(first, |it| it.position).ok();
                open.insert(
                    first.1,
                    (*last, at.and_then(|at| self.cell(&self.values[at], last.1))),
                );
            }
            open.retain(|_, it| it.0.0 >= row);
            end_of_last = open.values().map(|it| it.0.0).fold(row, u32::max).saturating_add(1);
            if self.hidden_rows.has(row) {
                hidden_rows += 1;
                return follows_gap.then(Row::default);
            }
            let mut cells = Vec::from_iter(open.values().filter_map(|it| it.1.clone()));
            for value in values {
                let column = value.position.1;
                if self.hidden_columns.has(column) {
                    hidden_columns.insert(column);
                } else if open.range(..=column).next_back().is_none_or(|it| it.1.0.1 < column) {
                    cells.extend(self.cell(value, column));
                }
            }
            cells.sort_by_key(|it| it.columns);
            let place: String = format!("row {}", u64::from(row) + 1);
            Some(Row { place, cells, follows_gap, width: None })
        });
        document.set_heading(0, name);
        add_rows(document, rows)?;
        document.tally("hidden rows that are left out", hidden_rows);
        document.tally("hidden columns that are left out", hidden_columns.len());
        document.tally(HIDDEN_TEXTS, self.hidden_texts);
        Ok(())
    }
}
