//! Watches one sickness from its beginning until the repaired node is back.

use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use fleet_proto::v1::{Node, node::State};

use super::{row::Row, sickness::Sickness};
use crate::customers::{
    cases::Case,
    nodes::{API_PAUSE, poll},
    record::Channel,
    run::Run,
};

/// Longest time until customers are served again, and until `status` names the node.
const BAR: Duration = Duration::from_secs(60);
/// Messages on each channel after the first answer, because a sender chooses its node by chance.
const FURTHER_MESSAGES: u32 = 3;
const PAUSE: Duration = Duration::from_millis(500);

struct Round<'a, 'b> {
    run: &'a mut Run<'b>,
    row: &'a mut Row,
    case: Case,
    node: u32,
    /// Resource name of the node.
    subject: String,
    sickness: Sickness,
    began: Duration,
}

/// Makes a node sick, adds the outcome to `row`, and repairs the node.
pub fn perform(run: &mut Run, case: Case, node: u32, row: &mut Row) -> Result<()> {
    let nodes = run.wait("the nodes", API_PAUSE, || run.cluster.nodes())?;
    let placements = run.wait("placements", API_PAUSE, || run.placements())?;
    let sick = nodes.iter().find(|it| it.display_name == format!("n{node}"));
    let subject = sick.context("the node is not listed")?.name.clone();
    run.world.note(&format!("{case:?} of n{node} begins; agents: {placements:?}"));
    run.world.record().first_named.clear();
    let began = run.world.now();
    let sickness = Sickness::begin(&mut run.cluster, case, node)?;
    // Nobody can serve before such a fault has ended.
    let began = if case.hits_all() { run.world.now() } else { began };
    run.count_hits(node, &placements);
    run.send_round()?;

    let mut round = Round { run, row, case, node, subject, sickness, began };
    if let Err(error) = round.time_service() {
        round.row.broken.push(format!("{error:#}"));
    }
    round.check_status();
    round.check_bystanders(&nodes, &placements);
    round.repair()
}

impl Round<'_, '_> {
    fn elapsed(&self) -> Duration {
        self.run.world.now() - self.began
    }

    /// Waits for a value until the sickness has lasted for `limit`.
    fn wait<T>(&mut self, limit: Duration, look: impl Fn(&Self) -> Option<T>) -> Option<T> {
        poll(self.run.cap(limit.saturating_sub(self.elapsed())), PAUSE, || {
            self.sickness.keep_disk_full();
            self.sickness.restart_daemon(&mut self.run.cluster);
            look(self)
        })
    }

    /// Measures the time until each channel answers a new message.
    ///
    /// The affected bots must leave first, because a sick node may still answer a few messages.
    fn time_service(&mut self) -> Result<()> {
        let have_left = |round: &Self| {
            let stays =
                |(channel, node): (Channel, u32)| node == round.node && round.case.evicts(channel);
            (!round.run.placements()?.into_iter().any(stays)).then_some(())
        };
        let earlier = self.row.served_after.take().unwrap_or_default();
        self.wait(self.run.traits.healing, have_left).context("bots stay on the sick node")?;
        self.run.world.note("the affected bots have left");
        self.run.await_service()?;
        let mut longest = self.elapsed();
        let watch = Duration::from_secs(self.run.options.watch);
        let mut sent = 0;
        while sent < FURTHER_MESSAGES || (self.case.forbids_moves() && self.elapsed() < watch) {
            thread::sleep(PAUSE);
            let asked = Instant::now();
            self.run.await_service()?;
            longest = longest.max(asked.elapsed());
            sent += 1;
        }
        self.row.served_after = Some(longest.max(earlier));
        // On a bad day, up to 32 real gateways start on the cores of one machine.
        if longest > BAR && !self.run.options.is_bad_day() {
            self.row.broken.push(format!("customers waited for more than {BAR:?}"));
        }
        Ok(())
    }

    fn check_status(&mut self) {
        let reasons = self.case.reasons();
        let naming = |round: &Self| {
            reasons.iter().find_map(|reason| {
                let key = (round.subject.clone(), (*reason).to_owned());
                let after =
                    round.run.world.record().first_named.get(&key)?.saturating_sub(round.began);
                (after <= BAR).then_some((*reason, after))
            })
        };
        if !reasons.is_empty() {
            self.row.named = self.wait(BAR, naming);
            if self.row.named.is_none() {
                self.row
                    .broken
                    .push(format!("status had no {} for the node", reasons.join(" or ")));
            }
        }
        let other_leads = |round: &Self| {
            round
                .run
                .cluster
                .status()
                .filter(|it| !it.leader.is_empty() && it.leader != round.subject)
        };
        if self.case.demands_moves()
            && self.wait(BAR.max(self.elapsed() + 10 * PAUSE), other_leads).is_none()
        {
            self.row.broken.push("no sound node leads".into());
        }
        self.run
            .world
            .note(&format!("the operator reads:\n{}", self.run.cluster.cli(&["status"]).out));
    }

    /// Checks that the cluster has neither blamed nor interrupted anything that worked.
    fn check_bystanders(&mut self, before: &[Node], placements: &BTreeMap<Channel, u32>) {
        let is_sound = |subject: &str| subject != self.subject || !self.case.demands_moves();
        let now = self.run.cluster.nodes().unwrap_or_default();
        for node in before.iter().filter(|node| is_sound(&node.name)) {
            let name = &node.display_name;
            let blame = (node.name.clone(), "NODE_SICK".to_owned());
            if self.run.world.record().first_named.contains_key(&blame) {
                self.row.broken.push(format!("status called {name} sick"));
            }
            let has_lost_lease = |it: &Node| {
                it.name == node.name && (it.epoch != node.epoch || it.state() == State::Fenced)
            };
            if self.case != Case::RebootAll && now.iter().any(has_lost_lease) {
                self.row.broken.push(format!("{name} has lost its lease"));
            }
        }
        // On a bad day, bots move for balance at any time.
        let must_stay = self.case.forbids_moves() && !self.run.options.is_bad_day();
        if must_stay && self.run.placements().as_ref() != Some(placements) {
            self.row.broken.push("bots have moved without need".into());
        }
    }

    fn repair(mut self) -> Result<()> {
        self.sickness.end(&mut self.run.cluster)?;
        let ended = Instant::now();
        self.row.repaired = Some(ended);
        self.run.world.note(&format!("{:?} of n{} has ended", self.case, self.node));
        let all_are_back = |round: &Self| {
            round.run.cluster.nodes()?.iter().all(|it| it.state() != State::Fenced).then_some(())
        };
        let limit = self.elapsed() + self.run.traits.healing;
        self.wait(limit, all_are_back).context("the repaired node stays fenced")?;
        self.run.await_safety(ended)
    }
}
