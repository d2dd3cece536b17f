//! Targets that lose objects, fill up or stay locked, with Debian's restic and with restic 0.18.

use std::{
    fs,
    os::unix::fs::FileExt,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use cluster_tests::{Cluster, until};

use super::backup_servers::{S3_KEYS, Server, installed, restic_script, s3_of_folder, sftp};
use crate::{
    backup_checks::{Disk, Shop, files},
    backup_target::{OWN_DISK, QUICK_COPIES, assert_fails, create, ids, remember},
};

fn use_new_restic(shop: &mut Shop) {
    let folder = installed("backup-servers/new-restic");
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap());
    use_path(shop, path);
}

fn use_path(shop: &mut Shop, path: String) {
    shop.cluster.end(1, "TERM");
    shop.cluster.start_with(1, |command| {
        command.env("PATH", &path);
    });
    shop.cluster.wait_active(1);
    crate::backup_target::memory(&shop.cluster, "f/a");
    shop.variables.push(("PATH", path));
}

fn use_s3(shop: &mut Shop, disk: &Disk) -> Server {
    // The first backup must create the bucket.
    fs::remove_dir_all(shop.folder.parent().unwrap()).unwrap();
    let server = s3_of_folder(&shop.cluster, disk.0.path());
    shop.target = vec!["s3:http://10.87.0.254:8333/backups/our shop".into()];
    shop.variables.extend([(S3_KEYS[0].0, S3_KEYS[0].1.into()), (S3_KEYS[1].0, "wrong".into())]);
    let said = shop.at_target("to");
    assert!(said.err.contains("signature") && !said.err.contains("did not answer"), "{said:?}");
    shop.variables.push((S3_KEYS[1].0, S3_KEYS[1].1.into()));
    let target =
        std::mem::replace(&mut shop.target, vec!["s3:http://10.87.0.254:8333/misspelt".into()]);
    for is_first in [true, false] {
        let said = shop.at_target("to");
        assert_eq!(said.err.contains("has created it"), is_first, "{said:?}");
    }
    shop.target = target;
    server
}

fn use_sftp(shop: &mut Shop, _: &Disk) -> Server {
    let keys = shop.cluster.shared().join("sshd");
    shop.target = vec![
        format!("sftp://backup@10.87.0.254:2222/{}", shop.folder.display()),
        format!("--ssh-key={}/key", keys.display()),
        format!("--ssh-known-hosts={}/known_hosts", keys.display()),
    ];
    sftp(&shop.cluster, &keys)
}

fn change(object: &Path) {
    fs::File::options().write(true).open(object).unwrap().write_all_at(b"rotten", 40).unwrap();
}

fn on_server(is_new: bool, start: fn(&mut Shop, &Disk) -> Server) {
    let disk = Disk::new("16m");
    let mut shop = Shop::new(&disk);
    if is_new {
        use_new_restic(&mut shop);
    }
    let _server = start(&mut shop, &disk);
    shop.lose_and_heal();
    change(&shop.largest("data"));
    shop.assert_repairs(&["--read-all"]);
    shop.fill_and_leave(&disk);
}

#[test]
fn s3_is_repaired_and_emptied_by_old_restic() {
    on_server(false, use_s3);
}

#[test]
fn s3_is_repaired_and_emptied_by_new_restic() {
    on_server(true, use_s3);
}

#[test]
fn sftp_is_repaired_and_emptied_by_old_restic() {
    on_server(false, use_sftp);
}

#[test]
fn sftp_is_repaired_and_emptied_by_new_restic() {
    on_server(true, use_sftp);
}

/// Damages data that only one earlier backup has.
fn damage_for_good(shop: &mut Shop, disk: &Disk) {
    shop.keep(20);
    shop.write("200k");
    shop.keep(20);
    change(&shop.largest("data"));
    assert_eq!(shop.hurt(""), ["f/a"]);
    shop.write("100k");
    shop.assert_repairs(&["--read-all"]);
    let said = shop.cluster.cli(&["backup", "now"]);
    assert!(said.code == 0 && !said.err.contains("repair"), "{said:?}");
    assert_eq!(shop.marks(), ["sound", "sound", "DAMAGED", "sound"]);
    shop.assert_status(6, "BACKUP_DAMAGED");
    let all = ids(&shop.cluster);
    assert_eq!(shop.hurt(&format!("--backup {} ", all[2])), ["f/a"]);
    let process = shop.cluster.agent("f/a")["pid"].clone();
    let refused = shop.cluster.cli(&["backup", "restore", "f/a", "--backup", &all[2]]);
    assert_eq!(shop.cluster.agent("f/a")["pid"], process, "the agent has stopped in vain");
    assert_fails(&refused, "keeps running");
    shop.cluster.ok(&["backup", "restore", "f/b", "--backup", &all[2]]);
    assert_fails(&shop.cluster.cli(&["backup", "delete", &all[0]]), "BACKUP_NEEDED");
    assert_fails(&shop.cluster.cli(&["backup", "delete", "latest"]), "BACKUP_NOT_FOUND");
    disk.fill();
    assert_fails(&shop.cluster.cli(&["backup", "now"]), "delete --damaged");
    shop.cluster.ok(&["backup", "delete", "--damaged"]);
    shop.assert_status(0, "has repaired damage");
}

