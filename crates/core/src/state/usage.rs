//! Keeps the numbers of tokens that agents have used.

use alloc::{collections::BTreeMap, vec::Vec};

use fleet_types::{AgentId, Day, FleetName, limits::USAGE_DAYS};

use crate::{model::Usage, state::State};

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

impl State {
    /// Returns the usage by day and agent.
    pub fn usage(&self) -> &BTreeMap<(Day, AgentId), Usage> {
        &self.tables.usage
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
    ///
    /// The days are counted and not compared with a clock, so that a wrong clock erases nothing.
    pub(crate) fn forget_old_usage(&mut self) {
        let mut oldest_kept = first_key(Day(u32::MAX), None);
        for _ in 0..USAGE_DAYS {
            let Some((_, usage)) = self.usage().range(..&oldest_kept).next_back() else { return };
            oldest_kept = first_key(usage.day, None);
        }
        let old: Vec<_> = self.usage().range(..oldest_kept).map(|(key, _)| key.clone()).collect();
        for key in &old {
            self.tables.usage.remove(key);
        }
    }
}
