//! Chooses the reader of a workbook by its content, because exports often have the wrong ending.

use std::io::Cursor;

use anyhow::{Context, Result};
use calamine::{Data, DataType, Reader, SheetVisible};
use zip::ZipArchive;

use super::{Row, add_rows, formats::general, ods, xls, xlsx};
use crate::{documents::xml::DAMAGED, passages::Document};

pub(super) const NO_WORKBOOK: &str =
    "is no spreadsheet, or has a password: save it again without one";
pub(super) const HIDDEN_SHEETS: &str = "hidden sheets are left out";

fn bare_text(cell: &Data) -> String {
    match cell {
        Data::Float(number) => general(*number),
        Data::DateTime(days) => {
            let form = if days.as_f64() < 1.0 { "%H:%M" } else { "%Y-%m-%d %H:%M" };
            let text = cell.as_datetime().map(|it| it.format(form).to_string());
            text.unwrap_or_default().trim_end_matches(" 00:00").into()
        }
        _ => cell.to_string(),
    }
}

/// Reads rare formats such as Excel 95, and faulty exports. The library knows only bare values.
fn add_bare_values(document: &mut Document, bytes: &[u8]) -> Result<()> {
    let mut workbook =
        calamine::open_workbook_auto_from_rs(Cursor::new(bytes)).context(NO_WORKBOOK)?;
    document.warn(
        "numbers lack their formats, and hidden rows and columns are read: save it again as XLSX",
    );
    for sheet in workbook.sheets_metadata().to_vec() {
        if sheet.visible != SheetVisible::Visible {
            document.warn(HIDDEN_SHEETS);
            continue;
        }
        document.set_heading(0, &sheet.name);
        let range = workbook.worksheet_range(&sheet.name).context(NO_WORKBOOK)?;
        let row =
            |(cells, at): (&[Data], u32)| Row::of(format!("row {at}"), cells.iter().map(bare_text));
        add_rows(document, range.rows().zip(1..).map(row))?;
    }
    Ok(())
}

/// Returns false if the workbook has none of the usual formats.
fn add_shown_values(document: &mut Document, bytes: &[u8]) -> Result<bool> {
    if let Some(stream) = xls::stream(bytes) {
        return xls::add(document, &stream).map(|()| true);
    }
    let Ok(mut archive) = ZipArchive::new(Cursor::new(bytes)) else { return Ok(false) };
    if archive.index_for_name(ods::CONTENT).is_some() {
        return ods::add(document, &mut archive).map(|()| true);
    }
    let Some(name) = xlsx::main_part(&mut archive)? else { return Ok(false) };
    xlsx::add(document, &mut archive, &name).map(|()| true)
}

pub(crate) fn add(document: &mut Document, bytes: &[u8]) -> Result<()> {
    match add_shown_values(document, bytes) {
        Ok(true) => Ok(()),
        Err(why) if why.to_string() != DAMAGED => Err(why),
        _ => {
            *document = Document::default();
            add_bare_values(document, bytes)
        }
    }
}
