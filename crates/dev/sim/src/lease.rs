//! Simulation of a single lease, message by message.
//!
//! The participants are a holder, three voters, the leaders among them, and a network that loses,
//! delays and reorders messages. The simulation is small, so that millions of takeovers can be
//! checked. [`crate::run`] simulates a whole cluster.
//!
//! A run begins when a lease has just been granted. The run ends when a quorum has stored the fence
//! of the holder's epoch, or after a maximum time. The promise is that no process of the holder
//! executes at that moment.
//!
//! The lease is either the node's own lease, which covers strict agents, or the longer lease of its
//! sticky agents. The same renewals prolong both. Times are microseconds of true time. Each
//! machine's clock runs up to [`DRIFT_PERMILLE`] thousandths fast or slow.

use std::{cmp::Reverse, collections::BinaryHeap};

pub use fleet_types::AgentClass;
use fleet_types::{LeaseProfile, LeaseTiming};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::mistake::Mistake;

/// Number of voters, and the number that forms a quorum.
const VOTERS: usize = 3;
const QUORUM: usize = 2;
/// Largest clock drift, as in the simulation of a whole cluster. The two lease margins cover this
/// drift.
const DRIFT_PERMILLE: i64 = 70;
/// Longest delay of a message, in microseconds.
const DELAY_MAX: i64 = 12_000_000;
/// Longest pause between two checks for silent nodes, in microseconds. A longer lease multiplies
/// this pause by its length in node leases.
const LOOK: i64 = 100_000;
/// Longest run, in lease lengths.
const LEASES_MAX: i64 = 6;

/// Result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No leader fenced the holder.
    Kept,
    /// A leader fenced the holder after all of the holder's processes had ended.
    Fenced,
    /// A leader fenced the holder this many microseconds before the holder's processes had ended.
    Overlap(i64),
}

#[derive(Clone, Copy)]
enum Event {
    /// The holder sends its next renewal.
    Ask,
    /// A renewal reaches a leader. `stamp` is the time of the request on the holder's clock.
    Renew { leader: usize, stamp: i64 },
    /// A message of a leader's quorum round reaches a voter.
    Round { round: usize, voter: usize },
    /// A voter's answer to the round reaches the leader.
    Answer { round: usize },
    /// A grant reaches the holder.
    Grant { stamp: i64 },
    /// A leader checks for silent nodes.
    Look { leader: usize },
    /// A voter starts an election.
    Stand { voter: usize },
    /// The candidate's request reaches another voter.
    VoteRequest { candidate: usize, voter: usize },
    /// A vote reaches the candidate. `ago` is the time since the voter last heard an earlier
    /// leader.
    Vote { candidate: usize, ago: i64 },
}

#[derive(Clone, Copy, Default)]
struct Voter {
    rate_permille: i64,
    term: u64,
    /// True time at which the voter last heard a leader.
    heard: i64,
}

#[derive(Clone, Copy)]
struct Candidate {
    voter: usize,
    term: u64,
    votes: usize,
    newest: i64,
    oldest: i64,
}

/// A voter that believes to be the leader. All times are on its own clock.
struct Leader {
    voter: usize,
    term: u64,
    predecessors: i64,
    patient_until: i64,
    heard: i64,
    fencing: bool,
    /// Time at which a quorum last answered a round.
    confirmed: Option<i64>,
}

/// Purpose of a quorum round.
#[derive(Clone, Copy)]
enum Purpose {
    /// Grants the renewal that was requested at `stamp` and arrived at `receipt`.
    Grant {
        stamp: i64,
        receipt: i64,
    },
    Fence,
}

struct Round {
    leader: usize,
    purpose: Purpose,
    answers: usize,
}

