//! Finds the columns that lines of a PDF share, and the rows if these columns are a table.

use std::collections::HashSet;

use super::{
    layout::{HEADING_SIZE_MIN, Line, Piece, is_heading},
    words::{Area, is_mostly_from_right},
};
use crate::tables::{Cell, Row};

/// Most lines in a column of running text have at least this many bytes.
const PROSE_BYTES_MIN: usize = 25;
/// A longer line across the columns ends a table.
const SECTION_BYTES_MAX: usize = 60;
const COLUMNS_MAX: usize = 100;

fn overlaps(one: Area, other: Area) -> bool {
    one.left < other.right && other.left < one.right
}

/// Returns whether a line is rather a row whose cells touch than a title.
pub(super) fn has_price_or_time(text: &str) -> bool {
    let is_decimal = |it: &[u8]| matches!(it, [b'0'..=b'9', b'.' | b',' | b':', b'0'..=b'9']);
    text.contains(['€', '$', '£']) || text.as_bytes().windows(3).any(is_decimal)
}

fn is_amount(text: &str) -> bool {
    text.contains(char::is_numeric) && text.chars().filter(|it| it.is_alphabetic()).count() < 4
}

/// Lines that keep the same gaps free.
pub(super) struct Block<'a> {
    pub(super) lines: &'a [Line],
    columns: Vec<Area>,
}

impl<'a> Block<'a> {
    /// Takes lines until one of them crosses a gap, or opens one inside a column.
    pub(super) fn at_start_of(lines: &'a [Line], text_size: f32) -> Self {
        let mut columns: Vec<Area> = Vec::new();
        let mut end = 0;
        for (at, line) in lines.iter().enumerate() {
            let hits =
                |it: &Piece| columns.iter().filter(|column| overlaps(**column, it.area)).count();
            let is_divided = |column: &Area| {
                let inside = line.pieces.iter().filter(|it| overlaps(*column, it.area));
                // Justified text has wide spaces, but fills its column.
                inside.clone().count() > 1
                    && (at == 1
                        || inside.map(|it| it.area.width()).sum::<f32>() < 0.7 * column.width())
            };
            let crosses = line.pieces.iter().any(|it| hits(it) > 1);
            let text = &line.pieces[0].text;
            let is_section = line.pieces.len() == 1
                && text.len() < SECTION_BYTES_MAX
                && !has_price_or_time(text);
            if crosses && !is_section
                || columns.iter().any(is_divided)
                || columns.len() > COLUMNS_MAX
            {
                break;
            }
            if line.pieces.len() > 1 {
                for piece in &line.pieces {
                    match columns.iter_mut().find(|it| overlaps(**it, piece.area)) {
                        Some(column) => *column = column.with(piece.area),
                        None => columns.push(piece.area),
                    }
                }
                end = at + 1;
            } else if at == end
                && at > 0
                && !crosses
                && lines[at - 1].gap_to(line) < 0.3 * text_size
                && !is_heading(line, text_size)
            {
                end = at + 1;
            } else if at > end + 3 || at == 0 {
                break;
            }
        }
        columns.sort_by(|one, other| one.left.total_cmp(&other.left));
        let mut block = Self { lines: &lines[..end.max(1)], columns };
        block.join_headings_to_numbers();
        block
    }

