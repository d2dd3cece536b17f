//! Runs the same sleeping processes on this product and on Nomad, and judges both by `/proc`.
//!
//! Nomad runs only in the namespaces of the hosts, which have no route outwards.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use cluster_tests::{Cluster, checkout, until, use_binary};
use serde_json::json;

use crate::{costs::numbers, hosting::load, scale::Scale};

const NODES: [u32; 3] = [1, 2, 3];
const WORK: [&str; 2] = ["/bin/sleep", "86400"];
/// The figures of a run. Each has the goal of at most this ratio to Nomad's figure.
const FIGURES: [&str; 4] = ["start, s", "own memory, MB", "idle cost, % of a core", "failover, s"];
const RATIO_MAX: f64 = 0.5;
/// Time for the work that follows a start, and then for the measurement of the idle cost.
const IDLE: Duration = Duration::from_secs(20);
/// Longest wait for the processes. By default, a new leader of Nomad waits 300 s for a node.
const PATIENCE: Duration = Duration::from_secs(600);
/// The control groups that Nomad leaves behind, in either version of control groups.
const NOMAD_GROUPS: &str = "/sys/fs/cgroup/*/nomad /sys/fs/cgroup/nomad.slice";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Timers {
    Default,
    Tuned,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Lost {
    Follower,
    Leader,
}

#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Options {
    /// Number of the processes of nomad
    #[arg(long, default_value_t = 150, default_value_if("tiny", "true", "6"))]
    processes: usize,
    /// Timers of both systems for nomad
    #[arg(long, value_delimiter = ',', default_value = "default,tuned")]
    #[arg(default_value_if("tiny", "true", "tuned"))]
    timers: Vec<Timers>,
    /// Roles of the nodes that nomad kills, each in a cluster of its own
    #[arg(long, value_delimiter = ',', default_value = "follower,leader")]
    #[arg(default_value_if("tiny", "true", "follower"))]
    lost: Vec<Lost>,
}

/// Three hosts that run one of the two systems.
struct Hosts {
    cluster: Cluster,
    /// The network namespace of each host, as the links in `/proc` name it.
    namespaces: [PathBuf; 3],
    /// The program of Nomad; none for this product.
    nomad: Option<PathBuf>,
    servers: Vec<Child>,
}

/// The settings of a node that is both server and client.
///
/// The two lists, `consul` and `disable_update_check` must stay. Without them, Nomad would call
/// Docker's socket, the metadata services of clouds, Consul and its maker.
const SETTINGS: &str = r#"
name = "nNUMBER"
data_dir = "DATA"
bind_addr = "10.87.0.NUMBER"
log_level = "warn"
disable_update_check = true
consul {
  auto_advertise = false
  server_auto_join = false
  client_auto_join = false
}
server {
  enabled = true
  bootstrap_expect = 3
  TIMERS
  server_join {
    retry_join = ["10.87.0.1", "10.87.0.2", "10.87.0.3"]
    retry_interval = "1s"
  }
  default_scheduler_config { scheduler_algorithm = "spread" }
}
client {
  enabled = true
  network_interface = "eth0"
  cpu_total_compute = 5000
  gc_max_allocs = 1000
  options = {
    "driver.allowlist" = "raw_exec"
    "fingerprint.allowlist" = "arch,cpu,host,memory,network,nomad,signal,storage"
  }
}
plugin "raw_exec" {
  config { enabled = true }
}
"#;
const TUNED: &str = r#"
min_heartbeat_ttl = "2s"
heartbeat_grace = "2s"
failover_heartbeat_ttl = "5s"
"#;

fn settings(number: u32, data: &Path, timers: Timers) -> String {
    SETTINGS
        .replace("NUMBER", &number.to_string())
        .replace("TIMERS", if timers == Timers::Tuned { TUNED } else { "" })
        .replace("DATA", &data.to_string_lossy())
}

impl Hosts {
    fn new(cluster: Cluster, nomad: Option<&Path>) -> Self {
        let namespace = |it: u32| cluster.shell(it, "readlink /proc/self/ns/net").out.trim().into();
        let namespaces: [PathBuf; 3] = NODES.map(namespace);
        Self { cluster, namespaces, nomad: nomad.map(Path::to_owned), servers: Vec::new() }
    }

    fn of_fleet(timers: Timers) -> Self {
        let profile: &str = if timers == Timers::Tuned { "fast" } else { "default" };
        Self::new(Cluster::formed(3, profile), None)
    }

