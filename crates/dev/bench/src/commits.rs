//! Measures PostgreSQL behind a route that waits for the copy, against its own synchronous standby.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
    thread::sleep,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{Cluster, Said, checkout, host_of, until, use_binary};

use crate::{Args, median, scale::Scale};

/// Size of the tables of pgbench for each step of its scale, in MB.
const MB_PER_SCALE: u32 = 15;
/// Time within which each node reports its answers without a copy.
const REPORTING: Duration = Duration::from_secs(6);

/// `pg` has a copy of its HOME, and `peer` has a standby instead. `client` runs pgbench.
const MANIFEST: &str = r#"
fleets:
  f:
    routes:
      held: {api: tcp, agent: f/pg, port: 7410}
      plain: {api: tcp, agent: f/pg, port: 7411, wait_for_copy: false}
    agents:
      pg:
        runtime: exec
        environment: {PATH: "BIN:/usr/bin:/bin"}
        config: {probe: {kind: tcp}}
        command:
          - sh
          - -ec
          - |
            [ -d pg ] || initdb -D pg -U app -A trust --wal-segsize=SEGMENT
            exec postgres -D pg -p "$PORT_BASE" -k /tmp -c listen_addresses=127.0.0.1 SETTINGS
      peer:
        runtime: exec
        ports: 2
        home: local
        environment: {PATH: "BIN:/usr/bin:/bin"}
        command:
          - sh
          - -ec
          - |
            initdb -D a -U app -A trust
            echo "unix_socket_directories = '/tmp'" >>a/postgresql.conf
            echo "listen_addresses = '127.0.0.1'" >>a/postgresql.conf
            pg_ctl -D a -o "-p $PORT_BASE" start
            pg_basebackup -h 127.0.0.1 -p "$PORT_BASE" -U app -D b -R -c fast
            pg_ctl -D b -o "-p $((PORT_BASE + 1))" start
            echo "synchronous_standby_names = '*'" >>a/postgresql.conf
            pg_ctl -D a reload
            echo "$PORT_BASE" >port
            exec sleep infinity
      client:
        runtime: exec
        home: local
        environment: {PATH: "BIN:/usr/bin:/bin"}
        command: [sleep, infinity]
"#;

const INSERT: &str = "insert into t values (1)";
const SELECT: &str = "select 1";
/// The usual transaction of pgbench in one message, so that its time is that of one answer.
const TRANSFER: &str = r"\set aid random(1, 100000 * :scale)
\set bid random(1, :scale)
\set tid random(1, 10 * :scale)
\set delta random(-5000, 5000)
update pgbench_accounts set abalance = abalance + :delta where aid = :aid \;
select abalance from pgbench_accounts where aid = :aid \;
update pgbench_tellers set tbalance = tbalance + :delta where tid = :tid \;
update pgbench_branches set bbalance = bbalance + :delta where bid = :bid \;
insert into pgbench_history values (:tid, :bid, :aid, :delta, now());";

#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Options {
    /// Size of the large database of commits, in MB; 0 leaves out its rows
    #[arg(long, default_value_t = 1_000, default_value_if("tiny", "true", "15"))]
    database_mb: u32,
    /// Duration of the load on that database, in seconds
    #[arg(long, default_value_t = 600, default_value_if("tiny", "true", "1"))]
    database_seconds: u64,
    /// Size of the files of PostgreSQL's write-ahead log behind the route, in MiB
    #[arg(long, default_value_t = 1)]
    wal_segment_mib: u32,
    /// Further options of that PostgreSQL
    #[arg(long, default_value = "-c wal_recycle=off", allow_hyphen_values = true)]
    postgres_options: String,
}

/// The agent in which a client runs, and the port that it calls.
type Way = (&'static str, &'static str);
const HELD: Way = ("f/client", "7410");
const PLAIN: Way = ("f/client", "7411");
const STANDBY: Way = ("f/peer", "$(cat port)");

/// Installs PostgreSQL, and returns the folder with its programs.
fn install() -> Result<String> {
    let installed: Output =
        Command::new(checkout("cluster-tests/tools/install-databases")).output()?;
    ensure!(installed.status.success(), "{}", String::from_utf8_lossy(&installed.stderr));
    Ok(format!("{}/bin", str::from_utf8(&installed.stdout)?.trim()))
}

/// Runs a command of the shell as a client, with `input`, and returns its output.
fn client(cluster: &Cluster, (agent, port): Way, command: &str, input: &str) -> Result<String> {
    let script: String = format!(
        "cd; export PGHOST=127.0.0.1 PGUSER=app PGDATABASE=postgres PGPORT={port}; {command}"
    );
    let said: Said = cluster.cli_with(&["agent", "exec", agent, "--", "sh", "-ec", &script], input);
    ensure!(said.code == 0, "`{command}` failed in {agent}: {}", said.err);
    Ok(said.out)
}

/// Runs pgbench with a `script`, and returns its transactions a second.
fn pgbench(cluster: &Cluster, way: Way, script: &str, options: &str) -> Result<f64> {
    let said: String = client(cluster, way, &format!("pgbench -n -f - {options}"), script)?;
    let rate = said.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next());
    Ok(rate.with_context(|| format!("pgbench names no rate: {said}"))?.parse()?)
}

