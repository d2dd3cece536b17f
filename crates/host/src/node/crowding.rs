//! Lets only a few resting agents read their memory back at a time while memory is short.
//!
//! Problem: one event may rouse more dozers than the memory holds. Each of them then evicts the
//! pages that the others have just read, and none finishes its work.
//!
//! Choice: the agents that began to read first go on, and the host freezes the others until their
//! turn. The kernel evicts the pages of frozen agents first, because nothing touches them. An agent
//! that has its pages reads no more, and so gives its turn away without any signal.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use crate::node::{
    memory::Memory,
    rest::{Paging, Phase, Rest, Rests},
};

/// Pause between two measurements.
const PAUSE: Duration = Duration::from_millis(500);
/// Pages a second from which on an agent counts as reading its memory back.
const PAGES_PER_SECOND_MIN: u128 = 200;
/// Time without such reading after which the next agent gets the turn.
const TURN_QUIET: Duration = Duration::from_secs(1);
/// Time without such reading after which an agent loses its place before later agents.
const PLACE_QUIET: Duration = Duration::from_secs(20);
/// Time of reading after which an agent goes to the back, so that a leak blocks nobody.
const TURN_MAX: Duration = Duration::from_secs(60);

/// An agent whose reads from swap the node watches.
struct Member {
    rest: Arc<Rest>,
    pages_read: u64,
    /// None unless the agent has read its memory back lately.
    place: Option<Place>,
}

/// The place of an agent among the agents that read their memory back.
#[derive(Clone, Copy)]
struct Place {
    since: Instant,
    /// Time at which the agent last read, or was held.
    last: Instant,
    /// Time for which the agent has read.
    used: Duration,
}

/// Gives turns to the agents of a node.
pub(crate) struct Crowd {
    pub(crate) memory: Arc<Memory>,
    pub(crate) rests: Arc<Rests>,
    /// Most agents that may read at the same time.
    pub(crate) turns: usize,
}

fn pages_read(rest: &Rest) -> Option<u64> {
    rest.memory.as_ref()?.pages_read()
}

/// Returns whether an agent may rest and runs. An agent that stops must not stay frozen.
fn is_watched(rest: &Rest) -> bool {
    let now = rest.now();
    now.floor_bytes.is_some() && !matches!(now.phase, Phase::Asleep | Phase::FallingAsleep)
}

impl Member {
    /// Updates the agent's place from the pages that it has read in the time `passed`.
    fn measure(&mut self, now: Instant, passed: Duration) {
        let before = self.pages_read;
        self.pages_read = pages_read(&self.rest).unwrap_or(before);
        let pages = u128::from(self.pages_read.saturating_sub(before));
        let is_held = self.rest.now().paging == Paging::Held;
        if is_held || pages * 1_000 > PAGES_PER_SECOND_MIN * passed.as_millis() {
            let new = Place { since: now, last: now, used: Duration::ZERO };
            let place = self.place.filter(|it| it.used < TURN_MAX).unwrap_or(new);
            let used = if is_held { place.used } else { place.used + passed };
            self.place = Some(Place { last: now, used, ..place });
        }
        self.place = self.place.filter(|place| now - place.last < PLACE_QUIET);
    }

    /// Freezes or thaws the agent. This blocks.
    fn set(&self, mut paging: Paging) {
        let Some(freezer) = &self.rest.freezer else { return };
        if paging != Paging::Held {
            freezer.thaw();
        } else if freezer.hold().is_err() {
            paging = Paging::Reading;
        }
        if self.rest.now().paging != paging {
            self.rest.change(|it| it.paging = paging);
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.set(Paging::Quiet);
    }
}

impl Crowd {
    /// Measures, freezes and thaws. Never returns.
    pub(crate) async fn run(self) {
        let crowd = Arc::new(self);
        let mut members: Vec<Member> = Vec::new();
        let mut measured = Instant::now();
        loop {
            tokio::time::sleep(PAUSE).await;
            let passed = std::mem::replace(&mut measured, Instant::now()).elapsed();
            let node = crowd.memory.report();
            let is_short = node.swap_bytes > 0 && node.available_bytes < node.total_bytes / 8;
            let crowd = crowd.clone();
            if is_short || !members.is_empty() {
                let round = move || crowd.round(members, is_short, passed);
                members = tokio::task::spawn_blocking(round).await.unwrap_or_default();
            }
        }
    }

    /// Gives the turns anew, and returns the agents to watch further. This blocks.
    fn round(&self, mut members: Vec<Member>, is_short: bool, passed: Duration) -> Vec<Member> {
        let now = Instant::now();
        let was_crowded = members.iter().any(|it| it.rest.now().paging == Paging::Held);
        members
            .retain(|it| is_watched(&it.rest) && (is_short || was_crowded || it.place.is_some()));
        members.iter_mut().for_each(|member| member.measure(now, passed));
        for rest in self
            .rests
            .all()
            .into_iter()
            .filter(|rest| (is_short || was_crowded) && is_watched(rest))
        {
            if !members.iter().any(|member| Arc::ptr_eq(&member.rest, &rest)) {
                members.push(Member {
                    pages_read: pages_read(&rest).unwrap_or(0),
                    rest,
                    place: None,
                });
            }
        }
        // The host waits for the answer of a waking agent, so such an agent goes first.
        members.sort_by_cached_key(|it| {
            (it.rest.phase() != Phase::Waking, it.place.map(|at| at.since))
        });
        let mut readers: usize = 0;
        for member in &members {
            let reads = member.place.is_some_and(|place| now - place.last < TURN_QUIET);
            readers += usize::from(reads);
            let must_wait = reads && readers > self.turns && (is_short || was_crowded);
            member.set(match member.place {
                Some(_) if must_wait && member.rest.phase() != Phase::Waking => Paging::Held,
                Some(_) => Paging::Reading,
                None => Paging::Quiet,
            });
        }
        if is_short && readers > self.turns && !was_crowded {
            tracing::warn!(
                agents = readers,
                "more agents work than the memory holds; they take turns"
            );
        }
        members
    }
}
