//! Keeps the HOMEs and copies of all nodes. A HOME has numbered writes in place of files.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::MutexGuard,
    time::Duration,
};

use fleet_proto::{
    convert::host::{agent_key, parse_agent},
    host::{
        Assignment, HomeReaders, HomeReport, HomeSource, KeptCopy, MissingHome, SyncHomesRequest,
        SyncHomesResponse,
    },
};
use fleet_runtime::clock;
use fleet_types::{AgentId, NodeId};
use tokio::time::{sleep, timeout};

use super::{ScriptedHost, World};

/// Time for which a real host waits for the node with the HOME, until the start fails.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// A HOME or a copy.
#[derive(Clone, Debug, Default)]
pub(crate) struct Files {
    uid: u32,
    pub(crate) generation: u64,
    /// Time at which the latest update of a copy began; none for a HOME.
    pub(crate) copied_ms: Option<u64>,
    is_final: bool,
    /// False for the empty copy of an agent that has never run.
    has_run: bool,
    pub(crate) writes: BTreeSet<usize>,
    pub(crate) is_damaged: bool,
    /// True once the node has read the damage, so that the next round repairs it.
    is_damage_known: bool,
}

/// A copy that a daemon is to keep.
struct Kept {
    order: KeptCopy,
    /// The update that is on its way, with the time of its arrival.
    round: Option<(Files, u64)>,
    problem: &'static str,
}

/// The HOMEs and copies on all nodes.
#[derive(Default)]
pub(crate) struct Homes {
    pub(crate) files: BTreeMap<(NodeId, AgentId), Files>,
    /// Time that a slow node needs to fetch a HOME or its changes.
    pub(crate) round_ms: BTreeMap<NodeId, u64>,
    kept: BTreeMap<(NodeId, AgentId), Kept>,
    readers: BTreeMap<NodeId, HomeReaders>,
}

impl Homes {
    /// Forgets all that a daemon had only in its memory.
    pub(super) fn forget_orders(&mut self, node: NodeId) {
        self.kept.retain(|key, _| key.0 != node);
        self.readers.remove(&node);
    }
}

impl World {
    pub(crate) fn homes(&self) -> MutexGuard<'_, Homes> {
        self.homes.lock().expect("no holder panics")
    }

    fn check_reader(
        &self,
        reader: NodeId,
        id: &AgentId,
        source: &HomeSource,
    ) -> Result<(), &'static str> {
        let node = NodeId(source.node_id);
        let is_blocked = self.sickness.borrow().get(&node).is_some_and(|it| it.is_blocked);
        if is_blocked
            || self.silent.borrow().contains(&node)
            || !self.switch.reaches(reader, &source.address)
        {
            return Err("no answer");
        }
        if self.scripts.with(id, |it| it.is_home_too_large) {
            return Err("HOME is too large");
        }
        let key = Some(agent_key(id));
        let names = |all: &HomeReaders| {
            all.readers.iter().any(|it| it.node_id == reader.0 && it.agent == key)
        };
        let is_named = !self.has_guests || self.homes().readers.get(&node).is_some_and(names);
        is_named.then_some(()).ok_or("the leader has not named this reader")
    }

    /// Lets a keeper go on with its copy. Returns the generation and the time of the copy; none
    /// without an order, or if the update fails.
    pub(super) fn update_copy(&self, keeper: NodeId, id: &AgentId) -> Option<(u64, u64)> {
        let key = (keeper, id.clone());
        let source = self.homes().kept.get(&key)?.order.source.clone()?;
        if self.scripts.with(id, |it| it.stalls_all_keepers || it.stalled_keeper == Some(keeper)) {
            return None;
        }
        let checked = self.check_reader(keeper, id, &source);
        let Homes { files, round_ms, kept, .. } = &mut *self.homes();
        let kept = kept.get_mut(&key)?;
        kept.problem = checked.err().unwrap_or_default();
        checked.ok()?;
        let now_ms = clock::raw_ms();
        if kept.round.is_none() {
            // An agent that has never run gets an empty copy.
            let empty = (source.generation == 1).then(|| Files {
                uid: kept.order.uid,
                generation: 1,
                ..Files::default()
            });
            let home = files.get(&(NodeId(source.node_id), id.clone())).cloned().or(empty)?;
            let is_final = self.node_of(id) != Some(NodeId(source.node_id));
            let copy = Files { copied_ms: home.copied_ms.or(Some(now_ms)), is_final, ..home };
            kept.round = Some((copy, now_ms + round_ms.get(&keeper).unwrap_or(&0)));
        }
        if let Some((mut copy, _)) = kept.round.take_if(|(_, due_ms)| *due_ms <= now_ms) {
            let own = files.get(&key);
            let is_as_new = |it: &Files| {
                it.copied_ms.is_none() && (it.uid, it.generation) >= (copy.uid, copy.generation)
            };
            if own.is_some_and(is_as_new) {
                kept.problem = "this node has a HOME that is as new";
                return None;
            }
            copy.is_damaged |= own.is_some_and(|it| it.is_damaged && !it.is_damage_known);
            if let Some(began_ms) = copy.copied_ms.filter(|_| copy.has_run) {
                self.note_applied(
                    NodeId(source.node_id),
                    &(id.clone(), copy.generation),
                    keeper,
                    began_ms,
                );
            }
            files.insert(key.clone(), copy);
        }
        files.get(&key).and_then(|copy| Some((copy.generation, copy.copied_ms?)))
    }
}

