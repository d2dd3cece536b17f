//! A name passes nothing on to its next fleet or grant, and a late call spares the successor.

use std::collections::{BTreeMap, BTreeSet};

use fleet_types::{AgentId, FleetName, Timestamp};
use proptest::{prelude::*, test_runner::TestRunner};

use super::{
    bounds::next_of_purge,
    fixtures::{command, fleet, spec, stopped, with_nodes},
    steps::plain_fleet,
};
use crate::{
    commands::{CreateGrant, PurgeFleet, RevokeGrant, SetSuspension, SubmitTasks},
    model::{Grant, GrantRole, Named, TaskTerms, UniqueId},
    *,
};

const NAMES: u8 = 5;

fn secret(fleet: &FleetName, name: &str) -> Operation {
    Operation::SetSecret(SetSecret {
        fleet: fleet.clone(),
        name: name.parse().unwrap(),
        version: 1,
        salt: vec![1],
        sealed: vec![2],
        is_stored: false,
        trial_ms: 0,
        at_once: 0,
    })
}

pub(super) fn grant(fleet: &FleetName, name: &str, id: u64) -> CreateGrant {
    let grant = Grant {
        name: name.parse().unwrap(),
        id: format!("{id:012x}").parse().unwrap(),
        space: None,
        is_unconfirmed: false,
        secret_sha256: [7; 32],
        role: GrantRole::Owner,
        login: None,
        may: Vec::new(),
        invitation_sha256: None,
        fleets: vec![fleet.clone()],
        provisioning: None,
        expires: None,
        created: Timestamp(0),
    };
    CreateGrant { grant, ttl_ms: 0, renews: false }
}

fn create(adopts: bool) -> Operation {
    Operation::CreateFleet(CreateFleet { adopts, ..plain_fleet(0) })
}

/// A cluster whose clock stands still, so that only counters can tell lives apart.
struct Cluster {
    state: State,
    index: u64,
    rules: u32,
}

impl Cluster {
    fn new(rules: u32) -> Self {
        Self { state: with_nodes(2).0, index: 4_000, rules }
    }

    fn send(&mut self, command: &Command) -> Result<Outcome, Rejection> {
        self.index += 1;
        apply_by(self.rules, &mut self.state, self.index, command)
    }

    fn run(&mut self, operation: Operation) -> Result<(), &'static str> {
        self.send(&command(operation)).map(drop).map_err(|it| it.reason())
    }
}

/// A back end with two workers. Each customer marks its secrets, grants and tasks with its number.
struct Shop {
    cluster: Cluster,
    states_ids: bool,
    /// The calls that each worker may still send, each with its customer.
    workers: [Vec<(u64, Command)>; 2],
    /// The customer of each life.
    lives: Vec<(UniqueId, u64)>,
    refusals: BTreeSet<&'static str>,
}

impl Shop {
    fn customer_of(&self, fleet: &FleetName) -> Option<u64> {
        let id = self.cluster.state.fleets().get(fleet)?.unique_id();
        self.lives.iter().rfind(|(known, _)| *known == id).map(|(_, customer)| *customer)
    }

    fn sign_up(&mut self, name: u8) {
        if let Err(reason) = self.cluster.run(Operation::CreateFleet(plain_fleet(name))) {
            self.refusals.insert(reason);
            return;
        }
        let state = &self.cluster.state;
        let id = state.fleets()[&fleet(name)].unique_id();
        assert!(state.homes().all(|it| it.agent.fleet != fleet(name)), "foreign data: a HOME");
        assert!(state.suspension(&fleet(name)).is_none(), "foreign data: a suspension");
        assert!(!self.states_ids || self.lives.iter().all(|it| it.0 != id), "{id} is used again");
        self.lives.push((id, self.cluster.index));
    }

    /// Gives both workers a call for the latest customer of a name.
    fn order(&mut self, name: u8, kind: u8) {
        let fleet = fleet(name);
        let latest = self.lives.iter().rfind(|it| it.0.name == Named::Fleet(fleet.clone()));
        let Some((id, customer)) = latest.cloned() else { return };
        let mark = format!("c{customer}");
        let agent = AgentId { fleet: fleet.clone(), agent: "bot".parse().unwrap() };
        let node = self.cluster.state.nodes().keys().next().copied();
        let operation = match kind % 10 {
            0 => secret(&fleet, &mark),
            1 => Operation::CreateGrant(grant(&fleet, &mark, customer)),
            2 | 3 => {
                let (name, desired) = (agent.agent, Desired::Running);
                let agents = vec![AgentDraft { name, spec: spec(0, 0), desired, node }];
                Operation::CreateAgents(CreateAgents {
                    fleet,
                    agents,
                    admission: Admission::Unchecked,
                })
            }
            4 => Operation::SubmitTasks(SubmitTasks {
                id: fleet_types::TaskId(self.cluster.index << 32),
                fleet,
                agents: vec![agent.agent],
                terms: TaskTerms::new(mark),
                sealed: vec![1],
                caller: None,
                idle_callers: Vec::new(),
            }),
            5 => Operation::SetSuspension(SetSuspension { fleet, message: Some(mark) }),
            6 => Operation::DeleteAgent(DeleteAgent { agent }),
            7 => Operation::DeleteFleet(DeleteFleet { fleet }),
            _ => Operation::PurgeFleet(PurgeFleet { fleet, agents: 1 }),
        };
        let if_ids = Vec::from_iter(self.states_ids.then_some(id));
        let call = Command { if_ids, ..command(operation) };
        self.workers.iter_mut().for_each(|calls| calls.push((customer, call.clone())));
        self.deliver(0, usize::MAX, false);
    }

