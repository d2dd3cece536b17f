//! Describes what definitions change, for manifests and for the commands that edit one definition.

pub(crate) mod bots;
pub mod change;
pub mod effect;
pub mod limits;
pub mod placement;
pub mod secrets;
