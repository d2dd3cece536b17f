//! Finds the problems of bots and their guests.

mod shared;
mod waiting;

pub use self::{shared::SharedBots, waiting::waiting_guests};