    /// Sends one of a worker's calls, which may be very old.
    fn deliver(&mut self, worker: usize, position: usize, is_repeated_later: bool) {
        let calls = &mut self.workers[worker];
        let Some(last) = calls.len().checked_sub(1) else { return };
        let (customer, call) = calls[position.min(last)].clone();
        if !is_repeated_later {
            calls.remove(position.min(last));
        }
        let before = self.others_than(customer);
        if let Err(refusal) = self.cluster.send(&call) {
            self.refusals.insert(refusal.reason());
        }
        assert!(before == self.others_than(customer), "a successor is harmed by {call:?}");
    }

    /// Describes the fleets of all other customers.
    fn others_than(&self, customer: u64) -> BTreeMap<FleetName, String> {
        let state = &self.cluster.state;
        let others = state.fleets().keys().filter(|it| self.customer_of(it) != Some(customer));
        let describe = |name: &FleetName| {
            let agents = state.live_agents(name).count();
            let facts = (agents, state.is_purging(name), state.suspension(name));
            (name.clone(), format!("{facts:?}"))
        };
        others.map(describe).collect()
    }

    /// Lets the nodes confirm stops, and the leader take some steps of each purge.
    fn settle(&mut self, steps: u8) {
        let agents = self.cluster.state.agents().values();
        let stopping = agents.filter(|it| it.lifecycle == Lifecycle::Deleting);
        for id in stopping.map(|it| it.id.clone()).collect::<Vec<_>>() {
            stopped(&mut self.cluster.state, &id, None);
        }
        for name in (0..steps).flat_map(|_| 0..NAMES) {
            if self.cluster.state.is_purging(&fleet(name)) {
                self.cluster.send(&next_of_purge(&self.cluster.state, name)).unwrap();
            }
        }
    }

    fn assert_no_foreign_data(&self) {
        let state = &self.cluster.state;
        for name in state.fleets().keys() {
            let mark = format!("c{}", self.customer_of(name).unwrap());
            let secrets = state.fleet_secrets(name).map(|it| it.name.to_string());
            let grants = state.grants_for(name).map(|it| it.name.to_string());
            let tasks = state.tasks_before(u64::MAX).filter(|it| it.agent.fleet == *name);
            for found in secrets.chain(grants).chain(tasks.map(|it| it.terms.submitter.clone())) {
                assert!(found == mark, "foreign data: {name} of {mark} has {found}");
            }
        }
    }
}

/// Runs random histories. Returns the number of lives and the refusals, or the failure.
fn run_histories(rules: u32, states_ids: bool) -> Result<(usize, BTreeSet<&'static str>), String> {
    let config = ProptestConfig {
        failure_persistence: None,
        cases: 12,
        max_shrink_iters: 0,
        ..ProptestConfig::default()
    };
    let seen = std::cell::RefCell::new((0, BTreeSet::new()));
    let run = |steps: Vec<[u8; 3]>| {
        let mut shop = Shop {
            cluster: Cluster::new(rules),
            states_ids,
            workers: Default::default(),
            lives: Vec::new(),
            refusals: BTreeSet::new(),
        };
        for [kind, a, b] in steps {
            match kind % 16 {
                0..3 => shop.sign_up(a % NAMES),
                3..9 => shop.order(a % NAMES, b),
                9..13 => shop.deliver(usize::from(a % 4 > 0), usize::from(b % 32), a > 128),
                13..15 => shop.settle(a % 8),
                // A new leader has only the stored records.
                _ => shop.cluster.state = State::restore(shop.cluster.state.records()),
            }
            shop.assert_no_foreign_data();
        }
        let (lives, refusals) = &mut *seen.borrow_mut();
        *lives += shop.lives.len();
        refusals.append(&mut shop.refusals);
        Ok(())
    };
    let histories = prop::collection::vec(any::<[u8; 3]>(), 600);
    let result = TestRunner::new(config).run(&histories, run);
    result.map_err(|failure| format!("{:.300}", failure.to_string()))?;
    Ok(seen.into_inner())
}

