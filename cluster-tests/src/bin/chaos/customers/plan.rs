//! Chooses the next mishap of a bad day, and its node. Pure.
//!
//! # Problem
//! Each failure of a node doubles its probation, in which no agent returns to the node. Only an
//! operator could end a probation early, but nobody may intervene.
//!
//! # Choice
//! Failures of machines come at even intervals, and the nodes take turns. Mishaps that bring no
//! probation fill the time between.
//!
//! # Guarantees
//! - The node of each mishap has bots.
//! - Each probation ends with the day at the latest, unless the user has listed the mishaps.

use std::{collections::VecDeque, fmt, str::FromStr, time::Duration};

use super::{
    cases::{BYSTANDER, Case, name},
    faults::Fault,
    record::Channel,
};

/// The product's default for the first probation.
const FIRST_PROBATION: Duration = Duration::from_secs(60);
/// Usual time from a failure until its repair.
const REPAIR: Duration = Duration::from_secs(90);
/// Most failures of machines in a day. In two hours, the probations allow five for each node.
const FAILURES_MAX: u32 = 19;

/// Dead and sick machines alternate, so that a short day has both.
const FAILURES: [Mishap; 14] = [
    Mishap::Fault(Fault::PowerLoss),
    Mishap::Sickness(Case::NoUplink),
    Mishap::Fault(Fault::ServiceAndPowerLoss),
    Mishap::Sickness(Case::HomesFull),
    Mishap::Sickness(Case::Firewall),
    Mishap::Fault(Fault::CutOff),
    Mishap::Sickness(Case::HomesReadOnly),
    Mishap::Sickness(Case::SmallMtu),
    Mishap::Fault(Fault::CutFromPeers),
    Mishap::Sickness(Case::DnsFails),
    Mishap::Sickness(Case::HomesHang),
    Mishap::Sickness(Case::SlowDisksAndLoss),
    Mishap::Sickness(Case::ProviderDropped),
    Mishap::Sickness(Case::RaftFull),
];
/// The further failures of a worse day. They come first, so that a short day has them.
const WORSE_FAILURES: [Mishap; 2] = [Mishap::OldDisk, Mishap::LostHeir];
/// The further mishap of a worse day that brings no probation. It comes first, too.
const WORSE_OTHER: Mishap = Mishap::SlowKeepers;
const OTHERS: [Mishap; 13] = [
    Mishap::BrokenLink,
    Mishap::DamagedCopy,
    Mishap::Fault(Fault::Provider),
    Mishap::Fault(Fault::ServiceFails),
    Mishap::Fault(Fault::Upgrade),
    Mishap::Fault(Fault::ServiceHangs),
    Mishap::Fault(Fault::ServiceResets),
    Mishap::Fault(Fault::Provider),
    Mishap::Fault(Fault::ServiceLimits),
    Mishap::Sickness(Case::SlowDisk),
    Mishap::Fault(Fault::Blocked),
    Mishap::Fault(Fault::Provider),
    Mishap::Fault(Fault::ServiceAway),
];

/// A fault or a sickness whose repair needs no command of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mishap {
    Fault(Fault),
    Sickness(Case),
    /// The node and one other node cannot reach each other.
    BrokenLink,
    /// The disk of a keeper changes bytes in the copy of a bot of the node.
    DamagedCopy,
    /// The node boots with an earlier image of its HOMEs.
    OldDisk,
    /// The node loses its power, and then the node that has taken its bots.
    LostHeir,
    /// Both other nodes have slow disks, so that the node finds no quick keeper.
    SlowKeepers,
}

impl fmt::Display for Mishap {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&match self {
            Self::Fault(fault) => name(fault),
            Self::Sickness(case) => name(case),
            Self::BrokenLink => "broken-link".into(),
            Self::DamagedCopy => "damaged-copy".into(),
            Self::OldDisk => "old-disk".into(),
            Self::LostHeir => "lost-heir".into(),
            Self::SlowKeepers => "slow-keepers".into(),
        })
    }
}

impl FromStr for Mishap {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = || FAILURES.into_iter().chain(WORSE_FAILURES).chain(OTHERS).chain([WORSE_OTHER]);
        all().find(|it| it.to_string() == text).ok_or_else(|| {
            let mut names: Vec<String> = all().map(|it| it.to_string()).collect();
            names.sort();
            names.dedup();
            format!("choose from {}", names.join(", "))
        })
    }
}

impl Mishap {
    /// Returns whether the mishap counts towards the probation of its node.
    pub fn is_failure(self) -> bool {
        FAILURES.contains(&self) || WORSE_FAILURES.contains(&self)
    }

    pub fn hits_a_node(self) -> bool {
        self.is_failure() || !matches!(self, Self::Fault(fault) if fault != Fault::Upgrade)
    }

    fn suits(self, machine: &Machine) -> bool {
        match self {
            _ if machine.bots.is_empty() => false,
            Self::Sickness(Case::HomesReadOnly) => machine.node != BYSTANDER,
            // The cluster leaves such a node to its operator if a bot there uses WhatsApp.
            Self::Sickness(Case::Firewall | Case::SmallMtu) => {
                !machine.bots.contains(&Channel::Whatsapp)
            }
            _ => true,
        }
    }
}

