//! Checks that no two agents on one machine own the same port. The audit also checks all other
//! rules of a valid state.

use fleet_core::{State, audit};

use crate::invariants::Broken;

pub(crate) fn check(state: &State) -> Result<(), Broken> {
    match audit(state).first() {
        None => Ok(()),
        Some(violation) => Err(Broken {
            promise: "ports are disjoint and records sound",
            seen: format!("{}: {}", violation.rule, violation.detail),
        }),
    }
}
