//! A timeout that does not count the wait for a processor.

/// No start lasts longer than this many timeouts, however little processor time the start gets.
const TIMEOUTS_MAX: u64 = 10;
/// The shortest extension is the timeout divided by this number, so that extensions are few.
const EXTENSIONS_PER_TIMEOUT: u64 = 20;

/// Processor times of all processes of an agent, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessorUsage {
    /// Time on a processor.
    pub used_ms: u64,
    /// Time in which a thread could have run, but had no processor.
    pub waited_ms: u64,
}

impl ProcessorUsage {
    /// Returns the usage since an earlier reading.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        Self {
            used_ms: self.used_ms.saturating_sub(earlier.used_ms),
            waited_ms: self.waited_ms.saturating_sub(earlier.waited_ms),
        }
    }

    /// Returns whether the agent wanted a processor for at least 5 % of `elapsed_ms`.
    pub fn is_computing(self, elapsed_ms: u64) -> bool {
        (self.used_ms + self.waited_ms) * 20 >= elapsed_ms
    }
}

/// The decision about a start whose deadline has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeout {
    /// The start gets this many further milliseconds.
    Extended(u64),
    /// The start has had its time, so it hangs or spins.
    Expired,
    /// The start ends although it has not had its time, so the agent is not at fault.
    Starved,
}

impl Timeout {
    /// Decides about a start that has had `usage` in the `elapsed_ms` since its launch.
    pub fn check(timeout_ms: u64, elapsed_ms: u64, usage: ProcessorUsage) -> Self {
        // Used time always counts, because threads that spin also wait for each other.
        let counted_ms = elapsed_ms.saturating_sub(usage.waited_ms).max(usage.used_ms);
        let left_ms = timeout_ms.saturating_sub(counted_ms);
        match timeout_ms.saturating_mul(TIMEOUTS_MAX).saturating_sub(elapsed_ms) {
            _ if left_ms <= timeout_ms / EXTENSIONS_PER_TIMEOUT => Self::Expired,
            0 => Self::Starved,
            most_ms => Self::Extended(left_ms.min(most_ms)),
        }
    }
}
