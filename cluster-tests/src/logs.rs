//! The logs of a cluster's daemons.

use std::{fs, path::PathBuf, thread};

use crate::{Cluster, binary};

/// Number of lines of each log that a failed test prints.
const LINES_SHOWN: usize = 20;

impl Cluster {
    pub(crate) fn log_path(&self, number: u32) -> PathBuf {
        self.dir.path().join(format!("h{number}.log"))
    }

    /// Returns the log of a host's daemon.
    pub fn log(&self, number: u32) -> String {
        fs::read_to_string(self.log_path(number)).unwrap_or_default()
    }

    /// Prints the end of each log, and saves the whole logs in the build folder.
    pub(crate) fn report_logs(&self) {
        let test: String = thread::current().name().unwrap_or("unnamed").replace("::", ".");
        let folder: PathBuf = binary().with_file_name("failed").join(test);
        for host in &self.hosts {
            let log: String = self.log(host.number);
            let saved: PathBuf = folder.join(format!("h{}.log", host.number));
            match fs::create_dir_all(&folder).and_then(|()| fs::write(&saved, &log)) {
                Ok(()) => println!("--- end of {}", saved.display()),
                Err(error) => println!("--- log of host {}, not saved: {error}", host.number),
            }
            let skipped: usize = log.lines().count().saturating_sub(LINES_SHOWN);
            log.lines().skip(skipped).for_each(|line| println!("{line}"));
        }
    }
}
