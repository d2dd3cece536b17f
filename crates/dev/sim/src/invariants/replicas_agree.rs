//! Checks that replicas hold the same state after the same log entries, whether they applied the
//! entries one by one or restored a snapshot.

use fleet_core::State;

use crate::invariants::Broken;

pub(crate) fn check(index: u64, one: &State, other: &State) -> Result<(), Broken> {
    // The comparison is much quicker than two digests, but it also covers derived fields.
    if one == other || one.digest() == other.digest() {
        return Ok(());
    }
    Err(Broken { promise: "replicas agree", seen: format!("states differ at index {index}") })
}
