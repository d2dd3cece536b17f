//! Keeps an edit of a fleet's files or variables from carrying out a stopped change.
//!
//! Agents get all files of their fleet as one set, and all variables as another. They could not get
//! a further variable without the stopped value of an earlier one.

use std::collections::BTreeMap;

use fleet_core::{
    ChangeFleet, ChangeState, State,
    model::{Bundle, Shared},
};
use fleet_proto::error::status;
use tonic::{Code, Status};

/// The value of a variable, or the content of a file with its options.
type Value<'a> = (&'a [u8], bool, bool);

fn values(bundle: Option<&Bundle>) -> BTreeMap<&str, Value<'_>> {
    let Some(bundle) = bundle else { return BTreeMap::new() };
    let files = bundle.files.iter().map(|it| (&*it.path, (&*it.content, it.once, it.executable)));
    let variables = bundle.environment.iter();
    files
        .chain(variables.map(|(name, value)| (&**name, (value.as_bytes(), false, false))))
        .collect()
}

/// Returns a name whose stopped value the `new` set has, unless that set corrects any such value.
fn carried_along([before, stopped, new]: [Option<&Bundle>; 3]) -> Option<&str> {
    let [before, stopped, new] = [before, stopped, new].map(values);
    let names = before.keys().chain(stopped.keys()).copied();
    let changed: Vec<&str> = names.filter(|name| before.get(name) != stopped.get(name)).collect();
    let is_corrected = changed.iter().any(|name| new.get(name) != stopped.get(name));
    changed.first().copied().filter(|_| !is_corrected)
}

/// Refuses an edit that would bring the values of a stopped change along. `stated` has the sets of
/// the edit that are not stored yet.
pub(super) fn check_none_carried(
    state: &State,
    op: &ChangeFleet,
    stated: &[Bundle],
) -> Result<(), Status> {
    let Some(fleet) = state.fleets().get(&op.fleet).filter(|_| !op.agents_only) else {
        return Ok(());
    };
    let Some(rollouts) = &fleet.rollouts else { return Ok(()) };
    let bundle = |digest: &str| {
        stated.iter().find(|it| it.digest == digest).or_else(|| state.bundle(&op.fleet, digest))
    };
    let sets: [&Shared; 3] = [&rollouts.undo.shared, &fleet.shared, &op.shared];
    let fields = [
        ("fleet.files", sets.map(|it| it.files.as_str())),
        ("fleet.environment", sets.map(|it| it.environment.as_str())),
    ];
    for (field, digests @ [_, stopped, new]) in fields {
        let number = rollouts.owners.get(field).copied();
        let number =
            number.filter(|it| stopped != new && rollouts.state_of(*it) == ChangeState::Stopped);
        let Some((number, name)) = number.zip(carried_along(digests.map(bundle))) else { continue };
        let fleet = &op.fleet;
        let why = format!(
            "{field}: change {number} of {name:?} has stopped, and this edit would carry it out: correct \
             that value, or first run `fleet-cluster change resume {fleet}` or `change undo {fleet}`"
        );
        let details = [("field", field), ("value", name)];
        return Err(status(Code::FailedPrecondition, "CHANGE_IN_THE_WAY", why, &details));
    }
    Ok(())
}
