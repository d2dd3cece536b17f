//! The option `--idle`, and the words for resting agents and for the memory of nodes.

use std::time::Duration;

pub use fleet_client::lookup::rest_name;
pub use fleet_manifest::format::choices::{idle, idle_name};
use fleet_proto::v1::{AgentLoad, Node};
use fleet_text::words::time;
use fleet_types::limits::WAKE_SECONDS_MAX;

use crate::output::{columns, cores, size};

/// Time for which a call waits that may have to wake its agent. The node gives up a little earlier.
pub const WAKE_WAIT: Duration = Duration::from_secs(WAKE_SECONDS_MAX + 10);

/// Returns the rest of an agent in words; empty for an agent that is awake.
pub fn rest(load: Option<AgentLoad>, sleep_obstacle: &str) -> String {
    let Some(load) = load.filter(|it| !rest_name(*it).is_empty()) else { return String::new() };
    if load.waiting_seconds > 0 {
        let waited = time(load.waiting_seconds);
        return format!("waiting for {waited}; it has work, and its node serves others first");
    }
    let rest = format!("{} for {}", rest_name(load), time(load.rest_seconds));
    if sleep_obstacle.is_empty() {
        rest
    } else {
        format!("{rest}; it cannot sleep, because {sleep_obstacle}")
    }
}

/// Returns the memory, the swap and the cores that an agent uses.
pub fn uses(load: AgentLoad) -> String {
    let swap = if load.swap_bytes > 0 {
        format!(" and {} in swap", size(load.swap_bytes))
    } else {
        String::new()
    };
    format!("{} of memory{swap}, {} cores", size(load.memory_bytes), cores(load.cpu_millis.into()))
}

/// Returns a table of the memory and the swap of nodes, after a blank line. Returns an empty text if
/// no node reports them.
pub fn memory_table<'a>(nodes: impl Iterator<Item = &'a Node>) -> String {
    let rows = nodes.filter_map(|node| {
        let it = node.memory.as_ref()?;
        let of = |part: u64, whole: u64| format!("{} of {}", size(part), size(whole));
        let [swap, written] = match it.no_swap_reason.as_str() {
            "" if it.swap_budget_bytes == 0 => {
                [of(it.swap_used_bytes, it.swap_bytes), size(it.swap_written_day_bytes)]
            }
            "" => [
                of(it.swap_used_bytes, it.swap_bytes),
                of(it.swap_written_day_bytes, it.swap_budget_bytes),
            ],
            why => ["-".into(), format!("- ({why})")],
        };
        let [awake, dozing, asleep, waiting] =
            [it.agents_awake, it.agents_dozing, it.agents_asleep, it.agents_waiting]
                .map(|count| count.to_string());
        let memory = of(it.total_bytes.saturating_sub(it.available_bytes), it.total_bytes);
        Some(vec![node.display_name.clone(), awake, dozing, asleep, memory, swap, written, waiting])
    });
    let rows: Vec<Vec<String>> = rows.collect();
    if rows.is_empty() {
        return String::new();
    }
    let titles = [
        "NODE",
        "AWAKE",
        "DOZING",
        "ASLEEP",
        "MEMORY IN USE",
        "SWAP",
        "WRITTEN IN A DAY",
        "WAITING",
    ];
    format!("\n\n{}", columns(&titles, rows.into_iter()))
}

/// Returns whether a node has resting agents, or swap for them.
pub fn has_rest(node: &Node) -> bool {
    node.memory
        .as_ref()
        .is_some_and(|it| it.agents_dozing + it.agents_asleep > 0 || it.swap_bytes > 0)
}