    /// Joins a heading and its numbers, which a spreadsheet prints at opposite edges of a column.
    fn join_headings_to_numbers(&mut self) {
        let is_from_right = self.is_from_right();
        for at in (1..self.columns.len()).rev() {
            let (words, numbers) = if is_from_right { (at, at - 1) } else { (at - 1, at) };
            let find = |line: &'a Line, at| line.pieces.iter().find(|it| self.column_of(it) == at);
            let fits = |line: &'a Line| match (find(line, words), find(line, numbers)) {
                (Some(word), other) => other.is_none() && !is_amount(&word.text),
                (None, other) => other.is_none_or(|it| is_amount(&it.text)),
            };
            if find(&self.lines[0], words).is_some() && self.lines.iter().all(fits) {
                self.columns[at - 1] = self.columns[at - 1].with(self.columns[at]);
                self.columns.remove(at);
            }
        }
    }

    pub(super) fn column_of(&self, piece: &Piece) -> usize {
        self.columns.partition_point(|it| it.right <= piece.area.left).min(self.columns.len() - 1)
    }

    pub(super) fn is_crossed_by(&self, line: &Line) -> bool {
        self.columns.iter().filter(|it| overlaps(**it, line.pieces[0].area)).count() > 1
    }

    pub(super) fn is_from_right(&self) -> bool {
        is_mostly_from_right(
            self.lines.iter().flat_map(|it| &it.pieces).flat_map(|it| it.text.chars()),
        )
    }

    /// Returns the first column of a second text or list that stands beside the first.
    pub(super) fn second_part(&self) -> Option<usize> {
        let mut texts = vec![Vec::new(); self.columns.len()];
        for piece in self.lines.iter().flat_map(|it| &it.pieces) {
            texts[self.column_of(piece)].push(piece);
        }
        let mostly = |at: usize, test: &dyn Fn(&Piece) -> bool| {
            2 * texts[at].iter().filter(|it| test(it)).count() > texts[at].len()
        };
        let is_prose = |at: usize| {
            let is_full = |it: &Piece| {
                it.text.len() >= PROSE_BYTES_MIN
                    && it.area.width() > 0.75 * self.columns[at].width()
            };
            // Cells begin with a capital, and most lines of a paragraph do not.
            texts[at].len() > 2
                && mostly(at, &|it| is_full(it) && !it.text.starts_with(char::is_uppercase))
        };
        let has_amounts = |at: usize| mostly(at, &|it| is_amount(&it.text));
        let is_list = |at: usize| {
            mostly(at, &|it| {
                !is_amount(&it.text)
                    && it
                        .text
                        .rsplit(' ')
                        .take(2)
                        .any(|it| is_amount(it) && it.contains(['.', ',']))
            })
        };
        let count = self.columns.len();
        let top = &self.lines[0].pieces;
        let is_one_table = top.len() == count
            && HashSet::<_>::from_iter(top.iter().map(|it| &it.text)).len() == count
            && !top.iter().any(|it| is_amount(&it.text));
        let are_pairs = count > 3
            && count.is_multiple_of(2)
            && (1..count).all(|at| has_amounts(at) != has_amounts(at - 1));
        // Names and prices take turns, and no headings tie the pairs together.
        if are_pairs && !is_one_table {
            return Some(2);
        }
        // Each column has names together with their prices.
        if (0..count).all(is_list) {
            return Some(1);
        }
        // Running text stands beside other text, or beside a table of its own.
        let is_free = |at: usize| !has_amounts(at);
        (1..count).find(|at| {
            is_prose(at - 1) && is_prose(*at) && (0..count).all(is_free)
                || is_prose(at - 1) && *at == 1 && count > 2 && is_free(1)
        })
    }

    /// Returns the least gap between two rows that cannot be one, because both have numbers.
    fn row_gap(&self) -> Option<f32> {
        let has_amount = |it: &Line| it.pieces.iter().any(|it| is_amount(&it.text));
        let pairs = self.lines.windows(2).filter(|it| it.iter().all(has_amount));
        pairs.map(|it| it[0].gap_to(&it[1])).filter(|it| *it < f32::MAX).min_by(f32::total_cmp)
    }

    fn gap_above(&self, at: usize) -> Option<f32> {
        Some(self.lines[at.checked_sub(1)?].gap_to(self.lines.get(at)?))
    }

    fn cells(&self, line: &Line, text_size: f32, is_from_right: bool) -> Vec<Cell> {
        let is_large = line.pieces.iter().all(|it| it.size > HEADING_SIZE_MIN * text_size);

        let cell = |piece: &Piece| {
            let column = match self.column_of(piece) {
                _ if is_heading(line, text_size) || self.is_crossed_by(line) => 0,
                column if is_from_right => self.columns.len() - 1 - column,
                column => column,
            };
            let last = if self.is_crossed_by(line) { self.columns.len() - 1 } else { column };
            Cell { columns: (column, last), is_bold: is_large, ..Cell::new(column, &piece.text) }
        };
        line.pieces.iter().map(cell).collect()
    }

    /// Returns the rows of a table, in which a cell can have several lines.
    pub(super) fn rows(&self, text_size: f32) -> Vec<Row> {
        let is_from_right = self.is_from_right();
        let row_gap = self.row_gap().unwrap_or(0.0);
        let slack = 0.15 * text_size;
        // Lone lines that are as many as the rows describe those rows, and begin no sections.
        let lone = self.lines.iter().filter(|it| it.pieces.len() == 1).count();
        let has_descriptions = 5 * lone > 2 * self.lines.len();
        let mut rows: Vec<Row> = Vec::new();
        for (at, line) in self.lines.iter().enumerate() {
            let cells = self.cells(line, text_size, is_from_right);
            let above = self.gap_above(at).unwrap_or(f32::MAX);
            let below = self.gap_above(at + 1).unwrap_or(above);
            let is_description = cells.len() == 1
                && (has_descriptions || cells[0].text.starts_with(char::is_lowercase));
            let is_closer = above + slack < below && cells.len() < self.columns.len();
            let is_wrapped = above < 0.5 * text_size
                && !cells.iter().any(|it| it.is_bold || is_amount(&it.text))
                && (is_closer || is_description && above < below + slack);
            let collides = |row: &Row| {
                let is_taken = |own: &Cell| {
                    row.cells.iter().any(|it| it.columns == own.columns && is_amount(&it.text))
                };
                cells.iter().any(|it| is_amount(&it.text) && is_taken(it))
            };
            let is_tight = above + 2.0 * slack < row_gap.max(0.0);
            if !rows.last().is_some_and(|it| (is_wrapped || is_tight) && !collides(it)) {
                let usual =
                    self.gap_above(at.saturating_sub(1)).unwrap_or(below).min(below).max(row_gap);
                let follows_gap = above < f32::MAX && above > usual + 0.7 * text_size;
                rows.push(Row { place: line.place(), follows_gap, ..Row::default() });
            }
            let Some(row) = rows.last_mut() else { continue };
            for cell in cells {
                match row.cells.binary_search_by_key(&cell.columns.0, |it| it.columns.0) {
                    Ok(at) => row.cells[at].text.extend([" ", &cell.text]),
                    Err(at) => row.cells.insert(at, cell),
                }
            }
        }
        rows
    }
}
