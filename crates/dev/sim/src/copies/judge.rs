//! Judges the promises about writes by the truth: which writes are on which disk.
//!
//! A write is lost when an acknowledgement leaves a HOME that lacks it. Until then the cluster may
//! still change its mind. The judge reads the log only to learn when the cluster decides, which
//! losses it names, and which keepers it could have relied on.
//!
//! The tally counts each stated limit of the design under a name that begins with "excused".
//! `excuses.rs` has their ceilings.

use fleet_supervision::acknowledgements::Release;
use fleet_types::{AgentClass, Epoch, Generation, NodeId, Timestamp};

use super::{
    NODES_MAX, World,
    disk::{Files, Writes},
    index_of,
};

/// Time before a decision since which a node must have been reachable with a write, so that its
/// report on that write is there.
const NOTICE_MS: u64 = 2_000;
/// Time in which the leader's next call tells a node that another node is up.
const ORDER_MS: u64 = 6_000;

fn union(all: impl IntoIterator<Item = Writes>) -> Writes {
    all.into_iter().fold(Writes::NONE, |union, writes| union | writes)
}

/// The truth about the writes of one agent.
#[derive(Clone, Default)]
pub(super) struct Account {
    /// Number of all writes.
    pub(super) written: u32,
    /// The acknowledged writes that are not lost.
    pub(super) owed: Writes,
    /// The acknowledged writes that are lost.
    lost: Writes,
    /// For each node, the writes that it had at a decision since the latest acknowledgement. The
    /// node has been reachable ever since.
    offered: [Writes; NODES_MAX],
    /// For each node, the time of the latest round that brought it writes, and those writes.
    gained: [(u64, Writes); NODES_MAX],
    /// The writes that no reachable node had at such a decision.
    out_of_reach: Writes,
    /// True if the log has named a loss since the latest acknowledgement.
    is_named: bool,
    /// True if an operator has accepted any copy since the latest acknowledgement.
    pub(super) is_accepted: bool,
    /// For each node, the writes that it had before a fault of its disk.
    erased: [Writes; NODES_MAX],
    /// For each node, those of these writes that an old image lacks.
    taken_back: [Writes; NODES_MAX],
    /// The writes that no copy has had since the fault of a disk.
    uncopied: Writes,
    /// Writes that a HOME lost when it went back. The log must name them once their copy returns.
    pub(super) unnamed: Writes,
    /// The generation of the latest start.
    pub(super) started: u64,
    /// Time of the latest acknowledgement with a copy.
    pub(super) served_ms: u64,
}

/// The log's decisions about one agent.
pub(super) struct Decided {
    generation: Generation,
    list: Option<(Generation, Epoch)>,
    loss: Option<(NodeId, Timestamp)>,
}

impl World {
    /// Notes which nodes are up, and have all their links.
    pub(super) fn note_reach(&mut self) {
        for node in self.nodes() {
            let machine = &self.machines[node];
            let links = self.machines.iter().map(|other| other.blocked_until_ms[node]);
            let faults = links.chain([machine.cut_until_ms, machine.uncallable_until_ms]);
            let is_reachable = faults.max() <= Some(self.now_ms)
                && machine.daemon.is_some()
                && machine.epoch == Some(self.node(node).epoch);
            let since_ms = machine.reachable_since_ms.unwrap_or(self.now_ms);
            self.machines[node].reachable_since_ms = is_reachable.then_some(since_ms);
            if !is_reachable {
                self.accounts.iter_mut().for_each(|it| it.offered[node] = Writes::NONE);
            }
        }
    }

    fn was_reachable(&self, node: usize, decided_ms: u64) -> bool {
        self.machines[node].reachable_since_ms.is_some_and(|at_ms| at_ms + NOTICE_MS <= decided_ms)
    }

    /// Notes that a node has an empty disk, or an old image instead of its `former` disk.
    pub(super) fn note_disk_fault(&mut self, node: usize, former: &[Files]) {
        for agent in self.agents() {
            let account = &mut self.accounts[agent];
            let copied = union(self.machines.iter().map(|machine| machine.disk[agent].in_copy()));
            account.uncopied |= account.owed - copied;
            account.unnamed = account.unnamed & copied;
            let files = &self.machines[node].disk[agent];
            account.erased[node] |= former[agent].in_any();
            // A missing state can be noticed, so an empty disk excuses nothing.
            let has_state = files.home.is_some() || files.copy.is_some();
            if has_state {
                account.taken_back[node] |= account.erased[node] - files.in_newest();
            }
        }
    }

