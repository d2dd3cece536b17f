//! Knows the uids that agents of this node can have.

use std::{
    ops::RangeInclusive,
    sync::atomic::{AtomicBool, Ordering},
};

use fleet_types::limits::{AGENT_UIDS, EARLIER_AGENT_UIDS};

/// True if this node has or had an agent of [`EARLIER_AGENT_UIDS`]. Only clusters of earlier
/// versions have such agents. On nodes of other clusters these uids may belong to people or
/// containers.
static HAS_EARLIER: AtomicBool = AtomicBool::new(false);

/// Records that this node has an agent with this uid.
pub fn note_agent_uid(uid: u32) {
    if EARLIER_AGENT_UIDS.contains(&uid) {
        HAS_EARLIER.store(true, Ordering::Relaxed);
    }
}

/// Returns the ranges of uids that only agents can have on this node.
pub fn agent_uids() -> impl Iterator<Item = RangeInclusive<u32>> {
    let earlier = HAS_EARLIER.load(Ordering::Relaxed).then_some(EARLIER_AGENT_UIDS);
    earlier.into_iter().chain([AGENT_UIDS])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uids_of_earlier_clusters_are_agents_only_where_there_are_such_agents() {
        let is_agent = |uid| agent_uids().any(|uids| uids.contains(&uid));
        let (new, earlier) = (*AGENT_UIDS.start(), *EARLIER_AGENT_UIDS.start());
        note_agent_uid(new);
        assert!(is_agent(new) && !is_agent(earlier), "a person may have that uid");
        note_agent_uid(earlier + 7);
        assert!(is_agent(new) && is_agent(earlier) && !is_agent(earlier - 1));
    }
}
