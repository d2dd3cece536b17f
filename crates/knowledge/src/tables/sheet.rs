//! Holds the cells of a sheet that have a text, and makes the rows that the owner sees.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};

use super::{Cell, Row, add_rows};
use crate::{
    documents::marks::{HIDDEN_TEXTS, Runs, address_after},
    passages::{Document, TEXT_BYTES_MAX, one_line},
};

/// More cells would not fit into the memory of the program.
const CELLS_MAX: usize = 5_000_000;
/// Nobody sees a column below this width, in letters, or a row below this height, in points.
pub(super) const WIDTH_MIN: f64 = 0.5;
pub(super) const HEIGHT_MIN: f64 = 2.0;
pub(super) const CONDITIONS: &str =
    "conditional formats do not apply, so check the cells that they change";

/// A row and a column, counted from 0.
pub(super) type Position = (u32, u32);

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
        if !text.is_empty() {
            self.values.push(Value { position, text: text.into(), is_bold: runs.is_bold() });
        }
        Ok(())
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
            Some(Row { place: format!("row {}", u64::from(row) + 1), cells, follows_gap })
        });
        document.set_heading(0, name);
        add_rows(document, rows)?;
        document.tally("hidden rows that are left out", hidden_rows);
        document.tally("hidden columns that are left out", hidden_columns.len());
        document.tally(HIDDEN_TEXTS, self.hidden_texts);
        Ok(())
    }
}
