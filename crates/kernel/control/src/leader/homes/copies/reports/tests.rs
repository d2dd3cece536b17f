//! Connects the code with which a host shortens its reports to the leader's table.

use fleet_proto::{
    convert::host::{agent_key, gap},
    home_reports::LastReport,
    host::{Histories, History, Point, SyncHomesResponse},
};
use fleet_types::{Gap, StateNumber};

use super::*;
use crate::test_records::{NODE, agent};

const NAMES: usize = 100;

fn copy(number: usize) -> HomeReport {
    let agent = Some(agent_key(&agent(number).id));
    HomeReport { agent, is_copy: true, generation: 1, round: 1, ..HomeReport::default() }
}

/// A host with a copy of each name.
struct Host {
    last: LastReport,
    homes: Vec<HomeReport>,
    now_ms: u64,
}

impl Host {
    fn new() -> Self {
        Self { last: LastReport::default(), homes: (0..NAMES).map(copy).collect(), now_ms: 0 }
    }

    /// Lets a second pass without a round, and answers a call.
    fn answer(&mut self, leader: &Copies) -> SyncHomesResponse {
        self.now_ms += 1_000;
        self.homes.iter_mut().filter(|it| it.is_copy).for_each(|it| it.age_ms += 1_000);
        self.last.replace(self.homes.clone(), self.now_ms, leader.homes_version(NODE))
    }

    /// Reports, and checks that the leader knows all. Returns the number of entries that were sent,
    /// and whether they were news.
    fn report(&mut self, leader: &Copies) -> (usize, bool) {
        let SyncHomesResponse { homes, homes_version, changes, .. } = self.answer(leader);
        let sent: usize = homes.len() + changes.as_ref().map_or(0, |it| it.gone.len());
        let is_news: bool = leader.report(NODE, homes, homes_version, changes.as_ref());
        let inner = leader.inner();
        assert_eq!(inner.hosts[&NODE].homes, by_name(self.homes.clone()));
        for id in (0..NAMES).map(|number| agent(number).id) {
            let has_files: bool = inner.hosts[&NODE].homes.contains_key(&id);
            assert_eq!(inner.with_files.of(&id).contains(&NODE), has_files, "{id}");
        }
        (sent, is_news)
    }
}

#[test]
fn a_report_has_only_the_changed_names_and_the_other_copies_grow_older() {
    let (mut host, leader) = (Host::new(), Copies::default());
    assert_eq!(host.report(&leader), (NAMES, true));
    assert_eq!(host.report(&leader), (0, false));
    host.homes[5].age_ms = 0;
    assert_eq!(host.report(&leader), (1, false));

    host.homes[5].problem = "refused".into();
    assert_eq!(host.report(&leader), (1, true));
    assert_eq!(host.report(&leader), (0, false));
    assert!(leader.has_refusal(NODE), "the problem lasts");

    host.homes.push(HomeReport { is_copy: false, is_damaged: true, ..copy(7) });
    assert_eq!(host.report(&leader), (2, true));
    assert_eq!(leader.inner().hosts[&NODE].damaged.len(), 1);
    host.homes.pop();
    assert_eq!(host.report(&leader), (1, true));
    assert!(leader.inner().hosts[&NODE].damaged.is_empty());

    for number in [NAMES - 1, 50, 0] {
        host.homes.remove(number);
    }
    assert_eq!(host.report(&leader), (3, true));
}

#[test]
fn a_lost_answer_a_new_daemon_and_a_new_leader_bring_a_complete_report() {
    let (mut host, leader) = (Host::new(), Copies::default());
    host.report(&leader);
    host.homes.pop();
    host.answer(&leader);
    assert_eq!(host.report(&leader), (NAMES - 1, true));

    host = Host::new();
    assert_eq!(host.report(&leader), (NAMES, true));
    assert_eq!(host.report(&Copies::default()), (NAMES, true));
    assert_eq!(host.report(&leader), (NAMES, false));
}

#[test]
fn changes_count_only_on_top_of_their_base() {
    let (mut host, leader) = (Host::new(), Copies::default());
    host.report(&leader);
    let late: SyncHomesResponse = host.answer(&leader);
    leader.forget_node(NODE);
    leader.report(NODE, late.homes, late.homes_version, late.changes.as_ref());
    assert!(leader.inner().is_unheard(NODE));
    assert_eq!(host.report(&leader), (NAMES, true));
}

#[test]
fn a_host_without_versions_replaces_its_whole_report() {
    let leader = Copies::default();
    leader.report(NODE, vec![copy(0), copy(1)], 0, None);
    assert!(leader.report(NODE, vec![copy(1)], 0, None));
    assert_eq!(leader.names(), BTreeSet::from([agent(1).id]));
}

#[test]
fn the_calls_to_each_node_look_only_at_names_in_gaps_and_at_scattered_names() {
    let (mut host, leader) = (Host::new(), Copies::default());
    host.report(&leader);
    let home = |number: usize| HomeReport { is_copy: false, ..copy(number) };
    let state = |epoch: u64| StateNumber { generation: 1, epoch, round: 0 };
    let gaps = vec![gap(Gap { after: state(0), before: state(1) })];
    let behind = HomeReport { epoch: 1, gaps, ..home(0) };
    leader.report(NodeId(2), vec![behind, home(1), home(2), home(3)], 0, None);
    leader.report(NodeId(3), vec![copy(1)], 0, None);
    let looked_at = |node: u64| {
        let inner = leader.inner();
        let host: &Reported = &inner.hosts[&NodeId(node)];
        (host.in_gap.len(), host.scattered.len())
    };
    assert_eq!([1, 2, 3].map(looked_at), [(1, 1), (1, 1), (0, 1)]);

    host.homes[0].epoch = 1;
    host.homes[2] = home(2);
    host.report(&leader);
    assert_eq!([1, 2, 3].map(looked_at), [(0, 2), (0, 2), (0, 1)]);
}

#[test]
fn new_earlier_states_count_only_on_top_of_their_base() {
    let leader = Copies::default();
    let report = |base: u64, version: u64, number: usize| {
        let history = History { agent: copy(number).agent, points: vec![Point::default()] };
        leader.report_histories(NODE, Histories { version, base, agents: vec![history] });
        let has_states = |it: &usize| !leader.inner().with_states.of(&agent(*it).id).is_empty();
        (leader.histories_version(NODE), (0..3).filter(has_states).collect::<Vec<usize>>())
    };
    assert_eq!(report(4, 5, 0), (0, vec![]));
    assert_eq!(report(0, 5, 0), (5, vec![0]));
    assert_eq!(report(5, 6, 1), (6, vec![0, 1]));
    assert_eq!(report(0, 7, 2), (7, vec![2]));
}
