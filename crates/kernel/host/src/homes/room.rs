//! Frees room on the disk of the HOMEs, and tells the leader about that disk.
//!
//! A node *wants room* when its disk nears the reserve, or has just refused a write. The leader
//! then names the files that other nodes have, too. The node drops them in the order of [`Step`],
//! until the node no longer wants room. A state that only this node has is never dropped.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    path::Path,
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use fleet_home::{
    HomeStore, Skip, StoreError,
    room::{Purpose, Room},
};
use fleet_process::disk_usage;
use fleet_proto::{
    convert::{api::HOMES, host::parse_agent},
    host::{AgentKey, DiskRoom, DiskUser, Dispensable, RoomOrders},
};
use fleet_restic::work_directory;
use fleet_types::AgentId;
use tokio::sync::Notify;

use crate::homes::table::NodeHomes;

/// Time for which a node wants room after a refused write.
const REFUSAL_KEPT: Duration = Duration::from_secs(20);
/// Time for which a node fetches no earlier states after a state did not fit.
const STATES_PAUSE: Duration = Duration::from_secs(120);
/// Time for which the leader's word on other nodes counts, from the report that the leader answers.
const ORDER_MAX: Duration = Duration::from_secs(3);
/// Number of the largest users of the disk in a report.
const USERS_MAX: usize = 5;
/// The only copy of a HOME is worth dropping only if it takes 1/`LARGE_PART` of the reserve.
const LARGE_PART: u64 = 4;

/// The files that a node drops, in this order.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Copies and HOMEs that a new keeper has replaced.
    Superseded,
    /// Earlier states that another node has.
    SharedStates,
    /// Large copies of HOMEs on live nodes. Only a node that is about to park agents drops them,
    /// because they may be the only copies.
    LargeCopies,
}

/// The findings on the disk, and the leader's orders.
#[derive(Default)]
pub(crate) struct Findings {
    /// The next report for the leader.
    pub(crate) report: Option<DiskRoom>,
    /// HOMEs whose sizes the leader needs, with the sizes in bytes once they are known.
    pub(crate) measured: BTreeMap<AgentId, Option<u64>>,
    pub(crate) users: Vec<DiskUser>,
    /// Files that this node can do without, and the deadline for dropping them.
    dispensable: Option<(Instant, Vec<Dispensable>)>,
    /// Time at which an earlier state last did not fit.
    pub(super) state_refused: Option<Instant>,
    /// Stamp and time of the last report.
    stamped: Option<(u64, Instant)>,
}

impl Findings {
    /// Stores the dispensable files if the orders answer the last report. Returns the next stamp.
    ///
    /// The arrival says nothing on the age of orders, because a frozen node or a cut link can delay
    /// them until the other node has dropped the same files.
    fn take_orders(&mut self, orders: RoomOrders, now: Instant) -> u64 {
        let next: u64 = rand::random_range(1..=u64::MAX);
        self.dispensable = self
            .stamped
            .replace((next, now))
            .filter(|(stamp, _)| *stamp == orders.stamp)
            .map(|(_, reported)| (reported + ORDER_MAX, orders.dispensable));
        next
    }
}

/// The room on the disk of the HOMEs.
#[derive(Default)]
pub(crate) struct NodeRoom {
    findings: Mutex<Findings>,
    /// Signals that the leader has named dispensable files.
    pub(crate) ordered: Notify,
}

impl NodeRoom {
    pub(crate) fn findings(&self) -> MutexGuard<'_, Findings> {
        self.findings.lock().expect("no holder panics")
    }

    /// Returns whether the disk has no room for earlier states of other nodes. This blocks.
    pub(super) fn refuses_states(&self) -> bool {
        let room: Room = measure();
        room.available(Purpose::History) == 0
            || wants_room(&room)
            || self.findings().state_refused.is_some_and(|at| at.elapsed() < STATES_PAUSE)
    }
}

fn measure() -> Room {
    Room::at(Path::new(HOMES))
}

fn wants_room(room: &Room) -> bool {
    room.free < room.reserve + room.reserve / 2 || room.has_refused(REFUSAL_KEPT)
}

fn parse(key: &AgentKey) -> Option<AgentId> {
    parse_agent(&key.fleet, &key.agent).ok()
}

impl NodeHomes {
    /// Stores the leader's orders, and returns the report on the disk.
    pub(crate) fn exchange_room(&self, orders: RoomOrders) -> Option<DiskRoom> {
        let refused: Vec<AgentKey> = self.kept.lacking_room();
        let findings: &mut Findings = &mut self.room.findings();
        let with_size = |id: AgentId| (id.clone(), findings.measured.get(&id).copied().flatten());
        findings.measured = orders.measured.iter().filter_map(parse).map(with_size).collect();
        if !orders.dispensable.is_empty() {
            self.room.ordered.notify_one();
        }
        Some(DiskRoom {
            stamp: findings.take_orders(orders, Instant::now()),
            refused,
            users: findings.users.clone(),
            damage: self.damage(),
            home_bytes: findings
                .measured
                .iter()
                .filter_map(|(id, it)| Some((id.to_string(), (*it)?)))
                .collect(),
            ..findings.report.clone()?
        })
    }

    /// Measures the disk for the next report, and returns whether the node wants room. This blocks.
    pub(crate) fn note_room(&self) -> bool {
        let room: Room = measure();
        let report: DiskRoom = DiskRoom {
            free_bytes: room.free,
            reserve_bytes: room.reserve,
            available_bytes: room.available(Purpose::Cluster),
            wants_room: wants_room(&room),
            refuses_states: self.room.refuses_states(),
            ..DiskRoom::default()
        };
        self.room.findings().report.insert(report).wants_room
    }

