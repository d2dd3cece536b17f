//! Records the tokens that agents have used.

use alloc::vec::Vec;

use crate::{
    commands::{Apply, Context, Outcome},
    model::Usage,
    rejection::Rejection,
    rules::RULES_OF_MODELS,
    state::State,
};

/// Raises the numbers of used tokens. Applying the command twice has the effect of applying it
/// once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordUsage {
    /// The latest sums that hosts have reported.
    pub usage: Vec<Usage>,
}

impl Apply for RecordUsage {
    fn min_rules(&self) -> u32 {
        RULES_OF_MODELS
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        self.usage.iter().for_each(|report| state.merge_usage(report));
        state.forget_old_usage();
        Ok(Outcome::Done(context.revision))
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::Day;

    use super::*;
    use crate::{Operation, apply, model::TokenCounts, tests::fixtures::command};

    fn record(state: &mut State, day: u32, run: u64, output: u64) {
        let runs = vec![(run, TokenCounts { output, ..TokenCounts::default() })];
        let usage = vec![Usage { day: Day(day), agent: "f/a".parse().unwrap(), runs }];
        apply(state, 1, &command(Operation::RecordUsage(RecordUsage { usage }))).unwrap();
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
