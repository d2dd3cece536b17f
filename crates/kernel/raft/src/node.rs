//! The part of one voter in consensus, as other crates use it.
//!
//! Read [`Node::propose`] for writes and [`Node::linearize`] for reads. The rest reports who leads
//! and changes which nodes vote.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    fs::File,
    io,
    ops::Range,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use fleet_core::{Command, Outcome, Rejection, State, rules::OLDEST_PEER};
use fleet_mutants::{Mutant, planted};
use fleet_proto::convert::storage::encode_batch;
use fleet_runtime::clock;
use fleet_types::NodeId;
use openraft::{
    Raft, ReadPolicy,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, LinearizableReadError, RaftError},
    impls::ProgressResponder,
    storage::RaftSnapshotBuilder,
};
use tokio::{
    runtime::Handle,
    sync::{Notify, broadcast, watch},
    time::Instant,
};

use crate::{
    acknowledged::Acknowledged,
    changes::Changes,
    clocks::{Agreement, Clocks},
    config::{RaftConfig, config},
    differences::{Difference, Digests},
    directory::Directory,
    election_timer::ElectionTimer,
    error::{OpenError, ProposeError, ReadError},
    log_store::LogStore,
    network::{Find, Network},
    pacing,
    progress::{self, Stalls},
    purge, removal,
    service::Service,
    shared::Inner,
    silences::Silences,
    snapshot,
    state_machine::StateMachine,
    status::{RaftStatus, StatusWatch},
    store::Store,
    succession,
    thread::{Thread, Threads},
    type_config::{Address, Batch, LeaderId},
};

/// Number of changes that a slow listener may fall behind before it must read the whole state
/// again.
const CHANGES_BUFFERED: usize = 4_096;

/// Pause between two attempts of a leader that waits for a quorum.
const PAUSE: Duration = Duration::from_millis(5);

/// A handle to the Raft node in this process. All clones use the same node.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

impl Node {
    /// Opens the node's storage and starts Raft.
    ///
    /// # Errors
    /// When the storage is damaged or lost acknowledged entries.
    pub async fn open(options: RaftConfig) -> Result<Self, OpenError> {
        Self::open_on(Threads::Own, options).await
    }

    /// Does [`Node::open`] with a choice of threads.
    ///
    /// # Errors
    /// When the storage is damaged or lost acknowledged entries.
    #[expect(clippy::too_many_lines, reason = "one line for each part of the node")]
    pub async fn open_on(threads: Threads, options: RaftConfig) -> Result<Self, OpenError> {
        let snapshots: PathBuf = snapshot::prepare_directory(&options.dir)?;
        let store = Store::open(&options.dir.join("db"))?;
        let explain = |error: OpenError| crate::store::name_damage(&options.dir, error);
        let mut log =
            LogStore::open(store.clone(), &options.acknowledged, options.id.0).map_err(explain)?;
        log.syncs_inline = threads == Threads::Shared;
        let (changes, _) = broadcast::channel(CHANGES_BUFFERED);
        let machine = StateMachine::open(store, snapshots.clone(), changes.clone())
            .map_err(|error| explain(error.into()))?;
        let (applied, index) = (machine.shared(), machine.index());
        let digests = Arc::new(Digests::new(machine.digester.latest.clone()));
        let acknowledged = Arc::new(Acknowledged::new());
        let answered = Arc::new(Acknowledged::after(options.downtime));
        let lease: Duration = Duration::from_millis(options.timing.holder_ms());
        let silences: Arc<Silences> = Arc::new(Silences::new(lease, options.downtime));
        let (dial, aside) = (options.dial, Handle::current());
        let dial_first = dial.clone();
        let directory = Arc::new(Directory::new(applied.clone()));
        let known = directory.clone();
        let find: Find = Arc::new(move |node| known.find(node));
        let (own, find_first) = (options.address, find.clone());
        let removed = watch::Sender::new(false);
        let clocks: Arc<Clocks> = Arc::default();
        let election_timer = Arc::new(ElectionTimer::new(&options.timing));
        let network = Network {
            dial: dial.clone(),
            own,
            find,
            acknowledged: acknowledged.clone(),
            answered: answered.clone(),
            silences: silences.clone(),
            clocks: clocks.clone(),
            digests: digests.clone(),
            election_timer: election_timer.clone(),
            aside,
            removed: removed.clone(),
            spares: Arc::default(),
            applied: applied.clone(),
        };
        let config = Arc::new(config(options.timing, options.log)?);
        let (id, thread) = (options.id, Thread::start(threads)?);
        let raft = thread.handle().spawn(Raft::new(id.0, config, network, log, machine)).await;
        let raft = raft.map_err(|e| OpenError::Raft(e.to_string()))?;
        let raft = raft.map_err(|e| OpenError::Raft(e.to_string()))?;
        thread.handle().spawn(purge::run(raft.clone(), options.log.kept));
        let asked = removal::ask_first(raft.clone(), dial_first, find_first, id.0, removed.clone());
        let last_round = Arc::new(pacing::LastRound::default());
        let timer: Arc<ElectionTimer> = election_timer.clone();
        pacing::start(
            thread.handle(),
            &raft,
            id.0,
            &options.timing,
            last_round.clone(),
            timer,
            asked,
        );
        Ok(Self {
            inner: Arc::new(Inner {
                id,
                stalls: progress::start(thread.handle(), raft.clone()),
                status: StatusWatch::start(thread.handle(), raft.server_metrics()),
                raft,
                snapshots,
                acknowledged,
                answered,
                clocks,
                digests,
                silences,
                election_timer,
                longest_gap: std::sync::Mutex::default(),
                gap_ended: Notify::new(),
                last_round,
                directory,
                dial,
                applied,
                index,
                changes,
                thread,
                patience: Duration::from_millis(options.timing.call_timeout_ms),
                removed,
            }),
        })
    }