struct Lease {
    rng: ChaCha8Rng,
    mistake: Option<Mistake>,
    /// Lease settings of the node, with the length of the simulated lease.
    timing: LeaseTiming,
    /// Length of the simulated lease, in lengths of the node's lease.
    leases: i64,
    /// Time for which a new leader fences no node, in microseconds.
    patience: i64,
    now: i64,
    events: BinaryHeap<Reverse<(i64, u32, usize)>>,
    stored: Vec<Event>,
    voters: [Voter; VOTERS],
    candidates: Vec<Candidate>,
    leaders: Vec<Leader>,
    rounds: Vec<Round>,
    holder_permille: i64,
    repeats_requests: bool,
    /// End of the lease, on the holder's clock.
    deadline: i64,
    /// True time from which on the holder is cut off from the network.
    cut: i64,
    /// Probability that a message is late, in percent. The next field is the probability that a
    /// message is lost.
    late: i64,
    lost: i64,
}

/// Converts milliseconds to microseconds.
fn us(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX / 1_000) * 1_000
}

/// Simulates one lease of a class whose leases can end. The seed determines the whole run.
pub fn run(seed: u64, class: AgentClass, mistake: Option<Mistake>) -> Outcome {
    let mut lease = Lease::new(seed, class, mistake);
    let end = LEASES_MAX * us(lease.timing.lease_ms);
    while let Some(Reverse((at, _, event))) = lease.events.pop() {
        lease.now = at;
        if at > end {
            break;
        }
        if let Some(outcome) = lease.happens(lease.stored[event]) {
            return outcome;
        }
    }
    Outcome::Kept
}

