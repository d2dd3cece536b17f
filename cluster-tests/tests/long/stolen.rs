//! Voters back up HOMEs that fit only on some voters, or on none.

use std::path::Path;

use crate::{
    backup_target::{assert_fails, create, memory, remember, restic},
    stolen::{back_up_and_restore, back_up_to, shell, with_small_voter},
};

#[test]
fn a_huge_home_fails_alone() {
    let cluster = back_up_and_restore();
    remember(&cluster, "f/a", "later");
    shell(&cluster, "f/c", "yes | head -c 40M > big");
    let said = cluster.cli(&["backup", "now"]);
    assert_fails(&said, "the HOME of f/c is not stored");
    assert_fails(&said, "no room");
    remember(&cluster, "f/a", "lost");
    cluster.ok(&["backup", "restore", "f/a"]);
    assert_eq!(memory(&cluster, "f/a"), "later");
}

#[test]
fn another_voter_takes_the_homes_that_do_not_fit() {
    let cluster = with_small_voter(2);
    for number in 0..8 {
        create(&cluster, &format!("f/a{number}"), &[]);
        shell(&cluster, &format!("f/a{number}"), "yes | head -c 33M > big");
    }
    let (folder, password) = back_up_to(&cluster, "backups");
    let found = restic(Path::new(&folder), &password, &["find", "--no-lock", "big"]);
    assert_eq!(found.matches("/big").count(), 8, "{found}");
    remember(&cluster, "f/a0", "lost");
    cluster.ok(&["backup", "restore", "f/a0"]);
    assert_eq!(memory(&cluster, "f/a0"), "f/a0");
}
