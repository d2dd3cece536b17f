//! Remembers the erasures of guests, so that an older HOME does not bring a guest back.
//!
//! Each erasure has a random number, which the bot's HOME records before the log does. So a HOME
//! lacks an erasure exactly if it lacks that number. A count would not do, because HOMEs branch
//! with each restore, and a recovered cluster would use its counts again.
//!
//! The list belongs to the fleet's name, because backups outlive agents and fleets. A purge of the
//! fleet ends the list.

use alloc::vec::Vec;

use fleet_types::{AgentId, limits::ERASED_GUESTS_MAX};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{ErasedGuest, Tenancy},
    rejection::Rejection,
    state::State,
};

/// Remembers that a bot has erased a guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordErasure {
    /// The bot.
    pub agent: AgentId,
    /// See [`ErasedGuest::erasure`].
    pub erasure: u64,
    /// Keyed hashes of the guest's ids.
    pub guests: Vec<u64>,
}

impl Apply for RecordErasure {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let AgentId { fleet, agent: bot } = &self.agent;
        let mut tenancy: Tenancy = state.tenancy_or_new(fleet);
        let erased: &mut Vec<ErasedGuest> = &mut tenancy.erased;
        // The latest erasure of a guest covers the earlier ones.
        erased.retain(|it| it.bot != *bot || !self.guests.contains(&it.guest));
        let entry = |&guest: &u64| ErasedGuest { bot: bot.clone(), erasure: self.erasure, guest };
        erased.extend(self.guests.iter().map(entry));
        erased.drain(..erased.len().saturating_sub(ERASED_GUESTS_MAX));
        state.put_tenancy(tenancy);
        Ok(Outcome::Done(context.revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Operation, apply,
        tests::fixtures::{command, with_nodes},
    };

    #[test]
    fn a_fleet_keeps_the_latest_erasure_of_each_guest_up_to_its_limit() {
        let (mut state, _) = with_nodes(1);
        let mut erase = |bot: &str, erasure: u64, guests: Vec<u64>| {
            let agent: AgentId = bot.parse().unwrap();
            let record = RecordErasure { agent: agent.clone(), erasure, guests };
            apply(&mut state, 1_000 + erasure, &command(Operation::RecordErasure(record))).unwrap();
            let erased = state.erased_guests(&agent.fleet).iter();
            let numbers: Vec<(u64, u64)> = erased.map(|it| (it.erasure, it.guest)).collect();
            (numbers, state.last_erasure(&"cafe/host".parse().unwrap()))
        };
        erase("cafe/host", 11, [1, 2].into());
        erase("cafe/host", 12, [1].into());
        assert_eq!(erase("cafe/bar", 13, [1].into()), ([(11, 2), (12, 1), (13, 1)].into(), 12));
        let (full, last) = erase("cafe/bar", 14, (2..ERASED_GUESTS_MAX as u64).collect());
        assert_eq!((full.len(), full[0], last), (ERASED_GUESTS_MAX, (12, 1), 12));
    }
}