impl Lease {
    fn new(seed: u64, class: AgentClass, mistake: Option<Mistake>) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let profiles = [LeaseProfile::Default, LeaseProfile::Fast, LeaseProfile::Aggressive];
        let node = LeaseTiming::of(profiles[rng.random_range(0..profiles.len())]);
        let timing = LeaseTiming { lease_ms: class.lease_ms(node.lease_ms), ..node };
        let lease = us(timing.lease_ms);
        let mut rate = || 1_000 + rng.random_range(-DRIFT_PERMILLE..=DRIFT_PERMILLE);
        let voters = std::array::from_fn(|_| Voter { rate_permille: rate(), term: 1, heard: 0 });
        let holder_permille = rate();
        let (late, lost) = (rng.random_range(0..30), rng.random_range(0..20));
        let cut = rng.random_bool(0.8).then(|| rng.random_range(0..2 * us(node.lease_ms)));
        let elections = rng.random_range(0..4);
        let stands: Vec<(i64, usize)> = (0..elections)
            .map(|_| (rng.random_range(0..3 * lease), rng.random_range(0..VOTERS)))
            .collect();
        let mut this = Self {
            repeats_requests: rng.random_bool(0.5),
            // The promise must not depend on this time, so each run has another length.
            patience: rng.random_range(0..=us(node.fence_after_ms())),
            rng,
            mistake,
            timing,
            leases: us(timing.lease_ms) / us(node.lease_ms),
            now: 0,
            events: BinaryHeap::new(),
            stored: Vec::new(),
            voters,
            candidates: Vec::new(),
            leaders: Vec::new(),
            rounds: Vec::new(),
            holder_permille,
            deadline: us(timing.holder_ms()),
            cut: cut.unwrap_or(i64::MAX),
            late,
            lost,
        };
        this.leaders.push(Leader {
            voter: 0,
            term: 1,
            predecessors: 0,
            patient_until: 0,
            heard: 0,
            fencing: false,
            confirmed: Some(0),
        });
        this.at(0, Event::Ask);
        this.at(0, Event::Look { leader: 0 });
        for (at, voter) in stands {
            this.at(at, Event::Stand { voter });
        }
        this
    }

    fn is(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    fn at(&mut self, at: i64, event: Event) {
        let number = self.stored.len();
        self.stored.push(event);
        // Events of the same time happen in random order.
        let order = self.rng.random();
        self.events.push(Reverse((at, order, number)));
    }

    /// Sends a message, which may arrive late or be lost.
    fn send(&mut self, event: Event) {
        if self.rng.random_range(0..100) < self.lost {
            return;
        }
        let delay = if self.rng.random_range(0..100) < self.late {
            self.rng.random_range(0..DELAY_MAX)
        } else {
            self.rng.random_range(100..3_000)
        };
        self.at(self.now + delay, event);
    }

    fn clock_of(&self, leader: usize) -> i64 {
        self.now * self.voters[self.leaders[leader].voter].rate_permille / 1_000
    }

    fn holder_clock(&self) -> i64 {
        self.now * self.holder_permille / 1_000
    }

    fn happens(&mut self, event: Event) -> Option<Outcome> {
        match event {
            Event::Ask => self.ask(),
            Event::Renew { leader, stamp } => self.renewed(leader, stamp),
            Event::Round { round, voter } => self.asked(round, voter),
            Event::Answer { round } => return self.answered(round),
            Event::Grant { stamp } => self.granted(stamp),
            Event::Look { leader } => self.look(leader),
            Event::Stand { voter } => self.stands(voter),
            Event::VoteRequest { candidate, voter } => self.votes(candidate, voter),
            Event::Vote { candidate, ago } => self.counts(candidate, ago),
        }
        None
    }

    fn ask(&mut self) {
        if self.holder_clock() >= self.deadline {
            return;
        }
        let stamp = self.holder_clock();
        if self.now < self.cut {
            // The holder may reach any member, which forwards the request to the leader it knows.
            let leader = self.rng.random_range(0..self.leaders.len());
            self.send(Event::Renew { leader, stamp });
            // Without an answer, the holder sends the same request again, to any member. Only
            // some runs do so, because the promise must also hold without repeats.
            if self.repeats_requests {
                let leader: usize = self.rng.random_range(0..self.leaders.len());
                let pause: i64 = self.rng.random_range(0..us(self.timing.call_timeout_ms));
                self.at(self.now + pause, Event::Renew { leader, stamp });
            }
        }
        let next = us(self.timing.renew_ms) * 1_000 / self.holder_permille;
        self.at(self.now + next, Event::Ask);
    }

    fn renewed(&mut self, leader: usize, stamp: i64) {
        let receipt = self.clock_of(leader);
        let known = &self.leaders[leader];
        if known.fencing {
            return;
        }
        let recent = receipt - DELAY_MAX;
        let stale = self.is(Mistake::RoundBeforeReceipt)
            && known.confirmed.is_some_and(|confirmed| confirmed > recent);
        if stale || self.is(Mistake::GrantsWithoutQuorum) {
            self.grant(leader, stamp, receipt);
            return;
        }
        let purpose = Purpose::Grant { stamp, receipt };
        self.begin(leader, purpose);
    }

    fn begin(&mut self, leader: usize, purpose: Purpose) {
        let round = self.rounds.len();
        self.rounds.push(Round { leader, purpose, answers: 0 });
        let own = self.leaders[leader].voter;
        for voter in (0..VOTERS).filter(|voter| *voter != own) {
            self.send(Event::Round { round, voter });
        }
        // The leader answers its own round, unless it has voted for a newer leader meanwhile.
        self.at(self.now, Event::Round { round, voter: own });
    }

    fn asked(&mut self, round: usize, voter: usize) {
        let leader = &self.leaders[self.rounds[round].leader];
        let (term, own) = (leader.term, leader.voter == voter);
        if self.voters[voter].term > term {
            return;
        }
        self.voters[voter].term = term;
        self.voters[voter].heard = self.now;
        if own {
            self.at(self.now, Event::Answer { round });
        } else {
            self.send(Event::Answer { round });
        }
    }

    fn answered(&mut self, round: usize) -> Option<Outcome> {
        self.rounds[round].answers += 1;
        let Round { leader, purpose, answers } = self.rounds[round];
        if answers != QUORUM {
            return None;
        }
        self.leaders[leader].confirmed = Some(self.clock_of(leader));
        match purpose {
            Purpose::Grant { stamp, receipt } => self.grant(leader, stamp, receipt),
            Purpose::Fence => return Some(self.verdict()),
        }
        None
    }

    fn grant(&mut self, leader: usize, stamp: i64, receipt: i64) {
        let known = &mut self.leaders[leader];
        if !known.fencing {
            known.heard = known.heard.max(receipt);
            self.send(Event::Grant { stamp });
        }
    }

    fn granted(&mut self, stamp: i64) {
        // A grant cannot revive an expired lease, because the kernel has already killed the agents.
        if self.holder_clock() >= self.deadline || self.now >= self.cut {
            return;
        }
        let from = if self.is(Mistake::CountsFromTheGrant) { self.holder_clock() } else { stamp };
        self.deadline = self.deadline.max(from + us(self.timing.holder_ms()));
        if self.is(Mistake::WallClock) && self.rng.random_bool(0.1) {
            // Somebody set the clock back, so the holder's deadline comes later.
            self.deadline += self.rng.random_range(0..us(self.timing.lease_ms));
        }
    }

    fn look(&mut self, leader: usize) {
        let now = self.clock_of(leader);
        let known = &self.leaders[leader];
        let since = known.heard.max(known.predecessors);
        let wait = if self.is(Mistake::WaitsTooShort) {
            us(self.timing.lease_ms) / 2
        } else {
            us(self.timing.fence_after_ms())
        };
        if now >= known.patient_until && now - since >= wait {
            self.leaders[leader].fencing = true;
            self.begin(leader, Purpose::Fence);
        }
        // Check again later, because the messages of the fence may be lost.
        let pause = self.rng.random_range(1_000..LOOK * self.leases);
        self.at(self.now + pause, Event::Look { leader });
    }

    fn stands(&mut self, voter: usize) {
        let term = self.voters.iter().map(|v| v.term).max().unwrap_or(0) + 1;
        let candidate = self.candidates.len();
        let (newest, oldest) = (i64::MAX, i64::MIN);
        self.candidates.push(Candidate { voter, term, votes: 0, newest, oldest });
        for other in (0..VOTERS).filter(|other| *other != voter) {
            self.send(Event::VoteRequest { candidate, voter: other });
        }
        self.at(self.now, Event::VoteRequest { candidate, voter });
    }

    fn votes(&mut self, candidate: usize, voter: usize) {
        let Candidate { term, voter: own, .. } = self.candidates[candidate];
        let asked = &mut self.voters[voter];
        if asked.term >= term {
            return;
        }
        asked.term = term;
        let ago = (self.now - asked.heard) * asked.rate_permille / 1_000;
        if own == voter {
            self.at(self.now, Event::Vote { candidate, ago });
        } else {
            self.send(Event::Vote { candidate, ago });
        }
    }

    fn counts(&mut self, candidate: usize, ago: i64) {
        let now = self.now * self.voters[self.candidates[candidate].voter].rate_permille / 1_000;
        let counted = &mut self.candidates[candidate];
        counted.votes += 1;
        counted.newest = counted.newest.min(ago);
        counted.oldest = counted.oldest.max(ago);
        let Candidate { voter, term, votes, newest, oldest } = *counted;
        if votes != QUORUM {
            return;
        }
        let ago = if self.is(Mistake::CountsFromTheOldestAnswer) { oldest } else { newest };
        let margin = i64::try_from(LeaseTiming::WAITER_MARGIN_PERMILLE).unwrap_or(0);
        let (mut predecessors, mut patient_until) =
            (now - ago * (1_000 - margin) / 1_000, now + self.patience);
        if self.is(Mistake::NewLeaderDoesNotWait) {
            (predecessors, patient_until) = (now - us(self.timing.fence_after_ms()), now);
        }
        let leader = self.leaders.len();
        self.leaders.push(Leader {
            voter,
            term,
            predecessors,
            patient_until,
            heard: i64::MIN,
            fencing: false,
            confirmed: None,
        });
        self.at(self.now, Event::Look { leader });
    }

    /// Decides the outcome once a quorum has stored the fence. No process of the holder may execute
    /// any more.
    fn verdict(&mut self) -> Outcome {
        let killed_within = us(self.timing.kill_and_drain_ms);
        let over = self.deadline * 1_000 / self.holder_permille;
        let gone = over + self.rng.random_range(0..=killed_within);
        if gone <= self.now { Outcome::Fenced } else { Outcome::Overlap(gone - self.now) }
    }
}
