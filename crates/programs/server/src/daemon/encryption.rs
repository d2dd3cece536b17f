//! Says whether the node's folders are encrypted, and enforces the setting `encrypted_disks`.

use std::path::Path;

use anyhow::{Result, ensure};
use fleet_process::{Doubt, Unencrypted, check_encrypted};
use fleet_proto::{
    convert::api::HOMES,
    v1::{NodeFolder, node_folder::Encryption},
};
use fleet_runtime::Config;

/// The way out for a folder that is not encrypted.
pub(crate) const ENCRYPT: &str =
    "unlock and mount its encrypted disk, or set one up as in docs/guides/encryption.md";

/// Returns the folders in which a node stores data.
pub(crate) fn folders(data_dir: &Path) -> [&Path; 2] {
    [data_dir, Path::new(HOMES)]
}

/// Returns why a folder does not count as encrypted, in words; none if it is encrypted.
pub(crate) fn fault_of(folder: &Path) -> Option<String> {
    let Unencrypted { doubt, below } = check_encrypted(folder).err()?;
    let verdict: &str = match doubt {
        Doubt::Plain(_) => "is not encrypted",
        Doubt::Unknown(_) => "is not known to be encrypted",
    };
    let place: String = below.map(|it| format!(" at {it:?}")).unwrap_or_default();
    Some(format!("{} {verdict}{place}, because {doubt}", folder.display()))
}

/// Describes a folder for the API.
pub(super) fn report(folder: &Path) -> NodeFolder {
    let (encryption, reason) = match check_encrypted(folder) {
        Ok(()) => (Encryption::Encrypted, String::new()),
        Err(Unencrypted { doubt, below }) => {
            // The path can name a fleet, and the viewers of other fleets see nodes, too.
            let place: &str = below.map_or("", |_| ", at a mount or link that `doctor` names");
            let is_plain: bool = matches!(doubt, Doubt::Plain(_));
            let encryption = if is_plain { Encryption::Plain } else { Encryption::Unknown };
            (encryption, format!("{doubt}{place}"))
        }
    };
    NodeFolder { path: folder.display().to_string(), encryption: encryption.into(), reason }
}

/// Refuses folders that are not encrypted, if the settings demand encryption.
///
/// Call this before anything reads or writes the folders. The mount point of a locked disk is an
/// empty folder, which looks like a machine that has never joined.
///
/// # Errors
/// Each such folder, with the reason.
pub fn check_encryption(config: &Config) -> Result<()> {
    if !config.encrypted_disks {
        return Ok(());
    }
    let faults: Vec<String> = folders(&config.data_dir).into_iter().filter_map(fault_of).collect();
    ensure!(
        faults.is_empty(),
        "encrypted_disks = true, but {}. For each folder, {ENCRYPT}; or remove the setting",
        faults.join("; and ")
    );
    Ok(())
}
