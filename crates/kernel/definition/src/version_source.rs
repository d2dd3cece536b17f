//! Reads the version of an installed runtime from one of its files.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde::Deserialize;
use serde_json::Value;

use crate::template::Variables;

/// The table `version` of a runtime definition.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VersionSource {
    /// Path of the file. Each part may have one `*`, because Python puts versions into its paths.
    pub file: String,
    /// JSON pointer to the version.
    pointer: Option<String>,
    /// Beginning of the line whose rest is the version.
    line: Option<String>,
}

/// Returns the paths in `folder` whose name fits a pattern with at most one `*`.
fn entries(folder: &Path, pattern: &str) -> Vec<PathBuf> {
    let Some((start, end)) = pattern.split_once('*') else { return vec![folder.join(pattern)] };
    let fits = |entry: &fs::DirEntry| -> bool {
        entry.file_name().to_string_lossy().strip_prefix(start).is_some_and(|it| it.ends_with(end))
    };
    fs::read_dir(folder).into_iter().flatten().flatten().filter(fits).map(|it| it.path()).collect()
}

/// Returns the only file that fits a pattern.
fn find(pattern: &str) -> Result<PathBuf, String> {
    let mut found: Vec<PathBuf> = vec![PathBuf::new()];
    for part in Path::new(pattern) {
        found = found.iter().flat_map(|it| entries(it, &part.to_string_lossy())).collect();
    }
    // Links such as `python3.1` may lead to the same file.
    found = found.iter().filter_map(|path| path.canonicalize().ok()).collect();
    found.dedup();
    match found.len() {
        0 => Err(format!("{pattern} does not exist")),
        1 => Ok(found.remove(0)),
        _ => Err(format!("several files fit {pattern}: install the runtime into an empty folder")),
    }
}

impl VersionSource {
    /// Checks that the table names one place in the file.
    pub(crate) fn check(&self) -> Result<(), String> {
        let is_clear: bool = self.pointer.is_some() != self.line.is_some();
        is_clear.then_some(()).ok_or_else(|| "version needs either pointer or line".into())
    }

    /// Returns the version that is installed at the paths in `variables`. This blocks.
    pub(crate) fn read(&self, variables: &Variables) -> Result<String, String> {
        let path: String = variables.fill(&self.file)?;
        let text: String = fs::read_to_string(find(&path)?).map_err(|e| format!("{path}: {e}"))?;
        if let Some(start) = &self.line {
            let version: Option<&str> = text.lines().find_map(|line| line.strip_prefix(start));
            let version: Option<&str> = version.map(str::trim).filter(|it| !it.is_empty());
            return version.map(str::to_owned).ok_or_else(|| format!("{path} has no {start:?}"));
        }
        let pointer: &str = self.pointer.as_deref().unwrap_or_default();
        let json: Value = serde_json::from_str(&text).map_err(|e| format!("{path}: {e}"))?;
        let version: Option<&str> = json.pointer(pointer).and_then(Value::as_str);
        version.map(str::to_owned).ok_or_else(|| format!("{path} has no {pointer}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_python_package_has_its_version_in_a_line() {
        let root = tempfile::tempdir().unwrap();
        let file = format!("{}/python*/bot-*.dist-info/METADATA", root.path().display());
        let source = VersionSource { file, pointer: None, line: Some("Version: ".into()) };
        let install = |name: &str| {
            let folder = root.path().join(format!("python3.12/{name}.dist-info"));
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("METADATA"), "Metadata-Version: 2.4\nVersion: 0.3.5\n").unwrap();
            source.read(&Variables::default())
        };
        assert!(install("other-1").unwrap_err().contains("does not exist"));
        assert_eq!(install("bot-0.3.5"), Ok("0.3.5".into()));
        assert!(install("bot-0.3.6").unwrap_err().contains("several files"));
    }
}