    /// Notes that a round has replaced a copy with the `former` writes.
    pub(super) fn note_copy(&mut self, node: usize, agent: usize, former: Writes) {
        let copied = self.machines[node].disk[agent].in_copy();
        let account = &mut self.accounts[agent];
        if !former.contains(copied) {
            account.gained[node] = (self.now_ms, copied - former);
        }
        account.taken_back[node] = account.taken_back[node] - copied;
        account.uncopied = account.uncopied - copied;
    }

    pub(super) fn note_start(&mut self, node: usize, agent: usize) {
        let Some(home) = &self.machines[node].disk[agent].home else { return };
        let account = &mut self.accounts[agent];
        account.started = home.generation;
        if !home.went_back && !std::mem::take(&mut account.unnamed).is_empty() {
            self.tally.count("excused: the HOME that went back was left before its copy returned");
        }
    }

    pub(super) fn note_acknowledged(
        &mut self,
        node: usize,
        agent: usize,
        write: Writes,
        release: Release,
    ) {
        if release != Release::Copied {
            self.judge_uncopied(node, agent);
        }
        let missing = self.accounts[agent].owed - self.machines[node].disk[agent].in_home();
        if !missing.is_empty() {
            self.judge_loss(node, agent, missing);
        }
        let account = &mut self.accounts[agent];
        account.owed = (account.owed - missing) | write;
        account.lost |= missing;
        account.offered = Default::default();
        account.out_of_reach = Writes::NONE;
        account.is_named = false;
        account.is_accepted = false;
        if release == Release::Copied {
            account.served_ms = self.now_ms;
        }
        self.tally.count("acknowledgements");
    }

    fn judge_uncopied(&mut self, node: usize, agent: usize) {
        let is_up =
            |it: usize| self.is_active(it) && self.was_reachable(it, self.now_ms - ORDER_MS);
        if self.is_loose(agent) || self.machines[node].has_lapsed {
            self.tally.count("acknowledgements without a copy, by the owner's choice");
        } else if is_up(node) && self.nodes().any(|other| other != node && is_up(other)) {
            let seen = format!("a{agent} acknowledges alone on n{}", node + 1);
            self.fail("each acknowledgement has a copy while another node is up", seen);
        } else {
            self.tally.count("excused: an acknowledgement of a node that was told to be alone");
        }
    }

    fn judge_loss(&mut self, node: usize, agent: usize, missing: Writes) {
        tell!(self, "JUDGE a{agent} has lost {missing}");
        let class = self.class(agent);
        let account = &self.accounts[agent];
        let is_accepted = account.is_accepted && class == AgentClass::Sticky;
        let is_unasked = class == AgentClass::Strict
            && !self.is_loose(agent)
            && !account.is_accepted
            && !union(account.taken_back).contains(missing);
        let offered = union(account.offered) & missing;
        // Neither of two lines of a HOME has all writes if each has acknowledged some of its own.
        let regained = self.machines[node].disk[agent].in_home() & account.lost;
        if !offered.is_empty() && !regained.is_empty() && account.is_named {
            self.tally.count("excused: a named choice between two lines with acknowledged writes");
        } else if !offered.is_empty() {
            let seen = format!("the {class} a{agent} goes on without {offered}");
            self.fail("no write is lost while a reachable node has it", seen);
        } else if account.is_named && is_unasked {
            let seen = format!("a{agent} goes on without {missing}");
            self.fail("only a person gives an acknowledged write up", seen);
        } else if account.is_named {
            self.tally.count("named losses");
        } else if is_accepted {
            self.tally.count("excused: only the operator's consent names a sticky agent's loss");
        } else {
            self.judge_unnamed_loss(node, agent, missing);
        }
    }

    /// Judges a loss without a name, which only an old image of a disk can explain.
    fn judge_unnamed_loss(&mut self, node: usize, agent: usize, missing: Writes) {
        let account = &mut self.accounts[agent];
        let unexplained = missing - union(account.taken_back);
        if !unexplained.is_empty() {
            return self.fail("each loss is named", format!("a{agent} has lost {unexplained}"));
        }
        let copied = missing - account.uncopied;
        if copied.is_empty() || !self.machines[node].disk[agent].has_old_home() {
            self.tally.count("excused: no node in reach knew that a disk went back");
        } else {
            account.unnamed |= copied;
            self.tally.count("losses that a copy shows later");
        }
    }

