//! Lets the nodes try the ports of each other, and compares their clocks.
//!
//! A blocked port may do no harm until another node leads or an agent moves, so the leader looks
//! for such ports in advance. The findings stay in memory, and `status` shows them.
//! The choice of keepers reads them, and so does the choice of the leader in `healing.rs`.
//!
//! A port counts as blocked only if the daemons at both ends are known to run, and if the same try
//! fails in two rounds in a row. So a node that is down or restarts causes no finding.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
    time::Duration,
};

use fleet_client::OTHER_NODE;
use fleet_core::{NodeAddress, NodeStatus, Role, State};
use fleet_proto::convert::health::lacks_files;
use fleet_types::{Host, HostPort, NodeId};
use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep};

use crate::{
    leader::{
        Leader,
        driver::{Duty, Next, Rhythm, Topic},
    },
    network::ports::{self, Reaction},
};

/// Number of workers that each node tries. It also tries all voters, so that a cluster of up to
/// this many workers checks every pair of nodes.
const WORKERS_TRIED: usize = 12;
/// Nodes that try ports at the same time.
const NODES_AT_ONCE: usize = 16;
/// Shortest pause between two checks whether nodes have come or gone.
const POLL: Duration = Duration::from_secs(1);
/// Pause after a round that found something, so that a repair shows soon.
const RECHECK: Duration = Duration::from_secs(2);
/// Shortest pause between two rounds, for each node. It limits the load in a large cluster.
const PAUSE_FOR_EACH_NODE: Duration = Duration::from_millis(50);
/// Time that a round may take for each node, if all nodes are silent.
const ROUND_FOR_EACH_NODE: Duration = Duration::from_secs(2);

/// A port that one node cannot reach.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    /// The node that has the port.
    pub to: NodeId,
    /// Address of the port.
    pub address: String,
    /// The node that tried the port.
    pub from: NodeId,
}

/// The result of a round.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// Blocked ports, with the reason in words.
    pub blocked: BTreeMap<Link, String>,
    /// Nodes whose clocks differ from the clock of `usual_clock`, with their lead in milliseconds.
    pub clocks_ahead_ms: BTreeMap<NodeId, i64>,
    /// The node with the median clock.
    pub usual_clock: Option<NodeId>,
    /// True if no majority of the clocks agrees, so that `usual_clock` may be wrong, too.
    pub is_time_disputed: bool,
    /// Fenced nodes whose daemons answer.
    pub answering: BTreeSet<NodeId>,
    /// Nodes that are recorded as cut off, and whose ports all nodes reach again.
    pub reopened: BTreeSet<NodeId>,
    /// Nodes that are no longer at their addresses, each with the new one if it is known.
    pub moved: BTreeMap<NodeId, Option<HostPort>>,
    /// Nodes whose clocks are so wrong that they refuse certificates.
    pub refusing: BTreeSet<NodeId>,
    /// DNS names that nodes serve with their own certificates, for each node that has said so.
    pub certified: BTreeMap<NodeId, Vec<String>>,
    /// The node that has asked; none until two rounds agree, or a round finds nothing.
    pub(in crate::leader) leader: Option<NodeId>,
}

impl Findings {
    /// Returns why the leader cannot send its orders to a node.
    pub(in crate::leader) fn why_unordered(&self, to: &fleet_core::Node) -> Option<String> {
        let address = &to.address.peer;
        let why =
            self.blocked.get(&Link { to: to.id, address: address.clone(), from: self.leader? })?;
        Some(format!("from the leader, {address}: {why}"))
    }

    /// Counts the nodes with which a voter could not work as the leader, and the nodes with which
    /// it shares any blocked port.
    pub(in crate::leader) fn count_broken(&self, state: &State, voter: NodeId) -> [usize; 2] {
        let own = self
            .blocked
            .keys()
            .filter(|it| it.from != it.to && (it.from == voter || it.to == voter));
        let other = |it: &Link| if it.from == voter { it.to } else { it.from };
        let is_for_orders =
            |it: &&Link| state.nodes().get(&it.to).is_some_and(|to| to.address.peer == it.address);
        [
            BTreeSet::from_iter(own.clone().filter(is_for_orders).map(other)).len(),
            BTreeSet::from_iter(own.map(other)).len(),
        ]
    }
}

