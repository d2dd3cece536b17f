//! Finds the thinking and the calls of tools in the messages of an agent, masked and bounded.
//!
//! An event that does not fit its rule is skipped, because no event may fail a turn.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use fleet_proto::v1::{TurnEvent, TurnEventKind};
use fleet_runner::values_at;
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::{
    channels::one_line,
    conversation::{Exchange, Part, contains},
    masking::{Masks, Pieces},
    reply::as_text,
};

/// Longest text of an event, in bytes.
const TEXT_BYTES_MAX: usize = 4 << 10;
/// Longest name of a tool, in bytes.
const NAME_BYTES_MAX: usize = 128;
/// Most thinking in a turn, in bytes.
const THINKING_BYTES_MAX: usize = 256 << 10;
/// Most arguments and results in a turn, in bytes. Later events still have names and outcomes.
const TOOL_TEXTS_BYTES_MAX: usize = 512 << 10;
/// Most begins and ends of tools in a turn.
const TOOL_EVENTS_MAX: usize = 2_000;

/// Finds the begins or the ends of calls of tools.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ToolRule {
    /// Finds the calls in a message. The other keys look into one call.
    pub(crate) calls: Part,
    /// Path of the tool's name.
    name: String,
    /// Path of the value that the begin and the end of a call share.
    id: String,
    /// Paths of the arguments, or of the result and the error.
    #[serde(default)]
    text: Vec<String>,
    /// Values of a call that has ended with an error.
    pub(crate) failed: Option<Value>,
}

impl ToolRule {
    pub(crate) fn paths(&self) -> impl Iterator<Item = &String> {
        [&self.calls.value, &self.name, &self.id].into_iter().chain(&self.text)
    }

    fn text_of(&self, call: &Value) -> String {
        let values = self.text.iter().flat_map(|path| values_at(call, path));
        values.filter(|it| !it.is_null()).map(as_text).collect::<Vec<String>>().join("\n")
    }
}

/// The events of one turn.
pub struct TurnEvents {
    masks: Masks,
    thinking: Pieces,
    /// Number of bytes of thinking that may still follow. None after the cut.
    thinking_room: Option<usize>,
    tool_texts_room: usize,
    tool_events: usize,
    calls: u32,
    /// The numbers of the running calls, by a hash of their ids, because an id has no limit.
    running: BTreeMap<[u8; 32], u32>,
}

/// Returns a masked piece of thinking as events.
fn thinking_events(mut text: &str) -> Vec<TurnEvent> {
    let mut events: Vec<TurnEvent> = Vec::new();
    while !text.is_empty() {
        let (piece, rest): (&str, &str) = text.split_at(text.floor_char_boundary(TEXT_BYTES_MAX));
        events.push(TurnEvent { text: piece.into(), ..plain(TurnEventKind::Thinking) });
        text = rest;
    }
    events
}

fn plain(kind: TurnEventKind) -> TurnEvent {
    TurnEvent { kind: kind.into(), ..TurnEvent::default() }
}

impl TurnEvents {
    /// Begins a turn of the agent whose secrets `masks` knows.
    pub fn new(masks: Masks) -> Self {
        Self {
            masks,
            thinking: Pieces::default(),
            thinking_room: Some(THINKING_BYTES_MAX),
            tool_texts_room: TOOL_TEXTS_BYTES_MAX,
            tool_events: 0,
            calls: 0,
            running: BTreeMap::new(),
        }
    }

    /// Returns the events that a message brings. The variables of `exchange` are filled in.
    pub fn take(&mut self, exchange: &Exchange, message: &Value) -> Vec<TurnEvent> {
        let mut events: Vec<TurnEvent> = Vec::new();
        let thoughts = exchange.thinking.iter().filter_map(|it| it.find(message)).flatten();
        for piece in thoughts.filter_map(Value::as_str) {
            events.extend(self.think(piece));
        }
        for (rule, is_begin) in [(&exchange.tool_begins, true), (&exchange.tool_ends, false)] {
            let Some(rule) = rule else { continue };
            for call in rule.calls.find(message).unwrap_or_default() {
                events.extend(self.end_thinking());
                events.extend(self.tool_event(rule, call, is_begin));
            }
        }
        events
    }

    /// Returns the last words of the thinking, because a tool or the reply follows.
    pub fn end_thinking(&mut self) -> Vec<TurnEvent> {
        thinking_events(&self.thinking.flush(&self.masks))
    }

    fn think(&mut self, piece: &str) -> Vec<TurnEvent> {
        let Some(room) = self.thinking_room else { return Vec::new() };
        let fitting: &str = &piece[..piece.floor_char_boundary(room)];
        let mut events: Vec<TurnEvent> = thinking_events(&self.thinking.push(&self.masks, fitting));
        self.thinking_room = room.checked_sub(piece.len());
        if self.thinking_room.is_none() {
            // The words that wait are dropped, because the cut may have divided a secret.
            self.thinking = Pieces::default();
            events.push(TurnEvent { is_cut: true, ..plain(TurnEventKind::Thinking) });
        }
        events
    }

    fn tool_event(&mut self, rule: &ToolRule, call: &Value, is_begin: bool) -> Option<TurnEvent> {
        let name: &str = values_at(call, &rule.name).pop()?.as_str().filter(|it| !it.is_empty())?;
        self.tool_events += 1;
        if self.tool_events > TOOL_EVENTS_MAX {
            let is_first: bool = self.tool_events == TOOL_EVENTS_MAX + 1;
            return is_first.then(|| plain(TurnEventKind::ToolsOmitted));
        }
        let id: Option<[u8; 32]> =
            values_at(call, &rule.id).pop().map(|it| Sha256::digest(as_text(it)).into());
        let (kind, call_number): (TurnEventKind, u32) = if is_begin {
            self.calls += 1;
            self.running.extend(id.map(|id| (id, self.calls)));
            (TurnEventKind::ToolBegan, self.calls)
        } else {
            let has_failed: bool = rule.failed.as_ref().is_some_and(|it| contains(call, it));
            let kind: TurnEventKind =
                if has_failed { TurnEventKind::ToolFailed } else { TurnEventKind::ToolSucceeded };
            (kind, id.and_then(|id| self.running.remove(&id)).unwrap_or(0))
        };
        let room: usize = self.tool_texts_room.min(TEXT_BYTES_MAX);
        let (text, is_cut): (String, bool) = self.masks.beginning(&rule.text_of(call), room);
        self.tool_texts_room -= text.len();
        // The model chooses the name, and may choose one that no tool has.
        let tool: String = one_line(&self.masks.beginning(name, NAME_BYTES_MAX).0, NAME_BYTES_MAX);
        Some(TurnEvent { kind: kind.into(), tool, call_number, text, is_cut })
    }
}
