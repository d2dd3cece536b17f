//! Promises to callers of the API: a repeated request is recognised, a refusal names its reason,
//! and a missing field does no harm.

use fleet_types::{
    AgentId, Timestamp,
    limits::{REQUESTS_REMEMBERED_MAX, REQUESTS_REMEMBERED_MIN, REQUESTS_REMEMBERED_MS},
};

use crate::{
    rules::RULES_OF_REQUEST_TIMES,
    tests::fixtures::{PLAIN, Size, asking, cluster, command, create, fleet, with_nodes},
    *,
};

const ROOMY: Size = Size { ports: 399, memory_gib: 64, rack: 0, version: 1 };

/// Applies a small request with its own id, under a version of the rules and at a given time.
fn ask(rules: u32, state: &mut State, number: usize, at: Timestamp) {
    let operation = Operation::SetMovePolicy(SetMovePolicy { policy: MovePolicy::default() });
    let request = Some(Request { id: format!("r{number}").parse().unwrap(), fingerprint: 1 });
    let index = 1_000 + u64::try_from(number).unwrap();
    apply_by(
        rules,
        state,
        index,
        &Command {
            at,
            request,
            operation,
            audit: None,
            by_admin: false,
            planned_at: None,
            if_ids: Vec::new(),
        },
    )
    .unwrap();
}

#[test]
fn a_request_is_known_again_for_ten_minutes_however_many_follow() {
    let (mut state, _) = with_nodes(1);
    let begin = Timestamp(1_000_000);
    let many = 2 * REQUESTS_REMEMBERED_MIN;
    (0..many).for_each(|number| ask(RULES, &mut state, number, begin));
    assert_eq!(state.requests().len(), many);
    let almost = Timestamp(begin.0 + REQUESTS_REMEMBERED_MS - 1);
    ask(RULES, &mut state, many, almost);
    assert_eq!(state.requests().len(), many + 1);
    for number in many + 1..many + 30 {
        ask(RULES, &mut state, number, begin.plus_ms(REQUESTS_REMEMBERED_MS));
    }
    assert_eq!(state.requests().len(), REQUESTS_REMEMBERED_MIN, "the others are over");
    assert!(state.requests().contains_key(&format!("r{many}").parse().unwrap()));
    assert_eq!(audit(&state), vec![]);
}

#[test]
fn requests_are_forgotten_past_a_number_of_them() {
    let (mut state, _) = with_nodes(1);
    (0..REQUESTS_REMEMBERED_MAX + 5)
        .for_each(|number| ask(RULES, &mut state, number, Timestamp(7)));
    assert_eq!(state.requests().len(), REQUESTS_REMEMBERED_MAX);
    assert!(!state.requests().contains_key(&"r4".parse().unwrap()));
    assert!(state.requests().contains_key(&"r5".parse().unwrap()));
}

#[test]
fn voters_of_the_last_release_forget_as_they_did() {
    let (mut state, _) = with_nodes(1);
    let many = REQUESTS_REMEMBERED_MIN + 5;
    (0..many).for_each(|number| ask(RULES_OF_REQUEST_TIMES - 1, &mut state, number, Timestamp(7)));
    assert_eq!(state.requests().len(), REQUESTS_REMEMBERED_MIN);
    assert!(state.requests().values().all(|request| request.at == Timestamp(0)));
}

#[test]
fn an_agent_that_is_being_deleted_is_not_taken_for_the_new_one() {
    let (mut state, nodes) = cluster(&[ROOMY]);
    let make = |state: &mut State| {
        let unchecked = Admission::Unchecked;
        create(state, 2_000, fleet(0), "a", Some(nodes[0]), asking(PLAIN), unchecked)
    };
    make(&mut state).unwrap();
    let agent: AgentId = "f0/a".parse().unwrap();
    assert_eq!(make(&mut state), Err(Rejection::AgentExists(agent.clone())));
    let delete = Operation::DeleteAgent(DeleteAgent { agent: agent.clone() });
    apply(&mut state, 2_001, &command(delete)).unwrap();
    assert_eq!(make(&mut state), Err(Rejection::AgentDeleting(agent)));
}

#[test]
fn an_agent_that_a_call_names_twice_does_not_exist() {
    let (mut state, _) = cluster(&[ROOMY]);
    let draft = AgentDraft {
        name: "a".parse().unwrap(),
        spec: asking(PLAIN),
        desired: Desired::Running,
        node: None,
    };
    let agents = vec![draft.clone(), draft];
    let twice = CreateAgents { fleet: fleet(0), agents, admission: Admission::Unchecked };
    let refused = apply(&mut state, 2_000, &command(Operation::CreateAgents(twice))).unwrap_err();
    assert_eq!(refused, Rejection::AgentNamedTwice("f0/a".parse().unwrap()));
    assert_eq!(refused.kind(), Kind::InvalidArgument);
}

#[test]
fn a_share_of_lost_nodes_that_nobody_named_does_not_switch_failover_off() {
    let (mut state, _) = with_nodes(3);
    let mut moves = |rule, lost_percent_max, lost| {
        let policy = MovePolicy { rule, lost_percent_max, heals: true, retries_parked: false };
        let set = Operation::SetMovePolicy(SetMovePolicy { policy });
        apply(&mut state, 2_000, &command(set)).unwrap();
        is_failover_allowed(&state, lost)
    };
    assert!(moves(MoveRule::Automatic, 0, 1), "one of three is less than half");
    assert!(!moves(MoveRule::Automatic, 0, 2));
    assert!(!moves(MoveRule::Automatic, 20, 1));
    assert!(!moves(MoveRule::Never, 0, 1));
}
