//! Supervision of one agent on its node, as a state machine.
//!
//! [`Life::on`] takes an event and returns actions. The adapter carries out the actions and reports
//! their results as further events. Every state accepts every event, and ignores events that mean
//! nothing in that state.
//!
//! ```text
//!            want           permit            launched          probe ok
//!  Stopped ───────► Waiting ───────► Launching ───────► Starting ───────► Ready ◄──► Unready
//!     ▲                ▲                  │ failed          │ exit, too slow  │ exit    │
//!     │ emptied        │ time             ▼                 ▼                 ▼         │
//!  Stopping ◄─ unwant  BackingOff ◄──── Emptying ◄──────────┴─────────────────┴─────────┘
//!     │ exit, time                        │ too often
//!     └──────────► Emptying               ▼
//!                                      CrashLooping
//! ```
//!
//! Some exit codes ask for a repair. The agent then goes from Emptying through Waiting and
//! Launching to Repairing. After the repair it passes Emptying again and starts as usual.
//!
//! Rules:
//!
//! - Nothing starts until the control group of the previous run is empty.
//! - A running process is not ready until its probe succeeds.
//! - A process that ends by itself is restarted after an exponential pause with jitter. A healthy
//!   run resets that pause.
//! - An agent is parked when it ends too often within a time window, and when neither a restart nor
//!   its one repair helps.
//! - A ready agent that stops answering its liveness probe is restarted.
//! - A planned stop lets open calls end, and gives each process a signal and time (`stopping.rs`).
//!
//! Leases, probes, clocks and random numbers are not part of this crate. The adapter refuses to
//! launch an agent without a lease, and passes the time and the jitter with each event.
//!
//! The table in [`rest`] decides when ready agents doze, sleep and wake. [`starts`] has the order
//! of the start queue, and [`acknowledgements`] decides when an answer may leave the node.
#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod acknowledgements;
mod life;
mod policy;
pub mod rest;
pub mod starts;

pub use life::{
    Action, CALLS_TIMEOUT_MS, Event, Exit, Fault, HINDERED, Life, Past, SetupRun, State, Stop,
    StopStage,
};
pub use policy::Policy;

/// Beginning of the message about a failed setup. The setup's output follows the next colon.
pub const SETUP_FAILED: &str = "its setup failed with";
/// The same for a failed build.
pub const BUILD_FAILED: &str = "its build failed with";
/// End of the message about a parked agent.
pub const PARKED: &str = "; parked: restart the agent once the cause is fixed";

#[cfg(test)]
mod tests;
