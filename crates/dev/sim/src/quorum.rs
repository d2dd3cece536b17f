//! The voters, as far as leases depend on them: the newest term of each voter, and the time of its
//! last answer to a leader.

use rand::{RngExt, seq::index::sample};
use rand_chacha::ChaCha8Rng;

/// Number of voters, and the number that forms a quorum.
const VOTERS: usize = 3;
const QUORUM: usize = 2;

#[derive(Clone, Copy, Default)]
struct Voter {
    /// Newest term in which the voter voted.
    term: u64,
    /// True time of the voter's last answer to a leader.
    answered_ms: u64,
}

/// The voters.
#[derive(Default)]
pub(crate) struct Quorum {
    voters: [Voter; VOTERS],
}

/// Newest and oldest answer that the electing voters gave to earlier leaders, in true time.
pub(crate) struct Elected {
    pub(crate) newest_ms: u64,
    pub(crate) oldest_ms: u64,
}

impl Quorum {
    /// Elects the leader of `term` with the votes of a random quorum.
    pub(crate) fn elect(&mut self, term: u64, rng: &mut ChaCha8Rng) -> Elected {
        let chosen = sample(rng, VOTERS, QUORUM).into_vec();
        let answers = || chosen.iter().map(|voter| self.voters[*voter].answered_ms);
        let elected = Elected {
            newest_ms: answers().max().unwrap_or(0),
            oldest_ms: answers().min().unwrap_or(0),
        };
        for voter in chosen {
            self.voters[voter].term = term;
        }
        elected
    }

    /// Simulates a quorum round of the leader of `term`, and returns whether a quorum answered.
    ///
    /// Voters that have voted for a newer leader do not answer. At most one other voter may be too
    /// slow.
    pub(crate) fn confirms(&mut self, term: u64, now_ms: u64, rng: &mut ChaCha8Rng) -> bool {
        let slow = rng.random_range(0..2 * VOTERS);
        let voters = self.voters.iter_mut().enumerate();
        let answering = voters.filter(|(number, v)| *number != slow && v.term <= term);
        let answered = answering.map(|(_, voter)| voter.answered_ms = now_ms).count();
        answered >= QUORUM
    }
}