/// The latest findings of this leader.
#[derive(Default)]
pub struct Links {
    findings: Mutex<Findings>,
    pub(in crate::leader) probes: super::signs::Probes,
    pub(in crate::leader) handovers: super::signs::lease_port::Handovers,
}

impl Links {
    /// Returns the latest findings.
    pub fn findings(&self) -> Findings {
        self.findings.lock().expect("no holder panics").clone()
    }

    /// Returns whether the node `from` cannot reach the API port of a node.
    pub fn is_api_blocked(&self, from: NodeId, to: &fleet_core::Node) -> bool {
        let findings: &Findings = &self.findings.lock().expect("no holder panics");
        findings.blocked.contains_key(&Link { to: to.id, address: to.address.api.clone(), from })
    }

    fn publish(&self, findings: Findings) {
        *self.findings.lock().expect("no holder panics") = findings;
    }
}

#[derive(Clone, PartialEq)]
struct Member {
    id: NodeId,
    address: NodeAddress,
    is_voter: bool,
    /// A change of this field starts a round.
    status: NodeStatus,
    is_cut_off: bool,
}

fn members(state: &State) -> Vec<Member> {
    let members = state.nodes().values().map(|node| Member {
        id: node.id,
        address: node.address.clone(),
        is_voter: node.role == Role::Voter,
        status: node.status,
        is_cut_off: node.health.is_cut_off(),
    });
    members.collect()
}

/// Returns for each member the members that it tries: the voters, and the workers that follow it.
fn pairs(members: &[Member]) -> Vec<(&Member, Vec<&Member>)> {
    let (voters, workers): (Vec<&Member>, Vec<&Member>) =
        members.iter().partition(|member| member.is_voter);
    let pairs = members.iter().map(|from| {
        let (before, after) = workers.split_at(workers.partition_point(|it| it.id <= from.id));
        let following = after.iter().chain(before).take(WORKERS_TRIED);
        let tried = voters.iter().chain(following).filter(|to| to.id != from.id);
        (from, tried.copied().take(ports::ADDRESSES_MAX / 3).collect())
    });
    pairs.collect()
}

/// Draws the conclusions from the reactions of all members.
fn judge(members: &[Member], reactions: &BTreeMap<NodeId, Reaction>) -> Findings {
    let mut reached = BTreeSet::new();
    for (from, tried) in pairs(members) {
        if let Some(Reaction::Tried { blocked, .. }) = reactions.get(&from.id) {
            reached.extend(
                tried.iter().filter(|to| !blocked.contains_key(&to.address.peer)).map(|to| to.id),
            );
        }
    }
    let is_up = |id: NodeId| !matches!(reactions.get(&id), None | Some(Reaction::Silent(_)));
    let mut findings = Findings::default();
    let mut clocks = Vec::new();
    for (from, tried) in pairs(members) {
        match reactions.get(&from.id) {
            Some(Reaction::Tried { blocked, ahead_ms, certified, .. }) => {
                findings.certified.extend(certified.clone().map(|names| (from.id, names)));
                clocks.push((*ahead_ms, from.id));
                let is_cut = |to: &Member| {
                    reached.contains(&to.id) && blocked.contains_key(&to.address.peer)
                };
                for to in tried.into_iter().filter(|to| is_up(to.id) || is_cut(to)) {
                    for address in ports::addresses(&to.address) {
                        // A node that can open no socket has not tried the port.
                        let why = blocked.get(&address).filter(|why| !lacks_files(why));
                        let Some(why) = why.cloned() else { continue };
                        findings.blocked.insert(Link { to: to.id, address, from: from.id }, why);
                    }
                }
            }
            Some(Reaction::WrongClock) => drop(findings.refusing.insert(from.id)),
            Some(Reaction::Silent(why)) if why == OTHER_NODE => {
                findings.moved.insert(from.id, None);
            }
            _ => {}
        }
    }
    let up = members.iter().filter(|it| is_up(it.id));
    let is_open = |it: &&Member| findings.blocked.keys().all(|link| link.to != it.id);
    findings.reopened =
        up.clone().filter(|it| it.is_cut_off).filter(is_open).map(|it| it.id).collect();
    findings.answering = up.filter(|it| it.status == NodeStatus::Fenced).map(|it| it.id).collect();
    // The leader's own clock may be the wrong one, so the median counts as right.
    clocks.sort_unstable();
    if let Some((usual_ms, usual)) = clocks.get(clocks.len() / 2).copied() {
        let leads = clocks.iter().map(|(ahead_ms, id)| (*id, ahead_ms.saturating_sub(usual_ms)));
        let differs = |(_, lead): &(NodeId, i64)| lead.unsigned_abs() > ports::CLOCK_TOLERANCE_MS;
        findings.clocks_ahead_ms = leads.filter(differs).collect();
        findings.usual_clock = Some(usual);
        findings.is_time_disputed = 2 * findings.clocks_ahead_ms.len() >= clocks.len();
    }
    findings
}