#[derive(Default)]
pub struct Machine {
    pub node: u32,
    pub bots: Vec<Channel>,
    pub leads: bool,
    pub failures: u32,
}

impl Machine {
    fn next_probation(&self) -> Duration {
        FIRST_PROBATION * (1 << self.failures.min(10))
    }

    /// Corrects the count by the rest of a probation, because one mishap can count twice.
    pub fn note_probation(&mut self, rest: Duration) {
        while self.failures < 10 && self.next_probation() / 2 < rest {
            self.failures += 1;
        }
    }
}

pub struct Plan {
    length: Duration,
    /// The rest of the user's list.
    listed: Option<VecDeque<Mishap>>,
    failures: VecDeque<Mishap>,
    others: VecDeque<Mishap>,
    failure_count: u32,
    was_failure: bool,
}

/// Removes the first mishap that suits a machine. Among equally worn machines, the leader is hit.
fn take(queue: &mut VecDeque<Mishap>, machines: &[&Machine]) -> Option<(Mishap, u32)> {
    let (index, node) = queue.iter().enumerate().find_map(|(index, mishap)| {
        let suited = machines.iter().filter(|it| mishap.suits(it));
        Some((index, suited.min_by_key(|it| (it.failures, !it.leads))?.node))
    })?;
    Some((queue.remove(index)?, node))
}

impl Plan {
    pub fn new(length: Duration, listed: &[Mishap]) -> Self {
        Self {
            length,
            listed: (!listed.is_empty()).then(|| listed.iter().copied().collect()),
            failures: FAILURES.into(),
            others: OTHERS.into(),
            failure_count: 0,
            was_failure: false,
        }
    }

    /// Adds the mishaps of a worse day.
    pub fn worsen(&mut self) {
        WORSE_FAILURES.into_iter().rev().for_each(|it| self.failures.push_front(it));
        self.others.push_front(WORSE_OTHER);
    }

    /// Returns the pause after a mishap, in which guests meet a sound cluster.
    pub fn pause(&self) -> Duration {
        if self.listed.is_some() { Duration::from_secs(5) } else { self.length / 120 }
    }

    /// Returns the mishap for a time of the day, with its node.
    pub fn choose(&mut self, at: Duration, machines: &[Machine]) -> Option<(Mishap, u32)> {
        let all: Vec<&Machine> = machines.iter().collect();
        if let Some(listed) = &mut self.listed {
            return take(listed, &all);
        }
        let is_due = !self.was_failure && at >= self.length * self.failure_count / FAILURES_MAX;
        let may_fail = |it: &Machine| at + REPAIR + it.next_probation() <= self.length;
        let mut fit = all.clone();
        fit.retain(|it| is_due && may_fail(it));
        // A leader that cannot hand over at once finds the other end of a broken link sick.
        if !machines.iter().all(may_fail) {
            self.others.retain(|it| *it != Mishap::BrokenLink);
        }
        let failure = take(&mut self.failures, &fit).inspect(|it| self.failures.push_back(it.0));
        self.was_failure = failure.is_some();
        self.failure_count += u32::from(self.was_failure);
        failure.or_else(|| take(&mut self.others, &all).inspect(|it| self.others.push_back(it.0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machines() -> [Machine; 3] {
        let bots = || vec![Channel::Polling];
        [1, 2, 3].map(|node| Machine { node, bots: bots(), leads: node == 2, failures: 0 })
    }

    #[test]
    fn two_hours_have_every_mishap_and_end_without_a_probation() {
        let mut plan = Plan::new(Duration::from_secs(7_200), &[]);
        let mut machines = machines();
        let mut seen = Vec::new();
        for minute in (0..120).step_by(2) {
            let (mishap, node) = plan.choose(Duration::from_secs(60 * minute), &machines).unwrap();
            if mishap.is_failure() {
                let failures = &mut machines[node as usize - 1].failures;
                assert!(minute + (1 << *failures) < 120, "{mishap} in minute {minute}");
                *failures += 1;
            }
            seen.push(mishap);
        }
        assert!(FAILURES.iter().chain(&OTHERS).all(|it| seen.contains(it)), "{seen:?}");
    }

    #[test]
    fn no_link_breaks_once_the_probation_of_any_node_would_outlast_the_day() {
        let mut plan = Plan::new(Duration::from_secs(3_600), &[]);
        let mut machines = machines();
        machines[2].failures = 5;
        for _ in 0..2 * OTHERS.len() {
            let (mishap, _) = plan.choose(Duration::from_secs(1_800), &machines).unwrap();
            assert_ne!(mishap, Mishap::BrokenLink);
        }
    }

    #[test]
    fn the_leader_fails_first_unless_it_has_no_bots() {
        let victim = |machines: &[Machine]| {
            Plan::new(Duration::from_secs(600), &[]).choose(Duration::ZERO, machines).unwrap().1
        };
        let mut machines = machines();
        assert_eq!(victim(&machines), 2);
        machines[1].bots.clear();
        assert_eq!(victim(&machines), 1);
    }
}