    pub(super) fn decisions(&self) -> Vec<Decided> {
        let decided = |agent: &fleet_core::Agent| Decided {
            generation: agent.generation,
            list: agent.writes().list.as_ref().map(|list| (list.generation, list.epoch)),
            loss: agent.writes().loss,
        };
        self.agents().map(|agent| decided(self.agent(agent))).collect()
    }

    /// Judges what an entry has changed. The leader proposed it at `decided_ms`.
    pub(super) fn judge_entry(&mut self, before: &[Decided], decided_ms: u64) {
        for (agent, (old, new)) in before.iter().zip(self.decisions()).enumerate() {
            let placement = self.agent(agent).placement.as_ref();
            let source = placement.map(|it| index_of(it.home.unwrap_or(it.node)));
            let is_placed = new.generation != old.generation;
            // The first list of an epoch lets a HOME go on that may have gone back.
            let goes_on =
                old.list.zip(new.list).is_some_and(|(old, new)| old.0 == new.0 && old.1 < new.1);
            if let Some(source) = source.filter(|_| is_placed || goes_on) {
                self.note_decision(agent, source, decided_ms);
            }
            if new.loss != old.loss {
                tell!(self, "JUDGE the log names a loss of a{agent}");
                match source.filter(|_| is_placed) {
                    Some(source) => self.judge_alarm(agent, source, decided_ms),
                    None => self.judge_late_alarm(agent),
                }
                self.accounts[agent].is_named = true;
                self.accounts[agent].unnamed = Writes::NONE;
            }
        }
    }

    /// Notes what the reachable nodes have while the cluster chooses the state on `source`.
    fn note_decision(&mut self, agent: usize, source: usize, decided_ms: u64) {
        let mut absent = self.accounts[agent].owed - self.machines[source].disk[agent].in_newest();
        for node in self.nodes() {
            if self.was_reachable(node, decided_ms) {
                let account = &mut self.accounts[agent];
                let (gained_ms, gained) = account.gained[node];
                let unreported =
                    if gained_ms + NOTICE_MS > decided_ms { gained } else { Writes::NONE };
                let writes = self.machines[node].disk[agent].in_any() - unreported;
                account.offered[node] |= writes - account.out_of_reach;
                absent = absent - writes;
            }
        }
        self.accounts[agent].out_of_reach |= absent;
    }

    /// Judges a loss that the log names for an agent that continues with the state on `source`.
    fn judge_alarm(&mut self, agent: usize, source: usize, decided_ms: u64) {
        let account = &self.accounts[agent];
        let files = &self.machines[source].disk[agent];
        if !files.in_newest().contains(account.owed) {
            return;
        }
        if self.class(agent) != AgentClass::Strict {
            return self.tally.count("excused: an alarm for a sticky agent");
        }
        let Some(list) = &self.agent(agent).writes().list else { return };
        let is_proof = |node: usize| {
            let files = &self.machines[node].disk[agent];
            let is_listed = list.nodes.iter().any(|it| index_of(*it) == node);
            let copy =
                files.copy.filter(|it| is_listed && it.number.generation >= list.generation.0);
            let home = files.home.as_ref().filter(|it| it.generation >= list.generation.0);
            self.was_reachable(node, decided_ms)
                && (copy.is_some_and(|copy| copy.writes.contains(account.owed))
                    || home.is_some_and(|home| !home.went_back))
        };
        match self.nodes().find(|node| is_proof(*node)) {
            Some(node) => {
                let seen = format!("a{agent} has all its writes, as n{} shows", node + 1);
                self.fail("no named loss is false", seen);
            }
            None if list.nodes.is_empty() => {
                self.tally.count("excused: an alarm for an empty list")
            }
            None => self.tally.count("excused: an alarm without the HOME and the listed copies"),
        }
    }

    /// Judges a loss that the log names because a node has returned with a newer state.
    fn judge_late_alarm(&mut self, agent: usize) {
        let account = &self.accounts[agent];
        let home = self.place_of(agent).and_then(|it| self.machines[it].disk[agent].home.as_ref());
        let Some(home) = home.filter(|it| it.writes.contains(account.owed | account.lost)) else {
            return;
        };
        if home.went_back {
            self.tally.count("excused: an alarm for a HOME that lost unacknowledged writes");
        } else {
            self.fail("no named loss is false", format!("a{agent} has never lost a write"));
        }
    }
}
