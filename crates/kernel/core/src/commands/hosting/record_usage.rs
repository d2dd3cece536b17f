//! Records the tokens that agents have used.

use alloc::vec::Vec;

use fleet_types::Day;

use crate::{
    commands::{Apply, Context, Outcome},
    model::Usage,
    rejection::Rejection,
    state::State,
};

/// Raises the numbers of used tokens. Applying the command twice has the effect of applying it
/// once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordUsage {
    /// The latest sums that hosts have reported.
    pub usage: Vec<Usage>,
    /// True if old days are added to their months, and false if they are forgotten.
    pub keeps_months: bool,
}

impl Apply for RecordUsage {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if self.keeps_months {
            // An earlier day may be part of its month already, and would count twice.
            let first: Day = state.first_usage_day();
            self.usage.iter().filter(|it| it.day >= first).for_each(|it| state.merge_usage(it));
            state.sum_up_old_usage();
        } else {
            self.usage.iter().for_each(|report| state.merge_usage(report));
            state.forget_old_usage();
        }
        Ok(Outcome::Done(context.revision))
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::limits::{USAGE_LINES_MAX, USAGE_ROWS_MAX};

    use super::*;
    use crate::{
        Operation, apply,
        model::{Tally, TokenCounts},
        tests::fixtures::command,
    };

    fn report(agent: &str, day: u32, run: u64, output: u64) -> Usage {
        let mut tally = Tally::default();
        tally.add("r", "m", TokenCounts { output, ..TokenCounts::default() });
        Usage { day: Day(day), agent: agent.parse().unwrap(), runs: vec![(run, tally)] }
    }

    fn commit(state: &mut State, usage: Vec<Usage>, keeps_months: bool) {
        apply(state, 1, &command(Operation::RecordUsage(RecordUsage { usage, keeps_months })))
            .unwrap();
    }

    fn record(state: &mut State, day: u32, run: u64, output: u64) {
        commit(state, vec![report("f/a", day, run, output)], true);
    }

    #[test]
    fn old_days_count_once_in_thirteen_months() {
        let mut state = State::default();
        (0..730 + 35).chain([729]).for_each(|day| record(&mut state, day, 1, 1));
        let months = state.monthly_usage().values().map(|it| it.tally().lines[0].counts.output);
        assert!(months.eq([31, 31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]));
        assert_eq!(state.usage().len(), 35);
    }

    #[test]
    fn commands_of_earlier_releases_store_no_month() {
        let mut state = State::default();
        let total = TokenCounts { output: 1, ..TokenCounts::default() };
        for day in 0..40 {
            let usage = Usage { runs: vec![(1, total.into())], ..report("f/a", day, 1, 1) };
            commit(&mut state, vec![usage], false);
        }
        assert_eq!((state.usage().len(), state.monthly_usage().len()), (35, 0));
        record(&mut state, 40, 1, 1);
        assert_eq!(state.monthly_usage().values().next().unwrap().tally().rest().output, 1);
    }

    #[test]
    fn a_command_moves_a_limited_number_of_records() {
        let mut state = State::default();
        commit(
            &mut state,
            (0..1_500).map(|it| report(&format!("f/a{it}"), 0, 1, 1)).collect(),
            true,
        );
        (1..=35).for_each(|day| record(&mut state, day, 1, 1));
        assert_eq!(state.monthly_usage().len(), USAGE_ROWS_MAX);
        record(&mut state, 35, 1, 2);
        assert_eq!((state.usage().len(), state.monthly_usage().len()), (35, 1_500));
    }

    #[test]
    fn the_lines_of_a_day_are_limited_and_its_total_is_exact() {
        let mut state = State::default();
        (0..200).for_each(|run| record(&mut state, 1, run, 1));
        let usage = state.usage().values().next().unwrap();
        assert_eq!((usage.rows(), usage.total().output), (200 + USAGE_LINES_MAX, 200));
    }

    #[test]
    fn repeated_and_late_reports_count_once() {
        let mut state = State::default();
        for (run, output) in [(1, 10), (1, 30), (2, 5), (1, 30), (1, 20)] {
            record(&mut state, 9, run, output);
        }
        assert_eq!(state.usage().values().map(|it| it.total().tokens()).sum::<u64>(), 35);
    }

    #[test]
    fn a_day_in_the_far_future_displaces_one_day() {
        let mut state = State::default();
        (100..140).chain([9_000]).for_each(|day| record(&mut state, day, 1, 1));
        let days: Vec<u32> = state.usage().values().map(|it| it.day.0).collect();
        assert_eq!(days, (106..140).chain([9_000]).collect::<Vec<_>>());
    }
}
