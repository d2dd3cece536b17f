//! Conditions of nodes, and the remedies for them.

use std::collections::BTreeMap;

use fleet_types::{AgentClass, AgentId, NodeId, Owner, Timestamp};

use crate::{
    model::{ConditionKind, Health, ModelApi, ModelRoute, Phase, Provider, RouteOptions, Standing},
    scheduler::{
        healing::{self, Call, Facts, Hindrance, Pending, Remedy, Signs, Waits},
        homes::{Homes, KnownHome},
        moves,
        planner::Planner,
        rebalance::Arriving,
    },
    tests::fixtures::*,
    *,
};

const SIZE: Size = Size { ports: 100, memory_gib: 8, rack: 0, version: 1 };
const URL: &str = "https://provider.example";
const WAITS: Waits = Waits { sick_after_ms: 15_000, sound_after_ms: 60_000 };

/// Four nodes. Node 0 has `f0/a`, which needs the provider, and `f1/b`. Node 1 has their copies.
struct World {
    state: State,
    nodes: Vec<NodeId>,
    signs: BTreeMap<NodeId, Signs>,
    pending: Pending,
    now: Timestamp,
    copied: Timestamp,
    is_minority: bool,
    has_direct_channel: bool,
}

fn agent_a() -> AgentId {
    "f0/a".parse().unwrap()
}

impl World {
    fn new(edit_a: fn(&mut AgentSpec)) -> Self {
        let (mut state, nodes) = cluster(&[Size { rack: 1, ..SIZE }, SIZE, SIZE, SIZE]);
        let mut routed = state.fleets()[&fleet(0)].clone();
        let route = ModelRoute {
            api: ModelApi::OpenAi,
            provider: Provider::Url(URL.into()),
            secret: None,
            options: RouteOptions::default(),
        };
        routed.models.routes.insert("main".parse().unwrap(), route);
        state.put_fleet(routed);
        let mut edited = asking(PLAIN);
        edit_a(&mut edited);
        for (number, name, spec) in [(0, "a", edited), (1, "b", asking(PLAIN))] {
            let node = Some(nodes[0]);
            create(&mut state, 2_000, fleet(number), name, node, spec, Admission::Unchecked)
                .unwrap();
        }
        let now = NOW.plus_ms(10_000_000);
        let mut world = Self {
            state,
            nodes,
            signs: BTreeMap::new(),
            pending: Pending::default(),
            now,
            copied: now,
            is_minority: true,
            has_direct_channel: false,
        };
        (0..4).for_each(|node| world.repair(node));
        world.pass(1);
        world
    }

    fn signs(&mut self, node: usize) -> &mut Signs {
        self.signs.entry(self.nodes[node]).or_default()
    }

    fn repair(&mut self, node: usize) {
        let calls = [(self.nodes[(node + 1) % 4], Call::Works)].into();
        *self.signs(node) =
            Signs { calls, providers: [(URL.into(), Ok(()))].into(), ..Signs::default() };
    }

    fn cut_uplink(&mut self, node: usize) {
        self.signs(node).providers.insert(URL.into(), Err("no answer".into()));
    }

    fn block(&mut self, callers: usize) {
        let blocked = |id: &NodeId| (*id, Call::Blocked("no answer".into()));
        self.signs(0).calls = self.nodes[1..=callers].iter().map(blocked).collect();
    }

    fn commit(&mut self, operation: Operation) {
        apply(&mut self.state, 4_000, &Command { at: self.now, ..command(operation) }).unwrap();
    }

    fn set_policy(&mut self, rule: MoveRule, lost_percent_max: u8, heals: bool) {
        let policy = MovePolicy { rule, lost_percent_max, heals, retries_parked: true };
        self.commit(Operation::SetMovePolicy(SetMovePolicy { policy }));
    }

