//! The outcome of a case, as a row of a table.

use std::time::{Duration, Instant};

#[derive(Default)]
pub struct Row {
    pub served_after: Option<Duration>,
    /// The reason with which `status` named the node, and the time until then.
    pub named: Option<(&'static str, Duration)>,
    pub repaired: Option<Instant>,
    pub messages: usize,
    pub longest_wait: Duration,
    pub spread: String,
    pub broken: Vec<String>,
}

impl Row {
    pub const HEAD: &str = "| case | served again | named | messages | longest wait | agents, copies | \
                        verdict |\n|---|---|---|---|---|---|---|";

    pub fn print(&self, title: &str) {
        let seconds = |time: Duration| format!("{:.0} s", time.as_secs_f64());
        let named = self.named.map(|(reason, after)| format!("{reason}, {}", seconds(after)));
        println!(
            "| {title} | {} | {} | {} | {} | {} | {} |",
            self.served_after.map_or("never".into(), seconds),
            named.unwrap_or_default(),
            self.messages,
            seconds(self.longest_wait),
            self.spread,
            if self.broken.is_empty() { "passed".into() } else { self.broken.join("; ") }
        );
    }
}
