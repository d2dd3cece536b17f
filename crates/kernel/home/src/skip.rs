//! Paths that are not copied.

/// End of the name of the index that SQLite keeps beside a database, and makes again.
const DATABASE_INDEX: &[u8] = b"-shm";

/// Paths below HOME that are not copied, from the runtime's definition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Skip {
    /// Exact paths below HOME.
    paths: Vec<Vec<u8>>,
    /// Ends of names.
    suffixes: Vec<Vec<u8>>,
}

impl Skip {
    /// Parses patterns. A pattern is a path below HOME, such as `.openclaw/cache`, or an asterisk
    /// with the end of a name, such as `*.log`. The pattern `*-shm` means only files that lie
    /// beside their databases.
    ///
    /// Fails with a message that names the invalid pattern.
    pub fn new(patterns: &[String]) -> Result<Self, String> {
        let mut skip = Self::default();
        for pattern in patterns {
            let is_part = |part: &str| !matches!(part, "" | "." | "..") && !part.contains('*');
            match pattern.strip_prefix('*') {
                Some(end) if is_part(end) && !end.contains('/') => skip.suffixes.push(end.into()),
                None if pattern.split('/').all(is_part) => skip.paths.push(pattern.as_str().into()),
                _ => {
                    return Err(format!(
                        "{pattern:?} is not valid: use a path below HOME, such as \"logs\", or an \
                         asterisk and the end of a name, such as \"*-shm\""
                    ));
                }
            }
        }
        Ok(skip)
    }

    /// Returns whether `path` is not copied. For a directory, this includes everything in it.
    ///
    /// `is_file` tells whether a path in the same directory is a regular file.
    pub(crate) fn contains(&self, path: &[u8], is_file: impl Fn(&[u8]) -> bool) -> bool {
        let has_suffix = |suffix: &Vec<u8>| {
            path.strip_suffix(suffix.as_slice()).is_some_and(|database| {
                suffix != DATABASE_INDEX || is_file(path) && is_file(database)
            })
        };
        self.paths.iter().any(|skipped| skipped == path) || self.suffixes.iter().any(has_suffix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_paths_or_ends_of_names() {
        let skip = Skip::new(&["logs".into(), ".openclaw/cache".into(), "*-shm".into()]).unwrap();
        for path in ["logs", ".openclaw/cache", "a/b.sqlite-shm", "x-shm"] {
            assert!(skip.contains(path.as_bytes(), |_| true), "{path}");
        }
        for path in ["logs2", "a/logs", ".openclaw", "a-shm/b"] {
            assert!(!skip.contains(path.as_bytes(), |_| true), "{path}");
        }
    }

    #[test]
    fn other_patterns_are_refused() {
        for pattern in ["", "/logs", "logs/", "a/../b", "./a", "*", "*a/b", "a*", "**", "*.."] {
            let error = Skip::new(&[pattern.into()]).unwrap_err();
            assert!(error.contains(&format!("{pattern:?}")), "{error}");
        }
    }
}
