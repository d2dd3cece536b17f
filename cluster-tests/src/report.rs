//! Writes to the folder `FLEET_REPORTS`, which `scripts/test` and `scripts/gate` read.

use std::{env, fs::File, io::Write, path::Path};

/// The variable with the name of the running test.
pub const TEST_VARIABLE: &str = "FLEET_TEST";

/// Adds a line to a file of the reports, if the run keeps reports.
pub fn add(file: &str, line: &str) {
    let Some(folder) = env::var_os("FLEET_REPORTS") else { return };
    let mut file: File =
        File::options().create(true).append(true).open(Path::new(&folder).join(file)).unwrap();
    // One write keeps the lines of parallel tests apart.
    file.write_all(format!("{line}\n").as_bytes()).unwrap();
}

/// Notes that the running test reads a page, so that an edit of the page voids only this result.
pub(crate) fn note_page(page: &str) {
    if let Ok(test) = env::var(TEST_VARIABLE) {
        add("pages.tsv", &format!("{test}\t{page}"));
    }
}
