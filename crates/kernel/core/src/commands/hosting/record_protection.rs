//! Remembers blocks, opt-outs and ended links, so that an older HOME does not undo them.
//!
//! The entries have random numbers like [erasures](super::record_erasure), and also belong to the
//! fleet's name. They have a list of their own, because a node of release 0.7.0 would erase their
//! guests. The end of a protection only removes its entry, so no restore lifts a block.

use alloc::vec::Vec;

use fleet_types::{FleetName, limits::PROTECTIONS_MAX};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Protection, Tenancy},
    rejection::Rejection,
    rules::RULES_OF_PROTECTIONS,
    state::State,
};

/// Remembers a block, an opt-out or the end of a link, or forgets one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordProtection {
    /// The bot's fleet.
    pub fleet: FleetName,
    /// The protection.
    pub protection: Protection,
    /// True after an unblock or a START.
    pub is_lifted: bool,
}

impl Tenancy {
    /// Makes a protection the latest. Each kind has its own limit, so that no guests can push a
    /// block out.
    pub(crate) fn protect(&mut self, protection: Protection) {
        let all: &mut Vec<Protection> = &mut self.protections;
        all.retain(|it| it.subject() != protection.subject());
        let mut of_kind = (0..all.len()).filter(|at| all[*at].kind == protection.kind);
        if let Some(oldest) = of_kind.next()
            && 1 + of_kind.count() >= PROTECTIONS_MAX
        {
            all.remove(oldest);
        }
        all.push(protection);
    }
}

impl Apply for RecordProtection {
    fn min_rules(&self) -> u32 {
        RULES_OF_PROTECTIONS
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let mut tenancy: Tenancy = state.tenancy_or_new(&self.fleet);
        if self.is_lifted {
            tenancy.protections.retain(|it| it.subject() != self.protection.subject());
        } else {
            tenancy.protect(self.protection.clone());
        }
        if tenancy.protections != state.protections(&self.fleet) {
            state.put_tenancy(tenancy);
        }
        Ok(Outcome::Done(context.revision))
    }
}
