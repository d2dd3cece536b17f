//! Limits the new visitors from one address, because each of them has a daily limit of its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Mutex,
    time::Duration,
};

use fleet_types::AgentId;
use tokio::time::Instant;

const PERIOD: Duration = Duration::from_secs(3_600);
/// The guests of a café share one address.
const OF_ADDRESS_MAX: usize = 10;
/// Most addresses in one period for one bot.
const ADDRESSES_MAX: usize = 2_000;

/// The beginning of a bot's period, and the new visitors since then.
type Period = (Instant, BTreeMap<IpAddr, BTreeSet<String>>);

#[derive(Default)]
pub(super) struct Newcomers(Mutex<BTreeMap<AgentId, Period>>);

impl Newcomers {
    pub(super) fn admit(&self, bot: &AgentId, address: IpAddr, visitor: &str) -> bool {
        let mut all = self.0.lock().expect("no holder panics");
        all.retain(|_, (began, _)| began.elapsed() < PERIOD);
        let (_, addresses) =
            all.entry(bot.clone()).or_insert_with(|| (Instant::now(), BTreeMap::new()));
        if addresses.len() >= ADDRESSES_MAX {
            return false;
        }
        let known = addresses.entry(address).or_default();
        known.contains(visitor) || known.len() < OF_ADDRESS_MAX && known.insert(visitor.into())
    }
}
