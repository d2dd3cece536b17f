//! Tells growth from the rise and fall of memtables, logs and snapshots. Pure.

use std::{ops::Range, time::Duration};

/// The node whose daemon never ends, because a restart would hide a leak.
pub const SURVIVOR: u32 = 1;
/// Shortest run in which log, audit and results reach their limits within the first half.
pub const LEVEL_RUN: Duration = Duration::from_secs(3_600);
/// Share by which a level may rise from the third quarter to the fourth, in percent.
const RISE_PERCENT_MAX: u64 = 5;

/// The 10th and the 90th percentile of a figure in a quarter of the run.
#[derive(Clone, Copy)]
pub struct Band {
    pub low: u64,
    pub high: u64,
}

fn band(series: &[(Duration, u64)], span: &Range<Duration>) -> Option<Band> {
    let mut values: Vec<u64> =
        series.iter().filter(|(at, _)| span.contains(at)).map(|(_, value)| *value).collect();
    values.sort_unstable();
    let tenth: usize = values.len() / 10;
    Some(Band { low: *values.get(tenth)?, high: values[values.len() - 1 - tenth] })
}

/// Returns the bands of the third and the fourth quarter, if both quarters have samples.
pub fn second_half(series: &[(Duration, u64)], length: Duration) -> Option<[Band; 2]> {
    let middle: Duration = length * 3 / 4;
    Some([band(series, &(length / 2..middle))?, band(series, &(middle..length))?])
}

/// Returns whether troughs and peaks have both risen by more than the allowed share and `noise`.
pub fn grows([before, after]: [Band; 2], noise: u64) -> bool {
    let rises = |from: u64, to: u64| to > from + noise.max(from * RISE_PERCENT_MAX / 100);
    rises(before.low, after.low) && rises(before.high, after.high)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn is_growth(value_at: impl Fn(u64) -> u64) -> bool {
        let sample = |second| (Duration::from_secs(second), value_at(second));
        let series = Vec::from_iter((0..3_600).step_by(7).map(sample));
        grows(second_half(&series, HOUR).unwrap(), 10)
    }

    #[test]
    fn a_leak_is_found_below_a_sawtooth() {
        assert!(is_growth(|second| 1_000 + second % 400 + second / 6));
        assert!(is_growth(|second| 100 + second / 60), "one descriptor a minute");
    }

    #[test]
    fn sawteeth_spikes_and_the_first_half_are_no_growth() {
        assert!((100..900).all(|period| !is_growth(|second| 1_000 + second % period)));
        assert!(!is_growth(|second| if second > 3_550 { 900 } else { 100 }));
        assert!(!is_growth(|second| second.min(1_800)));
    }

    #[test]
    fn a_quarter_without_samples_has_no_verdict() {
        assert!(second_half(&[(HOUR / 2, 1)], HOUR).is_none());
    }
}
