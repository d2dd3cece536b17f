//! Checks that no write is lost silently. The checks see only the writes in each state, and share
//! no code with the decisions.

use crate::Broken;

/// The content of a HOME: the time of each write of the agent, in milliseconds. No two writes have
/// the same time.
pub(super) type Writes = Vec<u64>;

/// Checks that an agent starts with all writes of its `last` run, except those of the last
/// `stated_ms` milliseconds.
pub(super) fn starts_with_what_was_stated(
    last: &Writes,
    start: &Writes,
    stated_ms: u64,
) -> Result<(), Broken> {
    let oldest_lost = last.iter().find(|write| !start.contains(write));
    let Some((oldest, newest)) = oldest_lost.zip(last.last()) else { return Ok(()) };
    if newest - oldest < stated_ms {
        return Ok(());
    }
    let seen = format!("the writes from {oldest} to {newest} are lost; stated were {stated_ms} ms");
    Err(Broken { promise: "an agent starts with what the cluster stated", seen })
}

/// Checks that each write of a replaced copy is still in one of the `kept` states.
pub(super) fn copies_lose_nothing<'a>(
    replaced: &Writes,
    mut kept: impl Iterator<Item = &'a Writes>,
) -> Result<(), Broken> {
    if kept.any(|state| replaced.iter().all(|write| state.contains(write))) {
        return Ok(());
    }
    let seen = format!("no state has all {} writes of the replaced copy", replaced.len());
    Err(Broken { promise: "only a successor replaces a copy", seen })
}
