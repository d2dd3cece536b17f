//! Writes to PostgreSQL, Redis and MariaDB by TCP routes, and checks that acknowledged rows stay.

use std::{
    collections::BTreeSet,
    fs,
    path::PathBuf,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{checkout, read_checkout};

use super::desk::{Desk, insist};

/// Seconds between two writes to a server, which leave the cores to the bots.
const PAUSE: &str = "0.5";
/// The same for MariaDB, each of whose answers makes its node read InnoDB's files.
const MARIADB_PAUSE: &str = "2";

/// Returns the paths of the writer's program, and of its list of acknowledged writes.
fn files(desk: &Desk) -> [String; 2] {
    ["database_writer.py", "acknowledged-rows"].map(|it| desk.shared.join(it).display().to_string())
}

/// Returns the list of MariaDB's client, which as another user cannot append to the writer's list.
fn mariadb_log(desk: &Desk) -> PathBuf {
    desk.shared.join("acknowledged-rows-of-mariadb")
}

/// Runs an installer, and returns its output.
fn install(tool: &str) -> Result<String> {
    let mut script = Command::new(checkout(&format!("cluster-tests/tools/install-{tool}")));
    let installed = script.stderr(Stdio::inherit()).output()?;
    ensure!(installed.status.success(), "install-{tool} has failed");
    Ok(String::from_utf8(installed.stdout)?.trim().to_owned())
}

/// Creates the servers and their clients.
pub fn open(desk: &Desk) -> Result<()> {
    install("mariadb")?;
    let [writer, log]: [String; 2] = files(desk);
    fs::write(&writer, read_checkout("cluster-tests/agents/database_writer.py"))?;
    let manifest: String = read_checkout("cluster-tests/agents/databases.yaml")
        .replace("WAITS", "true")
        .replace("PAUSE", PAUSE)
        .replace("BIN", &format!("{}/bin", install("databases")?))
        .replace("WRITER", &writer)
        .replace("LOG", &log);
    // Both manifests use the same names, so MariaDB gets a fleet of its own.
    let mariadb: String = read_checkout("cluster-tests/agents/mariadb.yaml")
        .replace("  f:", "  maria:")
        .replace("f/db", "maria/db")
        .replace("PAUSE", MARIADB_PAUSE)
        .replace("LOG", &mariadb_log(desk).to_string_lossy());
    let apply =
        |text: &String| desk.run_with(&["apply", "--allow-overcommit", "-"], text).map(drop);
    [manifest, mariadb].iter().try_for_each(apply)
}

/// Returns the line that `database_writer.py check` prints for each of the other servers.
fn check_mariadb(desk: &Desk) -> Result<String> {
    // The list comes first, because the client goes on writing.
    let log: String = fs::read_to_string(mariadb_log(desk))?;
    let client: &str = "mariadb --no-defaults -h 127.0.0.1 -P 7410 test -e 'select * from numbers'";
    let table: String =
        desk.run(&["agent", "exec", "-n", "maria/writer", "--", "sh", "-c", client])?;
    let stored: BTreeSet<&str> = table.split_whitespace().collect();
    let acknowledged: BTreeSet<&str> = log.lines().filter_map(|it| it.split(' ').nth(1)).collect();
    let lost: usize = acknowledged.difference(&stored).count();
    Ok(format!("mariadb: {lost} lost of {}", acknowledged.len()))
}

/// Fails unless each server has acknowledged rows, and still has all of them.
pub fn judge(desk: &Desk) -> Result<()> {
    let [writer, log]: [String; 2] = files(desk);
    let check: [&str; 9] =
        ["agent", "exec", "-n", "f/writer", "--", "python", &writer, "check", &log];
    let counts: String = insist(|| Ok(format!("{}\n{}", desk.run(&check)?, check_mariadb(desk)?)))?;
    desk.say(&counts.replace('\n', "; "));
    for server in ["postgres", "redis", "mariadb"] {
        let prefix: String = format!("{server}: 0 lost of ");
        let kept = counts.lines().find_map(|line| line.strip_prefix(&prefix));
        let kept: u64 = kept.with_context(|| counts.clone())?.parse()?;
        ensure!(kept > 0, "{server} has acknowledged no row");
        desk.count("acknowledged rows that the databases have", kept);
    }
    Ok(())
}
