//! Checks that the table and the picture of ARCHITECTURE.md show every crate.

use std::{fs, path::Path};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::dependencies::metadata;

const PAGE: &str = "ARCHITECTURE.md";
const PICTURE: &str = "docs/images/crates.svg";

/// Returns a complaint for each of the two files that lacks the crate in `folder`.
fn omissions(folder: &str, page: &str, picture: &str) -> Vec<String> {
    let name: &str = folder.rsplit('/').next().unwrap_or(folder);
    let mut wrong: Vec<String> = Vec::new();
    if !page.contains(&format!("\n| `{folder}` |")) {
        wrong.push(format!("{PAGE}: the table has no row for {folder}"));
    }
    if !picture.contains(&format!(">{name}</text>")) {
        wrong.push(format!("{PICTURE}: the picture has no box for {name}"));
    }
    wrong
}

/// Checks every crate of the workspace.
pub fn check(root: &Path) -> Result<()> {
    let page: String = fs::read_to_string(root.join(PAGE)).context(PAGE)?;
    let picture: String = fs::read_to_string(root.join(PICTURE)).context(PICTURE)?;
    let metadata: Value = metadata(root)?;
    let mut wrong: Vec<String> = Vec::new();
    for package in metadata["packages"].as_array().context("cargo lists no packages")? {
        let manifest: &str = package["manifest_path"].as_str().context("no path of a manifest")?;
        let folder: &Path =
            Path::new(manifest.trim_end_matches("/Cargo.toml")).strip_prefix(root)?;
        wrong.extend(omissions(&folder.to_string_lossy(), &page, &picture));
    }
    if wrong.is_empty() { Ok(()) } else { bail!("{}", wrong.join("\n")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crate_needs_a_row_and_a_box_of_its_own() {
        let page = "\n| `crates/kernel/api` | uses `crates/kernel/raft` |";
        let picture = "<text>api</text><text>uses raft</text><!-- api: raft -->";
        assert!(omissions("crates/kernel/api", page, picture).is_empty());
        assert_eq!(
            omissions("crates/kernel/raft", page, picture),
            [
                "ARCHITECTURE.md: the table has no row for crates/kernel/raft",
                "docs/images/crates.svg: the picture has no box for raft"
            ]
        );
    }
}
