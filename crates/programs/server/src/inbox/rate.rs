//! Limits the rate at which the leader stores webhooks, for each sender, agent and fleet, and in
//! total.
//!
//! Each limit is a token bucket, kept as the time at which the bucket is full again.

use std::{collections::BTreeMap, time::Duration};

use fleet_core::{Rejection, model::Webhook};
use fleet_types::{
    AgentId, FleetName,
    limits::{
        AGENT_WEBHOOKS_RATE_MAX, SENDER_WEBHOOKS_BYTES_MAX, WEBHOOK_BYTES_MIN, WEBHOOKS_RATE_MAX,
    },
};
use tokio::time::Instant;

/// Time whose allowance a burst may use at once.
const BURST: Duration = Duration::from_secs(10);
/// Rate of one sender, in bytes a second. Without it, a flood could use up the agent's rate while
/// the queue drains.
const SENDER_RATE: usize = AGENT_WEBHOOKS_RATE_MAX / 10;
/// The burst of one sender, which covers its share of the queue.
const SENDER_BURST: Duration =
    Duration::from_secs(SENDER_WEBHOOKS_BYTES_MAX.div_ceil(SENDER_RATE) as u64);

/// The buckets that are not full.
#[derive(Default)]
pub(super) struct Rates {
    senders: BTreeMap<u64, Instant>,
    agents: BTreeMap<AgentId, Instant>,
    fleets: BTreeMap<FleetName, Instant>,
    total: Option<Instant>,
    reports: Option<Instant>,
}

/// Takes `bytes` from a bucket, and returns the time at which the bucket is full again.
fn take(
    full_at: Option<Instant>,
    bytes: usize,
    rate: usize,
    burst: Duration,
    what: &'static str,
    now: Instant,
) -> Result<Instant, Rejection> {
    let micros: u64 = bytes.max(WEBHOOK_BYTES_MIN) as u64 * 1_000_000 / rate as u64;
    let full_at: Instant = full_at.unwrap_or(now).max(now) + Duration::from_micros(micros);
    let refusal: Rejection = Rejection::LimitReached { what, limit: rate >> 10 };
    (full_at <= now + burst).then_some(full_at).ok_or(refusal)
}

impl Rates {
    /// Takes `bytes` from the bucket for the reports of failures, which any node can send.
    pub(super) fn admit_report(&mut self, bytes: usize, now: Instant) -> Result<(), Rejection> {
        let what: &str = "KiB of reports on webhooks a second";
        self.reports = Some(take(self.reports, bytes, WEBHOOKS_RATE_MAX, BURST, what, now)?);
        Ok(())
    }

    /// Takes `bytes` from the buckets of sender, agent, fleet and cluster, or from none.
    pub(super) fn admit(
        &mut self,
        id: &AgentId,
        sender: Option<u64>,
        bytes: usize,
        now: Instant,
    ) -> Result<(), Rejection> {
        let of_sender = sender.map(|it| {
            let full_at: Option<Instant> = self.senders.get(&it).copied();
            take(full_at, bytes, SENDER_RATE, SENDER_BURST, Webhook::SENDER_LIMITS[1], now)
        });
        let of_sender: Option<Instant> = of_sender.transpose()?;
        let take = |full_at, rate, what| take(full_at, bytes, rate, BURST, what, now);
        let own: Instant = take(
            self.agents.get(id).copied(),
            AGENT_WEBHOOKS_RATE_MAX,
            "KiB of stored webhooks a second for an agent",
        )?;
        let of_fleet: Instant = take(
            self.fleets.get(&id.fleet).copied(),
            WEBHOOKS_RATE_MAX / 2,
            "KiB of stored webhooks a second for a fleet",
        )?;
        self.total = Some(take(self.total, WEBHOOKS_RATE_MAX, "KiB of stored webhooks a second")?);
        self.fleets.retain(|_, full_at| *full_at > now);
        self.fleets.insert(id.fleet.clone(), of_fleet);
        self.agents.retain(|_, full_at| *full_at > now);
        self.agents.insert(id.clone(), own);
        self.senders.retain(|_, full_at| *full_at > now);
        self.senders.extend(sender.zip(of_sender));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_one_sender_leaves_room_for_other_senders() {
        let mut rates = Rates::default();
        let start = Instant::now();
        let id = "f/a".parse().unwrap();
        let mut flood = |sender: u64, seconds: u64| {
            let now = start + Duration::from_secs(seconds);
            (0..2_000).filter(|_| rates.admit(&id, Some(sender), 1, now).is_ok()).count()
        };
        assert_eq!([flood(1, 0), flood(1, 1), flood(2, 1)], [104, 2, 104]);
    }

    #[test]
    fn a_flood_for_one_fleet_or_of_reports_leaves_room_for_other_fleets() {
        let mut rates = Rates::default();
        let now = Instant::now();
        assert_eq!((0..2_000).filter(|_| rates.admit_report(1, now).is_ok()).count(), 1_000);
        let mut admits = |name: &str| rates.admit(&name.parse().unwrap(), None, 1, now).is_ok();
        assert_eq!((0..2_000).filter(|it| admits(&format!("f/a{it}"))).count(), 500);
        assert!(admits("other/a"));
    }

    #[test]
    fn a_flood_for_one_agent_leaves_room_for_others_until_the_total_is_reached() {
        let mut rates = Rates::default();
        let start = Instant::now();
        let mut flood = |agent: u8, seconds: u64| {
            let id = format!("f{agent}/a").parse().unwrap();
            let now = start + Duration::from_secs(seconds);
            (0..2_000).filter(|_| rates.admit(&id, None, 1, now).is_ok()).count()
        };
        assert_eq!([0, 1, 2, 3, 4, 5].map(|it| flood(it, 0)), [200, 200, 200, 200, 200, 0]);
        assert_eq!([flood(0, 1), flood(5, 1), flood(0, 3_600)], [20, 80, 200]);
    }
}
