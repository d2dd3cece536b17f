//! Knows the HOMEs and copies on this node.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, Instant, SystemTime},
};

use fleet_client::Identity;
use fleet_home::{CopyLabel, HomeLabel, HomeStore, Homes, Origin, StoreError};
use fleet_proto::{
    convert::host::{agent_key, parse_agent},
    home_reports::LastReport,
    host::{AgentKey, HomeReport, HomeSource, SyncHomesResponse},
};
use fleet_types::{AgentId, Descent, NodeId, Owner, Standing, share};
use tonic::{Status, transport::Channel};

use crate::homes::{
    abandoned::AbandonedHomes,
    backup_files::BackupFiles,
    checking::Checks,
    demands::{Demands, millis},
    fleet_purging::FleetPurges,
    histories::KnownHistories,
    keeping::KeptCopies,
    last_use::LastUses,
    marks::Marks,
    numbers::Numbers,
    peers::Peers,
    purging::Purges,
    resting::RestingCopies,
    room::NodeRoom,
    serving::Serving,
    starts::Starts,
    turns::{Pool, Turns},
    untold::UntoldFile,
};

/// Common places for the updates of copies from one node, and as many for first copies.
const UPDATES_MAX: usize = 8;
/// Most HOMEs of arriving agents that are fetched from one node. Each may keep a thread there.
const ARRIVALS_MAX: usize = 256;
/// Shortest pause between two records on disk that a copy is current.
const TOUCH_PAUSE: Duration = Duration::from_secs(30);

/// A complete copy, with the time at which it was last equal to its HOME.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Copied {
    pub(crate) label: CopyLabel,
    pub(crate) synced: Instant,
}

/// Files of one agent on this node.
#[derive(Clone, Copy, Debug, Default)]
struct Known {
    home: Option<HomeLabel>,
    /// Origin of the HOME.
    origin: Origin,
    copy: Option<Copied>,
}

/// The HOMEs and copies on this node.
pub(crate) struct NodeHomes {
    pub(super) store: Homes,
    pub(crate) node: NodeId,
    known: Mutex<BTreeMap<AgentId, Known>>,
    last_report: Mutex<LastReport>,
    /// The origin of the times in `last_report`.
    opened: Instant,
    peers: Arc<Peers>,
    pub(crate) demands: Arc<Demands>,
    pub(super) untold: UntoldFile,
    pub(super) syncs: super::own_disk::Syncs,
    pub(crate) numbers: Numbers,
    pub(super) abandoned: AbandonedHomes,
    /// Identifies this boot of this node.
    boot: u64,
    /// The agents whose files here the leader calls superseded.
    superseded: Mutex<BTreeSet<AgentId>>,
    /// The agents whose lost messages may be here; none until the leader has named them.
    with_losses: Mutex<Option<BTreeSet<AgentId>>>,
    pub(super) checks: Checks,
    /// First copies, earlier states and single transfers have connections and places of their own,
    /// so that small updates overtake them.
    pub(super) peers_of_first_copies: Peers,
    /// Places for the calls that fetch the HOMEs of arriving agents.
    pub(super) arrivals: Pool,
    pub(crate) first_copies: Turns,
    /// Pause between two readings of all files.
    pub(crate) check_pause: Duration,
    /// Agents whose HOMEs an operator is replacing.
    replacing: Mutex<BTreeSet<AgentId>>,
    pub(crate) starts: Starts,
    pub(crate) last_uses: Arc<LastUses>,
    pub(crate) histories: KnownHistories,
    pub(crate) backup_files: BackupFiles,
    pub(super) purges: Purges,
    pub(super) fleet_purges: FleetPurges,
    pub(crate) kept: KeptCopies,
    pub(crate) serving: Serving,
    pub(super) resting: RestingCopies,
    pub(super) updates: Turns,
    /// Shortest pause between two updates of a copy.
    pub(crate) pause: Duration,
    pub(crate) room: NodeRoom,
    /// Agents that are starting, and may have no process yet.
    pub(crate) starting: Marks,
}

/// Keeps an agent from starting while an operator replaces its HOME.
pub(crate) struct Replacing {
    homes: Arc<NodeHomes>,
    agent: AgentId,
}

