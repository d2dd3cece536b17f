//! Writes numbers, amounts and names for people.

/// Returns a duration exactly, in the form that options accept, like `5m` or `90s`.
pub fn duration(seconds: u64) -> String {
    let units = [(86_400, 'd'), (3_600, 'h'), (60, 'm')];
    match units.iter().find(|(size, _)| seconds > 0 && seconds.is_multiple_of(*size)) {
        Some((size, unit)) => format!("{}{unit}", seconds / size),
        None => format!("{seconds}s"),
    }
}

/// Returns an amount of bytes in the form that options accept, like `512M` or `2G`.
pub fn amount(bytes: u64) -> String {
    let units = [(1_u64 << 30, 'G'), (1 << 20, 'M'), (1 << 10, 'K')];
    let whole = |(size, _): &&(u64, char)| bytes > 0 && bytes.is_multiple_of(*size);
    match units.iter().find(whole) {
        Some((size, unit)) => format!("{}{unit}", bytes / size),
        None => bytes.to_string(),
    }
}

/// Returns a number of things, like `1 agent` and `2 agents`.
pub fn number_of(count: usize, thing: &str) -> String {
    let ending = if count == 1 { "" } else { "s" };
    format!("{count} {thing}{ending}")
}

/// Returns thousandths of a core in the form that options accept, like `0.5` or `2`.
pub fn cores(millis: u64) -> String {
    let text = format!("{}.{:03}", millis / 1_000, millis % 1_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Returns the readable form of an API constant: `crash-looping` for `STATE_CRASH_LOOPING`.
pub fn short(name: &str) -> String {
    let rest = name.split_once("STATE_").or_else(|| name.split_once('_')).map_or(name, |(_, r)| r);
    rest.to_lowercase().replace('_', "-")
}

/// Returns the last part of a resource name, like `n1` of `nodes/n1`.
pub fn last(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or(name)
}

/// Most names that a message lists.
const NAMES_MAX: usize = 10;

/// Returns the first names of a list, and how many more there are.
pub fn some_of(names: &[String]) -> String {
    let shown = names.iter().take(NAMES_MAX).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMES_MAX) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Returns a time for a sentence, rounded down, like `5 min`.
pub fn time(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_are_short() {
        assert_eq!(short("STATE_CRASH_LOOPING"), "crash-looping");
        assert_eq!(short("DESIRED_STATE_RUNNING"), "running");
        assert_eq!(short("ROLE_VOTER"), "voter");
    }

    #[test]
    fn amounts_are_as_options_take_them() {
        assert_eq!([0, 1_000, 512 << 20, 2 << 30].map(amount), ["0", "1000", "512M", "2G"]);
        assert_eq!([0, 60, 90, 7_200, 86_400].map(duration), ["0s", "1m", "90s", "2h", "1d"]);
        assert_eq!([0, 250, 500, 2_000, 10_000].map(cores), ["0", "0.25", "0.5", "2", "10"]);
    }
}
