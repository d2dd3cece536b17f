//! Divides a pool of the cluster, so that no fleet can use up the pool for the others.
//!
//! The reserve lies beyond the pool's limit, so that a cluster with one fleet has the whole limit.

/// Returns the amount that a fleet may hold even when a pool with this limit is full.
pub const fn assured(limit: usize) -> usize {
    limit / 64
}

/// Returns the most that a customer's fleet may hold of a pool with this limit.
pub const fn most(limit: usize) -> usize {
    limit / 4
}

/// Returns whether a pool may hold `total`, of which the fleet that asks would hold `own`.
pub const fn has_room(limit: usize, total: usize, own: usize) -> bool {
    total <= limit || own <= assured(limit) && total <= limit + limit / 4
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_fleets_use_the_reserve_and_the_reserve_ends() {
        assert!(has_room(256, 256, 256));
        assert!(!has_room(256, 257, 5));
        assert!(has_room(256, 320, 4));
        assert!(!has_room(256, 321, 1));
    }
}
