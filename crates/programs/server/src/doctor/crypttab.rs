//! Finds an encrypted disk that nothing would open after a reboot.

use std::{fs, path::Path};

use super::Finding;

/// Warns if a disk below `root` waits for the network, and systemd lacks its reader of `crypttab`.
///
/// Debian 13 has that reader in a package of its own. The initramfs opens the other disks itself.
pub(super) fn unread(root: &Path) -> Option<Finding> {
    let table: String = fs::read_to_string(root.join("etc/crypttab")).ok()?;
    let waits: bool = table.lines().any(|it| !it.starts_with('#') && it.contains("_netdev"));
    let reader: &str = "lib/systemd/system-generators/systemd-cryptsetup-generator";
    (waits && !root.join(reader).exists()).then(|| {
        let message: &str = "nothing reads /etc/crypttab, so its disks stay locked after a reboot";
        Finding::warning("dm-crypt", message, "install the package systemd-cryptsetup")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_without_its_reader_is_named() {
        let root = tempfile::tempdir().unwrap();
        for (path, content, is_named) in [
            ("etc/crypttab", "root UUID=1 none luks\n# a UUID=2 none _netdev\n", false),
            ("etc/crypttab", "fleet UUID=2 none luks,_netdev,nofail\n", true),
            ("lib/systemd/system-generators/systemd-cryptsetup-generator", "", false),
        ] {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
            assert_eq!(unread(root.path()).is_some(), is_named, "{content}");
        }
    }
}
