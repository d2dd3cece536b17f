//! Examples of the replacements of HOMEs.

use fleet_core::{
    Operation as Op, Record,
    commands::{AdvanceReplacement, ReplaceHome},
    model::{NewHome, Replacement, ReplacementProgress, ReplacementStage as Stage},
};
use fleet_types::NodeId;

pub fn changed_record() -> Option<Record> {
    super::records().into_iter().find_map(|mut record| {
        let Record::Agent(agent) = &mut record else { return None };
        agent.replacement = Some(Box::new(Replacement {
            id: 7,
            source: NewHome::Upload,
            progress: ReplacementProgress::default(),
            runs_after_success: true,
            runs_after_failure: true,
        }));
        Some(record)
    })
}

pub fn operations() -> Vec<Op> {
    let agent = || "shop/support".parse().unwrap();
    let begin =
        |source| Op::ReplaceHome(ReplaceHome { agent: agent(), id: 7, source, starts: true });
    let advance = |stage| {
        let progress = ReplacementProgress {
            stage,
            node: Some(NodeId(5)),
            replaced: "left-9".into(),
            code: 8,
            reason: "DISK_LOW".into(),
            message: "why".into(),
        };
        Op::AdvanceReplacement(AdvanceReplacement { agent: agent(), id: 7, progress })
    };
    let sources = [NewHome::State(NodeId(5), "daily-1".into()), NewHome::Backup("0f".into())];
    let stages = [Stage::Copying, Stage::Done, Stage::Uncopied, Stage::Failed];
    sources.map(begin).into_iter().chain(stages.map(advance)).collect()
}