    fn of_nomad(program: &Path, timers: Timers) -> Result<Self> {
        let mut hosts = Self::new(Cluster::hosts(3), Some(program));
        for number in NODES {
            let file: PathBuf = hosts.cluster.folder(number, "nomad.hcl");
            let data: PathBuf = hosts.cluster.folder(number, "nomad");
            fs::write(&file, settings(number, &data, timers))?;
            // The shell has mounts of its own, so the mounts of Nomad's tasks end with the host.
            let mut shell: Command = hosts.cluster.shell_command(number);
            shell.args(["-c", r#"exec env -i PATH="$PATH" "$0" agent -config "$1""#]);
            shell.arg(program).arg(file).stdin(Stdio::null()).stdout(Stdio::null());
            hosts.servers.push(shell.spawn()?);
        }
        until(120, "three ready nodes of Nomad", || {
            let nodes: String = hosts.ask_nomad(program, &["node", "status"]).ok()?;
            (nodes.matches("ready").count() == 3).then_some(())
        });
        Ok(hosts)
    }

    fn ask_nomad(&self, program: &Path, args: &[&str]) -> Result<String> {
        let mut command: Command = self.cluster.command_at_switch(program);
        command.env_clear().env("NOMAD_ADDR", "http://10.87.0.1:4646");
        let output: Output = command.args(args).output()?;
        ensure!(output.status.success(), "nomad: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Asks for `count` processes, and does not wait for them.
    fn submit(&self, count: usize) -> Result<()> {
        let path: PathBuf = self.cluster.shared().join("work.json");
        let file: &str = path.to_str().context("the path of the work is no text")?;
        let Some(program) = &self.nomad else {
            let agent = json!({"count": count, "runtime": "exec", "ports": 1, "command": WORK});
            fs::write(file, json!({"fleets": {"work": {"agents": {"a": agent}}}}).to_string())?;
            self.cluster.ok(&["apply", file, "--no-wait"]);
            return Ok(());
        };
        let task = json!({
            "Name": "work", "Driver": "raw_exec",
            "Config": {"command": WORK[0], "args": [WORK[1]]},
            "Resources": {"CPU": 10, "MemoryMB": 64},
            "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
        });
        let group = json!({"Name": "work", "Count": count, "EphemeralDisk": {"SizeMB": 10}, "Tasks": [task]});
        fs::write(file, json!({"Job": {"ID": "work", "TaskGroups": [group]}}).to_string())?;
        self.ask_nomad(program, &["job", "run", "-detach", "-json", file]).map(drop)
    }

    fn leader(&self) -> Result<u32> {
        let Some(program) = &self.nomad else { return Ok(self.cluster.leader()) };
        let address: String = self.ask_nomad(program, &["operator", "api", "/v1/status/leader"])?;
        let is_leader = |it: &u32| address.contains(&format!("10.87.0.{it}:"));
        NODES.into_iter().find(is_leader).context("Nomad has no leader")
    }

    /// Returns the sleeping processes on all hosts, and the other ones.
    fn processes(&self) -> Result<(Vec<u32>, Vec<u32>)> {
        let is_on_host = |pid: &u32| {
            fs::read_link(format!("/proc/{pid}/ns/net"))
                .is_ok_and(|it| self.namespaces.contains(&it))
        };
        let work: String = WORK.join("\0") + "\0";
        let is_work = |pid: &u32| {
            fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|it| it == work)
        };
        let all =
            fs::read_dir("/proc")?.filter_map(|it| it.ok()?.file_name().to_str()?.parse().ok());
        Ok(all.filter(is_on_host).partition(is_work))
    }

    /// Returns the seconds from `began` until `count` processes sleep.
    fn await_work(&self, count: usize, began: Instant) -> Result<f64> {
        while self.processes()?.0.len() < count {
            ensure!(began.elapsed() < PATIENCE, "fewer than {count} processes run");
            sleep(Duration::from_millis(50));
        }
        Ok(began.elapsed().as_secs_f64())
    }

    /// Returns the [`FIGURES`].
    fn measure(mut self, count: usize, lost: Lost, scale: Scale) -> Result<[f64; 4]> {
        let idle: Duration = scale.pick(IDLE, IDLE / 10);
        sleep(idle / 4);
        let began = Instant::now();
        self.submit(count)?;
        let start: f64 = self.await_work(count, began)?;
        sleep(idle);
        let own: Vec<u32> = self.processes()?.1;
        let kib = |pid: &u32| numbers(format!("/proc/{pid}/smaps_rollup"), "Pss:").ok()?.pop();
        let memory: f64 = own.iter().filter_map(kib).sum::<f64>() * 1_024.0 / 1e6;
        let idle_cost: f64 = load(&own, idle)?;
        let leader: u32 = self.leader()?;
        let began = Instant::now();
        self.cluster.power_off(if lost == Lost::Leader { leader } else { leader % 3 + 1 });
        until(10, "the end of the lost node's processes", || {
            (self.processes().ok()?.0.len() < count).then_some(())
        });
        Ok([start, memory, idle_cost, self.await_work(count, began)?])
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        if self.nomad.is_none() {
            return;
        }
        NODES.into_iter().for_each(|number| self.cluster.power_off(number));
        self.servers.iter_mut().for_each(|server| drop(server.wait()));
        // The kernel refuses to remove a group that has processes.
        let remove: String = format!("sleep 1; find {NOMAD_GROUPS} -depth -type d -delete");
        let _ = Command::new("sh").args(["-c", &remove]).output();
    }
}

fn install() -> Result<PathBuf> {
    let installed: Output = Command::new(checkout("cluster-tests/tools/install-nomad")).output()?;
    ensure!(installed.status.success(), "{}", String::from_utf8_lossy(&installed.stderr));
    Ok(str::from_utf8(&installed.stdout)?.trim().into())
}

pub(crate) fn run(binary: &Path, options: &Options, scale: Scale) -> Result<()> {
    use_binary(binary);
    let (program, count): (PathBuf, usize) = (install()?, options.processes);
    println!("\n{count} sleeping processes on three nodes, against Nomad\n");
    println!("| timers | lost node | figure | fleet-cluster | Nomad | ratio |");
    println!("|---|---|---|---|---|---|");
    let mut is_met: bool = true;
    for &timers in &options.timers {
        for &lost in &options.lost {
            let ours = Hosts::of_fleet(timers).measure(count, lost, scale)?;
            let nomad = Hosts::of_nomad(&program, timers)?.measure(count, lost, scale)?;
            let case: String = format!("{timers:?} | {lost:?}").to_lowercase();
            for ((figure, ours), nomad) in FIGURES.into_iter().zip(ours).zip(nomad) {
                println!("| {case} | {figure} | {ours:.1} | {nomad:.1} | {:.2} |", ours / nomad);
                is_met &= ours / nomad <= RATIO_MAX;
            }
        }
    }
    ensure!(scale.passes(is_met), "a ratio to Nomad is above {RATIO_MAX}");
    Ok(())
}
