//! Keeps the usage of models: the latest days one by one, and earlier days as sums of their months.
//!
//! Days and months are counted and not compared with a clock, so that a wrong clock erases nothing.

use alloc::{collections::BTreeMap, vec, vec::Vec};

use fleet_types::{
    AgentId, Day, FleetName,
    limits::{USAGE_DAYS, USAGE_MONTHS, USAGE_ROWS_MAX},
};

use crate::{
    model::{Tally, Usage},
    state::State,
};

/// Records of usage by day and agent.
pub type UsageRecords = BTreeMap<(Day, AgentId), Usage>;

/// Returns the lowest key that a record of this day and fleet can have.
fn first_key(day: Day, fleet: Option<&FleetName>) -> (Day, AgentId) {
    let mut first: AgentId = "0/0".parse().expect("the smallest text that is a name");
    if let Some(fleet) = fleet {
        first.fleet = fleet.clone();
    }
    (day, first)
}

/// Returns the records of one day, of one fleet or of all fleets.
pub fn usage_on<'a>(
    records: &'a BTreeMap<(Day, AgentId), Usage>,
    day: Day,
    fleet: Option<&'a FleetName>,
) -> impl Iterator<Item = &'a Usage> {
    let from_first = records.range(first_key(day, fleet)..).map(|(_, usage)| usage);
    from_first.take_while(move |it| it.day == day && fleet.is_none_or(|of| it.agent.fleet == *of))
}

/// Returns the days that have records, the latest first.
pub fn usage_days(records: &UsageRecords) -> impl Iterator<Item = Day> {
    let before = |day: &Day| -> Option<Day> {
        records.range(..first_key(*day, None)).next_back().map(|(key, _)| key.0)
    };
    core::iter::successors(before(&Day(u32::MAX)), before)
}

/// Returns as many of the records before a day as one command may remove.
///
/// A command removes more rows than it can add, so the old records never pile up.
fn next_before(records: &UsageRecords, day: Day) -> Vec<Usage> {
    let mut rows: usize = 0;
    let old = records.range(..first_key(day, None)).map(|(_, usage)| usage);
    let due = old.take_while(|usage| {
        let has_room: bool = rows < 2 * USAGE_ROWS_MAX;
        rows += usage.rows();
        has_room
    });
    due.cloned().collect()
}

impl State {
    /// Returns the usage by day and agent.
    pub fn usage(&self) -> &BTreeMap<(Day, AgentId), Usage> {
        &self.tables.usage
    }

    /// Returns the sums of the days that have left [`State::usage`], under the first day of their
    /// month.
    pub fn monthly_usage(&self) -> &UsageRecords {
        &self.tables.monthly_usage
    }

    /// Returns the day from which on the state has the usage of each single day.
    pub fn first_usage_day(&self) -> Day {
        usage_days(self.usage()).nth(USAGE_DAYS as usize - 1).unwrap_or_default()
    }

    /// Returns the day from which on the state has the usage of each month.
    pub fn first_monthly_usage_day(&self) -> Day {
        usage_days(self.monthly_usage()).nth(USAGE_MONTHS - 1).unwrap_or_default()
    }

    /// Takes over the sums of a report that are higher than the stored ones.
    pub(crate) fn merge_usage(&mut self, report: &Usage) {
        let key = (report.day, report.agent.clone());
        match self.tables.usage.get_mut(&key) {
            Some(known) => known.merge(report),
            None => self.tables.usage.insert(key, report.clone()),
        }
    }

    /// Forgets all but the latest days that have usage.
    pub(crate) fn forget_old_usage(&mut self) {
        let oldest_kept: (Day, AgentId) = first_key(self.first_usage_day(), None);
        let old: Vec<_> = self.usage().range(..oldest_kept).map(|(key, _)| key.clone()).collect();
        for key in &old {
            self.tables.usage.remove(key);
        }
    }

    /// Moves some records of old days into their months, and forgets some records of old months.
    pub(crate) fn sum_up_old_usage(&mut self) {
        for old in next_before(self.usage(), self.first_usage_day()) {
            let key: (Day, AgentId) = (old.day.month().first_day(), old.agent.clone());
            let mut sum: Tally =
                self.monthly_usage().get(&key).map(Usage::tally).unwrap_or_default();
            sum.add_all(&old.tally());
            let month: Usage = Usage { day: key.0, agent: key.1.clone(), runs: vec![(0, sum)] };
            self.tables.monthly_usage.insert(key, month);
            self.tables.usage.remove(&(old.day, old.agent));
        }
        for old in next_before(self.monthly_usage(), self.first_monthly_usage_day()) {
            self.tables.monthly_usage.remove(&(old.day, old.agent));
        }
    }
}
