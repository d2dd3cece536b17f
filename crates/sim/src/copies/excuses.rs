//! Limits how often the judge may excuse each case, so that no change hides behind an excuse.

use super::Tally;

/// The excuses with their ceilings for 10,000 worlds, which lie about a third above today's counts.
const CEILINGS: [(&str, u64); 0] = [];
const CEILING_WORLDS: u64 = 10_000;

impl Tally {
    /// Describes each excuse that this many worlds have used too often. An excuse without a ceiling
    /// has the ceiling 0.
    pub fn excesses(&self, worlds: u64) -> Vec<String> {
        let excess = |(what, count): (&&str, &u64)| {
            let excuse: &str = what.strip_prefix("excused: ")?;
            let ceiling: u64 = CEILINGS.iter().find(|it| it.0 == excuse).map_or(0, |it| it.1);
            let expected: u64 = (ceiling * worlds).div_ceil(CEILING_WORLDS);
            // The counts of a few worlds scatter.
            let allowed: u64 = expected + 3 * expected.isqrt();
            (*count > allowed)
                .then(|| format!("{count} times, and {allowed} are allowed: {excuse}"))
        };
        self.0.iter().filter_map(excess).collect()
    }
}
