//! Plain values that all other crates share: names, ids, ports, times, lease timing and limits.
//!
//! This crate reads no clock, does no I/O and knows no wire format. Every value was checked when it
//! was created. For example, a [`NodeName`] always contains a valid name.
#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

mod address;
mod allowed_hosts;
mod calendar;
mod class;
mod descent;
mod file_name;
pub mod host_name;
mod id;
mod label;
mod lease;
pub mod letters;
pub mod limits;
mod money;
mod name;
mod numbering;
mod port;
mod principal;
mod resources;
mod session;
pub mod share;
mod task;
mod time;
pub mod units;
mod version;

pub use address::{Host, HostPort, InvalidAddress};
pub use allowed_hosts::{HostList, HostPattern};
pub use calendar::{InvalidDate, Month};
pub use class::{AgentClass, UnknownClass};
pub use descent::{Descent, Fetch, Owner, Standing, Start};
pub use file_name::check_file_name;
pub use id::{ClusterId, Epoch, Generation, InvalidId, NodeId, RequestId, Revision, TokenId};
pub use label::{InvalidLabel, Labels};
pub use lease::{ConfirmedRevision, LeaseProfile, LeaseTiming, UnknownProfile};
pub use money::{InvalidMoney, Money};
pub use name::{
    AgentId, AgentName, FleetName, GrantName, InvalidName, NodeName, NotifierName, RouteName,
    RuntimeName, ScheduleName, SecretName,
};
pub use numbering::{Gap, Numbering, StateNumber};
pub use port::{InvalidPortRange, PortBlock, PortRange};
pub use principal::Principal;
pub use resources::{InvalidLimit, ResourceLimits, Resources};
pub use session::SessionName;
pub use task::{Group, InvalidGroup, InvalidTaskId, TaskId};
pub use time::{Day, Timestamp};
pub use version::{ExactVersion, InvalidExactVersion, InvalidVersion, Version};
