//! Examples of numbered changes, made from the examples of the single change.

use std::sync::Arc;

use fleet_core::{
    self as core, Operation as Op, Record,
    model::{Edits, Rollout, Rollouts, Settings},
};
use fleet_types::{Revision, Timestamp};

fn rollouts(undo: core::FleetDefinition) -> Rollouts {
    let change = |number, state| Rollout {
        form_of: None,
        number,
        since: Revision(6),
        begun: Timestamp(9),
        ended: Timestamp(10),
        at_once: 2,
        trial_ms: 30_000,
        state,
        why: "exit code 1".into(),
        has_failed: true,
        is_secret: true,
        undoes: 1,
        parts: vec!["fleet.secret_values.openai".into()],
        agents: vec![super::agent().agent],
        agent_count: 4,
    };
    let settings = Settings {
        config: "{}".into(),
        secrets: super::secrets(),
        secret_values: [("openai".parse().unwrap(), 3)].into(),
        restart: 2,
    };
    Rollouts {
        list: vec![change(2, core::ChangeState::Replaced), change(3, core::ChangeState::Undone)],
        owners: [("fleet.restart".into(), 2)].into(),
        undo,
        settings: [(Revision(6), settings)].into(),
    }
}

pub(super) fn records() -> Vec<Record> {
    let numbered = |record| match record {
        Record::Fleet(mut fleet) => {
            fleet.rollouts = Some(Box::new(rollouts(fleet.change.take()?.before)));
            Some(Record::Fleet(fleet))
        }
        Record::Agent(mut agent) if agent.placement.is_some() && agent.inherits.is_none() => {
            agent.edits = Some(Box::new(Edits {
                owners: [("spec.command".into(), 3)].into(),
                undo: Some(Arc::new(super::spec())),
                on_trial: ["spec.command".into()].into(),
                tried: Revision(5),
                owner_digests: Vec::new(),
            }));
            Some(Record::Agent(agent))
        }
        _ => None,
    };
    let held = core::Event {
        serial: 3,
        at: Timestamp(9),
        revision: Revision(6),
        node: None,
        agent: Some(super::agent()),
        what: core::EventKind::ChangeHeld { number: 3, why: "an operator stopped it".into() },
    };
    super::records().into_iter().filter_map(numbered).chain([Record::Event(held.into())]).collect()
}

pub(super) fn operations() -> Vec<Op> {
    let numbered = |operation| match operation {
        Op::ChangeFleet(op) => {
            Some(Op::ChangeFleet(core::ChangeFleet { trial_ms: 9, restart: true, ..op }))
        }
        Op::SetSecret(op) => {
            Some(Op::SetSecret(core::SetSecret { is_stored: true, trial_ms: 9, at_once: 3, ..op }))
        }
        Op::SteerChange(op) => {
            Some(Op::SteerChange(core::SteerChange { number: 3, has_failed: true, ..op }))
        }
        Op::RollAgents(mut op) => {
            (op.agents[0].change, op.agents[0].skips_trial) = (3, true);
            Some(Op::RollAgents(op))
        }
        _ => None,
    };
    super::operations().into_iter().filter_map(numbered).collect()
}
