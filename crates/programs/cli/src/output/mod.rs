//! Prints results as tables, JSON or YAML.

pub mod file;
pub mod masked;
pub mod scratch;
pub use fleet_text::{
    escape,
    words::{amount, cores, duration, last, number_of, short, some_of},
    yaml_writer as yaml,
};

use std::collections::BTreeMap;

use comfy_table::{ContentArrangement, Table, presets};
use fleet_proto::json::to_json;
use fleet_proto::v1::Resources;
use prost::Message;
use prost_types::Timestamp;

use crate::args::Format;

/// Prints an answer of the API.
///
/// `name` is the message's type in the API. `table` builds the table for people; its argument is
/// true for the wide format.
pub fn print(
    format: Format,
    name: &str,
    message: &impl Message,
    table: impl FnOnce(bool) -> String,
) -> anyhow::Result<()> {
    let name = format!("fleet.v1.{name}");
    match format {
        Format::Json => println!("{:#}", to_json(&name, message)),
        Format::Yaml => print!("{}", yaml::to_string(&to_json(&name, message))?),
        Format::Table | Format::Csv => println!("{}", table(false)),
        Format::Wide => println!("{}", table(true)),
    }
    Ok(())
}

/// Prints a result that is no message of the API, otherwise like [`print()`].
pub fn print_json(
    format: Format,
    json: impl FnOnce() -> serde_json::Value,
    table: impl FnOnce() -> String,
) -> anyhow::Result<()> {
    match format {
        Format::Json => println!("{:#}", json()),
        Format::Yaml => print!("{}", yaml::to_string(&json())?),
        Format::Table | Format::Wide | Format::Csv => println!("{}", table()),
    }
    Ok(())
}

/// Returns rows as aligned columns below a header.
pub fn columns(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header);
    for row in rows {
        // Filter here already, so that the columns are as wide as the printed texts.
        table.add_row(row.iter().map(|cell| escape::visible(cell)));
    }
    let padding = |column: &mut comfy_table::Column| {
        column.set_padding((0, 2));
    };
    table.column_iter_mut().for_each(padding);
    table.trim_fmt()
}

/// Returns a line for each fact, and leaves out empty facts. A fact that begins with a line break
/// stands below its name.
pub fn sheet(facts: &[(&str, String)]) -> String {
    let line = |(name, fact): &(&str, String)| match fact.starts_with('\n') {
        true => format!("{name}{fact}"),
        false => format!("{name:<12} {fact}"),
    };
    let known = facts.iter().filter(|(_, fact)| !fact.is_empty());
    known.map(line).collect::<Vec<_>>().join("\n")
}

/// Returns the time since `at` in the largest suitable unit, like `5m`.
pub fn age(at: Option<&Timestamp>) -> String {
    at.map_or_else(|| "-".into(), |at| passed(since(at)))
}

/// Returns the time since `at`, in seconds.
pub fn since(at: &Timestamp) -> u64 {
    let now = i64::try_from(fleet_runtime::clock::now().0 / 1_000).unwrap_or(i64::MAX);
    u64::try_from(now - at.seconds).unwrap_or(0)
}

/// Returns a time in the largest suitable unit, rounded down, like `5m`.
pub fn passed(seconds: u64) -> String {
    match seconds {
        s @ 0..120 => format!("{s}s"),
        s @ 120..7_200 => format!("{}m", s / 60),
        s @ 7_200..172_800 => format!("{}h", s / 3_600),
        s => format!("{}d", s / 86_400),
    }
}

pub use fleet_types::units::rounded_size as size;

/// Returns labels in the form that options accept, like `rack=r1 zone=a`.
pub fn labels(labels: &BTreeMap<String, String>) -> String {
    let pairs: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    pairs.join(" ")
}

/// Identifies the files of a fleet or an agent, and says how to see them.
pub fn files(set: Option<&fleet_proto::v1::FileSet>) -> String {
    set.map(|set| format!("set {:.8}; `export` shows them", set.digest)).unwrap_or_default()
}

/// Says that a definition lacks its values, if that is so.
pub fn hidden(values_hidden: bool) -> String {
    let text = "command, config and the values of variables, which need the role deployer";
    if values_hidden { text.into() } else { String::new() }
}

/// Prints a line to standard error.
pub fn note(line: String) {
    eprintln!("{line}");
}

/// Prints the warnings of a response to standard error.
pub fn warn(warnings: &[String]) {
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
}

/// Returns the memory and the cores that a node reserves for an agent.
pub fn requests(requests: Option<Resources>) -> String {
    let requests = requests.unwrap_or_default();
    let memory =
        (requests.memory_bytes > 0).then(|| format!("memory {}", amount(requests.memory_bytes)));
    let cpus = (requests.cpu_millis > 0).then(|| format!("cpus {}", cores(requests.cpu_millis)));
    let resting = requests.resting_memory_bytes;
    let resting = (resting > 0).then(|| format!("resting memory {}", amount(resting)));
    memory.into_iter().chain(resting).chain(cpus).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sheet_has_what_is_known() {
        let facts = [("a", "1".into()), ("b", String::new()), ("config", "\n  x: 2".into())];
        assert_eq!(sheet(&facts), "a            1\nconfig\n  x: 2");
    }

    #[test]
    fn measured_amounts_are_short() {
        assert_eq!([0, 1_023, 1_536, 5 << 30].map(size), ["0B", "1023B", "1.5K", "5.0G"]);
        assert_eq!([119, 120, 7_200, 172_800].map(passed), ["119s", "2m", "2h", "2d"]);
    }
}
