//! Finds the programs and the gateways of a build, and unpacks them from its packages.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, ensure};
use tempfile::TempDir;

/// One of two builds that take turns.
pub(crate) struct Build {
    /// The variables that lead a turn to this build.
    pub(crate) variables: Vec<(&'static str, PathBuf)>,
    _unpacked: TempDir,
}

fn find(folder: &Path, prefix: &str) -> Option<PathBuf> {
    let entries = fs::read_dir(folder).ok()?.flatten();
    entries
        .filter(|it| it.file_name().to_string_lossy().starts_with(prefix))
        .map(|it| it.path())
        .max()
}

fn run(command: &mut Command) -> Result<()> {
    ensure!(command.status()?.success(), "{command:?} has failed");
    Ok(())
}

impl Build {
    /// Opens a folder of packages or of programs. The gate keeps `programs` beside its packages.
    pub(crate) fn open(folder: &Path, gateways: &[&str]) -> Result<Self> {
        let unpacked = crate::temporary_folder()?;
        let own = unpacked.path().join("usr/lib/fleet-cluster");
        let packages = folder.parent().filter(|_| folder.ends_with("programs")).unwrap_or(folder);
        let unpack = |prefix: &str| -> Result<bool> {
            let Some(package) = find(packages, prefix) else { return Ok(false) };
            run(Command::new("dpkg-deb").arg("--extract").arg(package).arg(unpacked.path()))?;
            Ok(true)
        };
        let programs = if unpack("fleet-cluster_")? { own.join("bin") } else { folder.to_owned() };
        ensure!(
            programs.join("fleet-cluster").exists(),
            "{} has no fleet-cluster: name a folder of `scripts/package --into`",
            folder.display()
        );
        let mut variables = vec![("FLEET_BIN_DIR", programs)];
        for gateway in gateways {
            if !unpack(&format!("fleet-runtime-{gateway}-"))? {
                eprintln!(
                    "warning: {} has no package of {gateway}, so that of the tests runs",
                    packages.display()
                );
            } else if *gateway == "nanobot" {
                variables.push(("FLEET_RUNTIMES", own.join("runtimes")));
            } else if let Some(file) = find(&own.join("runtimes"), "openclaw-") {
                // The last name is that of the installation, with the ending `.variables`.
                let installation = file.with_extension("");
                run(&mut Command::new(installation.join("tuning/build-cache")))?;
                variables.push(("FLEET_OPENCLAW", installation));
            }
        }
        Ok(Self { variables, _unpacked: unpacked })
    }
}