    /// Deletes the files of interrupted operations, and the mirrors for backups. This blocks.
    pub(crate) fn drop_leftovers(&self) {
        for agent in self.store.all() {
            if let Err(error) = self.of(&agent).drop_leftovers() {
                tracing::warn!(%agent, %error, "files of an interrupted operation are not deleted");
            }
        }
        self.backup_files.drop_mirrors();
    }

    /// Drops files that other nodes have, while this node wants room. `is_here` says whether an
    /// agent is assigned to this node. This blocks.
    pub(crate) fn drop_dispensable(&self, is_here: impl Fn(&AgentId) -> bool) {
        let Some((deadline, orders)) = self.room.findings().dispensable.take() else { return };
        let mut orders: Vec<(AgentId, Dispensable)> =
            orders.into_iter().filter_map(|it| Some((parse(it.agent.as_ref()?)?, it))).collect();
        orders.sort_by_cached_key(|(agent, _)| Reverse(self.copy(agent).map(|it| it.label.bytes)));
        for step in [Step::Superseded, Step::SharedStates, Step::LargeCopies] {
            for (agent, order) in &orders {
                let room: Room = measure();
                if matches!(step, Step::LargeCopies)
                    && !(order.has_live_home && self.must_drop_copy(agent, &room))
                {
                    continue;
                }
                if Instant::now() > deadline || !wants_room(&room) {
                    return;
                }
                match self.take_step(step, agent, order, is_here(agent)) {
                    Ok(false) => continue,
                    Ok(true) => {
                        tracing::info!(%agent, ?step, "dropped files that another node has, because the disk needs room")
                    }
                    Err(error) => tracing::warn!(%agent, ?step, %error, "no room was freed"),
                }
                self.reread(agent);
            }
        }
    }

    /// Returns whether agents are about to be parked, and dropping a copy would free much room.
    fn must_drop_copy(&self, agent: &AgentId, room: &Room) -> bool {
        let store: HomeStore = self.of(agent);
        let is_large = |bytes: u64| bytes + store.journal_bytes() >= room.reserve / LARGE_PART;
        // Parking begins at about two thirds of the reserve.
        room.free < room.reserve - room.reserve / 4
            && self.copy(agent).is_some_and(|copy| is_large(copy.label.bytes))
            && (store.point_names().is_empty() || is_large(store.unshared_copy_bytes()))
    }

    /// Returns whether any files of the agent have changed.
    fn take_step(
        &self,
        step: Step,
        agent: &AgentId,
        order: &Dispensable,
        is_here: bool,
    ) -> Result<bool, StoreError> {
        let store: HomeStore = self.of(agent);
        match step {
            Step::SharedStates if !order.points.is_empty() => {
                // No report may show these states while their deletion takes its time.
                self.histories.hiding(agent, &store, || store.drop_points(&order.points))
            }
            _ if is_here => Ok(false),
            Step::Superseded if order.is_superseded && !self.kept.contains(agent) => Ok(store
                .drop_copy(order.uid, order.generation)?
                | store.retire_older(order.uid, order.generation)?),
            Step::LargeCopies => {
                // The keeper of a resting agent would not notice that its copy is gone.
                self.stop_keeping(agent);
                store.drop_copy(order.uid, order.generation)
            }
            _ => Ok(false),
        }
    }

    /// Returns the largest users of the disk, the largest first. This blocks for long.
    pub(crate) fn largest_users(&self, logs: &Path) -> Vec<DiskUser> {
        let mut users: Vec<DiskUser> = Vec::new();
        let mut add = |files: String, bytes: u64| users.push(DiskUser { files, bytes });
        for agent in self.store.all() {
            let store: HomeStore = self.of(&agent);
            let [copy, points]: [u64; 2] = store.stored_bytes();
            add(format!("HOME of {agent}"), store.home_bytes(&Skip::default()));
            add(format!("copy of {agent}"), copy + store.journal_bytes());
            add(format!("earlier states of {agent}"), points);
        }
        let for_backups = |name: &&str| disk_usage(&work_directory(name));
        add(
            "files for backups".into(),
            ["mirrors", "downloads", "cache"].iter().filter_map(for_backups).sum(),
        );
        if Room::at(logs).is_same_disk(&measure()) {
            add("logs of agents".into(), disk_usage(logs).unwrap_or(0));
        }
        let known: u64 = users.iter().map(|user| user.bytes).sum();
        users.push(DiskUser {
            files: "other files".into(),
            bytes: measure().used.saturating_sub(known),
        });
        users.retain(|user| user.bytes > 0);
        users.sort_by_key(|user| Reverse(user.bytes));
        users.truncate(USERS_MAX);
        users
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_are_as_old_as_the_report_that_they_answer() {
        let mut findings = Findings::default();
        let orders = |stamp| RoomOrders { stamp, ..RoomOrders::default() };
        let reported = Instant::now();
        let late = reported + 10 * ORDER_MAX;
        let stamp = findings.take_orders(orders(0), reported);
        assert!(findings.dispensable.is_none());
        findings.take_orders(orders(stamp), late);
        assert_eq!(findings.dispensable.as_ref().unwrap().0, reported + ORDER_MAX);
        findings.take_orders(orders(stamp), late);
        assert!(findings.dispensable.is_none(), "a later call has overtaken these orders");
    }
}