/// Returns the address from which a silent node calls, if the node also answers there.
async fn new_address(leader: &Leader, member: &Member) -> Option<HostPort> {
    let old: HostPort = HostPort::parse_stored(&member.address.api).ok()?;
    let host = Host::Ip(leader.leases.machines.calls_from(member.id)?);
    let new: HostPort = Some(HostPort::new(host, old.port())).filter(|new| *new != old)?;
    let reaction = ports::ask(&leader.identity, member.id, &ports::address_at(&new), &[]).await;
    let is_silent = |reaction: &Reaction| matches!(reaction, Reaction::Silent(_));
    if is_silent(&reaction) {
        return None;
    }
    // The daemon may have started between the two calls, on a machine with several addresses.
    is_silent(&ports::ask(&leader.identity, member.id, &member.address, &[]).await).then_some(new)
}

async fn round(leader: &Leader, members: &[Member]) -> Findings {
    let mut calls = Vec::new();
    for (from, tried) in pairs(members) {
        let addresses: Vec<_> = tried.iter().flat_map(|to| ports::addresses(&to.address)).collect();
        calls.push(async move {
            let reaction = ports::ask(&leader.identity, from.id, &from.address, &addresses).await;
            let new = match reaction {
                Reaction::Silent(_) => new_address(leader, from).await,
                _ => None,
            };
            ((from.id, reaction), new.map(|new| (from.id, Some(new))))
        });
    }
    let results = stream::iter(calls).buffer_unordered(NODES_AT_ONCE);
    let (reactions, moved): (BTreeMap<NodeId, Reaction>, Vec<_>) = results.unzip().await;
    let mut findings = judge(members, &reactions);
    findings.moved.extend(moved.into_iter().flatten());
    // Open ports prove nothing while real calls still fail.
    let refused = leader.leases.refused();
    findings.reopened.retain(|it| !leader.links.probes.is_missed(*it) && !refused.contains_key(it));
    findings
}

pub(in crate::leader) const RHYTHM: Rhythm =
    Rhythm::new("checks of ports", &[Topic::Nodes, Topic::Signs]).with_pause(POLL);

/// Checks all nodes from time to time, and whenever a node comes or goes.
pub(in crate::leader) async fn run(leader: Leader, mut duty: Duty) {
    let usual_pause = Duration::from_millis(leader.timers.port_check_pause_ms);
    let mut suspected = BTreeSet::new();
    leader.links.publish(Findings::default());
    loop {
        let known = leader.raft.read(members);
        let count = u32::try_from(known.len()).unwrap_or(u32::MAX);
        let mut findings =
            duty.wait_long(ROUND_FOR_EACH_NODE * count, round(&leader, &known)).await;
        let failed: BTreeSet<Link> = findings.blocked.keys().cloned().collect();
        let is_calm = failed.is_empty()
            && findings.clocks_ahead_ms.is_empty()
            && findings.refusing.is_empty()
            && findings.answering.is_empty()
            && findings.moved.is_empty()
            && !known.iter().any(|it| it.is_cut_off);
        findings.blocked.retain(|link, _| suspected.contains(link));
        suspected = failed;
        log_news(&leader.links.findings(), &findings);
        let is_api = |link: &&Link| known.iter().any(|it| it.address.api == link.address);
        leader.copies.note_blocked(
            findings.blocked.keys().filter(is_api).map(|it| (it.from, it.to)).collect(),
        );
        findings.leader = leader
            .links
            .findings()
            .leader
            .or((findings.blocked.len() == suspected.len()).then(|| leader.raft.id()));
        let clocks_differ: bool = !findings.clocks_ahead_ms.is_empty();
        leader.links.publish(findings);
        if !suspected.is_empty() || clocks_differ {
            leader.driver.wake(&[Topic::Signs]);
        }
        let next = Instant::now() + if is_calm { usual_pause } else { usual_pause.min(RECHECK) };
        let pause = PAUSE_FOR_EACH_NODE * count;
        duty.wait_long(pause, sleep(pause)).await;
        while Instant::now() < next && leader.raft.read(members) == known {
            duty.rest(Next::Deadline(next.saturating_duration_since(Instant::now()))).await;
            if leader.links.probes.have_failed_calls() {
                break;
            }
        }
    }
}

