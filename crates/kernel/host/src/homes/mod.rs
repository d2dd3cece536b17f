//! Keeps copies of HOMEs of agents that run on other nodes, and prepares the HOME of an agent that
//! starts here.
//!
//! The leader decides which copies this node keeps, and from where an agent gets its HOME. This
//! folder carries that out. `fleet-home` reads and writes the files.
//!
//! Read `table.rs` first: it knows the HOMEs and copies on this node. `copying.rs` fetches changes
//! from another node, `keeping.rs` does so every few seconds, and `arrival.rs` does it once before
//! an agent starts. `versions.rs` saves a HOME before a newer version of the runtime uses it.
//! `serving.rs` answers other nodes with the state that `served.rs` chooses, and `starts.rs` tells
//! which HOMEs the node should have. `pacing.rs` limits freezes and pauses, `turns.rs` the number
//! of rounds at once, and `resting.rs` spares the rounds of quiet agents. `purging.rs` erases the
//! files of purged agents. `histories.rs` fetches the earlier states that other nodes have.
//! `backup_files.rs` says where the files for backups lie. `demands.rs` asks keepers for a round at
//! once, `writes.rs` does so after a write, and `peers.rs` has the connections to other nodes.
//! `room.rs` frees room on the disk, and `marks.rs` marks agents during an operation.
//! `quiet.rs` answers the calls of `resting.rs` on the node of the agent, and `unchanged.rs` spares
//! the rounds of acknowledgements that follow no write.
//! `last_use.rs` remembers when each agent was last used. `checking.rs` reads files back.
//! `numbers.rs` numbers the states of HOMEs, `untold.rs` stores acknowledgements that the log does
//! not know of, and `abandoned.rs` examines the HOMEs that a failover has left here.
//! `long_freezes.rs` remembers the agents that have stood still for long.
//! `bandwidth.rs` divides the bytes for copies among the fleets.
//! `restored.rs` tells a bot that its HOME has gone back in time.

mod abandoned;
pub(crate) mod arrival;
pub(crate) mod backup_files;
mod bandwidth;
mod checking;
pub(crate) mod copying;
pub(crate) mod demands;
mod fleet_purging;
mod histories;
pub(crate) mod keeping;
mod last_use;
pub(crate) mod long_freezes;
pub(crate) mod marks;
mod numbers;
mod own_disk;
pub(crate) mod pacing;
mod peers;
mod purging;
pub(crate) mod quiet;
mod resting;
pub(crate) mod restored;
mod room;
pub(crate) mod served;
pub(crate) mod serving;
mod starts;
pub(crate) mod table;
pub(crate) mod turns;
mod unchanged;
mod untold;
mod versions;
pub(crate) mod writes;
