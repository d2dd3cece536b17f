//! Checks the files and variables that agents get, and computes their digests.
//!
//! The command line uses the same functions as the server, so that it sends each content once.

use std::collections::{BTreeMap, BTreeSet};

use fleet_core::model::{Bundle, BundleFile};
use fleet_types::{
    FleetName, Timestamp,
    letters::steers_terminal,
    limits::{FILE_PATH_BYTES_MAX, FLEET_FILES_MAX, FLEET_FILES_UNPACKED_BYTES_MAX},
};
use sha2::{Digest, Sha256};

use crate::v1::{File, FileSet};

/// File in HOME in which the host records the files that it has written.
pub const RECORD: &str = ".fleet-files.json";

/// Returns 128 bits of the SHA-256 hash of some parts, each of which counts with its length.
pub fn digest<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> String {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    const_hex::encode(&hash.finalize()[..16])
}

/// Checks the path of a file in HOME.
///
/// # Errors
/// Returns the mistake in words, with the way out.
pub fn check_path(path: &str) -> Result<(), String> {
    let mut parts = path.split('/');
    let why = if path.starts_with(['/', '~']) || parts.clone().any(|part| part == "..") {
        "leaves HOME: write a path below HOME, like workspace/SOUL.md".to_owned()
    } else if parts.any(|part| part.is_empty() || part == ".") {
        "has an empty part or a `.`: write a path like workspace/SOUL.md".to_owned()
    } else if path.contains(|letter: char| steers_terminal(letter) || letter == '\\') {
        "has a backslash or a control character: write a path like workspace/SOUL.md".to_owned()
    } else if path.len() > FILE_PATH_BYTES_MAX {
        format!("has {} bytes: use at most {FILE_PATH_BYTES_MAX}", path.len())
    } else if path.split('/').next() == Some(RECORD) {
        "is written by fleet-cluster: choose another name".to_owned()
    } else {
        return Ok(());
    };
    Err(format!("{:?} {why}", path.chars().take(FILE_PATH_BYTES_MAX).collect::<String>()))
}

/// Checks that no path is a directory of another one.
///
/// # Errors
/// Returns the mistake in words.
pub fn check_nesting(paths: &BTreeSet<&str>) -> Result<(), String> {
    for path in paths {
        let mut directories = path.match_indices('/').map(|(at, _)| &path[..at]);
        if let Some(file) = directories.find(|directory| paths.contains(directory)) {
            return Err(format!("{file:?} is a file, and the folder of {path:?}: rename one"));
        }
    }
    Ok(())
}

/// Checks the number and the unpacked size of all files of a fleet and its agents.
///
/// # Errors
/// Returns the exceeded limit in words.
pub fn check_total(files: usize, bytes: usize) -> Result<(), String> {
    let (count, limit, unit) = match files > FLEET_FILES_MAX {
        true => (files, FLEET_FILES_MAX, "files"),
        false => (bytes, FLEET_FILES_UNPACKED_BYTES_MAX, "bytes of files"),
    };
    if count <= limit {
        return Ok(());
    }
    Err(format!(
        "the fleet and its agents have {count} {unit} or more, and at most {limit} are possible: \
         state common files once below the fleet, or bring large ones with `agent exec`"
    ))
}

/// Checks and sorts files, and returns them with their digest; none if there are no files.
///
/// # Errors
/// Returns the first mistake in words.
pub fn file_set(mut files: Vec<File>) -> Result<Option<FileSet>, String> {
    check_total(files.len(), files.iter().map(|file| file.content.len()).sum())?;
    files.sort_by(|one, other| one.path.cmp(&other.path));
    let mut paths = BTreeSet::new();
    for File { path, .. } in &files {
        check_path(path)?;
        if !paths.insert(path.as_str()) {
            return Err(format!("{path:?} is there twice: state it once"));
        }
    }
    check_nesting(&paths)?;
    let flag = |is_set: bool| if is_set { &b"1"[..] } else { &b"0"[..] };
    let parts = files.iter().flat_map(|file| {
        [file.path.as_bytes(), &file.content, flag(file.once), flag(file.executable)]
    });
    let digest = digest(parts);
    Ok((!files.is_empty()).then_some(FileSet { digest, files, compressed: Vec::new() }))
}