#[test]
fn no_life_sees_foreign_data_or_harms_its_successor() {
    let (lives, refusals) = run_histories(RULES, true).unwrap();
    assert!(lives >= 200, "only {lives} lives");
    for reason in ["FLEET_HAS_REMAINS", "FLEET_PURGING", "ID_MISMATCH"] {
        assert!(refusals.contains(reason), "no history met {reason}");
    }
}

#[test]
fn the_lives_go_wrong_without_ids_or_under_the_rules_of_the_last_release() {
    for (rules, states_ids) in [(RULES, false), (13, true)] {
        let failure = run_histories(rules, states_ids).unwrap_err();
        assert!(
            ["foreign data", "is harmed", "used again"].iter().any(|it| failure.contains(it)),
            "{failure}"
        );
    }
}

#[test]
fn an_adoption_brings_secrets_but_no_grant_whichever_release_deleted_the_fleet() {
    for rules in [13, RULES] {
        let mut cluster = Cluster::new(rules);
        // These two await the first fleet of the name.
        cluster.run(secret(&fleet(0), "key")).unwrap();
        cluster.run(Operation::CreateGrant(grant(&fleet(0), "first", 1))).unwrap();
        cluster.run(create(false)).unwrap();
        assert_eq!(cluster.state.grants().len(), 1);
        cluster.run(Operation::DeleteFleet(DeleteFleet { fleet: fleet(0) })).unwrap();

        cluster.rules = RULES;
        cluster.run(Operation::CreateGrant(grant(&fleet(0), "second", 2))).unwrap();
        assert_eq!(cluster.run(create(false)), Err("FLEET_HAS_REMAINS"));
        cluster.run(create(true)).unwrap();
        assert_eq!(cluster.state.fleet_secrets(&fleet(0)).count(), 1);
        assert!(cluster.state.grants().keys().map(fleet_types::GrantName::as_str).eq(["second"]));
    }
}

#[test]
fn a_secret_or_grant_of_an_earlier_release_counts_as_remains() {
    // Releases before 0.6.0 left no mark of a deletion, so the state looks just like this.
    for left in [secret(&fleet(0), "key"), Operation::CreateGrant(grant(&fleet(0), "old", 1))] {
        let mut cluster = Cluster::new(13);
        cluster.run(left).unwrap();
        cluster.rules = RULES;
        cluster.run(secret(&fleet(0), "of-the-next")).unwrap();
        assert_eq!(cluster.run(create(false)), Err("FLEET_HAS_REMAINS"));
        cluster.run(create(true)).unwrap();
    }
}

#[test]
fn a_fleet_without_remains_frees_its_name() {
    let mut cluster = Cluster::new(RULES);
    cluster.run(create(false)).unwrap();
    cluster.run(Operation::DeleteFleet(DeleteFleet { fleet: fleet(0) })).unwrap();
    cluster.run(secret(&fleet(0), "of-the-next")).unwrap();
    cluster.run(create(false)).unwrap();
}

#[test]
fn only_a_renewal_keeps_the_space_of_a_grant() {
    let mut cluster = Cluster::new(RULES);
    let mut make = |id, renews| {
        cluster
            .run(Operation::CreateGrant(CreateGrant { renews, ..grant(&fleet(0), "app", id) }))?;
        Ok(Grant::clone(cluster.state.grants().values().next().unwrap()))
    };
    assert_eq!(make(1, true), Err("GRANT_NOT_FOUND"));
    let (first, renewed) = (make(1, false).unwrap(), make(2, true).unwrap());
    assert!(first.space.is_some() && first.space == renewed.space);

    let revoke = command(Operation::RevokeGrant(RevokeGrant { name: first.name.clone() }));
    let late = Command { if_ids: vec![first.unique_id()], ..revoke.clone() };
    assert_eq!(
        cluster.send(&late),
        Err(Rejection::IdMismatch(alloc::format!("{}", first.unique_id())))
    );
    cluster.send(&Command { if_ids: vec![renewed.unique_id()], ..revoke }).unwrap();
    cluster.run(Operation::CreateGrant(grant(&fleet(0), "app", 3))).unwrap();
    assert_ne!(cluster.state.grants()[&first.name].space, first.space);
}

#[test]
fn an_id_reads_as_it_is_written() {
    for text in ["fleets/a@1-2", "fleets/agents/agents/b@f-0", "grants/app@0123456789ab"] {
        assert_eq!(text.parse::<UniqueId>().unwrap().to_string(), text);
    }
    for text in ["", "fleets/a", "fleets/a@", "a@1", "nodes/1@1", "fleets/a/b@1", "fleets/a@x"] {
        assert!(text.parse::<UniqueId>().is_err(), "{text}");
    }
}