fn log_news(before: &Findings, now: &Findings) {
    for (link, why) in now.blocked.iter().filter(|(link, _)| !before.blocked.contains_key(link)) {
        let Link { to, address, from } = link;
        tracing::warn!(node.id = from.0, peer = to.0, address, why, "a node cannot reach a port");
    }
    for (node, ahead_ms) in &now.clocks_ahead_ms {
        if !before.clocks_ahead_ms.contains_key(node) {
            tracing::warn!(node.id = node.0, ahead_ms, "the clock of a node differs");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(count: u64) -> Vec<Member> {
        let member = |id| {
            let at = |port| format!("n{id}:{port}");
            let address = NodeAddress { api: at(7400), peer: at(7401), lease: at(7402) };
            Member {
                id: NodeId(id),
                address,
                is_voter: id <= 3,
                status: NodeStatus::Active,
                is_cut_off: false,
            }
        };
        (1..=count).map(member).collect()
    }

    fn tried(blocked: &[&str], ahead_ms: i64) -> Reaction {
        let blocked = blocked.iter().map(|at| ((*at).to_owned(), "no answer".to_owned()));
        Reaction::Tried {
            name: String::new(),
            blocked: blocked.collect(),
            ahead_ms,
            certified: None,
        }
    }

    fn judged(reactions: [Reaction; 3]) -> Findings {
        judge(&cluster(3), &(1..).map(NodeId).zip(reactions).collect())
    }

    #[test]
    fn a_small_cluster_tries_all_pairs_and_a_large_one_every_node() {
        let small = cluster(3 + WORKERS_TRIED as u64);
        assert!(pairs(&small).iter().all(|(_, tried)| tried.len() == small.len() - 1));
        let large = cluster(500);
        let pairs = pairs(&large);
        assert!(pairs.iter().all(|(_, tried)| tried.len() <= 3 + WORKERS_TRIED));
        let tried: BTreeSet<_> = pairs.iter().flat_map(|(_, to)| to).map(|to| to.id).collect();
        assert_eq!(tried.len(), 500);
    }

    #[test]
    fn only_ports_of_running_daemons_count() {
        let silent = Reaction::Silent("no answer".into());
        let found = judged([tried(&["n2:7402", "n3:7400"], 0), tried(&[], 0), silent]);
        let link = Link { to: NodeId(2), address: "n2:7402".into(), from: NodeId(1) };
        assert_eq!(Vec::from_iter(found.blocked.into_keys()), [link]);
        assert!(found.clocks_ahead_ms.is_empty() && found.refusing.is_empty());
    }

    #[test]
    fn the_clock_that_differs_from_most_is_wrong_even_on_the_leader() {
        let found = judged([tried(&[], 0), tried(&[], -60_000), tried(&[], -61_000)]);
        assert_eq!(Vec::from_iter(found.clocks_ahead_ms), [(NodeId(1), 60_000)]);
        assert_eq!((found.usual_clock, found.is_time_disputed), (Some(NodeId(2)), false));
    }

    #[test]
    fn a_node_without_sockets_finds_no_blocked_port() {
        let blocked = [("n2:7402".into(), "too many open files".into())].into();
        let short = Reaction::Tried { name: String::new(), blocked, ahead_ms: 0, certified: None };
        assert!(judged([short, tried(&[], 0), tried(&[], 0)]).blocked.is_empty());
    }
}
