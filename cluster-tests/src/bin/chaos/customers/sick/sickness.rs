//! Makes a machine sick, and repairs the machine as its operator would.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::PathBuf,
    thread,
    time::Duration,
};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Frozen, until};

use crate::customers::{
    cases::Case,
    nodes::{NODES, command_other_nodes, operate},
    shop,
};

const PROVIDERS: &str = "sport 8088-8089";
const PROVIDERS_AND_TELEGRAM: &str = "sport 8087-8089";
const SYNC_DELAY: Duration = Duration::from_millis(250);
const ROUND_TRIP: Duration = Duration::from_millis(150);
/// The processor time of a starved daemon, in thousandths of a core.
const STARVED_MILLICORES: u32 = 100;
/// Length of an outage of the providers, in which a single sick node would have lost its agents.
const OUTAGE: Duration = Duration::from_secs(40);
const HOG: &str = "for _ in $(seq $((2 * $(nproc)))); do while :; do :; done & done; wait";

fn limit_daemons(cluster: &mut Cluster, millicores: Option<u32>) {
    (1..=NODES).for_each(|node| cluster.limit_processor(node, millicores));
}

/// A sickness that lasts.
pub struct Sickness {
    case: Case,
    node: u32,
    frozen: Option<Frozen>,
    foreign_file: Option<PathBuf>,
}

impl Sickness {
    pub fn begin(cluster: &mut Cluster, case: Case, node: u32) -> Result<Self> {
        let mut sickness = Self { case, node, frozen: None, foreign_file: None };
        match case {
            Case::RuntimeGone => fs::remove_file(shop::tool(cluster, node))?,
            Case::ProviderDropped => cluster.drop_inbound(node, PROVIDERS),
            Case::NoUplink => cluster.drop_inbound(node, PROVIDERS_AND_TELEGRAM),
            Case::DnsFails => cluster.set_names_resolve(node, false),
            Case::Firewall => cluster.drop_inbound(node, "dport 7400-7402"),
            Case::SmallMtu => cluster.set_switch_mtu(node, 1_400),
            Case::HomesFull => sickness.foreign_file = Some(cluster.fill_disk(node, "fleets")),
            Case::RaftFull => sickness.foreign_file = Some(cluster.fill_disk(node, "data")),
            Case::HomesReadOnly => cluster.make_read_only(node, "fleets"),
            Case::HomesHang => sickness.frozen = Some(cluster.freeze_disk(node, "fleets")),
            Case::DamagedManifest => damage_manifest(cluster, node)?,
            Case::SlowDisk => cluster.delay_syncs(node, SYNC_DELAY),
            Case::SlowDisksAndLoss => {
                (1..=NODES).for_each(|each| cluster.delay_syncs(each, SYNC_DELAY));
                cluster.cut_power(&[node]);
            }
            Case::DistanceAndLoss => {
                cluster.set_round_trip(ROUND_TRIP);
                cluster.cut_power(&[node]);
            }
            Case::Starved => limit_daemons(cluster, Some(STARVED_MILLICORES)),
            Case::StarvedAndLoss => {
                limit_daemons(cluster, Some(STARVED_MILLICORES));
                cluster.cut_power(&[node]);
            }
            Case::LossyNetwork => {}
            Case::WrongClock => cluster.shift_clock(node, 1_800),
            Case::ProcessorHog => {
                let create =
                    ["agent", "create", "idle/hog", "--runtime=exec", "--allow-overcommit"];
                command_other_nodes(cluster, node, "cordon")?;
                operate(cluster, &[&create[..], &["--", "sh", "-c", HOG]].concat(), "")?;
                command_other_nodes(cluster, node, "uncordon")?;
            }
            Case::Flapping => cluster.cut(node),
            Case::TwoLosses | Case::Witness => cluster.cut_power(&[node]),
            Case::RebootAll => {
                cluster.cut_power(&Vec::from_iter(1..=NODES));
                (1..=NODES).for_each(|each| cluster.power_on(each));
            }
            Case::ProviderOutage => {
                (1..=NODES).for_each(|each| cluster.drop_inbound(each, PROVIDERS));
                thread::sleep(OUTAGE);
                (1..=NODES).for_each(|each| cluster.accept_inbound(each));
            }
        }
        Ok(sickness)
    }

