//! Writes to the folder `FLEET_REPORTS`, which `scripts/test` and `scripts/gate` read.

use std::{env, fs::File, io::Write, path::Path};

/// Adds a line to a file of the reports, if the run keeps reports.
pub fn add(file: &str, line: &str) {
    let Some(folder) = env::var_os("FLEET_REPORTS") else { return };
    let mut file: File =
        File::options().create(true).append(true).open(Path::new(&folder).join(file)).unwrap();
    // One write keeps the lines of parallel tests apart.
    file.write_all(format!("{line}\n").as_bytes()).unwrap();
}
