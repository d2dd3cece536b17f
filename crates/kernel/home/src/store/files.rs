//! Lists and removes files of a HOME, for the owner of an agent that cannot run.

use std::{cmp::Reverse, os::fd::OwnedFd};

use rustix::fs::{Dir, DirEntry};

use super::{HomeStore, StoreError, freeing::Meter, work::Work};
use crate::{
    Skip,
    error::At,
    tree::{Tree, is_gone},
};

fn invalid(path: &str, why: &'static str) -> StoreError {
    StoreError::InvalidPath { path: path.into(), why }
}

/// Returns the paths that `pattern` names. Its last part may have one asterisk.
fn find(tree: &Tree, pattern: &str) -> Result<Vec<Vec<u8>>, StoreError> {
    let mut parts: Vec<&str> = pattern.split('/').filter(|it| !matches!(*it, "" | ".")).collect();
    let is_outside: bool =
        pattern.starts_with('/') || pattern.contains('\0') || parts.contains(&"..");
    let Some(last) = parts.pop().filter(|_| !is_outside) else {
        return Err(invalid(pattern, "is not below HOME: give a relative path without \"..\""));
    };
    let parent: String = parts.iter().flat_map(|part| [*part, "/"]).collect();
    let directory: OwnedFd = match tree.directory(parent.as_bytes()) {
        Err(error) if is_gone(error) => {
            return Err(invalid(&parent, "is no directory in HOME; links are not followed"));
        }
        opened => opened.at_inner(parent.as_bytes())?,
    };
    let matches = |name: &[u8]| match last.split_once('*') {
        Some((start, end)) => {
            name.strip_prefix(start.as_bytes()).is_some_and(|it| it.ends_with(end.as_bytes()))
        }
        None => name == last.as_bytes(),
    };
    let mut found: Vec<Vec<u8>> = Vec::new();
    for entry in Dir::new(directory).at_inner(parent.as_bytes())? {
        let entry: DirEntry = entry.at_inner(parent.as_bytes())?;
        let name: &[u8] = entry.file_name().to_bytes();
        if !matches!(name, b"." | b"..") && matches(name) {
            found.push([parent.as_bytes(), name].concat());
        }
    }
    Ok(found)
}

impl HomeStore {
    fn home_tree(&self) -> Result<Tree, StoreError> {
        if !self.home.exists() {
            return Err(StoreError::NoState { state: "home".into() });
        }
        Ok(Tree::new(&self.home).at(&self.home)?)
    }

    /// Lists the paths in a directory of the HOME with their room in bytes, the largest first. The
    /// path of a directory ends with a slash.
    pub fn list_files(&self, directory: &str) -> Result<Vec<(String, u64)>, StoreError> {
        let tree: Tree = self.home_tree()?;
        let mut meter: Meter = Meter::default();
        let describe = |path: &Vec<u8>| {
            let end: &str = if tree.directory(path).is_ok() { "/" } else { "" };
            let bytes: u64 = meter.below(&tree, path, &Skip::default());
            (format!("{}{end}", String::from_utf8_lossy(path)), bytes)
        };
        let pattern: String =
            if directory.is_empty() { "*".into() } else { format!("{directory}/*") };
        let mut files: Vec<(String, u64)> = find(&tree, &pattern)?.iter().map(describe).collect();
        files.sort_unstable();
        files.sort_by_key(|(_, bytes)| Reverse(*bytes));
        Ok(files)
    }

    /// Removes files and whole directories from the HOME of an agent that has no process, and
    /// returns their room in bytes. Removes nothing if a pattern names nothing. This needs no room.
    pub fn remove_files(&self, patterns: &[String]) -> Result<u64, StoreError> {
        let mut work: Work = Work::start_unrecovered(self)?;
        let tree: Tree = self.home_tree()?;
        let mut paths: Vec<Vec<u8>> = Vec::new();
        for pattern in patterns {
            match find(&tree, pattern)? {
                found if found.is_empty() => {
                    return Err(invalid(pattern, "does not exist in HOME"));
                }
                found => paths.extend(found),
            }
        }
        let mut meter: Meter = Meter::default();
        let mut bytes: u64 = 0;
        for path in &paths {
            let (parent, name): (&[u8], &[u8]) = crate::tree::split(path);
            bytes += meter.below(&tree, path, &Skip::default());
            match tree.directory(parent) {
                // An earlier pattern has named the directory.
                Err(error) if is_gone(error) => {}
                parent => work.trash.remove(&parent.at_inner(path)?, name).at_inner(path)?,
            }
        }
        work.empty_trash()?;
        Ok(bytes)
    }
}
