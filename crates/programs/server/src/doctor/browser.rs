//! Finds a Chromium that agents cannot run.

use std::path::Path;

use super::Finding;

/// Warns if Chromium is a snap, as on Ubuntu, and the machine below `root` has no other browser.
pub(super) fn snap(root: &Path) -> Option<Finding> {
    let has = |path: &str| root.join(path).exists();
    let has_package: bool = has("usr/lib/chromium/chromium") || has("opt/google/chrome/chrome");
    (has("snap/bin/chromium") && !has_package).then(|| {
        let message: &str = "Chromium is a snap, which needs privileges that agents lack";
        let action: &str = "if agents need a browser, install Google's package \
                            google-chrome-stable, and name /usr/bin/google-chrome in their config";
        Finding::warning("browser", message, action)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_snap_without_another_browser_is_named() {
        let root = tempfile::tempdir().unwrap();
        for (path, is_named) in
            [("usr", false), ("snap/bin/chromium", true), ("opt/google/chrome/chrome", false)]
        {
            std::fs::create_dir_all(root.path().join(path)).unwrap();
            assert_eq!(snap(root.path()).is_some(), is_named, "{path}");
        }
    }
}
