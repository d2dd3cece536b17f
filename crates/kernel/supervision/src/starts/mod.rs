//! Decides which waiting agent starts next, and how long a start may take.
//!
//! # Problem
//! After the loss of a node, many agents must start at once. Each start may cost seconds of
//! processor time, but only a few agents have customers at that moment.
//!
//! # Choice
//! `order.rs` sorts the agents by their [`Need`]. `slots.rs` decides whether the first agent may
//! start beside the running starts. `timeout.rs` gives more time to a start that lacks a processor.
//!
//! # Guarantees
//! - The order does not depend on the order in which agents join the queue.
//! - The first agent always gets a slot if no start is running.
//! - Every start ends, also if it hangs or spins.

mod order;
mod slots;
#[cfg(test)]
mod tests;
mod timeout;

pub use order::{Need, Place, StartOrder, Urgency};
pub use slots::{Claim, gives_way, has_slot};
pub use timeout::{ProcessorUsage, Timeout};