/// Damages the structure, of which the node has copies in restic's cache.
fn damage_structure(shop: &mut Shop, _: &Disk) {
    shop.write("100k");
    shop.keep(1);
    fs::remove_file(shop.largest("index")).unwrap();
    shop.keep(1);
    change(&shop.largest("index"));
    change(&shop.largest("snapshots"));
    fs::write(shop.largest("data"), "cut").unwrap();
    shop.assert_repairs(&[]);
    assert!(shop.hurt("").is_empty());
    files(&shop.folder.join("data")).iter().for_each(|object| change(object));
    shop.assert_repairs(&[]);
    files(&shop.folder.join("data")).iter().for_each(|object| fs::remove_file(object).unwrap());
    shop.assert_repairs(&[]);
    assert_eq!(shop.marks(), ["sound"]);
    assert!(shop.hurt("").is_empty());
}

fn with_both_versions(scenario: fn(&mut Shop, &Disk)) {
    for is_new in [false, true] {
        let disk = Disk::new("16m");
        let mut shop = Shop::new(&disk);
        if is_new {
            use_new_restic(&mut shop);
        }
        scenario(&mut shop, &disk);
    }
}

#[test]
fn only_the_hurt_backup_is_marked_and_can_be_deleted() {
    with_both_versions(damage_for_good);
}

/// Lets restic 0.18 ask for the variable of 0.16.4, of which the tests have no package.
const AS_RESTIC_16: &str = r#"case " $* " in
    *" version "*) exec echo restic 0.16.4 compiled with go1.22.2 ;;
    *" repair packs "*) [ "$RESTIC_FEATURES" = repair-packs-v1 ] || exit 1; unset RESTIC_FEATURES
esac"#;

#[test]
fn the_intact_parts_of_an_object_are_salvaged() {
    for disguise in ["", AS_RESTIC_16] {
        let disk = Disk::new("8m");
        let mut shop = Shop::new(&disk);
        let restic = installed("backup-servers/bin/restic");
        let path = restic_script(&shop.cluster, &format!("{disguise}\nexec {restic:?} \"$@\""));
        use_path(&mut shop, path);
        shop.write("200k");
        shop.keep(20);
        // Only the object has the first memory now, and only the large file gets hurt.
        ["f/a", "f/b"].iter().for_each(|agent| remember(&shop.cluster, agent, "later"));
        let object = fs::File::options().write(true).open(shop.largest("data")).unwrap();
        object.write_all_at(b"rotten", 100_000).unwrap();
        shop.assert_repairs(&["--read-all"]);
        assert_eq!(shop.marks(), ["sound", "sound"], "{disguise}");
    }
}

#[test]
fn a_target_that_takes_no_write_is_refused() {
    let disk = Disk::new("8m");
    let mut shop = Shop::new(&disk);
    shop.keep(1);
    let other = shop.cluster.shared().join("backups");
    fs::create_dir(&other).unwrap();
    shop.cluster.ok(&["backup", "to", other.to_str().unwrap(), OWN_DISK]);
    disk.fill();
    assert_fails(&shop.at_target("to"), "took no data from n1 (No space left");
    let mounted = Command::new("mount").args(["-o", "remount,ro"]).arg(disk.0.path()).status();
    assert!(mounted.unwrap().success());
    assert_fails(&shop.at_target("to"), "the daemon cannot write");
    assert!(shop.cluster.ok(&["backup", "status"]).contains(other.to_str().unwrap()));
}

#[test]
fn the_cache_hides_no_damage_of_the_structure() {
    with_both_versions(damage_structure);
}

#[test]
fn a_cache_of_empty_files_after_a_power_cut_costs_no_backup() {
    let disk = Disk::new("8m");
    let mut shop = Shop::new(&disk);
    shop.keep(1);
    shop.cluster.end(1, "KILL");
    let cached = files(&shop.cluster.folder(1, "fleets").join(".backup/cache"));
    assert!(!cached.is_empty());
    cached.iter().for_each(|file| fs::write(file, "").unwrap());
    shop.cluster.start(1);
    shop.cluster.wait_active(1);
    shop.cluster.ok(&["backup", "now"]);
}

#[test]
fn a_folder_without_a_free_byte_has_a_way_out() {
    with_both_versions(Shop::fill_and_leave);
}

#[test]
fn the_lock_of_a_dead_node_ends_with_the_next_backup() {
    let mut cluster = Cluster::hosts(3).timers(QUICK_COPIES).form(3, "default");
    cluster.ok(&["fleet", "create", "f"]);
    create(&cluster, "f/a", &[]);
    let folder = cluster.shared().join("backups");
    fs::create_dir(&folder).unwrap();
    let keep = ["--keep-last=1", "--keep-hourly=0", "--keep-daily=0", "--keep-weekly=0"];
    cluster.ok(&[&["backup", "to", folder.to_str().unwrap(), OWN_DISK], &keep[..]].concat());
    // Second names retain the shared and the exclusive locks of a whole backup.
    let (locks, saved) = (folder.join("locks"), cluster.shared().join("locks"));
    fs::create_dir(&saved).unwrap();
    let first = files(&folder.join("snapshots"));
    cluster.ok(&["backup", "now", "--no-wait"]);
    let began = Instant::now();
    while first.iter().any(|snapshot| snapshot.exists()) {
        assert!(began.elapsed() < Duration::from_secs(240), "the first backup stays");
        for lock in files(&locks).iter().filter(|it| it.file_name().unwrap().len() == 64) {
            let _ = fs::hard_link(lock, saved.join(lock.file_name().unwrap()));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    cluster.power_off(cluster.leader());
    assert!(files(&saved).len() >= 2);
    Command::new("cp").arg("-rnT").args([&saved, &locks]).status().unwrap();
    until(240, "a backup without a problem", || {
        let said = cluster.cli(&["backup", "now"]);
        (said.code == 0 && !said.err.contains("warning")).then_some(())
    });
    assert!(files(&locks).is_empty());
}