/// Returns a set without its contents; none for the empty digest.
pub fn reference(digest: &str) -> Option<FileSet> {
    (!digest.is_empty()).then(|| FileSet { digest: digest.into(), ..FileSet::default() })
}

/// Returns the digest of a set; empty if there is no set.
pub fn digest_of(set: Option<&FileSet>) -> &str {
    set.map_or("", |set| &set.digest)
}

/// Returns the bundle for a checked set of files.
pub fn bundle(fleet: &FleetName, set: FileSet) -> Bundle {
    let file =
        |File { path, content, once, executable }| BundleFile { path, content, once, executable };
    Bundle {
        fleet: fleet.clone(),
        digest: set.digest,
        files: set.files.into_iter().map(file).collect(),
        compressed: None,
        environment: Box::default(),
        stored: Timestamp(0),
    }
}

/// Returns the bundle for the variables of a fleet; none if there are no variables.
pub fn environment_bundle(
    fleet: &FleetName,
    variables: &BTreeMap<String, String>,
) -> Option<Bundle> {
    let pairs = variables.iter().flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]);
    // With this first part, the number of parts is odd, and so differs from that of any files.
    let digest = digest([&b"environment"[..]].into_iter().chain(pairs));
    (!variables.is_empty()).then(|| Bundle {
        environment: variables.clone().into_iter().collect(),
        ..bundle(fleet, FileSet { digest, ..FileSet::default() })
    })
}

/// Returns the files of a bundle as an API message.
pub fn contents(bundle: &Bundle) -> FileSet {
    let file =
        |BundleFile { path, content, once, executable }| File { path, content, once, executable };
    let files = bundle.files.iter().cloned().map(file).collect();
    FileSet { digest: bundle.digest.clone(), files, compressed: Vec::new() }
}

/// Returns the files of a bundle as a request states them, which is compressed if the bundle is.
pub fn for_request(bundle: &Bundle) -> FileSet {
    let Some(compressed) = &bundle.compressed else { return contents(bundle) };
    FileSet { digest: bundle.digest.clone(), files: Vec::new(), compressed: compressed.to_vec() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(paths: &[&str]) -> Result<Option<FileSet>, String> {
        file_set(
            paths.iter().map(|path| File { path: (*path).into(), ..File::default() }).collect(),
        )
    }

    #[test]
    fn wrong_paths_are_refused_with_their_cause() {
        for (paths, cause) in [
            (&["/etc/passwd"][..], "leaves HOME"),
            (&["a/../../b"], "leaves HOME"),
            (&["~/a"], "leaves HOME"),
            (&["a//b"], "empty part"),
            (&[""], "empty part"),
            (&["a\\b"], "backslash"),
            (&["a\u{202e}b"], "control character"),
            (&[RECORD], "written by fleet-cluster"),
            (&["a", "a"], "twice"),
            (&["a", "a-b", "a/b/c"], "the folder of"),
        ] {
            let why = set(paths).unwrap_err();
            assert!(why.contains(cause), "{paths:?}: {why}");
        }
    }

    #[test]
    fn the_digest_follows_the_files_and_not_their_order() {
        assert_eq!(set(&["a", "b"]), set(&["b", "a"]));
        assert_eq!(set(&[]), Ok(None));
        let plain = File { path: "a".into(), ..File::default() };
        let files = [
            File { once: true, ..plain.clone() },
            File { executable: true, ..plain.clone() },
            File { content: vec![0], ..plain.clone() },
            plain,
        ];
        let digests = files.map(|file| file_set(vec![file]).unwrap().unwrap().digest);
        assert_eq!(BTreeSet::from(digests).len(), 4);
    }
}