impl Replacing {
    /// Calls `install`, which returns the name of the replaced state, only once for each
    /// `replacement` but 0. A new leader repeats the call of a leader that died. This blocks.
    pub(crate) fn once<E>(
        &self,
        replacement: u64,
        install: impl FnOnce() -> Result<String, E>,
    ) -> Result<String, E> {
        let store = self.homes.of(&self.agent);
        if let Some(replaced) = store.receipt(replacement) {
            return Ok(replaced);
        }
        let replaced = install()?;
        if replacement != 0
            && let Err(error) = store.write_receipt(replacement, &replaced)
        {
            tracing::warn!(agent = %self.agent, %error, "a replaced HOME has no receipt");
        }
        Ok(replaced)
    }

    /// Returns the HOMEs on this node.
    pub(crate) fn homes(&self) -> &Arc<NodeHomes> {
        &self.homes
    }
}

impl Drop for Replacing {
    fn drop(&mut self) {
        self.homes.replacing.lock().expect("no holder panics").remove(&self.agent);
    }
}

/// Converts a stored time to one that does not follow changes of the clock.
fn instant(time: SystemTime) -> Instant {
    let age = time.elapsed().unwrap_or(Duration::ZERO);
    Instant::now().checked_sub(age).unwrap_or_else(Instant::now)
}

impl NodeHomes {
    /// Reads what is stored below `root`. This blocks.
    pub(crate) fn open(
        root: &Path,
        data_dir: &Path,
        boot_id: &str,
        node: NodeId,
        identity: Identity,
        pause: Duration,
        check_pause: Duration,
    ) -> Self {
        let mut boot = DefaultHasher::new();
        (boot_id, node.0).hash(&mut boot);
        let store: Homes = Homes::new(root).in_cluster(&identity.cluster);
        let peers: Arc<Peers> = Arc::new(Peers::new(identity.clone()));
        let (untold, untold_runs) = UntoldFile::open(data_dir.join("untold-answers"), &store);
        let homes = Self {
            untold,
            syncs: Arc::default(),
            numbers: Numbers::default(),
            abandoned: AbandonedHomes::default(),
            store,
            boot: boot.finish(),
            superseded: Mutex::default(),
            with_losses: Mutex::default(),
            checks: Checks::new(data_dir.join("disk-damage")),
            peers_of_first_copies: Peers::new(identity),
            arrivals: Pool::new(ARRIVALS_MAX, share::most(ARRIVALS_MAX)),
            first_copies: Turns::for_calls(UPDATES_MAX),
            check_pause,
            replacing: Mutex::default(),
            histories: KnownHistories::default(),
            purges: Purges::default(),
            fleet_purges: FleetPurges::new(data_dir),
            backup_files: BackupFiles::default(),
            starts: Starts::new(data_dir.join("starts")),
            last_uses: Arc::new(LastUses::open(data_dir.join("last-uses"))),
            node,
            known: Mutex::default(),
            last_report: Mutex::default(),
            opened: Instant::now(),
            demands: Arc::new(Demands::new(peers.clone().asking(), untold_runs)),
            peers,
            kept: KeptCopies::default(),
            serving: Serving::start(),
            resting: RestingCopies::default(),
            updates: Turns::for_calls(UPDATES_MAX),
            pause,
            room: NodeRoom::default(),
            starting: Marks::default(),
        };
        for agent in homes.store.all() {
            if let Err(error) = homes.store.of(&agent).recover() {
                tracing::warn!(%agent, %error, "an interrupted change of a copy is not completed");
            }
            homes.reread(&agent);
        }
        homes.note_room();
        homes
    }

    /// Stores the leader's word on which files may expire.
    pub(crate) fn note_superseded(&self, superseded: &[AgentKey], with_losses: &[AgentKey]) {
        let parse = |keys: &[AgentKey]| {
            keys.iter().filter_map(|key| parse_agent(&key.fleet, &key.agent).ok()).collect()
        };
        *self.superseded.lock().expect("no holder panics") = parse(superseded);
        *self.with_losses.lock().expect("no holder panics") = Some(parse(with_losses));
    }

    /// Returns the agents that have files here.
    pub(crate) fn names(&self) -> Vec<AgentId> {
        self.known.lock().expect("no holder panics").keys().cloned().collect()
    }

