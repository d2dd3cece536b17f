//! Agents that stop while they are idle reserve little, and a change starts few of them.

use fleet_types::{NodeId, Resources};

use super::{
    fixed_hosts::{NO_TRIAL, steer_latest},
    fixtures::{PLAIN, Size, asking, cluster, command, create, fleet, sized},
};
use crate::{
    model::{Bot, BotChannel, Idle},
    scheduler::{
        change::{Exit, Hosts, Report, Watch, next},
        eligible::check_size,
        planner::Planner,
    },
    *,
};

const SIZE: Size = Size { ports: 4_999, memory_gib: 4, rack: 0, version: 1 };

fn stopping(memory_mib: u64) -> AgentSpec {
    let mut spec: AgentSpec = AgentSpec { idle: Some(Idle::Stop), ..asking(PLAIN) };
    spec.wants.requests.memory_bytes = memory_mib << 20;
    spec
}

/// Creates an agent where the planner wants it. Returns whether it got a node.
fn place(state: &mut State, number: usize, spec: AgentSpec) -> bool {
    let to: Option<NodeId> = Planner::new(state).choose(&fleet(0), &spec);
    let name: String = format!("a{number:04}");
    create(state, 2_000 + number as u64, fleet(0), &name, to, spec, Admission::SurviveLoss)
        .unwrap();
    state.unplaced().next().is_none()
}

#[test]
fn a_thousand_fit_into_4_gib_without_swap_also_after_a_loss() {
    let (mut state, nodes) = cluster(&[SIZE; 2]);
    assert!((0..1_000).all(|number| place(&mut state, number, stopping(130))));
    assert_eq!(state.placed_on(nodes[0]).len(), 500);
    super::fixtures::lose(&mut state, nodes[0]);
    assert_eq!(state.placed_on(nodes[1]).len(), 1_000);
    assert_eq!(audit(&state), vec![]);
}

#[test]
fn the_whole_memory_of_one_agent_must_be_unreserved() {
    let (mut state, _) = cluster(&[SIZE]);
    assert!(check_size(&state, &"a".parse().unwrap(), &stopping(5_000)).is_err());
    assert!(place(&mut state, 0, AgentSpec { idle: None, ..stopping(3_000) }));
    assert!(place(&mut state, 1, stopping(500)));
    assert!(!place(&mut state, 2, stopping(2_000)));
}

#[test]
fn a_bot_that_polls_reserves_everything() {
    let with_webhook = |webhook: &str| {
        let channel = BotChannel { webhook: webhook.into(), ..BotChannel::default() };
        let bot = Bot { channels: vec![("telegram".into(), channel)], ..Bot::default() };
        AgentSpec { bot: Some(bot.into()), ..stopping(128) }.reserved()
    };
    let of = |mib: u64, cpu_millis: u64| Resources {
        memory_bytes: mib << 20,
        cpu_millis,
        resting_memory_bytes: mib << 20,
    };
    assert_eq!([with_webhook(""), with_webhook("https://a.test")], [of(128, 10), of(1, 1)]);
}

#[test]
fn a_node_that_would_run_them_all_cannot_register() {
    let (mut state, nodes) = cluster(&[SIZE]);
    place(&mut state, 0, stopping(130));
    let report = NodeReport { rules: rules::RULES_OF_RESTING - 1, ..sized(SIZE) };
    let storage = state.nodes()[&nodes[0]].storage.clone();
    let register = RegisterNode { node: nodes[0], storage, held: None, report };
    let refusal = apply(&mut state, 3_000, &command(Operation::RegisterNode(register)));
    assert_eq!(refusal, Err(Rejection::TooOld(nodes[0])));
}

#[test]
fn a_node_that_would_call_tools_without_an_approval_cannot_register() {
    let (mut state, nodes) = cluster(&[SIZE]);
    let tools: Vec<_> = vec!["refund".into()];
    let shop = model::BotTools { route: "shop".parse().unwrap(), confirm: tools.clone(), tools };
    let bot = Bot { tools: vec![("shop".into(), shop)], ..Bot::default() };
    place(&mut state, 0, AgentSpec { bot: Some(bot.into()), ..asking(PLAIN) });
    let report = NodeReport { rules: rules::RULES_OF_APPROVALS - 1, ..sized(SIZE) };
    let storage = state.nodes()[&nodes[0]].storage.clone();
    let register = RegisterNode { node: nodes[0], storage, held: None, report };
    let refusal = apply(&mut state, 3_000, &command(Operation::RegisterNode(register)));
    assert_eq!(refusal, Err(Rejection::TooOld(nodes[0])));
}

