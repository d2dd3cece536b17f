//! The format of log lines for systemd's journal: a priority, the message, and then the fields.
//!
//! The journal adds time and machine by itself. Nodes appear by name, as far as this process knows
//! their names.

use std::{
    collections::BTreeMap,
    fmt::{self, Write as _},
    sync::Mutex,
};

use fleet_types::{NodeId, NodeName};
use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::{
    fmt::{FmtContext, FormatEvent, FormatFields, format::Writer},
    registry::LookupSpan,
};

static NODE_NAMES: Mutex<BTreeMap<NodeId, NodeName>> = Mutex::new(BTreeMap::new());

/// Makes later log lines show these nodes by name.
pub fn name_nodes(names: impl IntoIterator<Item = (NodeId, NodeName)>) {
    NODE_NAMES.lock().expect("no holder panics").extend(names);
}

/// Returns whether standard error leads to the journal.
///
/// The variable alone does not prove that, because a process inherits the variable even if its
/// output is redirected.
pub fn is_connected() -> bool {
    let Ok(stream) = rustix::fs::fstat(std::io::stderr()) else { return false };
    let own = format!("{}:{}", stream.st_dev, stream.st_ino);
    std::env::var("JOURNAL_STREAM").is_ok_and(|journal| journal == own)
}

/// Returns `text` with the priority of `level` before each line, as `sd-daemon(3)` describes.
fn with_priority(level: Level, text: &str) -> String {
    let priority = match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        _ => 7,
    };
    format!("<{priority}>{}", text.replace('\n', &format!("\n<{priority}>")))
}

/// Returns the error with which a process ends, in the form that suits standard error.
pub fn last_error(text: &str) -> String {
    if is_connected() { with_priority(Level::ERROR, text) } else { text.to_owned() }
}

#[derive(Default)]
struct Line {
    message: String,
    fields: String,
}

impl Line {
    fn add(&mut self, name: &str, value: &str) {
        let needs_quotes = value.contains(|it: char| it.is_whitespace() || it.is_control());
        // Writing to a string cannot fail.
        let _ = match name {
            "message" => self.message.write_str(value),
            // Libraries that use the crate `log` add the place in their source code.
            _ if name.starts_with("log.") || value.is_empty() => Ok(()),
            _ if needs_quotes => write!(self.fields, " {name}={value:?}"),
            _ => write!(self.fields, " {name}={value}"),
        };
    }
}

impl Visit for Line {
    fn record_u64(&mut self, field: &Field, value: u64) {
        if !["node.id", "member", "peer"].contains(&field.name()) {
            return self.add(field.name(), &value.to_string());
        }
        let known = NODE_NAMES.lock().expect("no holder panics").get(&NodeId(value)).cloned();
        let node = known.map_or_else(|| value.to_string(), |name| name.to_string());
        self.add(field.name().trim_end_matches(".id"), &node);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field.name(), value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field.name(), &format!("{value:?}"));
    }
}

/// Formats events for the journal.
pub(crate) struct Format;

impl<S, N> FormatEvent<S, N> for Format
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = Line::default();
        event.record(&mut line);
        let text = line.message + &line.fields;
        writeln!(writer, "{}", with_priority(*event.metadata().level(), &text))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, pipe};

    use super::*;

    #[test]
    fn every_line_has_a_priority_and_known_nodes_have_names() {
        let (mut reader, writer) = pipe().unwrap();
        let subscriber =
            tracing_subscriber::fmt().event_format(Format).with_writer(Mutex::new(writer));
        name_nodes([(NodeId(14), "n2".parse().unwrap())]);
        tracing::subscriber::with_default(subscriber.finish(), || {
            tracing::warn!(node.id = 14_u64, why = "no\n<0>answer", "fenced");
            tracing::info!(node.id = 15_u64, agents = 14_u64, "joined");
            tracing::error!("one\ntwo");
        });
        let mut log = String::new();
        reader.read_to_string(&mut log).unwrap();
        let expected = "<4>fenced node=n2 why=\"no\\n<0>answer\"\n<6>joined node=15 agents=14\n\
                        <3>one\n<3>two\n";
        assert_eq!(log, expected);
    }
}