    /// Deletes files that have been superseded for long, and earlier states that are too old. The
    /// age of a copy does not count, because an old copy may be the last state of its HOME. This
    /// blocks.
    pub(crate) fn clean(&self, is_here: impl Fn(&AgentId) -> bool) {
        let with_losses = self.with_losses.lock().expect("no holder panics").clone();
        for agent in self.names() {
            let store = self.of(&agent);
            let is_unused = || {
                let is_superseded =
                    self.superseded.lock().expect("no holder panics").contains(&agent);
                is_superseded && !self.kept.contains(&agent) && !is_here(&agent)
            };
            let cleaned = with_losses
                .iter()
                .try_for_each(|all| store.hold_left(all.contains(&agent)))
                .and_then(|()| {
                    if is_unused() {
                        store.note_superseded(SystemTime::now(), is_unused)
                    } else {
                        Ok(())
                    }
                })
                .and_then(|()| store.update_points(SystemTime::now()));
            if let Err(error) = cleaned {
                tracing::warn!(%agent, %error, "old copies of a HOME are not deleted");
            }
            self.reread(&agent);
        }
    }

    /// Returns the files of an agent.
    pub(crate) fn of(&self, agent: &AgentId) -> HomeStore {
        self.store.of(agent)
    }

    /// Reads the labels of an agent's files again after a change.
    pub(crate) fn reread(&self, agent: &AgentId) {
        let store = self.of(agent);
        self.histories.reread(agent, &store);
        self.numbers.reread(agent, &store);
        // Take the lock first. Otherwise a slow thread could replace newer labels by older ones.
        let mut known = self.known.lock().expect("no holder panics");
        if !self.store.contains(agent) {
            known.remove(agent);
            return;
        }
        let copy = store.copy_label();
        let copy = copy.map(|label| Copied { label, synced: instant(label.synced) });
        known.insert(
            agent.clone(),
            Known { home: store.home_label(), origin: store.home_origin(), copy },
        );
    }

    /// Notes that a copy was equal to its HOME at the time `synced`.
    pub(super) fn note_synced(&self, agent: &AgentId, synced: Instant) {
        let mut known = self.known.lock().expect("no holder panics");
        if let Some(copy) = known.get_mut(agent).and_then(|known| known.copy.as_mut()) {
            copy.synced = synced;
        }
    }

    /// Notes the number of a round that is safe in its journal, for the next report.
    pub(super) fn note_number(&self, agent: &AgentId, end: &fleet_proto::home::SyncEnd) {
        let mut known = self.known.lock().expect("no holder panics");
        if let Some(Copied { label, .. }) = known.get_mut(agent).and_then(|it| it.copy.as_mut()) {
            (label.epoch, label.round) = (end.epoch, end.round);
            label.acknowledged = (end.acknowledged_epoch, end.acknowledged_round);
        }
    }

    /// Records on disk that a copy is still equal to its HOME. This blocks.
    ///
    /// Most calls write nothing, because a restarted daemon may take a copy for somewhat older than
    /// it is.
    pub(super) fn touch(&self, agent: &AgentId) -> Result<(), StoreError> {
        let stored = self.copy(agent).map(|copy| copy.label.synced);
        if stored.is_some_and(|at| at.elapsed().is_ok_and(|age| age < TOUCH_PAUSE)) {
            return Ok(());
        }
        let now = SystemTime::now();
        self.of(agent).touch(now)?;
        let mut known = self.known.lock().expect("no holder panics");
        if let Some(copy) = known.get_mut(agent).and_then(|known| known.copy.as_mut()) {
            copy.label.synced = now;
        }
        Ok(())
    }

    /// Returns the label of the HOME in which an agent ran here last.
    pub(crate) fn home_label(&self, agent: &AgentId) -> Option<HomeLabel> {
        self.known.lock().expect("no holder panics").get(agent)?.home
    }

    /// Returns the copy of an agent's HOME.
    pub(crate) fn copy(&self, agent: &AgentId) -> Option<Copied> {
        self.known.lock().expect("no holder panics").get(agent)?.copy
    }

    /// Returns the ranks of the HOME and of the copy, for the agent with the uid `present`.
    pub(crate) fn standings(&self, agent: &AgentId, present: u32) -> [Option<Standing>; 2] {
        let known = self.known.lock().expect("no holder panics").get(agent).copied();
        let Known { home, origin, copy } = known.unwrap_or_default();
        let standing = |uid, generation, origin: Origin| Standing {
            owner: Owner::of(present, uid, origin.foreign_uid),
            generation,
        };
        let copy = copy.map(|copy| copy.label);
        [
            home.map(|home| standing(home.uid, home.generation, origin)),
            copy.map(|copy| standing(copy.uid, copy.generation, copy.origin)),
        ]
    }

