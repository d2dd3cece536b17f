//! TCP routes give servers one address, and lose no acknowledged write with a node.

use std::{
    fs,
    path::PathBuf,
    process::{Child, Command},
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use cluster_tests::{Cluster, SHORT_TRIAL, checkout, host_of, read_checkout, until};

use crate::models::{bring, shell, voter_and_worker};

/// Returns the folder with the programs of PostgreSQL and Redis, and a Python with their clients.
pub(crate) fn databases() -> String {
    let output = Command::new(checkout("cluster-tests/tools/install-databases")).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    format!("{}/bin", String::from_utf8(output.stdout).unwrap().trim())
}

/// Copies a program of `cluster-tests/agents` to a place that agents can read.
fn shared_program(cluster: &Cluster, name: &str) -> String {
    let path: PathBuf = cluster.shared().join(name);
    fs::copy(checkout(&format!("cluster-tests/agents/{name}")), &path).unwrap();
    path.display().to_string()
}

fn apply(cluster: &Cluster, manifest: &str) {
    let said = cluster.cli_with(&["apply", "--allow-overcommit", "-"], manifest);
    assert_eq!(said.code, 0, "{said:?}");
}

/// A process that ends with this value.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The client `f/a` with a local network on the worker n2, and the server `data/echo` on n1.
struct Echoes {
    cluster: Cluster,
    peer: String,
}

impl Echoes {
    fn start() -> Self {
        let cluster: Cluster = voter_and_worker();
        let peer: String = shared_program(&cluster, "tcp_peer.py");
        let manifest: String = format!(
            r#"
fleets:
  data:
    agents:
      echo:
        runtime: exec
        command: [sh, -c, 'exec python3 -S {peer} serve 127.0.0.1 $PORT_BASE']
        config: {{probe: {{kind: tcp}}}}
  f:
    agents:
      a: {{runtime: exec, network: local, command: [sleep, infinity]}}
"#
        );
        apply(&cluster, &manifest);
        bring(&cluster, "f/a", 2);
        bring(&cluster, "data/echo", 1);
        Self { cluster, peer }
    }

    fn call(&self, agent: &str, words: &str) -> String {
        let said = shell(&self.cluster, agent, &format!("python3 -S {} {words}", self.peer));
        said.out.trim().to_owned() + &said.err
    }

    fn await_echo(&self, port: u16) {
        let is_echoed = || self.call("f/a", &format!("echo {port} 0")) == "echoed";
        until(30, &format!("an echo at {port}"), || is_echoed().then_some(()));
    }

    fn set_route(&self, route: &str) {
        self.cluster.ok(&["fleet", "update", "f", "--route", route]);
    }

    /// Returns how an idle connection ends after `event`.
    fn end_of_idle_connection(&self, event: impl FnOnce()) -> String {
        let file: PathBuf = self.cluster.shared().join("connected");
        let line: String = format!("python3 -S {} idle 7410 {}", self.peer, file.display());
        let operator = self.cluster.operator();
        thread::scope(|scope| {
            let exec = ["agent", "exec", "-n", "f/a", "--", "sh", "-c", &line];
            let idle = scope.spawn(move || operator.run(&exec, "").out);
            until(30, "the connection", || fs::remove_file(&file).ok());
            event();
            idle.join().unwrap().trim().to_owned()
        })
    }

    fn check_both_directions(&self) {
        assert_eq!(self.call("f/a", "echo 7410 3000000"), "echoed");
        let count =
            || self.cluster.ok(&["agent", "logs", "data/echo"]).matches("got 1000000").count();
        let before: usize = count();
        assert_eq!(self.call("f/a", "first 7410"), "sent");
        until(30, "the late bytes", || (count() > before).then_some(()));
    }
}

#[test]
fn a_route_serves_its_fleet_on_every_node_and_waits_for_its_server() {
    let echoes: Echoes = Echoes::start();
    let cluster: &Cluster = &echoes.cluster;
    let pid = cluster.agent("f/a")["pid"].clone();
    assert_eq!(echoes.call("f/a", "echo 7410 0"), "PermissionError");
    echoes.set_route("db:api=tcp,agent=data/echo,port=7410");
    echoes.await_echo(7410);
    assert_eq!(cluster.agent("f/a")["pid"], pid, "a new route restarts no agent");
    assert_eq!(echoes.call("f/a", "echo 7411 0"), "PermissionError");
    apply(cluster, &cluster.ok(&["export", "f"]).replace("models:", "routes:"));
    echoes.check_both_directions();

    let changed = || echoes.set_route("db:api=tcp,agent=data/echo,port=7410,wait_for_copy=false");
    assert_eq!(echoes.end_of_idle_connection(changed), "ConnectionResetError");
    bring(cluster, "data/echo", 2);
    echoes.check_both_directions();
    for stranger in [
        echoes.call("data/echo", "echo 7410 0"),
        cluster.shell(2, &format!("python3 -S {} echo 7410 0", echoes.peer)).out,
    ] {
        assert!(stranger.contains("Error") && !stranger.contains("Refused"), "{stranger}");
    }

    echoes.end_of_idle_connection(|| drop(cluster.ok(&["agent", "stop", "data/echo"])));
    let ended: PathBuf = cluster.shared().join("ended");
    let line: String = format!("python3 -S {} echo 7410 9 >{}", echoes.peer, ended.display());
    let operator = cluster.operator();
    thread::scope(|scope| {
        scope.spawn(|| operator.run(&["agent", "exec", "-n", "f/a", "--", "sh", "-c", &line], ""));
        let is_waiting = || cluster.shell(2, "ss -Htp sport = 7410").out.contains("fleet-cluster");
        until(30, "the waiting connection", || is_waiting().then_some(()));
        cluster.ok(&["agent", "start", "data/echo"]);
    });
    assert_eq!(fs::read_to_string(ended).unwrap(), "echoed\n");
}

#[test]
fn the_port_of_a_route_is_bound_only_while_it_is_needed_and_outlasts_the_daemon() {
    let mut echoes: Echoes = Echoes::start();
    let serve = |host, port| ["-S", &echoes.peer, "serve", host, port];
    let _outside =
        Running(echoes.cluster.spawn_at_switch("python3", &serve("10.87.0.254", "5432")));
    let foreign = Running(echoes.cluster.spawn_on(2, "python3", &serve("127.0.0.1", "7411")));
    let holders = |cluster: &Cluster| cluster.shell(2, "ss -Hltp sport = 7411").out;
    until(30, "the other program", || holders(&echoes.cluster).contains("python3").then_some(()));
    echoes.set_route("db:api=tcp,agent=data/echo,port=7410");
    echoes.set_route("outside:api=tcp,url=tcp://10.87.0.254:5432,port=7411");
    let is_named = || echoes.cluster.cli(&["status"]).out.contains("cannot bind 127.0.0.1:7411");
    until(30, "the problem", || is_named().then_some(()));
    echoes.await_echo(7410);
    drop(foreign);
    until(30, "the end of the problem", || (!is_named()).then_some(()));
    assert_eq!(echoes.call("f/a", "echo 7411 3000000"), "echoed");

    let is_held = |cluster: &Cluster| holders(cluster).matches("\"fleet-guard\"").count() == 3;
    until(30, "the guards to hold the port", || is_held(&echoes.cluster).then_some(()));
    echoes.cluster.end(2, "KILL");
    assert!(is_held(&echoes.cluster));
    echoes.cluster.start(2);
    echoes.await_echo(7411);
    echoes.cluster.ok(&["fleet", "update", "f", "--remove-route", "outside"]);
    until(30, "a free port", || holders(&echoes.cluster).is_empty().then_some(()));
    echoes.await_echo(7410);
}

fn now_ns() -> u128 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos()
}

