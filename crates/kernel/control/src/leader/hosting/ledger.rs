//! Answers questions about usage from the state together with the reports that the state lacks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_core::{
    State, UsageRecords,
    commands::RecordUsage,
    model::{Spent, TokenCounts, Usage},
    usage_days, usage_on,
};
use fleet_types::{AgentId, Day, FleetName, limits::USAGE_ROWS_MAX};
use tokio::time::Instant;

/// Time for which the sums of a month's earlier days are cached.
const CACHE_TIME: Duration = Duration::from_secs(60);

/// The sums of a fleet from the first day of a month until yesterday.
struct EarlierDays {
    today: Day,
    computed: Instant,
    agents: BTreeMap<AgentId, TokenCounts>,
    total: TokenCounts,
}

/// The usage that counts towards the budgets of one fleet and of its agents.
pub struct Spending {
    earlier: Arc<EarlierDays>,
    /// The totals of today by agent and run.
    today: BTreeMap<AgentId, BTreeMap<u64, TokenCounts>>,
}

impl Spending {
    /// Returns the usage of an agent, or with none the usage of the whole fleet.
    pub fn of(&self, agent: Option<&AgentId>) -> Spent {
        self.without_run(agent, None)
    }

    /// Returns the same as [`Spending::of`], less the counts of today by one run of a daemon.
    pub(in crate::leader) fn without_run(
        &self,
        agent: Option<&AgentId>,
        run: Option<u64>,
    ) -> Spent {
        let sum = |runs: &BTreeMap<u64, TokenCounts>| -> TokenCounts {
            runs.iter().filter(|(it, _)| Some(**it) != run).map(|(_, counts)| *counts).sum()
        };
        let (earlier, today): (TokenCounts, TokenCounts) = match agent {
            Some(id) => (
                self.earlier.agents.get(id).copied().unwrap_or_default(),
                self.today.get(id).map(sum).unwrap_or_default(),
            ),
            None => (self.earlier.total, self.today.values().map(sum).sum()),
        };
        Spent { today, month: earlier.plus(today) }
    }
}

#[derive(Default)]
struct Books {
    /// Sums that the state may lack.
    uncommitted: UsageRecords,
    /// A cache, because the budgets of each node are computed every second.
    earlier: BTreeMap<FleetName, Arc<EarlierDays>>,
}

impl Books {
    fn totals(
        &self,
        state: &State,
        day: Day,
        fleet: &FleetName,
    ) -> BTreeMap<AgentId, BTreeMap<u64, TokenCounts>> {
        let mut all: BTreeMap<AgentId, BTreeMap<u64, TokenCounts>> = BTreeMap::new();
        let sources: [&UsageRecords; 2] = [state.usage(), &self.uncommitted];
        for usage in sources.into_iter().flat_map(|it| usage_on(it, day, Some(fleet))) {
            let runs: &mut BTreeMap<u64, TokenCounts> = all.entry(usage.agent.clone()).or_default();
            for (run, tally) in &usage.runs {
                let known: &mut TokenCounts = runs.entry(*run).or_default();
                *known = known.highest(tally.total);
            }
        }
        all
    }

    fn earlier_days(&mut self, state: &State, fleet: &FleetName, today: Day) -> Arc<EarlierDays> {
        let cached: Option<&Arc<EarlierDays>> = self.earlier.get(fleet);
        if let Some(it) =
            cached.filter(|it| it.today == today && it.computed.elapsed() < CACHE_TIME)
        {
            return it.clone();
        }
        let first: Day = today.month().first_day();
        let mut agents: BTreeMap<AgentId, TokenCounts> =
            usage_on(state.monthly_usage(), first, Some(fleet))
                .map(|it| (it.agent.clone(), it.total()))
                .collect();
        for (id, runs) in (first.0..today.0).flat_map(|day| self.totals(state, Day(day), fleet)) {
            let sum: &mut TokenCounts = agents.entry(id).or_default();
            *sum = sum.plus(runs.into_values().sum());
        }
        let total: TokenCounts = agents.values().copied().sum();
        let sums: Arc<EarlierDays> =
            Arc::new(EarlierDays { today, computed: Instant::now(), agents, total });
        self.earlier.insert(fleet.clone(), sums.clone());
        sums
    }
}

/// The latest usage of models.
#[derive(Default)]
pub struct Ledger(Mutex<Books>);