    fn list(&mut self, keepers: &[NodeId]) {
        let generation = self.state.agent(&agent_a()).unwrap().generation;
        let lists = vec![commands::NewList { agent: agent_a(), generation, nodes: keepers.into() }];
        let Node { id: node, epoch, .. } = self.state.nodes()[&self.nodes[0]];
        self.commit(Operation::SetCopyLists(commands::SetCopyLists {
            node,
            epoch,
            stamp: 1,
            lists,
        }));
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now = self.now.plus_ms(1_000);
            let Self { state, signs, pending, now, .. } = self;
            let found = healing::diagnose(state, signs, pending, WAITS, *now, now.0);
            self.is_minority = found.is_minority;
            found.changes.into_iter().for_each(|set| self.commit(Operation::SetHealth(set)));
        }
    }

    fn change_leader(&mut self) {
        self.state = State::restore(self.state.records());
        self.pending = Pending::default();
    }

    fn health(&self) -> &Health {
        &self.state.nodes()[&self.nodes[0]].health
    }

    fn remedy(&self) -> Remedy {
        let copy = |agent: &Agent| KnownHome {
            round: (0, 0),
            acknowledged: (0, 0),
            is_behind: false,
            node: self.nodes[1],
            owner: Owner::Present,
            generation: agent.generation,
            is_copy: true,
            is_final: false,
            current: self.copied,
        };
        let known =
            self.state.agents().values().map(|it| (it.id.clone(), vec![copy(it)])).collect();
        let facts = Facts {
            signs: &self.signs,
            homes: &Homes { known, is_complete: true, ..Homes::default() },
            is_minority: self.is_minority,
            silent: &[],
            leader: self.nodes[2],
            lease_end: self.now.plus_ms(11_000),
            acknowledges_directly: &|_| self.has_direct_channel,
        };
        healing::plan(&self.state, &facts).remove(&self.nodes[0]).unwrap_or_default()
    }

    fn plan(&self) -> moves::Plan {
        let arriving = Arriving::new();
        let sound = moves::Facts::of_sound_cluster(self.now, &arriving);
        moves::plan(&self.state, &moves::Facts { sick: &self.remedy().requests, ..sound })
    }

    fn evictions(&self) -> Vec<Eviction> {
        self.plan().moves.into_iter().map(|(_, it)| it).collect()
    }

    fn assert_stays(&self, why: &Hindrance) {
        let homeless = self.plan().waits.pop().map(|(_, agent, _)| Hindrance::NoRoom(agent));
        let Remedy { hindrance, fences, .. } = self.remedy();
        assert_eq!((hindrance.or(homeless).as_ref(), fences), (Some(why), false));
        assert_eq!(self.evictions(), []);
    }
}

#[test]
fn only_a_lasting_fault_moves_agents_and_only_the_affected_ones() {
    let mut world = World::new(|_| {});
    for _ in 0..2 {
        world.repair(0);
        world.pass(1);
        world.cut_uplink(0);
        world.pass(15);
        assert_eq!(world.remedy(), Remedy::default());
    }
    world.pass(1);
    let moves: Vec<_> = world.evictions().into_iter().map(|it| (it.agent, it.to)).collect();
    assert_eq!(moves, [(agent_a(), Some(world.nodes[1]))]);
    assert_eq!(healing::unfit_to_lead(&world.state, &world.signs, true), [world.nodes[0]].into());
    world.repair(0);
    assert_eq!(world.remedy(), Remedy::default(), "the stored condition alone moves nobody");
}

#[test]
fn an_outage_of_the_provider_a_slow_disk_and_a_single_caller_make_no_node_sick() {
    let mut world = World::new(|_| {});
    (0..4).for_each(|node| world.cut_uplink(node));
    world.block(1);
    world.signs(0).sync_ms = Some(400);
    world.pass(60);
    let kinds: Vec<_> = world.health().conditions.iter().map(|it| it.kind).collect();
    assert_eq!(kinds, [ConditionKind::DiskSlow]);
    assert_eq!(world.health().standing, Standing::Trusted);
}