fn move_client(cluster: &Cluster, node: u32) {
    if host_of(&cluster.agent("f/client")) != node {
        cluster.ok(&["agent", "move", "f/client", &format!("n{node}")]);
    }
    until(60, "an answer", || client(cluster, HELD, "psql", SELECT).ok());
}

pub(crate) fn run(binary: &Path, args: &Args) -> Result<()> {
    use_binary(binary);
    let programs: String = install()?;
    let cluster: Cluster = Cluster::formed(3, "default");
    let manifest: PathBuf = cluster.shared().join("commits.yaml");
    let text: String = MANIFEST.replace("SEGMENT", &args.commits.wal_segment_mib.to_string());
    let text: String = text.replace("SETTINGS", &args.commits.postgres_options);
    fs::write(&manifest, text.replace("BIN", &programs))?;
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["apply", "-f", &manifest.display().to_string()]);
    until(120, "a synchronous standby", || {
        let state =
            client(&cluster, STANDBY, "psql -At", "select sync_state from pg_stat_replication");
        state.ok().filter(|state| state.trim() == "sync")
    });
    until(120, "a copy", || cluster.agent("f/pg").to_string().contains("ageMs").then_some(()));
    let node: u32 = host_of(&cluster.agent("f/pg"));
    move_client(&cluster, node);
    for way in [HELD, STANDBY] {
        client(&cluster, way, "psql", "create table t(n int)")?;
    }
    println!("\nPostgreSQL behind a route that waits for the copy; medians of {}\n", args.turns);
    println!("| a second | with the wait | compared with | its figure | ratio | goal |");
    println!("|---|---|---|---|---|---|");
    let compare = |title: &str, script: &str, clients: u32, other: Way, goal: f64| {
        let options: String = format!("-c {clients} -T {}", args.seconds);
        let rate = |way: Way| pgbench(&cluster, way, script, &options);
        // The two ways take turns, because the speed of the machine changes over time.
        let turns: Vec<(f64, f64)> =
            (0..args.turns).map(|_| Ok((rate(HELD)?, rate(other)?))).collect::<Result<_>>()?;
        let of = |part: fn(&(f64, f64)) -> f64| median(turns.iter().map(part).collect());
        let name: &str = if other == STANDBY { "its standby" } else { "no wait" };
        let (ours, theirs, ratio) = (of(|it| it.0), of(|it| it.1), of(|it| it.0 / it.1));
        println!("| {title} | {ours:.0} | {name} | {theirs:.0} | {ratio:.2} | {goal} |");
        anyhow::Ok(())
    };
    compare("commits, 1 client", INSERT, 1, STANDBY, 0.15)?;
    compare("commits, 16 clients", INSERT, 16, STANDBY, 0.25)?;
    compare("reads, 1 client on the same node", SELECT, 1, PLAIN, 0.8)?;
    compare("reads, 16 clients on the same node", SELECT, 16, PLAIN, 0.8)?;
    move_client(&cluster, node % 3 + 1);
    compare("reads, 1 client on another node", SELECT, 1, PLAIN, 0.8)?;
    if args.commits.database_mb > 0 {
        large_database(&cluster, &args.commits)?;
    }
    sleep(if args.scale() == Scale::Full { REPORTING } else { Duration::ZERO });
    let uncopied = &cluster.agent("f/pg")["uncopiedAnswers"];
    ensure!(uncopied.is_null(), "answers left without a copy: {uncopied}");
    Ok(())
}

/// Prints the times of commits that change rows all over a large table.
fn large_database(cluster: &Cluster, options: &Options) -> Result<()> {
    let &Options { database_mb, database_seconds, .. } = options;
    let scale: u32 = database_mb.div_ceil(MB_PER_SCALE);
    client(cluster, PLAIN, &format!("pgbench -i -q -I dtGvp -s {scale}; psql -c checkpoint"), "")?;
    // An answer that waits would count as uncopied while the copy catches up with the filling.
    let filled = std::time::Instant::now();
    until(1_200, "a copy of the tables", || {
        let age_ms: u64 = cluster.agent("f/pg")["homeCopies"][0]["ageMs"].as_str()?.parse().ok()?;
        (Duration::from_millis(age_ms) + REPORTING < filled.elapsed()).then_some(())
    });
    // A short run would otherwise have no checkpoint.
    let checkpoint: String = format!("sleep {}; psql -p 7411 -c checkpoint", database_seconds / 2);
    let load: String = format!("pgbench -n -f - -c 16 -s {scale} -T {database_seconds} -l");
    let command: String =
        format!("({checkpoint}) >&2 & {load} >&2; wait; cut -d ' ' -f 3 pgbench_log.*");
    let times: String = client(cluster, HELD, &command, TRANSFER)?;
    let times_ms: Vec<f64> =
        times.lines().map(|us| Ok(us.parse::<f64>()? / 1_000.0)).collect::<Result<_>>()?;
    println!("\n16 clients on {database_mb} MB for {database_seconds} s, with a checkpoint\n");
    println!("| commits a second | median ms | slowest ms | goal for the slowest |");
    println!("|---|---|---|---|");
    let rate: f64 = times_ms.len() as f64 / database_seconds as f64;
    let slowest: f64 = times_ms.iter().copied().fold(f64::NAN, f64::max);
    println!("| {rate:.0} | {:.0} | {slowest:.0} | 1000 |", median(times_ms));
    Ok(())
}