    /// Returns the descent of the HOME here.
    ///
    /// The line differs after each boot, because a power cut or an old image of the disk can set
    /// the HOME back.
    pub(crate) fn descent(&self, agent: &AgentId) -> Descent {
        let known = self.known.lock().expect("no holder panics").get(agent).copied();
        let Origin { line, continues, .. } = known.unwrap_or_default().origin;
        Descent { line: (line ^ self.boot).max(1), continues }
    }

    /// Labels the HOME with which an agent starts now. This blocks.
    pub(crate) fn label_home(&self, agent: &AgentId, label: HomeLabel) -> Result<(), StoreError> {
        if self.home_label(agent) != Some(label) {
            self.of(agent).label_home(label)?;
            self.reread(agent);
        }
        // A stopped agent that never ran has no HOME, and so nothing to lose.
        if self.home_label(agent) == Some(label)
            && let Err(error) = self.starts.note(agent, label)
        {
            tracing::warn!(%agent, %error, "the node could not note that it has the agent's HOME");
        }
        Ok(())
    }

    /// Keeps an agent from starting until the returned value is dropped. Returns none if an
    /// operator is replacing the agent's HOME already.
    pub(crate) fn begin_replacing(self: &Arc<Self>, agent: &AgentId) -> Option<Replacing> {
        let is_first = self.replacing.lock().expect("no holder panics").insert(agent.clone());
        is_first.then(|| Replacing { homes: self.clone(), agent: agent.clone() })
    }

    /// Returns whether an operator is replacing the agent's HOME.
    pub(crate) fn is_replacing(&self, agent: &AgentId) -> bool {
        self.replacing.lock().expect("no holder panics").contains(agent)
    }

    /// Lists the HOMEs and copies for a leader that has the report with this `version`.
    pub(crate) fn reports(&self, version: u64) -> SyncHomesResponse {
        let known = self.known.lock().expect("no holder panics").clone();
        // With whole milliseconds between two reports, all unchanged copies age by the same number.
        // Rounding up makes no copy younger.
        let now_ms: u64 = millis(self.opened.elapsed()) + 1;
        let now: Instant = self.opened + Duration::from_millis(now_ms);
        let mut reports = Vec::new();
        for (agent, Known { home, origin, copy }) in &known {
            let key = Some(agent_key(agent));
            if let Some(HomeLabel { uid, generation }) = *home {
                reports.push(HomeReport {
                    agent: key.clone(),
                    uid,
                    generation,
                    foreign_uid: origin.foreign_uid,
                    is_damaged: self.is_home_damaged(agent),
                    slowness: self.serving.long_freezes.slowness(agent),
                    is_written: self.last_uses.is_writing(uid),
                    used_at_ms: self.last_uses.of(uid).unwrap_or(0),
                    uncopied_answers: self.demands.exceptions(&(agent.clone(), generation)),
                    held_ms: self.demands.held_ms(&(agent.clone(), generation)),
                    ..self.numbers.report(agent, generation)
                });
            }
            if let Some(Copied { label, synced }) = copy {
                let report = HomeReport {
                    agent: key,
                    uid: label.uid,
                    foreign_uid: label.origin.foreign_uid,
                    generation: label.generation,
                    is_copy: true,
                    epoch: label.epoch,
                    round: label.round,
                    acknowledged_epoch: label.acknowledged.0,
                    acknowledged_round: label.acknowledged.1,
                    r#final: label.is_final,
                    age_ms: millis(now.saturating_duration_since(*synced)),
                    bytes: label.bytes,
                    entries: label.entries + self.kept.changes(agent),
                    problem: self.kept.problem(agent),
                    left_out: self.kept.left_out(agent),
                    is_damaged: label.is_damaged,
                    used_at_ms: self.last_uses.of(label.uid).unwrap_or(0),
                    ..HomeReport::default()
                };
                reports.push(self.with_checks(agent, report));
            }
        }
        reports.extend(
            self.kept.incomplete(|agent| known.get(agent).is_some_and(|it| it.copy.is_some())),
        );
        self.last_report.lock().expect("no holder panics").replace(reports, now_ms, version)
    }

    /// Returns a connection to the API of another node.
    pub(crate) fn channel(&self, source: &HomeSource) -> Result<Channel, Status> {
        self.link(NodeId(source.node_id), &source.address)
    }

    /// Returns a connection to the API of any node.
    pub(crate) fn link(&self, node: NodeId, address: &str) -> Result<Channel, Status> {
        self.peers.channel(node, address)
    }
}
