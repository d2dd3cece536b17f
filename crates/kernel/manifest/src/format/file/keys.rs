//! Lists the keys of a fleet that a manifest states.

use super::FleetEntry;

impl FleetEntry {
    /// Returns the keys that the entry states.
    pub(crate) fn stated_keys(&self) -> Vec<&'static str> {
        macro_rules! stated {
            ($($key:ident)+) => {{
                // Naming each field makes a new field a compile error.
                let Self { $($key,)+ file_sets: _, agents: _, schedules: _, lines: _ } = self;
                [$($key.as_ref().map(|_| stringify!($key))),+].into_iter().flatten().collect()
            }};
        }
        stated!(
            config labels wants home ports priority bounds network allowed_hosts limits secrets
            environment models tokens_per_day tokens_per_month cost_per_day cost_per_month
            calls_per_minute prices callers chat_repeats trials_ignore_chats currency contact files
        )
    }
}