    /// Lets the foreign file take the room that the node has freed meanwhile.
    pub fn keep_disk_full(&self) {
        let file = self.foreign_file.as_ref().map(|it| File::options().append(true).open(it));
        if let Some(Ok(mut file)) = file {
            // The copy always ends with the error of the full disk.
            let _ = io::copy(&mut io::repeat(0), &mut file);
        }
    }

    /// Restarts a daemon that its full disk has ended, as systemd would.
    pub fn restart_daemon(&self, cluster: &mut Cluster) {
        if self.case == Case::RaftFull && cluster.daemon_ended(self.node).is_some() {
            cluster.start(self.node);
        }
    }

    pub fn end(&mut self, cluster: &mut Cluster) -> Result<()> {
        let node = self.node;
        match self.case {
            Case::RuntimeGone => fs::write(shop::tool(cluster, node), "")?,
            Case::ProviderDropped | Case::NoUplink | Case::Firewall => cluster.accept_inbound(node),
            Case::DnsFails => cluster.set_names_resolve(node, true),
            Case::SmallMtu => cluster.set_switch_mtu(node, 1_500),
            Case::HomesFull | Case::RaftFull => {
                self.foreign_file.take().iter().try_for_each(fs::remove_file)?
            }
            Case::HomesReadOnly => {
                cluster.cut_power(&[node]);
                cluster.power_on(node);
            }
            Case::HomesHang => drop(self.frozen.take()),
            Case::DamagedManifest => join_again(cluster, node)?,
            Case::SlowDisk => cluster.delay_syncs(node, Duration::ZERO),
            Case::SlowDisksAndLoss => {
                (1..=NODES).for_each(|each| cluster.delay_syncs(each, Duration::ZERO));
                cluster.power_on(node);
            }
            Case::DistanceAndLoss => {
                cluster.set_round_trip(Duration::ZERO);
                cluster.power_on(node);
            }
            Case::Starved => limit_daemons(cluster, None),
            Case::StarvedAndLoss => {
                cluster.power_on(node);
                limit_daemons(cluster, None);
            }
            Case::WrongClock => cluster.shift_clock(node, 0),
            Case::ProcessorHog => drop(operate(cluster, &["agent", "delete", "idle/hog"], "")?),
            Case::Flapping => cluster.mend(node),
            Case::TwoLosses | Case::Witness => cluster.power_on(node),
            Case::RebootAll | Case::ProviderOutage | Case::LossyNetwork => {}
        }
        Ok(())
    }
}

fn damage_manifest(cluster: &mut Cluster, node: u32) -> Result<()> {
    cluster.cut_power(&[node]);
    let database = cluster.folder(node, "data").join("raft/db");
    let manifest = database.join(fs::read_to_string(database.join("CURRENT"))?.trim());
    // The first record's header stays, so that the damage does not look like a torn last write.
    File::options().write(true).open(manifest)?.write_all_at(&[0x55; 64], 16)?;
    cluster.power_on(node);
    until(10, "the end of the damaged daemon", || cluster.daemon_ended(node));
    Ok(())
}

/// Follows the manual: deletes the data directory, removes the node, and joins again.
fn join_again(cluster: &mut Cluster, node: u32) -> Result<()> {
    cluster.power_off(node);
    cluster.replace_disk(node, "data");
    cluster.mend(node);
    operate(cluster, &["node", "remove", &format!("n{node}")], "")?;
    let leader = format!("10.87.0.{}:7400", cluster.leader());
    let said = cluster.join_at(node, &cluster.token(&[]), &leader);
    ensure!(said.code == 0, "join: {}", said.err);
    cluster.start(node);
    Ok(())
}
