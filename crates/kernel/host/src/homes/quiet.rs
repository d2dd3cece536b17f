//! Confirms without a round that a keeper's copy is still equal to its HOME.
//!
//! # Problem
//! Most agents write nothing most of the time, but their copies must stay young, because the age of
//! a copy is the stated loss. The kernel reports no write through a memory mapping.
//!
//! # Choice
//! A process cannot write without running. So the kernel's events are enough while the agent's
//! processor time stands still. Otherwise the node compares the files that somebody has opened.
//!
//! # Guarantees
//! - A confirmed copy has all that a round would have found, except for a write through a mapping
//!   in the last tick of the scheduler, which the next question finds.
//! - No final copy of a running agent relies on a confirmation. An acknowledgement learns from one
//!   only which round the keeper has.

use std::time::Instant;

use fleet_home::{CopyLabel, HomeLabel};
use fleet_types::{AgentId, NodeId};

use crate::homes::serving::{Remembered, Serving};

/// Number of confirmations after which the node compares files although the agent has not run,
/// because another program may have written through a hard link.
const UNVERIFIED_MAX: usize = 12;

/// The circumstances of an agent. A copy stays current only while they do not change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Circumstances {
    /// Value that changes with each order for a resting agent; none if the agent may run.
    pub(crate) rest: Option<u64>,
    pub(crate) home: Option<HomeLabel>,
    pub(crate) copy: Option<CopyLabel>,
    /// Time of the agent's last use, which only a round brings to the keeper.
    pub(crate) used_at_ms: Option<u64>,
}

/// The facts with which a node confirms its latest answer.
pub(crate) struct Quiet {
    circumstances: Circumstances,
    /// Processor time of the agent before the latest look at its files, in microseconds.
    cpu_time_us: Option<u64>,
    /// Number of confirmations since that look.
    unverified: usize,
}

impl Quiet {
    pub(crate) fn new(circumstances: Circumstances, cpu_time_us: Option<u64>) -> Self {
        Self { circumstances, cpu_time_us, unverified: 0 }
    }
}

/// A keeper's question about its copy, with the present state of the agent.
pub(crate) struct Question {
    pub(crate) copy: (AgentId, NodeId),
    pub(crate) base: u64,
    pub(crate) circumstances: Circumstances,
    pub(crate) cpu_time_us: Option<u64>,
}

enum Verdict {
    Current,
    NeedsLook,
}

impl Remembered {
    /// Judges the copy without reading a file. Returns none if the copy needs a round.
    fn judge(&mut self, question: &Question) -> Option<Verdict> {
        let quiet = self.quiet.as_mut().filter(|it| {
            self.base == question.base && it.circumstances == question.circumstances
        })?;
        let Circumstances { rest, home, .. } = quiet.circumstances;
        // An agent that has never run here has no HOME that could change.
        if home.is_some() {
            let has_no_events =
                if rest.is_some() { self.index.is_quiet() } else { self.index.has_no_events() };
            if !has_no_events {
                return None;
            }
            quiet.unverified += 1;
            let has_run = quiet.cpu_time_us.is_none() || quiet.cpu_time_us != question.cpu_time_us;
            if rest.is_none() && (has_run || quiet.unverified >= UNVERIFIED_MAX) {
                return Some(Verdict::NeedsLook);
            }
        }
        self.synced = Some(Instant::now());
        Some(Verdict::Current)
    }
}

impl Serving {
    /// Returns whether a copy is current. Unless it `may_look`, the call leaves the comparison of
    /// files to a round. This blocks.
    pub(crate) fn confirm(&self, question: &Question, may_look: bool) -> bool {
        match self.with_copy(&question.copy, |copy| copy.judge(question)) {
            Some(Verdict::Current) => true,
            Some(Verdict::NeedsLook) => may_look && self.verify(question),
            None => false,
        }
    }

    fn verify(&self, question: &Question) -> bool {
        self.look_at(&question.copy, |copy| {
            let is_current = copy.quiet.take().is_some_and(|quiet| {
                copy.base == question.base && copy.index.verify(quiet.unverified)
            });
            if is_current {
                copy.quiet = Some(Quiet::new(question.circumstances.clone(), question.cpu_time_us));
                copy.synced = Some(Instant::now());
            }
            is_current
        })
    }

    /// Calls `look` outside the lock of all indexes, because a disk may hang. Returns false during
    /// a round. This blocks.
    pub(super) fn look_at(
        &self,
        (agent, reader): &(AgentId, NodeId),
        look: impl FnOnce(&mut Remembered) -> bool,
    ) -> bool {
        let Ok(_alone) = self.round_lock(agent, *reader).try_lock_owned() else { return false };
        let Some(mut copy) = self.take(agent, *reader) else { return false };
        let is_current: bool = look(&mut copy);
        if !is_current {
            copy.quiet = None;
        }
        self.remember(agent, *reader, copy);
        is_current
    }
}
