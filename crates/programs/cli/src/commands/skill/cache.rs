//! Keeps fetched skills on the user's disk, so that `plan` and `apply` work without the source.

use std::{env, fs, path::PathBuf};

use anyhow::{Result, anyhow};
use fleet_client::private_file;
use fleet_manifest::format::Pin;
use fleet_proto::convert::{compressed_files, files::digest};

use super::folder::Folder;

/// Returns the file for a pin.
///
/// The whole entry names the file. If the digest alone did, an entry with a new version and the old
/// digest would get the old files here, and fail on every other machine.
fn path_of(pin: &Pin) -> Option<PathBuf> {
    let named = |name: &str| env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let base: PathBuf = named("XDG_CACHE_HOME").or_else(|| Some(named("HOME")?.join(".cache")))?;
    Some(base.join("fleet-cluster/skills").join(digest([pin.to_string().as_bytes()])))
}

/// Returns the files of a pin; none if they are missing or damaged.
pub(super) fn read(pin: &Pin) -> Option<Folder> {
    let compressed: Vec<u8> = fs::read(path_of(pin)?).ok()?;
    let folder: Folder = Folder::new(compressed_files::unpack_alone(&compressed).ok()?).ok()?;
    (folder.sha256() == pin.sha256).then_some(folder)
}

/// Keeps the files of a pin. Fails only if no fleet could store them.
pub(super) fn write(pin: &Pin, folder: &Folder) -> Result<()> {
    let compressed: Vec<u8> = compressed_files::compress(folder.files().to_vec())
        .map_err(|why| anyhow!("the skill does not fit into a fleet: {why}"))?;
    let Some(path) = path_of(pin) else { return Ok(()) };
    let made = path.parent().map_or(Ok(()), fs::create_dir_all);
    if let Err(error) = made.and_then(|()| private_file::write(&path, &compressed)) {
        eprintln!("warning: the skill is not cached in {}: {error}", path.display());
    }
    Ok(())
}
