//! Examples of the settings for compatibility, and of a stated default of attempts.

use fleet_core::{
    Cluster, Operation as Op, Record, commands::SetCompatibility, model::Compatibility,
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
