//! Examples of the settings for compatibility, and of a stated default of attempts.

use fleet_core::{
    Cluster, EventKind, Operation as Op, Record, commands::SetCompatibility, model::Compatibility,
};

use super::{records, tasks};

pub fn changed_record() -> Option<Record> {
    records().into_iter().find_map(|record| {
        let Record::Cluster(cluster) = record else { return None };
        let compatibility =
            Compatibility { results_as_text: false, ..Compatibility::THIRD_RELEASE };
        Some(Record::Cluster(Cluster { compatibility, ..cluster }))
    })
}

pub fn operations() -> Vec<Op> {
    let set = SetCompatibility {
        chats_run_once: Some(true),
        results_as_text: Some(false),
        swap_beside_limit: None,
        cautious_updates: Some(true),
        ..Default::default()
    };
    let submit = tasks::operations().into_iter().find_map(|operation| {
        let Op::SubmitTasks(mut submit) = operation else { return None };
        submit.terms.failures_max = 3;
        submit.terms.states_default_failures = true;
        Some(Op::SubmitTasks(submit))
    });
    vec![Op::SetCompatibility(set), submit.unwrap()]
}

/// Returns a fleet with `trials_ignore_chats`, and a fleet with `refusals_skip_fallbacks`.
pub fn operations_with_keys() -> [Op; 2] {
    let Op::CreateFleet(mut ignoring) = super::routes::operation() else { unreachable!() };
    let mut skipping = ignoring.clone();
    ignoring.models.trials_ignore_chats = true;
    skipping.models.routes.values_mut().last().unwrap().options.refusals_skip_fallbacks = true;
    [ignoring, skipping].map(Op::CreateFleet)
}

/// Returns the event of the migration, fleets with the keys that it sets, and the other new values.
pub fn migrated_records() -> Vec<Record> {
    let mut migrated = Vec::new();
    if let Some(Record::Event(mut event)) =
        records().into_iter().find(|it| matches!(it, Record::Event(_)))
    {
        event.what = EventKind::SettingsMigrated { settings: vec!["chats-run-once".into()] };
        migrated.push(Record::Event(event));
    }
    for operation in operations_with_keys() {
        let fleet = records().into_iter().find(|it| matches!(it, Record::Fleet(_)));
        let (Op::CreateFleet(create), Some(Record::Fleet(mut fleet))) = (operation, fleet) else {
            unreachable!()
        };
        fleet.models = create.models;
        migrated.push(Record::Fleet(fleet));
    }
    for record in migrated.clone().into_iter().take(2) {
        migrated.push(match record {
            Record::Event(mut event) => {
                let (copy, former) = (fleet_types::NodeId(6), fleet_types::NodeId(5));
                event.what = EventKind::HomeCopyUsed { copy, former, behind_ms: 1, is_whole: true };
                Record::Event(event)
            }
            Record::Fleet(mut fleet) => {
                fleet.wants.home.mode = Some(fleet_core::HomeMode::Loose);
                Record::Fleet(fleet)
            }
            _ => unreachable!(),
        });
    }
    assert_eq!(migrated.len(), 5);
    migrated
}