/// Waits for `count` writes to a server that began after `since`. Returns the end of the first.
fn await_writes(log: &str, server: &str, since: u128, count: usize) -> u128 {
    until(120, &format!("writes to {server}"), || {
        let text: String = fs::read_to_string(log).ok()?;
        let ends = text.split_inclusive('\n').filter_map(|line| {
            let (begin, end) =
                line.strip_prefix(server)?.strip_suffix('\n')?.trim().split_once(' ')?;
            (begin.parse::<u128>().ok()? > since).then(|| end.parse::<u128>().unwrap())
        });
        let ends: Vec<u128> = ends.collect();
        (ends.len() >= count).then(|| ends[0])
    })
}

fn await_listed_copy(cluster: &Cluster, agent: &str) {
    until(120, "a listed copy", || {
        let copies = cluster.agent(agent)["homeCopies"].take();
        copies.as_array()?.iter().any(|it| it["isListed"] == true).then_some(())
    });
}

/// Cuts the power of the node with both servers `cuts` times, while a client writes to them.
///
/// `FLEET_WITHOUT_WAIT=1` lets the answers pass at once, which shows that the test can fail.
#[expect(clippy::print_stdout, reason = "the slow test reports its figures")]
fn cut_the_power_of_databases(cuts: usize) {
    let bin: String = databases();
    let hosts: Cluster = Cluster::hosts(3).timers(SHORT_TRIAL).on_disks_of(1_024);
    let mut cluster: Cluster = hosts.form(3, "default");
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    let writer: String = shared_program(&cluster, "database_writer.py");
    let log: String = cluster.shared().join("acknowledged").display().to_string();
    let waits: String = std::env::var_os("FLEET_WITHOUT_WAIT").is_none().to_string();
    let values = [("WAITS", &waits), ("BIN", &bin), ("WRITER", &writer), ("LOG", &log)];
    let stack: String =
        read_checkout("cluster-tests/agents/databases.yaml").replace("PAUSE", "0.03");
    apply(&cluster, &values.iter().fold(stack, |all, it| all.replace(it.0, it.1)));
    for cut in 1..=cuts {
        let victim: u32 = cluster.wait_ready_anywhere("f/db", 60);
        bring(&cluster, "f/cache", victim);
        if host_of(&cluster.agent("f/writer")) == victim {
            bring(&cluster, "f/writer", victim % 3 + 1);
        }
        for server in ["f/db", "f/cache"] {
            await_listed_copy(&cluster, server);
        }
        let servers: [&str; 2] = ["postgres", "redis"];
        let since: u128 = now_ns();
        servers.iter().for_each(|it| _ = await_writes(&log, it, since, 20 + cut % 7));
        let role: &str = if cluster.leader() == victim { "leader" } else { "follower" };
        let killed: u128 = now_ns();
        cluster.cut_power(&[victim]);
        // The harness needs a moment for the cut, in which a write can still succeed.
        let dead: u128 = killed + 1_000_000_000;
        let ms = servers.map(|it| (await_writes(&log, it, dead, 1) - killed) / 1_000_000);
        println!("cut {cut} of the {role} n{victim}: next write of {servers:?} after {ms:?} ms");
        if cut < cuts {
            cluster.power_on(victim);
            cluster.wait_active(3);
        }
    }
    let amcheck: &str = "pg_amcheck -h 127.0.0.1 -p 7410 -U app --install-missing --heapallindexed";
    let only: &str = if cuts == 1 { "--table rows" } else { "" };
    let checks: String = format!("python {writer} check {log} && {amcheck} {only} postgres");
    let said = shell(&cluster, "f/writer", &checks);
    println!("{}", said.out);
    assert_eq!((said.code, said.out.matches(": 0 lost of").count()), (0, 2), "{said:?}");
}