/// Hosts whose agents rest, and fail if they are started with the command `bad`.
struct Resting;

impl Hosts for Resting {
    fn report(&self, agent: &Agent) -> Report {
        let is_bad: bool = agent.spec.command == ["bad"];
        if is_bad { Report::Parked("exit code 1".into()) } else { Report::Ready }
    }

    fn is_resting(&self, _: &Agent) -> bool {
        true
    }

    fn last_exit(&self, _: &Agent) -> Option<Exit> {
        None
    }

    fn reload_cost(&self, _: &Agent, _: &Definition, _: &Definition) -> Cost {
        Cost::Restart
    }

    fn may_leave(&self, _: &Agent, _: NodeId) -> bool {
        true
    }
}

/// Returns 40 resting agents whose owner has just stated these commands, and this configuration.
fn changed(config: &str, program: impl Fn(usize) -> Option<String>) -> State {
    let (mut state, _) = cluster(&[SIZE; 2]);
    assert!((0..40).all(|number| place(&mut state, number, stopping(130))));
    let agents = (0..40).filter_map(|number| {
        let spec = AgentSpec { command: vec![program(number)?], ..stopping(130) };
        Some(ChangedAgent { name: format!("a{number:04}").parse().unwrap(), stated: None, spec })
    });
    let change: Operation = super::change::change(config, agents.collect());
    apply(&mut state, 3_000, &command(change)).unwrap();
    state
}

/// Lets the changes run as far as they can. Returns how many agents had a trial, and how many none.
fn roll(state: &mut State, first_index: u64) -> [usize; 2] {
    let mut counts: [usize; 2] = [0, 0];
    for index in first_index..first_index + 50 {
        let of: &Fleet = &state.fleets()[&fleet(0)];
        for operation in next(state, of, &mut Watch::default(), &Resting, &NO_TRIAL) {
            if let Operation::RollAgents(roll) = &operation {
                roll.agents.iter().for_each(|it| counts[usize::from(it.skips_trial)] += 1);
            }
            apply(state, index, &command(operation)).unwrap();
        }
    }
    assert_eq!(audit(state), vec![]);
    counts
}

#[test]
fn one_member_tries_a_change_and_its_undo_for_all() {
    let mut state: State = changed(r#"{"a":1}"#, |_| Some("new".into()));
    assert_eq!(roll(&mut state, 3_001), [1, 39]);
    assert!(state.agents().values().all(|it| it.spec.command == ["new"]));
    let undo: Operation = steer_latest(&state, &fleet(0), ChangeStep::Undo).unwrap();
    apply(&mut state, 4_000, &command(undo)).unwrap();
    assert_eq!(roll(&mut state, 4_001), [1, 39]);
    assert!(state.agents().values().all(|it| it.spec.command == stopping(130).command));
}

#[test]
fn each_different_edit_has_a_trial() {
    let mut groups: State = changed("", |number| Some(format!("group {}", number / 20)));
    assert_eq!(roll(&mut groups, 3_001), [2, 38]);
    let mut singles: State = changed("", |number| Some(format!("own {number}")));
    assert_eq!(roll(&mut singles, 3_001), [40, 0]);
    // The first agent has proved the configuration, but not the command.
    let mut mixed: State = changed(r#"{"a":1}"#, |number| (number == 7).then(|| "own".into()));
    assert_eq!(roll(&mut mixed, 3_001), [2, 38]);
}

#[test]
fn a_bad_edit_reaches_no_agent_without_a_trial() {
    let mut state: State = changed("", |n| Some(if n < 20 { "good" } else { "bad" }.into()));
    assert_eq!(roll(&mut state, 3_001), [2, 19]);
    assert!(state.agents().values().all(|it| it.spec.command != ["bad"]));
}