#[test]
fn the_condition_of_a_slow_disk_says_which_disk_is_slow() {
    for (are_homes_slowest, disk) in [(true, "HOMEs"), (false, "data directory")] {
        let mut world = World::new(|_| {});
        world.signs(0).sync_ms = Some(700);
        world.signs(0).are_homes_slowest = are_homes_slowest;
        world.pass(60);
        assert_eq!(
            world.health().conditions[0].detail,
            format!("a sync of the {disk} took 700 ms")
        );
    }
}

#[test]
fn no_agent_stops_that_must_stay_or_cannot_start_elsewhere() {
    let check = |edit: fn(&mut AgentSpec), prepare: fn(&mut World), why: Hindrance| {
        for is_cut_off in [false, true] {
            let mut world = World::new(edit);
            if is_cut_off {
                world.block(2)
            } else {
                world.cut_uplink(0)
            }
            prepare(&mut world);
            world.pass(16);
            world.assert_stays(&why);
        }
    };
    let hold = |world: &mut World| {
        let mut node = world.state.nodes()[&world.nodes[0]].clone();
        node.hold = Some(Hold { lease_ms: 60_000, since: node.revision, ending: false });
        world.state.put_node(node);
    };
    let only_here = |spec: &mut AgentSpec| *spec = asking(Ask { rack: Some(1), ..PLAIN });
    check(only_here, |_| {}, Hindrance::NoRoom(agent_a()));
    check(|it| it.wants.home.mode = Some(HomeMode::Local), |_| {}, Hindrance::LocalHome(agent_a()));
    check(|_| {}, hold, Hindrance::Held);
    check(|_| {}, |it| it.set_policy(MoveRule::Always, 50, false), Hindrance::SwitchedOff);
    check(|_| {}, |it| it.set_policy(MoveRule::Never, 50, true), Hindrance::FailoverPaused);
}

#[test]
fn only_a_fence_needs_a_minority_and_a_missing_provider_leaves_the_node_open() {
    let mut world = World::new(|_| {});
    world.cut_uplink(0);
    world.signs(3).full_disk = Some("/srv".into());
    world.pass(16);
    assert_eq!(world.evictions().len(), 1);
    assert!(crate::model::is_trusted(&world.state.nodes()[&world.nodes[0]]));
    world.block(2);
    world.pass(16);
    world.assert_stays(&Hindrance::NoMinority);
}

#[test]
fn a_pinned_agent_stays_but_forbids_no_fence() {
    let mut world = World::new(|spec| spec.class = AgentClass::Pinned);
    world.cut_uplink(0);
    world.pass(16);
    world.assert_stays(&Hindrance::Class(agent_a(), AgentClass::Pinned));
    world.block(2);
    world.pass(16);
    assert!(world.remedy().fences);
}

#[test]
fn a_fence_that_could_cost_a_message_or_strand_an_agent_is_left_out() {
    let check = |edit: fn(&mut AgentSpec), prepare: fn(&mut World), why: Hindrance| {
        let mut world = World::new(edit);
        world.block(2);
        prepare(&mut world);
        world.pass(16);
        world.assert_stays(&why);
    };
    let no_copy = || Hindrance::NoCopy(agent_a());
    let sticky = Hindrance::Class(agent_a(), AgentClass::Sticky);
    check(|it| it.class = AgentClass::Sticky, |_| {}, sticky);
    check(|it| it.wants.home.mode = Some(HomeMode::Exact), |_| {}, no_copy());
    // The copy is 55 s old now, and too old at the end of the lease.
    check(|_| {}, |it| it.pass(38), no_copy());
    // The lost node was the keeper with the latest messages.
    let lose_keeper = |it: &mut World| {
        it.list(&[it.nodes[3]]);
        lose(&mut it.state, it.nodes[3]);
    };
    check(|_| {}, lose_keeper, no_copy());
    check(|_| {}, |it| it.list(&[]), Hindrance::Unconfirmed);
    check(|_| {}, |it| it.has_direct_channel = true, Hindrance::DirectChannel(agent_a()));
    check(|_| {}, |it| it.set_policy(MoveRule::Automatic, 10, true), Hindrance::FailoverPaused);
}

