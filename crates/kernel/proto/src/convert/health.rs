//! The conditions of nodes, as API messages and in words.

use fleet_core::model::{Condition, ConditionKind, Health, Phase};

use super::api::timestamp;
use crate::v1::{NodeCondition, node_condition::Kind};

/// Returns the words that follow the name of a node with this kind of fault.
pub fn fault(kind: ConditionKind) -> &'static str {
    match kind {
        ConditionKind::DiskFailed => "has a disk that takes no writes",
        ConditionKind::Unreachable => "takes no calls from other nodes",
        ConditionKind::PacketsLost => "loses large packets",
        ConditionKind::DiskFull => "has a disk that is full of other programs' files",
        ConditionKind::ProviderUnreachable => "fails to reach a provider that other nodes reach",
        ConditionKind::RuntimeMissing => "lacks a runtime that its agents need",
        ConditionKind::DiskSlow => "has a slow disk",
    }
}

/// The words that follow the name of a node whose daemon can open no further file or socket.
pub const OUT_OF_FILES: &str = "has run out of open files";

/// Returns whether an error says that a process can open no further file or socket.
pub fn lacks_files(error: &str) -> bool {
    // Linux writes the first letter in upper case, and our own sentences in lower case.
    error.contains("oo many open files")
}

/// Like [`fault`], with the measurement.
pub fn describe(condition: &Condition) -> String {
    let fault = if lacks_files(&condition.detail) { OUT_OF_FILES } else { fault(condition.kind) };
    format!("{fault} ({})", condition.detail)
}

pub(super) fn condition(condition: &Condition) -> NodeCondition {
    let kind = match condition.kind {
        ConditionKind::DiskFailed => Kind::DiskFailed,
        ConditionKind::Unreachable => Kind::Unreachable,
        ConditionKind::PacketsLost => Kind::PacketsLost,
        ConditionKind::DiskFull => Kind::DiskFull,
        ConditionKind::ProviderUnreachable => Kind::ProviderUnreachable,
        ConditionKind::RuntimeMissing => Kind::RuntimeMissing,
        ConditionKind::DiskSlow => Kind::DiskSlow,
    };
    let start_time = Some(timestamp(condition.since));
    NodeCondition { kind: kind.into(), message: describe(condition), start_time }
}

pub(super) fn probation_end(health: &Health) -> Option<prost_types::Timestamp> {
    (health.phase == Phase::Probation).then(|| timestamp(health.since.plus_ms(health.probation_ms)))
}
