//! Resources that agents request, and limits for what they use.

use core::fmt;

/// Memory and processor time.
///
/// For a node, these are its total resources, and 0 means unknown. For an agent, they are the
/// resources that its node reserves for it, and 0 means no reservation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Resources {
    /// Memory, in bytes.
    pub memory_bytes: u64,
    /// Processor time, in thousandths of a core.
    pub cpu_millis: u64,
    /// Part of the memory that cannot be in swap, in bytes. In a request, 0 means all of it.
    pub resting_memory_bytes: u64,
}

impl Resources {
    /// Returns the sum of both.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            memory_bytes: self.memory_bytes + other.memory_bytes,
            cpu_millis: self.cpu_millis + other.cpu_millis,
            resting_memory_bytes: self.resting_memory_bytes + other.resting_memory_bytes,
        }
    }

    /// Returns the difference. `other` must not exceed these resources.
    #[must_use]
    pub fn less(self, other: Self) -> Self {
        Self {
            memory_bytes: self.memory_bytes - other.memory_bytes,
            cpu_millis: self.cpu_millis - other.cpu_millis,
            resting_memory_bytes: self.resting_memory_bytes - other.resting_memory_bytes,
        }
    }

    /// Checks that an agent may request these resources.
    ///
    /// # Errors
    /// The first value that is out of bounds.
    pub fn check(&self) -> Result<(), InvalidLimit> {
        let bounds = [
            ("memory_bytes", self.memory_bytes, 1 << 50),
            ("cpu_millis", self.cpu_millis, 1_024_000),
            ("resting_memory_bytes", self.resting_memory_bytes, 1 << 50),
        ];
        for (what, value, max) in bounds {
            if value > max {
                return Err(InvalidLimit { what, value, min: 0, max });
            }
        }
        Ok(())
    }
}

/// Upper limits of an agent's resources. 0 means no limit. In an agent's specification, 0 means the
/// limit of the runtime.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceLimits {
    /// Memory, in bytes.
    pub memory_bytes: u64,
    /// Processor time, in thousandths of a core.
    pub cpu_millis: u32,
    /// Maximum number of processes and threads.
    pub processes: u32,
    /// Maximum number of open files of one process.
    pub open_files: u32,
    /// Maximum size of the agent's HOME, in bytes.
    pub home_bytes: u64,
    /// Maximum size of the current log file, in bytes. The older log file can have the same size
    /// again.
    pub log_bytes: u64,
}

/// Error for a limit that is too low for any program or too high for any machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidLimit {
    /// Name of the limit.
    pub what: &'static str,
    /// The requested value.
    pub value: u64,
    /// The lowest allowed value.
    pub min: u64,
    /// The highest allowed value.
    pub max: u64,
}

impl fmt::Display for InvalidLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { what, value, min, max } = self;
        write!(f, "{what} = {value} is not between {min} and {max}; 0 is what its runtime says")
    }
}

impl ResourceLimits {
    /// Returns these limits, and takes the limits that are not set from `others`.
    #[must_use]
    pub fn or(self, others: Self) -> Self {
        let pick = |own: u32, other: u32| if own == 0 { other } else { own };
        let pick_bytes = |own: u64, other: u64| if own == 0 { other } else { own };
        Self {
            memory_bytes: pick_bytes(self.memory_bytes, others.memory_bytes),
            home_bytes: pick_bytes(self.home_bytes, others.home_bytes),
            log_bytes: pick_bytes(self.log_bytes, others.log_bytes),
            cpu_millis: pick(self.cpu_millis, others.cpu_millis),
            processes: pick(self.processes, others.processes),
            open_files: pick(self.open_files, others.open_files),
        }
    }

    /// Checks every limit that is set.
    ///
    /// # Errors
    /// The first value that is out of bounds.
    pub fn check(&self) -> Result<(), InvalidLimit> {
        let bounds = [
            ("memory_bytes", self.memory_bytes, 4 << 20, 1 << 50),
            ("cpu_millis", self.cpu_millis.into(), 10, 1_024_000),
            // The kernel allows no higher process numbers.
            ("processes", self.processes.into(), 1, 1 << 22),
            ("open_files", self.open_files.into(), 16, 1 << 20),
            ("home_bytes", self.home_bytes, 1 << 20, 1 << 50),
            ("log_bytes", self.log_bytes, 1 << 12, 1 << 26),
        ];
        for (what, value, min, max) in bounds {
            if value != 0 && !(min..=max).contains(&value) {
                return Err(InvalidLimit { what, value, min, max });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_limits_win_and_all_are_bounded() {
        let own = ResourceLimits { memory_bytes: 8 << 20, ..ResourceLimits::default() };
        let runtime = ResourceLimits { memory_bytes: 1, processes: 9, ..own };
        let both = own.or(runtime);
        assert_eq!((both.memory_bytes, both.processes, both.open_files), (8 << 20, 9, 0));
        assert_eq!(both.check(), Ok(()));
        let absurd = ResourceLimits { memory_bytes: 1, ..own };
        assert_eq!(absurd.check().map_err(|e| e.what), Err("memory_bytes"));
        let absurd = ResourceLimits { open_files: u32::MAX, ..own };
        assert_eq!(absurd.check().map_err(|e| e.what), Err("open_files"));
        let absurd = ResourceLimits { log_bytes: 100, ..own };
        assert_eq!(absurd.check().map_err(|e| e.what), Err("log_bytes"));
    }
}