    /// Makes this node the only voter of a new cluster.
    ///
    /// Does nothing when the node already belongs to a cluster.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub async fn initialize(&self, peer_address: &str) -> Result<(), OpenError> {
        let raft = &self.inner.raft;
        if raft.is_initialized().await.map_err(|e| OpenError::Raft(e.to_string()))? {
            return Ok(());
        }
        let members = BTreeMap::from([(self.inner.id.0, Address(peer_address.to_owned()))]);
        raft.initialize(members).await.map_err(|e| OpenError::Raft(e.to_string()))
    }

    /// Returns the gRPC service for Raft messages of other nodes.
    pub fn service(&self) -> Service {
        Service { inner: self.inner.clone() }
    }

    /// Returns the thread on which consensus runs. Serve [`Node::service`] there.
    pub fn thread(&self) -> &Handle {
        self.inner.thread.handle()
    }

    /// Returns the id of this node.
    pub fn id(&self) -> NodeId {
        self.inner.id
    }

    /// Returns the version of the apply rules for the next entry: the newest one that all voters
    /// know.
    ///
    /// After a cold upgrade, the stored reports of voters can be older than [`OLDEST_PEER`]. Such a
    /// report does not count, because no such voter has elected this leader (`network.rs`).
    ///
    /// Takes no lock, so it may be called inside [`Node::read`].
    pub fn rules(&self) -> u32 {
        self.inner.applied.rules().max(OLDEST_PEER)
    }

    /// Commits commands as one log entry and returns the result of each.
    ///
    /// `term` is the term in which the caller decided on the commands. If another node has led
    /// since then, the commands are refused, because the caller may have decided with knowledge
    /// that only a current leader has, such as the time at which it last heard from a node.
    ///
    /// `rules` is the result of [`Node::rules`] against which the caller checked the commands.
    ///
    /// # Errors
    /// When this node does not lead in that term, or the outcome is not known.
    pub async fn propose(
        &self,
        term: u64,
        rules: u32,
        commands: &[Command],
    ) -> Result<Vec<Result<Outcome, Rejection>>, ProposeError> {
        let leader = LeaderId { term, node_id: self.id().0 };
        let batch = Batch(encode_batch(rules, commands).into());
        let end = Instant::now() + self.inner.patience;
        loop {
            let (responder, answer) = ProgressResponder::complete_only();
            let written = self.inner.raft.write(batch.clone()).with_leader(leader);
            let unknown = |why: &dyn Display| ProposeError::Unknown(why.to_string());
            written.responder(responder).await.map_err(|stopped| unknown(&stopped))?;
            match answer.await.map_err(|_| unknown(&"the node stops"))? {
                Ok(written) => return Ok(written.data),
                Err(ClientWriteError::ForwardToLeader(forward)) => {
                    // A leader that has not heard from a quorum for a moment, for example after a
                    // member was added, refuses the entry and names no other leader. It appended
                    // nothing, so we can try again.
                    let waiting = forward.leader_id.is_none() && self.leader() == Some(self.id());
                    if !waiting || Instant::now() >= end {
                        let leader = forward.leader_id.map(NodeId);
                        return Err(ProposeError::NotLeader { leader });
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                Err(error) => return Err(unknown(&error)),
            }
        }
    }

    /// Waits until a quorum has confirmed that this node still leads, and until all entries
    /// committed before the call are applied here.
    ///
    /// A [`Node::read`] that follows is linearizable.
    ///
    /// # Errors
    /// When this node does not lead, no quorum answers, or the entries are not applied in time. The
    /// caller may try again.
    pub async fn linearize(&self) -> Result<(), ReadError> {
        let RaftStatus { term, voters, is_leader, .. } = self.status();
        if is_leader && planted(Mutant::ReadsWithoutQuorum) {
            return Ok(());
        }
        // The leader is part of the quorum that answers this round.
        let began = Instant::now();
        self.inner.acknowledged.answering(term);
        let confirmed = self.inner.raft.ensure_linearizable(ReadPolicy::ReadIndex);
        // openraft sets no time limit, although a later leader may have removed the entries it
        // waits for.
        match tokio::time::timeout(self.inner.patience, confirmed).await {
            Ok(Ok(_)) => {
                self.note_quorum(term);
                // A single voter asks nobody, so its learners have heard nothing.
                if voters.len() > 1 {
                    self.inner.last_round.note(began);
                }
                Ok(())
            }
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)))) => {
                Err(ReadError::NotLeader { leader: forward.leader_id.map(NodeId) })
            }
            Ok(Err(error)) => Err(ReadError::NoQuorum(error.to_string())),
            Err(_) => {
                let limit_ms = self.inner.patience.as_millis();
                Err(ReadError::NoQuorum(format!("nothing was confirmed within {limit_ms} ms")))
            }
        }
    }

    /// Notes that a quorum has confirmed this node, which asked in `term`.
    fn note_quorum(&self, term: u64) {
        // The node may have been elected since it asked, and only that election's votes count.
        let current: u64 = self.status().term;
        let mut longest = self.inner.longest_gap.lock().expect("no holder panics");
        let gap: Duration = self.inner.answered.last_quorum(current).elapsed();
        *longest = (current, gap).max(*longest);
        if gap > self.inner.patience {
            self.inner.gap_ended.notify_one();
        }
        self.inner.answered.answering(term);
        self.inner.silences.hear();
    }

    /// Returns the latest long time in which none of the voters that elected this node in `term`
    /// heard a leader. The range is empty if they share no such time.
    ///
    /// The result relies on calendar clocks, so no fence may depend on the result.
    pub fn shared_silence(&self, term: u64) -> Range<Instant> {
        self.inner.silences.shared(term)
    }

    /// Returns the longest time without a quorum that this node has ended as the leader of `term`
    /// since the last call.
    ///
    /// The result relies on calendar clocks, so no fence may depend on the result.
    pub fn take_longest_gap(&self, term: u64) -> Duration {
        let mut longest = self.inner.longest_gap.lock().expect("no holder panics");
        if longest.0 == term { std::mem::take(&mut longest.1) } else { Duration::ZERO }
    }

    /// Returns when [`Node::take_longest_gap`] may exceed the timeout of a call.
    pub async fn gap_ended(&self) {
        self.inner.gap_ended.notified().await;
    }

    /// Reads the applied state. Keep `read` short, because no entry is applied meanwhile.
    ///
    /// # Panics
    /// In debug builds, when called inside another read. Such a call can block the node forever.
    #[track_caller]
    pub fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.inner.applied.read(|applied| read(&applied.state))
    }

    /// Writes the applied state to a file and returns it. The file has no name and disappears when
    /// the caller drops it.
    ///
    /// The copy has the effect of every command that this node answered before the call, except
    /// that it lacks tasks.
    ///
    /// # Errors
    /// When Raft has stopped or the file cannot be written.
    pub async fn copy_state(&self) -> io::Result<File> {
        let suffix = format!(".{}", snapshot::COPYING);
        let directory =
            tempfile::Builder::new().suffix(&suffix).tempdir_in(&self.inner.snapshots)?;
        let path = directory.path().to_owned();
        // Between two entries, the records on disk are complete.
        let builder = self.inner.raft.with_state_machine(|machine| {
            let builder = snapshot::Builder { omits_tasks: true, ..machine.builder_in(path) };
            Box::pin(std::future::ready(builder))
        });
        let mut builder = builder.await.map_err(io::Error::other)?;
        let snapshot = builder.build_snapshot().await?;
        File::open(&snapshot.snapshot.path)
    }

    /// Returns a receiver that holds the index of the last applied entry.
    pub fn applied_index(&self) -> watch::Receiver<u64> {
        self.inner.index.clone()
    }

    /// Returns the number of entries that this node's log holds.
    pub fn log_length(&self) -> u64 {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let first: u64 = metrics.purged.map_or(0, |id| id.index() + 1);
        metrics.last_log_index.map_or(0, |last| (last + 1).saturating_sub(first))
    }

    /// Returns a receiver for the keys of all records that change from now on.
    ///
    /// A listener that lags behind must read the whole state.
    pub fn changes(&self) -> broadcast::Receiver<Changes> {
        self.inner.changes.subscribe()
    }

    /// Returns the leader, if this node knows one.
    pub fn leader(&self) -> Option<NodeId> {
        self.inner.raft.server_metrics().borrow_watched().current_leader.map(NodeId)
    }

    /// Returns the leader and the members.
    pub fn status(&self) -> RaftStatus {
        self.inner.status.now()
    }

    /// Returns the logs that stand still. Only the leader knows of any.
    pub fn stalls(&self) -> Stalls {
        self.inner.stalls.lock().expect("no holder panics").clone()
    }

    /// Returns the voters whose stored records differ from those of others. Only the leader knows.
    pub fn differences(&self) -> Vec<Difference> {
        self.inner.digests.differences(self.id(), &self.status().voters)
    }

    /// Returns the time on which the calendars of most voters agree. Only the leader knows it.
    pub fn agreeing_clocks(&self) -> Option<Agreement> {
        self.inner.clocks.agreement(clock::now(), clock::boot_ms(), &self.status().voters)
    }

    /// Makes this voter stand only after the others have elected nobody, or as usual again. It
    /// cannot abstain altogether, because it may have the only complete log.
    pub fn set_reluctant(&self, is_reluctant: bool) {
        self.inner.election_timer.set_reluctant(is_reluctant);
    }

    /// Returns how long ago an earlier leader can last have started a successful
    /// [`Node::linearize`].
    ///
    /// Only the leader of `term` may rely on this. The time was measured partly by clocks of other
    /// voters, so allow for clocks that run at different rates.
    pub fn since_predecessors(&self, term: u64) -> Duration {
        self.inner.acknowledged.before_elected(term).elapsed()
    }

    /// Returns how long ago a leader last called this node, or a quorum confirmed that this node
    /// leads.
    pub fn since_leader(&self) -> Duration {
        self.inner.answered.before(u64::MAX).elapsed()
    }

    /// Returns for how long no quorum had existed when [`Node::since_predecessors`] begins to
    /// count, because the voters' daemons were down.
    ///
    /// The result relies on calendar clocks, so no fence may depend on the result.
    pub fn outage_before(&self, term: u64) -> Duration {
        let answered = self.inner.answered.before_elected(term);
        self.inner.acknowledged.before_elected(term).saturating_duration_since(answered)
    }

    /// Waits until [`Node::status`] differs from `seen`, and returns the new status.
    pub async fn status_after(&self, seen: &RaftStatus) -> RaftStatus {
        self.inner.status.after(seen).await
    }

    /// Waits until another voter says that the cluster goes on without this node.
    ///
    /// This node must not vote any more then. Together with other removed voters it could otherwise
    /// continue the cluster a second time.
    pub async fn removed(&self) {
        // The wait fails only when the sender is gone, and this node holds the sender.
        let _ = self.inner.removed.subscribe().wait_for(|is_removed| *is_removed).await;
    }

    /// Waits until Raft has stopped for good, and returns the reason. The process must end then.
    pub async fn failed(&self) -> String {
        self.inner.status.stopped().await;
        let metrics = self.inner.raft.metrics();
        let state = &metrics.borrow_watched().running_state;
        state.as_ref().err().map_or_else(|| "Raft was shut down".into(), ToString::to_string)
    }

    /// Finishes a change of the voters that was left in joint consensus.
    ///
    /// This happens when the leader that began the change stopped or lost leadership.
    ///
    /// # Errors
    /// When this node does not lead, or the change was not committed.
    pub async fn complete_change(&self) -> Result<(), ProposeError> {
        let metrics = self.inner.raft.server_metrics();
        let configs =
            metrics.borrow_watched().membership_config.membership().get_joint_config().clone();
        let Some(voters) = configs.into_iter().next_back() else { return Ok(()) };
        let changed = self.inner.raft.change_membership(voters, true).await;
        changed.map(drop).map_err(|e| ProposeError::Unknown(e.to_string()))
    }

    /// Adds a node as a learner, waits until it has caught up, and makes it a voter.
    ///
    /// # Errors
    /// When this node does not lead, or the change was not committed.
    pub async fn add_voter(&self, node: NodeId, peer_address: &str) -> Result<(), ProposeError> {
        let raft = &self.inner.raft;
        let address = Address(peer_address.to_owned());
        let unknown = |e: &dyn std::fmt::Display| ProposeError::Unknown(e.to_string());
        raft.add_learner(node.0, address, false).await.map_err(|e| unknown(&e))?;
        // openraft considers a learner caught up while it is only thousands of entries behind, even
        // if it has never answered. As a voter, such a node could cost the cluster its quorum.
        let goal = raft.metrics().borrow_watched().last_log_index;
        let mut metrics = raft.metrics();
        loop {
            let matched = metrics.borrow_watched().replication.as_ref().and_then(|peers| {
                peers.get(&node.0).and_then(|matched| matched.as_ref().map(|id| id.index()))
            });
            if matched >= goal && matched.is_some() {
                break;
            }
            metrics.changed().await.map_err(|e| unknown(&e))?;
        }
        let mut voters: BTreeSet<u64> = self.status().voters.iter().map(|id| id.0).collect();
        voters.insert(node.0);
        raft.change_membership(voters, true).await.map_err(|e| unknown(&e))?;
        Ok(())
    }

    /// Removes a voter or a learner. Does nothing when `node` is not a member.
    ///
    /// # Errors
    /// When this node does not lead, or the change was not committed.
    pub async fn remove_member(&self, node: NodeId) -> Result<(), ProposeError> {
        let unknown = |e: &dyn std::fmt::Display| ProposeError::Unknown(e.to_string());
        let raft = &self.inner.raft;
        let status = self.status();
        if status.voters.contains(&node) {
            let voters: BTreeSet<u64> =
                status.voters.iter().filter(|id| **id != node).map(|id| id.0).collect();
            raft.change_membership(voters, false).await.map_err(|e| unknown(&e))?;
        } else if status.learners.contains(&node) {
            let gone = openraft::ChangeMembers::RemoveNodes(BTreeSet::from([node.0]));
            raft.change_membership(gone, false).await.map_err(|e| unknown(&e))?;
        }
        Ok(())
    }

    /// Hands leadership to another voter, and waits up to `patience` until that voter leads.
    ///
    /// Does nothing when this node does not lead, or no other voter answers.
    pub async fn transfer_leadership(&self, patience: Duration) {
        self.transfer_leadership_avoiding(&BTreeSet::new(), patience).await;
    }

    /// Returns the voter that has answered this leader last; none if no candidate answers.
    fn successor(&self, candidates: &BTreeSet<NodeId>) -> Option<NodeId> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let answers = metrics.heartbeat.iter().flatten();
        let answers = answers.filter_map(|(id, at)| Some((NodeId(*id), (*at)?)));
        let eligible = answers.filter(|(id, _)| *id != self.id() && candidates.contains(id));
        let (id, at) = eligible.min_by_key(|(_, at)| std::cmp::Reverse(*at))?;
        (openraft::Instant::elapsed(&*at) < self.inner.patience).then_some(id)
    }

    /// Does [`Node::transfer_leadership`], but chooses none of the voters in `avoided`.
    pub async fn transfer_leadership_avoiding(
        &self,
        avoided: &BTreeSet<NodeId>,
        patience: Duration,
    ) {
        let mut status = self.status();
        let Some(to) = self.successor(&(&status.voters - avoided)) else { return };
        let Inner { raft, dial, directory, .. } = &*self.inner;
        let led = pacing::vote(raft);
        if led.leader_id.node_id != self.id().0 {
            return;
        }
        let directory: Arc<Directory> = directory.clone();
        let find: Find = Arc::new(move |node| directory.find(node));
        if raft.trigger().transfer_leader(to.0).await.is_err() {
            return;
        }
        self.thread().spawn(succession::follow(raft.clone(), dial.clone(), find, led));
        let handed_over = async {
            while status.is_leader || status.leader.is_none() {
                status = self.status_after(&status).await;
            }
        };
        if tokio::time::timeout(patience, handed_over).await.is_err() {
            tracing::warn!(to = to.0, "the other node did not take over leadership in time");
        }
    }

    /// Calls a voter at this address until the state has a new address for it.
    pub fn note_address(&self, voter: NodeId, address: String) {
        self.inner.directory.note(voter, address);
    }

    /// Stops Raft and all other tasks on [`Node::thread`].
    pub async fn shutdown(&self) {
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not stop cleanly");
        }
        self.inner.thread.end().await;
    }
}
