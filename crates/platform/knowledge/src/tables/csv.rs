//! Reads CSV.
//!
//! The crate `csv` would let an unclosed quote swallow the rows below it, divide a quoted cell that
//! follows a space, and skip the empty lines between two tables.

use anyhow::Result;

use super::{Row, SAMPLE_ROWS, add_rows};
use crate::passages::Document;

/// The comma comes first and so loses a tie, because it is also a decimal sign.
const SEPARATORS: [char; 4] = [',', '|', ';', '\t'];

struct Records<'a> {
    rest: &'a str,
    separator: char,
    /// Number of records so far, which a spreadsheet shows as the number of the row.
    count: usize,
    /// Number of cells in the last record that had several.
    width: usize,
    rows_with_open_quote: Vec<usize>,
}

/// Divides what follows an opening quote at the closing one.
fn until_quote(text: &str) -> Option<(&str, &str)> {
    let mut end = text.find('"')?;
    while text[end + 1..].starts_with('"') {
        end += 2 + text[end + 2..].find('"')?;
    }
    Some((&text[..end], &text[end + 1..]))
}

impl<'a> Records<'a> {
    fn new(rest: &'a str, separator: char) -> Self {
        Self { rest, separator, count: 0, width: 0, rows_with_open_quote: Vec::new() }
    }

    /// Returns whether a quoted text is whole rows, as between two ditto marks or signs for inches.
    fn is_rows(&self, column: usize, quoted: &str, after: &str) -> bool {
        let Some((first, others)) = quoted.split_once('\n') else { return false };
        let width = |line: &str| line.split(self.separator).count();
        let others = format!("{others}{}", after.lines().next().unwrap_or_default());
        (self.width > 2 || first.contains(self.separator) && first.ends_with(char::is_numeric))
            && column + width(first) == self.width
            && others.lines().all(|it| it.is_empty() || width(it) == self.width)
    }

    fn cell(&mut self, column: usize) -> String {
        let ends = [self.separator, '\n'];
        if let Some(text) = self.rest.trim_start_matches(' ').strip_prefix('"') {
            let closed = until_quote(text).map(|it| (it.0, it.1.trim_start_matches(' ')));
            match closed {
                Some((quoted, after))
                    if (after.is_empty() || after.starts_with(ends))
                        && !self.is_rows(column, quoted, after) =>
                {
                    self.rest = after;
                    return quoted.replace("\"\"", "\"");
                }
                // Quotes around the first words of a cell are only text.
                Some((quoted, _)) if !quoted.contains(ends) => {}
                _ => self.rows_with_open_quote.push(self.count),
            }
        }
        let (text, rest) = self.rest.split_at(self.rest.find(ends).unwrap_or(self.rest.len()));
        self.rest = rest;
        text.into()
    }
}

impl Iterator for Records<'_> {
    type Item = Vec<String>;

    fn next(&mut self) -> Option<Vec<String>> {
        self.rest.chars().next()?;
        self.count += 1;
        let mut cells = vec![self.cell(0)];
        while let Some(rest) = self.rest.strip_prefix(self.separator) {
            self.rest = rest;
            cells.push(self.cell(cells.len()));
        }
        self.rest = self.rest.get(1..).unwrap_or_default();
        if cells.len() > 1 {
            self.width = cells.len();
        }
        Some(cells)
    }
}

/// Returns how many of the first rows a separator divides into the same number of cells.
fn fit(text: &str, separator: char) -> usize {
    let records = Records::new(text, separator).filter(|it| it != &[""]);
    let lengths = Vec::from_iter(records.take(SAMPLE_ROWS).map(|it| it.len()));
    let alike = |length: &usize| lengths.iter().filter(|it| *it == length).count();
    lengths.iter().filter(|it| **it > 1).map(alike).max().unwrap_or(0)
}

/// Returns whether a plain text is a spreadsheet's export with tabs.
pub(crate) fn has_tabs(text: &str) -> bool {
    !text.starts_with('\t')
        && fit(text, '\t') >= text.trim().lines().take(SAMPLE_ROWS).count().max(2)
}

pub(crate) fn add(document: &mut Document, text: &str) -> Result<()> {
    // Excel takes the separator from such a first line.
    let text = text.strip_prefix("sep=").and_then(|it| it.split_once('\n')).map_or(text, |it| it.1);
    let separator = SEPARATORS.into_iter().max_by_key(|it| fit(text, *it)).unwrap_or(',');
    // Some exports put an empty line after each row, which then divides nothing.
    let is_spaced = text.lines().skip(1).step_by(2).all(str::is_empty);
    let mut records = Records::new(text, separator);
    let rows = records.by_ref().filter(|it| !is_spaced || it != &[""]).zip(1..);
    add_rows(document, rows.map(|(cells, number)| Row::of(format!("row {number}"), cells)))?;
    if let open @ [first, ..] = &records.rows_with_open_quote[..] {
        let count = open.len();
        document.warn(&format!(
            "quotes that are not closed, and are read as text: {count}, the first is in row {first}"
        ));
    }
    Ok(())
}
