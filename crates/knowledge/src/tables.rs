//! Makes a passage of each row of a table, in which each value follows its heading.

use std::io::Cursor;

use anyhow::{Context, Result};
use calamine::{Data, DataType, Reader, SheetVisible};

use crate::passages::{Document, one_line};

pub(crate) type Row = Vec<String>;

/// The comma comes first and so loses a tie, because it is also a decimal sign.
const SEPARATORS: [u8; 4] = *b",|;\t";
/// Number of rows that tell the separator and the headings.
const SAMPLE_ROWS: usize = 30;

fn width(row: &Row) -> usize {
    row.iter().filter(|it| !it.is_empty()).count()
}

fn is_price(cell: &str) -> bool {
    cell.contains(['.', ','])
        && cell.replacen(',', ".", 1).trim_matches(['€', '$', '£', ' ']).parse::<f64>().is_ok()
}

fn is_number(cell: &str) -> bool {
    is_price(cell) || cell.parse::<f64>().is_ok()
}

/// Finds the headings below any titles. A row with a price shows that the table has none.
fn heading_row(sample: &[Row]) -> Option<usize> {
    let widest = sample.iter().map(width).max()?;
    // Pairs such as "Monday, closed" need no headings, and a wrong guess would falsify them.
    if widest == 2 && !sample.iter().flatten().any(|it| is_number(it)) {
        return None;
    }
    let first = sample.iter().position(|row| width(row) > 1 && 2 * width(row) > widest);
    first.filter(|at| !sample[*at].iter().any(|it| is_price(it)))
}

/// Returns whether a row continues headings of which some span several columns.
fn is_lower_heading(upper: &Row, lower: &Row) -> bool {
    let fills_gap =
        upper.iter().zip(lower).skip(1).any(|(above, it)| above.is_empty() && !it.is_empty());
    fills_gap && !lower.iter().any(|it| is_number(it))
}

fn joined(upper: &Row, lower: &Row) -> Row {
    let mut group = "";
    let mut headings = Row::new();
    for (above, own) in upper.iter().zip(lower) {
        if !above.is_empty() {
            group = above;
        }
        headings.push(format!("{group} {own}").trim().into());
    }
    headings
}

pub(crate) fn add_rows(document: &mut Document, rows: impl IntoIterator<Item = Row>) -> Result<()> {
    let mut rows = rows.into_iter().map(|row| Row::from_iter(row.iter().map(|it| one_line(it))));
    let sample = Vec::from_iter(rows.by_ref().take(SAMPLE_ROWS));
    let heading_at = heading_row(&sample);
    let mut headings = Row::new();
    for (index, row) in sample.into_iter().chain(rows).enumerate() {
        let label = |(column, value): (usize, &String)| match headings.get(column) {
            Some(heading) if !heading.is_empty() => format!("{heading:.80}: {value}"),
            _ => value.clone(),
        };
        let cells = Row::from_iter(row.iter().enumerate().filter(|it| !it.1.is_empty()).map(label));
        let Some(first) = cells.first() else { continue };
        document.add_alone(
            &format!("row {}", index + 1),
            &format!("{first:.100} | … "),
            &cells.join(" | "),
        )?;
        if Some(index) == heading_at {
            headings = row;
        } else if heading_at.is_some_and(|at| at + 1 == index) && is_lower_heading(&headings, &row)
        {
            headings = joined(&headings, &row);
        }
    }
    Ok(())
}

fn rows_of(text: &str, separator: u8) -> impl Iterator<Item = Row> {
    let reader = csv::ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(separator)
        .from_reader(text.as_bytes());
    // A flexible reader finds no error in valid UTF-8.
    reader.into_records().flatten().map(|it| it.iter().map(String::from).collect())
}

/// Returns how many of the first rows a separator divides into the same number of cells.
fn fit(text: &str, separator: u8) -> usize {
    let lengths = Vec::from_iter(rows_of(text, separator).take(SAMPLE_ROWS).map(|it| it.len()));
    let alike = |length: &usize| lengths.iter().filter(|it| *it == length).count();
    lengths.iter().filter(|it| **it > 1).map(alike).max().unwrap_or(0)
}

/// Returns whether a plain text is a spreadsheet's export with tabs.
pub(crate) fn has_tabs(text: &str) -> bool {
    !text.starts_with('\t')
        && fit(text, b'\t') >= text.trim().lines().take(SAMPLE_ROWS).count().max(2)
}

pub(crate) fn add_csv(document: &mut Document, text: &str) -> Result<()> {
    // Excel takes the separator from such a first line.
    let text = text.strip_prefix("sep=").and_then(|it| it.split_once('\n')).map_or(text, |it| it.1);
    let separator = SEPARATORS.into_iter().max_by_key(|it| fit(text, *it)).unwrap_or(b',');
    add_rows(document, rows_of(text, separator))
}

fn cell_text(cell: &Data) -> String {
    match cell {
        // A sum such as 0.1 + 0.2 has digits that no spreadsheet shows.
        Data::Float(number) => {
            format!("{number:.9}").trim_end_matches('0').trim_end_matches('.').into()
        }
        Data::DateTime(days) => {
            let form = if days.as_f64() < 1.0 { "%H:%M" } else { "%Y-%m-%d %H:%M" };
            let text = cell.as_datetime().map(|it| it.format(form).to_string());
            text.unwrap_or_default().trim_end_matches(" 00:00").into()
        }
        _ => cell.to_string(),
    }
}

pub(crate) fn add_workbook(document: &mut Document, bytes: &[u8]) -> Result<()> {
    const DAMAGED: &str = "is no spreadsheet, or has a password: save it again without one";
    let mut workbook = calamine::open_workbook_auto_from_rs(Cursor::new(bytes)).context(DAMAGED)?;
    let sheets = workbook.sheets_metadata().to_vec();
    for sheet in sheets {
        if sheet.visible != SheetVisible::Visible {
            document.warning = "hidden sheets are left out".into();
            continue;
        }
        document.set_topic(&sheet.name);
        let range = workbook.worksheet_range(&sheet.name).context(DAMAGED)?;
        add_rows(document, range.rows().map(|row| row.iter().map(cell_text).collect()))?;
    }
    Ok(())
}