#[test]
fn a_new_leader_does_not_wait_again_for_a_node_that_has_missed_calls_for_long() {
    let mut world = World::new(|_| {});
    world.signs(0).uncalled_ms = 15_000;
    world.pass(1);
    assert!(!world.health().is_sick(), "the present calls work");
    world.block(2);
    world.pass(1);
    assert!(world.remedy().fences);
}

#[test]
fn a_new_leader_keeps_a_node_closed_until_a_call_works() {
    let mut world = World::new(|_| {});
    world.block(2);
    world.pass(16);
    world.change_leader();
    world.signs.clear();
    world.pass(60);
    assert!(!accepts_agents(&world.state.nodes()[&world.nodes[0]]));
    world.repair(0);
    world.pass(16);
    assert!(accepts_agents(&world.state.nodes()[&world.nodes[0]]));
}

#[test]
fn each_relapse_doubles_the_probation_across_leaders_until_a_sound_hour() {
    let mut world = World::new(|_| {});
    for (calm_s, probation_s) in [(0, 60), (0, 120), (3_000, 240), (3_600, 60)] {
        world.pass(calm_s);
        world.cut_uplink(0);
        world.pass(16);
        world.repair(0);
        world.pass(16);
        world.change_leader();
        world.pass(probation_s - 1);
        assert_eq!(world.health().standing, Standing::Avoided);
        world.pass(1);
        assert_eq!(world.health().standing, Standing::Trusted);
    }
}

#[test]
fn a_node_that_keeps_dying_is_the_last_choice_until_an_operator_opens_it() {
    let mut world = World::new(|_| {});
    let node = world.nodes[0];
    for probation_ms in [0, 0, 240_000, 480_000] {
        lose(&mut world.state, node);
        world.pass(1);
        world.change_leader();
        register(&mut world.state, node, sized(Size { rack: 1, ..SIZE }));
        world.pass(1);
        assert_eq!(world.health().probation_ms, probation_ms);
    }
    let mut planner = Planner::new(&world.state);
    assert!((0..8).all(|_| planner.choose(&fleet(1), &asking(PLAIN)) != Some(node)));
    assert_eq!(planner.choose(&fleet(1), &asking(Ask { rack: Some(1), ..PLAIN })), Some(node));
    let open = SetSchedulable { node, schedulable: Schedulable::Open, drain: None };
    world.commit(Operation::SetSchedulable(open));
    world.pass(1);
    assert_eq!(world.health().phase, Phase::Sound);
}

#[test]
fn a_missing_runtime_stays_a_condition_after_the_agents_have_left() {
    let mut world = World::new(|_| {});
    let bare = NodeReport { runtimes: BTreeMap::new(), ..sized(SIZE) };
    register(&mut world.state, world.nodes[0], bare);
    world.pass(16);
    let agents = world.evictions();
    assert_eq!(agents.len(), 2);
    let evict = EvictAgents { agents: agents.clone(), cause: Cause::SickNode };
    world.commit(Operation::EvictAgents(evict));
    agents.iter().for_each(|it| stopped(&mut world.state, &it.agent, it.to));
    world.pass(3_500);
    assert!(world.health().is_sick());
    world.pass(200);
    assert_eq!(world.health().phase, Phase::Sound);
}

#[test]
fn long_probations_leave_the_agents_half_of_the_nodes() {
    let mut world = World::new(|_| {});
    for round in 0..4 {
        let failing = if round == 0 { 2..4 } else { 1..4 };
        failing.for_each(|node| world.signs(node).full_disk = Some("/srv".into()));
        world.pass(17);
        (1..4).for_each(|node| world.repair(node));
        world.pass(17);
    }
    let trusted = |world: &World| {
        let nodes = world.nodes.iter().map(|id| &world.state.nodes()[id]);
        nodes.map(crate::model::is_trusted).collect::<Vec<_>>()
    };
    assert_eq!(trusted(&world), [true, false, false, false]);
    world.pass(60);
    assert_eq!(trusted(&world), [true, true, false, false]);
}
