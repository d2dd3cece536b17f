//! Decides how much memory, processor time and ports agents can have.
//!
//! `node.rs` keeps the books of one node; read it first. `totals.rs` adds up the whole cluster,
//! `ports.rs` hands out blocks of ports, and `rank.rs` says which of two nodes an agent prefers.
//! `size.rs` compares nodes of different sizes.
//!
//! May import: `model`, `constraints`.

pub(crate) mod amounts;
pub(crate) mod counter;
pub(crate) mod node;
pub(crate) mod ports;
pub(crate) mod rank;
pub(crate) mod size;
pub(crate) mod totals;

pub use amounts::Dimension;
pub(crate) use amounts::{Amounts, asked, needed};
pub(crate) use counter::Counter;
pub(crate) use node::limit;
pub use node::{FULL, Load, NodeCapacity, Shortfall};
pub use ports::BuddyAllocator;
pub(crate) use rank::{CLOSED, Order, Ranks};
pub use rank::{Rank, is_small};
pub(crate) use size::{Density, fair_share};
pub(crate) use totals::{Totals, amounts, gcd, largest_block};
