//! Measures the load that thousands of workers with leases put on the leader.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::{comparison::Row, fleet, scale::Scale, workers::Workers};

/// Duration of the measurement, which starts once all workers have leases.
const WATCHED: Duration = Duration::from_secs(30);

/// Returns the processor time of a process in seconds, and its resident memory in bytes.
fn usage(pid: u32) -> Result<(f64, u64)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let rest = stat.rsplit_once(") ").context("a process's state")?.1;
    let fields: Vec<&str> = rest.split(' ').collect();
    // `rest` begins with the third field of proc_pid_stat(5). User and system time are fields 14
    // and 15, in hundredths of a second, and resident pages are field 24.
    let number = |n: usize| fields.get(n).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
    Ok(((number(11) + number(12)) as f64 / 100.0, number(21) * 4096))
}

/// Prints the load that workers put on the leader.
pub(crate) async fn run(binary: &Path, sizes: &[usize], scale: Scale) -> Result<()> {
    let watched: Duration = scale.pick(WATCHED, Duration::from_secs(3));

    println!(
        "\nworkers with leases, default profile; each renews once a second over its own connection\n"
    );
    println!(
        "| workers | renewals /s | not granted | entries written in {:.0} s | leader, of a core \
         | µs a renewal | leader's memory a worker KiB |\n|---|---|---|---|---|---|---|",
        watched.as_secs_f64()
    );
    for workers in sizes {
        one(binary, *workers, watched).await?;
    }
    Ok(())
}

pub(crate) async fn measure(binary: &Path, scale: Scale) -> Result<Vec<Row>> {
    let workers = scale.pick(500, 3);
    let micros = one(binary, workers, Duration::from_secs(scale.pick(9, 3))).await?;
    Ok(vec![(format!("{workers} workers: the leader's time for a renewal, µs"), micros)])
}

/// Measures one number of workers and prints its row. Returns the microseconds for a renewal.
async fn one(binary: &Path, workers: usize, watched: Duration) -> Result<f64> {
    // Each worker has connections of its own, and this process holds both ends of some of them.
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    let cluster = fleet::Cluster::start(binary).await?;
    let leader = cluster.leader_node().await?;
    let api = cluster.channel(leader)?;
    let before = usage(cluster.pid(leader)?)?.1;
    let joined = Workers::join(&cluster, workers).await?;
    // Wait until the load of joining is over.
    tokio::time::sleep(watched / 3).await;

    let (pid, index) = (cluster.pid(leader)?, fleet::status(&api).await?.applied_index);
    let ((cpu, _), (granted, refused)) = (usage(pid)?, joined.renewals());
    tokio::time::sleep(watched).await;
    let ((cpu_after, memory), (granted_after, refused_after)) = (usage(pid)?, joined.renewals());
    let (cpu, grants) = (cpu_after - cpu, granted_after - granted);
    let after = fleet::status(&api).await?;
    let seconds = watched.as_secs_f64();
    println!(
        "| {workers} | {:.0} | {} | {} | {:.2} | {:.0} | {} |",
        grants as f64 / seconds,
        refused_after - refused,
        after.applied_index - index,
        cpu / seconds,
        cpu * 1e6 / grants as f64,
        memory.saturating_sub(before) / 1024 / workers as u64,
    );
    Ok(cpu * 1e6 / grants as f64)
}
