//! An example of the command that stores values under a new key.

use fleet_core::{
    Operation, SealedPlace,
    commands::{Reseal, Resealed},
    model::TextKey,
};
use fleet_types::TaskId;

use super::agent;

pub fn operations() -> [Operation; 1] {
    let places = [
        SealedPlace::Secret(agent().fleet, "openai".parse().unwrap(), 3),
        SealedPlace::BackupTarget,
        SealedPlace::Notifier("chat".parse().unwrap()),
        SealedPlace::Schedule((agent().fleet, "daily".parse().unwrap())),
        SealedPlace::Text(TextKey::Prompt(TaskId(4))),
        SealedPlace::Text(TextKey::Result(TaskId(5))),
        SealedPlace::Webhook(agent(), 6),
    ];
    let value = |place| Resealed { place, previous_tag: vec![7; 2], sealed: vec![8; 3] };
    [Operation::Reseal(Reseal { values: places.map(value).into() })]
}