impl ScriptedHost {
    /// Returns whether the HOME of an order is not on this node yet.
    pub(super) fn awaits_home(&self, id: &AgentId, order: &Assignment) -> bool {
        (order.home_source.is_some() || order.expects_home)
            && self
                .world
                .homes()
                .files
                .get(&(self.me.node, id.clone()))
                .is_none_or(|it| it.copied_ms.is_some() || it.generation != order.generation)
    }

    /// Fetches or installs the HOME of an agent.
    pub(super) async fn open_home(
        &self,
        id: &AgentId,
        order: &Assignment,
    ) -> Result<(), &'static str> {
        let node = self.me.node;
        let key = (node, id.clone());
        self.world.homes().kept.remove(&key);
        let source = order.home_source.as_ref().filter(|_| self.awaits_home(id, order));
        if let Some(source) = source {
            if self.world.scripts.with(id, |it| it.is_home_too_large) {
                return Err("HOME is too large");
            }
            let answered = async {
                while self.world.check_reader(node, id, source).is_err() {
                    sleep(Duration::from_millis(100)).await;
                }
            };
            timeout(SILENCE_MAX, answered).await.map_err(|_| "its HOME cannot be fetched")?;
            let round_ms = self.world.homes().round_ms.get(&node).copied();
            if let Some(round_ms) = round_ms {
                sleep(Duration::from_millis(round_ms)).await;
                self.world.check_reader(node, id, source)?;
            }
        }
        let files = &mut self.world.homes().files;
        let from = source.map_or(node, |it| NodeId(it.node_id));
        if let Some(damaged) =
            files.get_mut(&(from, id.clone())).filter(|it| it.is_damaged && order.refuses_damage)
        {
            damaged.is_damage_known = true;
            let missing = MissingHome {
                agent: Some(agent_key(id)),
                uid: order.uid,
                generation: order.generation,
                idle_ms: 0,
            };
            self.state().missing.insert(id.clone(), missing);
            return Err("the copy of its HOME is damaged");
        }
        let found = files.get(&(from, id.clone())).cloned().unwrap_or_default();
        files.insert(
            key,
            Files {
                uid: order.uid,
                generation: order.generation,
                copied_ms: None,
                is_final: false,
                has_run: true,
                ..found
            },
        );
        Ok(())
    }

    /// Updates a copy, and returns its generation; none without an order or a source that answers.
    pub(super) fn update_copy(&self, id: &AgentId) -> Option<u64> {
        Some(self.world.update_copy(self.me.node, id)?.0)
    }

    /// Reads all copies on this node back.
    pub(crate) fn read_back(&self) {
        for (key, files) in &mut self.world.homes().files {
            files.is_damage_known |= key.0 == self.me.node && files.is_damaged;
        }
    }

    /// Updates all copies that this node keeps.
    pub(crate) fn update_copies(&self) {
        let keys: Vec<_> =
            self.world.homes().kept.keys().filter(|key| key.0 == self.me.node).cloned().collect();
        for (_, id) in keys {
            self.update_copy(&id);
        }
    }

    /// Forgets the HOMEs and copies of purged agents and fleets on this node.
    pub(super) fn erase_purged(&self, request: &SyncHomesRequest) {
        self.world.homes().files.retain(|(node, id), label| {
            let of_name = request.purges.iter().filter(|it| it.agent == Some(agent_key(id)));
            let of_fleet: Option<u32> = request.fleet_purges.get(id.fleet.as_str()).copied();
            *node != self.me.node
                || of_name.map(|it| it.below_uid).chain(of_fleet).all(|below| label.uid >= below)
        });
    }

    /// Follows the leader's orders for copies.
    pub(super) fn keep_copies(&self, request: &SyncHomesRequest) {
        let node = self.me.node;
        let assigned = self.state().assignments.agents.clone();
        self.demands.retain(|(id, generation), has_keeper| {
            assigned.get(id).map_or(has_keeper, |it| it.generation == *generation)
        });
        let homes = &mut *self.world.homes();
        let mut readers = request.readers.clone().unwrap_or_default();
        if !readers.is_complete {
            readers.readers.extend(homes.readers.remove(&node).unwrap_or_default().readers);
        }
        homes.readers.insert(node, readers);
        if request.is_undecided {
            return;
        }
        self.demands.set_keepers(&request.keepers.clone().unwrap_or_default());
        let mut earlier: BTreeMap<_, _> =
            homes.kept.extract_if(.., |key, _| key.0 == node).collect();
        for order in request.copies.iter().cloned() {
            let id = order.agent.as_ref().and_then(|key| parse_agent(&key.fleet, &key.agent).ok());
            let Some(id) = id.filter(|id| self.assigned(id).is_none()) else { continue };
            let same =
                earlier.remove(&(node, id.clone())).filter(|it| it.order.source == order.source);
            homes.kept.insert(
                (node, id),
                Kept { order, round: same.and_then(|it| it.round), problem: "" },
            );
        }
    }

    /// Reports the HOMEs and copies on this node, and the copies that are not complete yet.
    pub(super) fn report_homes(&self, version: u64) -> SyncHomesResponse {
        let homes = self.world.homes();
        let mut reports = Vec::new();
        for (key, files) in homes.files.iter().filter(|(key, _)| key.0 == self.me.node) {
            let is_copy = files.copied_ms.is_some();
            reports.push(HomeReport {
                agent: Some(agent_key(&key.1)),
                uid: files.uid,
                generation: files.generation,
                is_copy,
                r#final: files.is_final,
                is_damaged: files.is_damage_known,
                // All machines share one clock, and no disk goes back.
                round: files.copied_ms.unwrap_or(0),
                age_ms: files.copied_ms.map_or(0, |at_ms| clock::raw_ms().saturating_sub(at_ms)),
                problem: homes.kept.get(key).filter(|_| is_copy).map_or("", |it| it.problem).into(),
                held_ms: self.demands.held_ms(&(key.1.clone(), files.generation)),
                uncopied_answers: self.demands.exceptions(&(key.1.clone(), files.generation)),
                ..HomeReport::default()
            });
        }
        for (key, Kept { order, problem, .. }) in &homes.kept {
            if key.0 == self.me.node && homes.files.get(key).is_none_or(|it| it.copied_ms.is_none())
            {
                reports.push(HomeReport {
                    agent: order.agent.clone(),
                    uid: order.uid,
                    is_copy: true,
                    problem: (*problem).into(),
                    ..HomeReport::default()
                });
            }
        }
        self.last_report.lock().expect("no holder panics").replace(
            reports,
            clock::raw_ms(),
            version,
        )
    }
}
