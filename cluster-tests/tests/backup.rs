//! Backups are whole and private, and a backup that cannot be restored is refused with the reason.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use cluster_tests::{CALM, Cluster};

/// The value of a secret, which must not be in a backup.
const VALUE: &str = "sk-never-in-plain-text";

/// Returns a cluster with an agent and a secret, and its recovery code.
fn cluster() -> (Cluster, String) {
    let cluster = Cluster::formed(1, CALM);
    let set = cluster.cli_with(&["secret", "set", "f/openai"], VALUE);
    assert_eq!(set.code, 0, "{set:?}");
    cluster.ok(&["fleet", "create", "f", "--secret", "openai"]);
    cluster.ok(&["agent", "create", "f/a", "--runtime", "exec", "--", "sleep", "infinity"]);
    let code = cluster.on(1, &["backup", "code"], "");
    assert_eq!(code.code, 0, "{code:?}");
    (cluster, code.out)
}

fn create(cluster: &Cluster, file: &Path) {
    cluster.ok(&["backup", "export-state", file.to_str().expect("a path")]);
}

/// Writes a changed backup.
fn changed(folder: &Path, bytes: &[u8]) -> PathBuf {
    let file = folder.join("changed.backup");
    fs::write(&file, bytes).expect("a file of ours");
    file
}

#[test]
fn a_backup_is_private_and_opens_with_its_code_only() {
    let (cluster, code) = cluster();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("a.backup");
    create(&cluster, &file);
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let bytes = fs::read(&file).unwrap();
    let key = fs::read_to_string(cluster.folder(1, "data").join("agent-token.key")).unwrap();
    let ca = fs::read_to_string(cluster.folder(1, "data").join("ca.key")).unwrap();
    let ca = ca.lines().nth(1).unwrap().to_owned();
    for secret in [VALUE, key.trim(), &ca, code.trim()] {
        let found = bytes.windows(secret.len()).any(|part| part == secret.as_bytes());
        assert!(!found, "a secret is in the file");
        assert!(!cluster.log(1).contains(secret), "a secret is in the log");
    }
    let check = |file: &Path, code: &str| {
        cluster.cli_with(&["backup", "check", file.to_str().unwrap()], code)
    };
    let fine = check(&file, &code);
    assert_eq!(fine.code, 0, "{fine:?}");
    assert!(fine.err.contains("1 agent, 1 fleet, 1 secret, 1 node"), "{fine:?}");
    assert!(fine.out.contains("can be restored"), "{fine:?}");
    assert!(check(&file, "").out.contains("not checked"));

    let refused = |file: &Path, code: &str, why: &str| {
        let said = check(file, code);
        assert!(said.code == 1 && said.err.contains(why), "{why}: {said:?}");
    };
    let other = Cluster::formed(1, CALM).on(1, &["backup", "code"], "").out;
    refused(&file, &other, "the code of another cluster");
    refused(&file, &code.replace(&code[..1], "U"), "no 'U'");
    let half = changed(folder.path(), &bytes[..bytes.len() / 2]);
    refused(&half, &code, "is cut off");
    for at in [bytes.len() - 9, 200] {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1;
        refused(&changed(folder.path(), &damaged), &code, "was changed");
    }
    let newer = String::from_utf8_lossy(&bytes[..22]).replace(" 1", " 2");
    let newer = [newer.as_bytes(), &bytes[22..]].concat();
    refused(&changed(folder.path(), &newer), &code, "install that version");
    refused(&changed(folder.path(), b"hello"), &code, "is no backup");
}

#[test]
fn a_full_disk_leaves_the_earlier_backup() {
    let (cluster, code) = cluster();
    let folder = tempfile::tempdir().unwrap();
    let mounted = folder.path().to_str().unwrap();
    let mount = ["-t", "tmpfs", "-o", "size=64k", "tmpfs", mounted];
    assert!(Command::new("mount").args(mount).status().unwrap().success());
    let file = folder.path().join("a.backup");
    create(&cluster, &file);
    let whole = fs::read(&file).unwrap();
    fs::write(folder.path().join("filler"), vec![0; 64 << 10]).unwrap_err();
    let refused = cluster.cli(&["backup", "export-state", file.to_str().unwrap()]);
    let (left, now) = (fs::read_dir(folder.path()).unwrap().count(), fs::read(&file).unwrap());
    assert!(Command::new("umount").arg(mounted).status().unwrap().success());
    assert!(refused.code == 1 && refused.err.contains("No space left"), "{refused:?}");
    assert_eq!((left, now == whole), (2, true));
    drop(code);
}

/// The daily timer calls the command without a context file.
#[test]
fn a_voter_makes_a_backup_by_itself() {
    let (cluster, _) = cluster();
    // Only the data directory of this host is its own, so the backup goes there.
    let file = "/var/lib/fleet-cluster/daily.backup";
    let said = cluster.on(1, &["backup", "export-state", file], "");
    assert_eq!(said.code, 0, "{said:?}");
    assert!(!said.err.contains("warning"), "{said:?}");
    assert!(cluster.folder(1, "data").join("daily.backup").exists());
}
