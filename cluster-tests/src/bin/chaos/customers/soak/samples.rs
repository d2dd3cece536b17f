//! Measures the daemons, and appends each sample to `levels.csv` at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::Write,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result};
use cluster_tests::Cluster;
use fleet_proto::v1::{ClusterStatus, Node};

use super::levels::{self, SURVIVOR};
use crate::customers::nodes::NODES;

/// The figures of a node, each with the rise that counts as noise.
///
/// Descriptors and HOMEs vary with the agents on the node, and Raft's files by a memtable.
const FIGURES: [(&str, u64); 5] = [
    ("memory in KiB", 4 << 10),
    ("descriptors", 10),
    ("Raft's files in KiB", 16 << 10),
    ("other data in KiB", 2 << 10),
    ("HOMEs and copies in KiB", 4 << 10),
];
/// Number of the first figures, which begin again with each process.
const PROCESS_FIGURES: usize = 2;

pub struct Samples {
    file: File,
    /// Values by node and index in [`FIGURES`].
    series: BTreeMap<(u32, usize), Vec<(Duration, u64)>>,
    /// The leader at each sample, or 0 for none.
    leaders: Vec<u32>,
}

pub fn leader(status: &ClusterStatus) -> Option<u32> {
    let node: &Node = status.nodes.iter().find(|node| node.name == status.leader)?;
    node.display_name.strip_prefix('n')?.parse().ok()
}

/// Returns the room below a path in KiB, without the inodes in `seen`. Files may vanish meanwhile.
fn disk_kib(path: &Path, seen: &mut BTreeSet<u64>) -> u64 {
    let Ok(about) = fs::symlink_metadata(path) else { return 0 };
    if !seen.insert(about.ino()) {
        return 0;
    }
    let mut sum: u64 = about.blocks() / 2;
    if about.is_dir() {
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            sum += disk_kib(&entry.path(), seen);
        }
    }
    sum
}

/// Returns the anonymous memory of a process, because the kernel drops and loads code at will.
fn memory_kib(pid: u32) -> Option<u64> {
    let status: String = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let field =
        |name: &str| status.split_once(name)?.1.split_whitespace().next()?.parse::<u64>().ok();
    Some(field("RssAnon:")? + field("VmSwap:")?)
}

fn measure(cluster: &mut Cluster, node: u32) -> Result<[u64; FIGURES.len()]> {
    let pid: u32 = cluster.daemon_pid(node);
    let data: PathBuf = cluster.folder(node, "data");
    let mut seen: BTreeSet<u64> = BTreeSet::new();
    Ok([
        memory_kib(pid).with_context(|| format!("the daemon of n{node} has ended"))?,
        fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64,
        disk_kib(&data.join("raft"), &mut seen),
        disk_kib(&data, &mut seen),
        disk_kib(&cluster.folder(node, "fleets"), &mut BTreeSet::new()),
    ])
}

impl Samples {
    pub fn open(folder: &Path) -> Result<Self> {
        let path: PathBuf = folder.join("levels.csv");
        let mut file: File = File::create(&path)?;
        writeln!(file, "second,node,leader,log index,{}", FIGURES.map(|it| it.0).join(","))?;
        println!("the samples go to {}", path.display());
        Ok(Self { file, series: BTreeMap::new(), leaders: Vec::new() })
    }

    pub fn take(&mut self, cluster: &mut Cluster, at: Duration) -> Result<()> {
        let status: ClusterStatus = cluster.status().unwrap_or_default();
        let leader: u32 = leader(&status).unwrap_or(0);
        self.leaders.push(leader);
        for node in 1..=NODES {
            let mut line: String =
                format!("{},{node},{leader},{}", at.as_secs(), status.applied_index);
            for (figure, value) in measure(cluster, node)?.into_iter().enumerate() {
                self.series.entry((node, figure)).or_default().push((at, value));
                line += &format!(",{value}");
            }
            writeln!(self.file, "{line}")?;
        }
        Ok(())
    }

    /// Prints the levels of the second half, and returns a sentence for each figure that grows.
    pub fn print_verdict(&self, length: Duration) -> Vec<String> {
        let mut grown: Vec<String> = Vec::new();
        println!("\n| node | figure | third quarter | fourth quarter |\n|---|---|---|---|");
        for (&(node, figure), series) in &self.series {
            let (name, noise): (&str, u64) = FIGURES[figure];
            let Some(bands) = levels::second_half(series, length) else {
                grown.push(format!("n{node}, {name}: a quarter has no sample"));
                continue;
            };
            let [before, after]: [String; 2] = bands.map(|it| format!("{} to {}", it.low, it.high));
            println!("| n{node} | {name} | {before} | {after} |");
            if (node == SURVIVOR || figure >= PROCESS_FIGURES) && levels::grows(bands, noise) {
                grown.push(format!("n{node}, {name}: first {before}, then {after}"));
            }
        }
        let led: usize = self.leaders.iter().filter(|it| **it == SURVIVOR).count();
        println!("\nn{SURVIVOR} led at {led} of {} samples", self.leaders.len());
        grown
    }
}
