//! Limits how often the judge may excuse each case, so that no change hides behind an excuse.

use super::Tally;

/// The excuses with their ceilings for 10,000 worlds, which lie about a third above today's counts.
const CEILINGS: [(&str, u64); 10] = [
    ("a wait, because the log cannot know that the agent never ran", 6),
    ("a named choice between two lines with acknowledged writes", 1),
    ("an acknowledgement of a node that was told to be alone", 13),
    ("an alarm for a HOME that lost unacknowledged writes", 13),
    ("an alarm for a sticky agent", 2_300),
    ("an alarm for an empty list", 120),
    ("an alarm without the HOME and the listed copies", 27),
    ("no node in reach knew that a disk went back", 1_000),
    ("only the operator's consent names a sticky agent's loss", 21),
    ("the HOME that went back was left before its copy returned", 5),
];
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
