//! Chooses the reader of a workbook by its content, because exports often have the wrong ending.

use std::io::Cursor;

use anyhow::{Context, Result};
use zip::ZipArchive;

use super::{ods, xls, xlsx};
use crate::passages::Document;

/// Excel 95 and XLSB are refused, because no reader here knows their hidden rows and columns.
pub(super) const NO_WORKBOOK: &str =
    "is no XLSX, XLS or ODS, or has a password: save it again as XLSX, without one";
pub(super) const HIDDEN_SHEETS: &str = "hidden sheets are left out";

pub(crate) fn add(document: &mut Document, bytes: &[u8]) -> Result<()> {
    if let Some(stream) = xls::stream(bytes) {
        return xls::add(document, &stream);
    }
    let mut archive = ZipArchive::new(Cursor::new(bytes)).context(NO_WORKBOOK)?;
    if archive.index_for_name(ods::CONTENT).is_some() {
        return ods::add(document, &mut archive);
    }
    let name: String = xlsx::main_part(&mut archive)?.context(NO_WORKBOOK)?;
    xlsx::add(document, &mut archive, &name)
}
