//! Compares numbers of agents or copies on nodes of different sizes.

/// Unit of a size, in bytes. It is coarse, because equal machines report slightly different memory.
const UNIT_BYTES: u64 = 256 << 20;
/// Largest size, in units: 4 TiB.
const UNITS_MAX: u64 = 1 << 14;
/// Size of a node that reports no memory, in units: 16 GiB.
const UNITS_UNKNOWN: u64 = 64;

/// Returns the size of a node with this much memory for agents. The size is at least 1.
pub(crate) fn of_memory(bytes: u64) -> u64 {
    match bytes {
        0 => UNITS_UNKNOWN,
        _ => (bytes.saturating_add(UNIT_BYTES / 2) / UNIT_BYTES).clamp(1, UNITS_MAX),
    }
}

/// Returns how many of `count` things a node of `size` may have, among nodes of `total_size`.
///
/// The share is rounded up only beyond a quarter, so that the largest of three similar nodes does
/// not get two of three things. A large share has a tolerance of a tenth.
pub(crate) fn fair_share(count: u64, size: u64, total_size: u64) -> u64 {
    let quarters = (4 * count * size).div_ceil(total_size.max(1));
    let share = quarters.saturating_sub(1).div_ceil(4).max(1);
    share + share / 10
}

/// The number of agents or copies on a node, with the node's size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Density {
    pub(crate) count: u64,
    pub(crate) size: u64,
}

impl Density {
    /// Returns a number that is lowest for the node whose turn it is, by the Sainte-Laguë method.
    pub(crate) fn rank(self) -> u64 {
        (2 * self.count + 1) * UNITS_MAX / self.size
    }

    /// Returns whether this node has over `margin` more than `other`, if both had the same size.
    ///
    /// With a margin of at least 1, a move to `other` reduces the sum of `count² / size`.
    pub(crate) fn exceeds(self, other: Self, margin: u64) -> bool {
        2 * self.count.saturating_sub(margin) * other.size > (2 * other.count + 1) * self.size
    }

    /// Returns whether this node is denser than `other` by more than `percent` of the `mean`.
    pub(crate) fn exceeds_by_percent(self, other: Self, mean: Self, percent: u64) -> bool {
        let difference = (self.count * other.size).saturating_sub(other.count * self.size);
        u128::from(difference) * u128::from(mean.size * 100)
            > u128::from(mean.count * percent) * u128::from(self.size * other.size)
    }
}