#[test]
fn databases_lose_no_acknowledged_write_with_their_node() {
    cut_the_power_of_databases(1);
}

#[test]
fn slow_databases_lose_no_acknowledged_write_in_twenty_power_cuts() {
    cut_the_power_of_databases(std::env::var("FLEET_CUTS").map_or(20, |it| it.parse().unwrap()));
}

#[test]
fn slow_mariadb_loses_no_acknowledged_write_in_power_cuts() {
    const CUTS: usize = 3;
    assert!(
        Command::new(checkout("cluster-tests/tools/install-mariadb")).status().unwrap().success()
    );
    let hosts: Cluster = Cluster::hosts(3).timers(SHORT_TRIAL).on_disks_of(1_024);
    let mut cluster: Cluster = hosts.form(3, "default");
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    let log: String = cluster.shared().join("acknowledged").display().to_string();
    let stack: String = read_checkout("cluster-tests/agents/mariadb.yaml").replace("PAUSE", "0.03");
    apply(&cluster, &stack.replace("LOG", &log));
    for cut in 1..=CUTS {
        let victim: u32 = cluster.wait_ready_anywhere("f/db", 120);
        if host_of(&cluster.agent("f/writer")) == victim {
            bring(&cluster, "f/writer", victim % 3 + 1);
        }
        await_listed_copy(&cluster, "f/db");
        await_writes(&log, "mariadb", now_ns(), 20 + cut);
        let maps = fs::read_to_string(format!("/proc/{}/maps", cluster.agent("f/db")["pid"]));
        assert!(maps.unwrap().contains("/[aio]"), "InnoDB does not write asynchronously");
        cluster.cut_power(&[victim]);
        await_writes(&log, "mariadb", now_ns(), 1);
        cluster.power_on(victim);
        cluster.wait_active(3);
    }
    let acknowledged: String = fs::read_to_string(&log).unwrap();
    let query = "check table numbers extended; select * from numbers";
    let client = format!("mariadb --no-defaults -h 127.0.0.1 -P 7410 test -e '{query}'");
    let stored: String = shell(&cluster, "f/writer", &client).out;
    assert!(stored.contains("status\tOK"), "{stored}");
    let numbers = acknowledged.lines().filter_map(|line| line.split(' ').nth(1));
    let lost: Vec<&str> = numbers.filter(|number| !stored.contains(number)).collect();
    assert_eq!(lost, [""; 0]);
}
