//! Transcripts in the documentation that tests compare with what commands print.
//!
//! With `FLEET_WRITE_TUTORIAL=1` in the environment, the tests write the current output into the
//! pages.

use std::{env, fs, sync::LazyLock};

use regex::Regex;

/// Returns whether tests write transcripts instead of comparing them.
#[must_use]
pub fn writes() -> bool {
    env::var_os("FLEET_WRITE_TUTORIAL").is_some()
}

/// Patterns of the parts that differ from run to run, each with its replacement.
///
/// Everything else must be equal, such as names of nodes, generations, ports and counts.
const VARYING: [(&str, &str); 10] = [
    (r"\b[0-9a-f]{16}\b", "ID"),
    (r"\d{4}-\d\d-\d\dT[\d:]+Z", "TIME"),
    (r"\b\d+(\.\d+)? ?[sm]\b", "DURATION"),
    // The choice of a keeper depends on how many agents existed at that moment.
    (r"DURATION on n\d", "COPY"),
    (r"before-recovery-\d+", "before-recovery-TIME"),
    // A busy machine may hold an election at any time.
    (r"leader \d+ \(n\d\) +term \d+", "leader LEADER"),
    // The number of a node or of a change is a position in the log.
    (r"(?m)^\d+( +n\d )", "NUMBER$1"),
    (r"\b(node|number) \d+", "$1 NUMBER"),
    // Load and room depend on the machine that runs the test.
    (r"\d+%", "LOAD"),
    (r"\d+ MiB of memory, [\d.]+ cores", "MEMORY, CORES"),
];

/// Replaces the parts of an output that differ from run to run, and makes all gaps alike.
#[must_use]
pub fn masked(text: &str) -> String {
    static PATTERNS: LazyLock<[(Regex, &str); VARYING.len()]> =
        LazyLock::new(|| VARYING.map(|(pattern, by)| (Regex::new(pattern).unwrap(), by)));
    let mut masked = text.to_owned();
    for (pattern, replacement) in PATTERNS.iter() {
        masked = pattern.replace_all(&masked, *replacement).into_owned();
    }
    masked.split_whitespace().collect::<Vec<&str>>().join(" ")
}

/// Checks that a page of `docs/` shows what a command printed, in a block that begins with the
/// command.
///
/// # Panics
/// If the page has another output, or no such block.
pub fn check(page: &str, command: &str, printed: &str) {
    // Tests start the daemon themselves.
    let lines = printed.lines().filter(|line| !line.starts_with("start the daemon with"));
    let printed = lines.collect::<Vec<_>>().join("\n");
    let printed = printed.as_str();
    let path = crate::checkout(&format!("docs/{page}"));
    let text = fs::read_to_string(&path).expect("the page exists");
    let start = format!("```console\n$ {command}\n");
    let (before, rest) = text.split_once(&start).expect("the page has a block with the command");
    let (shown, after) = rest.split_once("```").expect("the block ends");
    if writes() {
        let page = format!("{before}{start}{}\n```{after}", printed.trim_end());
        fs::write(&path, page).expect("the page can be written");
    } else {
        assert_eq!(masked(printed), masked(shown), "{page} shows another output of `{command}`");
    }
}

#[cfg(test)]
mod tests {
    use super::masked;

    #[test]
    fn a_mask_hides_times_but_no_node_or_generation() {
        let shown = masked("demo/c  ready  n1  1 s on n2  10256-10271  2  exec  49s");
        assert_eq!(shown, masked("demo/c ready n1 12 s on n2 10256-10271 2 exec 2m"));
        assert_ne!(shown, masked("demo/c ready n3 1 s on n2 10256-10271 2 exec 49s"));
        assert_ne!(shown, masked("demo/c ready n1 1 s on n2 10256-10271 3 exec 49s"));
    }
}
