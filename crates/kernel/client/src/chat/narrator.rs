//! Writes the events of a turn as a text for people.

use std::mem;

use fleet_proto::v1::{TurnEvent, TurnEventKind};

/// Joins the events of one turn: thinking as it comes, and a line for each other event.
#[derive(Default)]
pub struct Narrator {
    is_line_open: bool,
}

impl Narrator {
    /// Returns the text that `event` adds.
    pub fn tell(&mut self, event: &TurnEvent) -> String {
        let verb: &str = match event.kind() {
            TurnEventKind::Unspecified => return String::new(),
            TurnEventKind::Thinking if event.is_cut => {
                return self.end_line() + "[further thinking is left out]\n";
            }
            TurnEventKind::Thinking => {
                self.is_line_open = !event.text.ends_with('\n');
                return event.text.clone();
            }
            TurnEventKind::ToolsOmitted => {
                return self.end_line() + "[further tools are left out]\n";
            }
            TurnEventKind::ToolBegan => "began",
            TurnEventKind::ToolSucceeded => "succeeded",
            TurnEventKind::ToolFailed => "failed",
        };
        let mut line: String = format!("[tool {}: {} {verb}]", event.call_number, event.tool);
        // A result stays on its line, so that a page or a file cannot pose as a further event.
        line.extend(event.text.split_whitespace().flat_map(|word| [" ", word]));
        line += if event.is_cut { " …\n" } else { "\n" };
        self.end_line() + &line
    }

    /// Returns a line break if the thinking has stopped within a line.
    pub fn end_line(&mut self) -> String {
        if mem::take(&mut self.is_line_open) { "\n".into() } else { String::new() }
    }
}