impl Ledger {
    fn books(&self) -> MutexGuard<'_, Books> {
        self.0.lock().expect("no holder panics")
    }

    /// Takes over the report of a node.
    pub(in crate::leader) fn note(&self, report: &Usage) {
        let mut books: MutexGuard<'_, Books> = self.books();
        if books.earlier.get(&report.agent.fleet).is_some_and(|it| report.day < it.today) {
            books.earlier.remove(&report.agent.fleet);
        }
        let empty = || Usage { day: report.day, agent: report.agent.clone(), runs: Vec::new() };
        books
            .uncommitted
            .entry((report.day, report.agent.clone()))
            .or_insert_with(empty)
            .merge(report);
    }

    /// Empties the cache, because another leader may have stored usage of earlier days.
    pub(in crate::leader) fn forget_sums(&self) {
        self.books().earlier.clear();
    }

    /// Forgets the reports and the cached sums of some fleets.
    pub(in crate::leader) fn forget_fleets(&self, is_chosen: impl Fn(&FleetName) -> bool) {
        let mut books: MutexGuard<'_, Books> = self.books();
        books.uncommitted.retain(|(_, agent), _| !is_chosen(&agent.fleet));
        books.earlier.retain(|fleet, _| !is_chosen(fleet));
    }

    /// Returns the usage of a fleet on the day `today` and in its month.
    pub fn spending(&self, state: &State, fleet: &FleetName, today: Day) -> Spending {
        let mut books: MutexGuard<'_, Books> = self.books();
        Spending {
            earlier: books.earlier_days(state, fleet, today),
            today: books.totals(state, today, fleet),
        }
    }

    /// Returns the single days that have usage.
    pub fn days(&self, state: &State) -> BTreeSet<Day> {
        let first: Day = state.first_usage_day();
        let books: MutexGuard<'_, Books> = self.books();
        let reported = usage_days(&books.uncommitted).filter(|day| *day >= first);
        usage_days(state.usage()).chain(reported).collect()
    }

    /// Returns the agents that have usage on a day, of one fleet or of all fleets.
    pub fn agents_on(
        &self,
        state: &State,
        day: Day,
        fleet: Option<&FleetName>,
    ) -> BTreeSet<AgentId> {
        let books: MutexGuard<'_, Books> = self.books();
        let all =
            usage_on(state.usage(), day, fleet).chain(usage_on(&books.uncommitted, day, fleet));
        all.map(|it| it.agent.clone()).collect()
    }

    /// Returns the usage of an agent on a day.
    pub fn get(&self, state: &State, day: Day, agent: &AgentId) -> Option<Usage> {
        let key: (Day, AgentId) = (day, agent.clone());
        match (state.usage().get(&key).cloned(), self.books().uncommitted.get(&key)) {
            (Some(mut stored), Some(report)) => {
                stored.merge(report);
                Some(stored)
            }
            (stored, report) => stored.or_else(|| report.cloned()),
        }
    }

    /// Forgets the reports that the state has, and returns commands that store the others.
    pub(in crate::leader) fn news(&self, state: &State) -> Vec<RecordUsage> {
        let first: Day = state.first_usage_day();
        let is_new = |report: &Usage| -> bool {
            state.usage().get(&(report.day, report.agent.clone())).is_none_or(|stored| {
                let mut merged: Usage = stored.clone();
                merged.merge(report);
                merged != *stored
            })
        };
        let mut books: MutexGuard<'_, Books> = self.books();
        books.earlier.retain(|fleet, _| state.fleets().contains_key(fleet));
        books.uncommitted.retain(|_, report| report.day >= first && is_new(report));
        let mut commands: Vec<RecordUsage> = Vec::new();
        let mut rows: usize = 0;
        for report in books.uncommitted.values().cloned() {
            rows += report.rows();
            match commands.last_mut().filter(|_| rows <= USAGE_ROWS_MAX) {
                Some(command) => command.usage.push(report),
                None => {
                    rows = report.rows();
                    commands.push(RecordUsage { usage: vec![report], keeps_months: true });
                }
            }
        }
        commands
    }
}

#[cfg(test)]
mod tests {
    use fleet_core::{Record, model::Tally};

    use super::*;

    fn report(day: &str, run: u64, output: u64) -> Usage {
        let mut tally = Tally::default();
        tally.add("r", "m", TokenCounts { output, cost: output, ..TokenCounts::default() });
        Usage { day: day.parse().unwrap(), agent: "f/a".parse().unwrap(), runs: vec![(run, tally)] }
    }

    #[test]
    fn a_report_is_news_until_the_state_has_it() {
        let (ledger, report) = (Ledger::default(), report("2026-12-02", 1, 5));
        ledger.note(&report);
        assert_eq!(ledger.news(&State::default())[0].usage[0], report);
        assert_eq!(ledger.news(&State::restore([Record::Usage(report)])), []);
    }

    #[test]
    fn a_month_counts_its_own_days_and_late_reports() {
        let stored = [report("2026-11-30", 1, 1), report("2026-12-01", 1, 20)];
        let (ledger, state) = (Ledger::default(), State::restore(stored.map(Record::Usage)));
        let spent = |today: &str, run| {
            let all = ledger.spending(&state, &"f".parse().unwrap(), today.parse().unwrap());
            let Spent { today, month } = all.without_run(None, run);
            (today.cost, month.cost)
        };
        ledger.note(&report("2026-12-02", 1, 300));
        ledger.note(&report("2026-12-02", 2, 4_000));
        assert_eq!(spent("2026-12-02", None), (4_300, 4_320));
        ledger.note(&report("2026-12-01", 1, 50));
        assert_eq!(spent("2026-12-02", Some(1)), (4_000, 4_050));
        assert_eq!(spent("2027-01-01", None), (0, 0));
    }
}
