//! The option `--idle`, and the words for resting agents and for the memory of nodes.

use std::time::Duration;

pub use fleet_client::lookup::rest_name;
pub use fleet_manifest::format::choices::{idle, idle_words};
use fleet_proto::v1::{Agent, AgentLoad, Node, agent_load::Rest, agent_spec::Idle};
use fleet_text::words::time;
use fleet_types::limits::WAKE_SECONDS_MAX;

use crate::output::{columns, cores, size};

/// Time for which a call waits that may have to wake its agent. The node gives up a little earlier.
pub const WAKE_WAIT: Duration = Duration::from_secs(WAKE_SECONDS_MAX + 10);

/// Parses the value of `--idle-after`, and returns it in seconds.
///
/// # Errors
/// Names a text that is no time, or a time that is too long.
pub fn after(text: &str) -> Result<u32, String> {
    let seconds: u64 = crate::args::seconds(text).map_err(|why| why.to_string())?;
    fleet_manifest::format::choices::idle_after(seconds)
}

/// Returns the rest of an agent in words; empty for an agent that is awake, and may rest later.
pub fn rest(agent: &Agent) -> String {
    let sleep_obstacle: &str = &agent.sleep_obstacle;
    let load: AgentLoad = agent.load.unwrap_or_default();
    let spec = agent.spec_in_force.as_ref().or(agent.spec.as_ref());
    let stops: bool = spec.is_some_and(|spec| spec.idle() == Idle::Stop);
    if stops && load.waiting_seconds == 0 {
        return match load.rest() {
            Rest::Stopped => "resting without a process; the next call starts it".into(),
            _ if sleep_obstacle.is_empty() => String::new(),
            _ => format!("it keeps running, because {sleep_obstacle}"),
        };
    }
    if rest_name(load).is_empty() {
        return String::new();
    }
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
    let nodes: Vec<&Node> = nodes.collect();
    let has_stopped: bool =
        nodes.iter().flat_map(|node| &node.memory).any(|it| it.agents_stopped > 0);
    let rows = nodes.iter().filter_map(|node| {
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
        let mut row: Vec<String> = vec![node.display_name.clone(), awake, dozing, asleep];
        row.extend(has_stopped.then(|| it.agents_stopped.to_string()));
        row.extend([memory, swap, written, waiting]);
        Some(row)
    });
    let rows: Vec<Vec<String>> = rows.collect();
    if rows.is_empty() {
        return String::new();
    }
    let mut titles: Vec<&str> = vec!["NODE", "AWAKE", "DOZING", "ASLEEP"];
    titles.extend(has_stopped.then_some("RESTING"));
    titles.extend(["MEMORY IN USE", "SWAP", "WRITTEN IN A DAY", "WAITING"]);
    format!("\n\n{}", columns(&titles, rows.into_iter()))
}

/// Returns whether a node has resting agents, or swap for them.
pub fn has_rest(node: &Node) -> bool {
    node.memory.as_ref().is_some_and(|it| {
        it.agents_dozing + it.agents_asleep + it.agents_stopped > 0 || it.swap_bytes > 0
    })
}
