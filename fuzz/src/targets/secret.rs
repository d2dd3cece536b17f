//! The masking of secrets in an agent's words: streams of text, logs, and the events of a turn.

use std::sync::LazyLock;

use base64::{Engine, prelude::BASE64_STANDARD};
use fleet_definition::{
    conversation::Exchange,
    masking::{Lines, Masks, Pieces, Secrets},
    turn_events::TurnEvents,
};
use fleet_proto::{
    host::Assignment,
    v1::{TurnEvent, TurnEventKind},
};
use serde_json::{Value, json};

use crate::{Check, Input};

pub const CHECKS: &[Check] = &[
    masks_ignore_pieces,
    pauses_show_no_secret,
    events_show_no_secret,
    log_ignores_pieces,
    any_secret_is_masked,
];

const TOKEN: &str = "Zq7vKx2mWp9rTb4nYc6";
/// A setting is masked only as a whole, so it must be found across the gaps between its words.
const PHRASE: &str = "plum jam on rye bread";

static MASKS: LazyLock<Masks> = LazyLock::new(masks);

fn masks() -> Masks {
    let mut assignment: Assignment = Assignment { token: TOKEN.into(), ..Assignment::default() };
    assignment.spec.get_or_insert_default().environment.insert("PASSWORD".into(), PHRASE.into());
    Masks::for_answers(&assignment)
}

fn assert_masked(shown: &str) {
    assert!(!shown.contains(TOKEN) && !shown.contains(PHRASE), "{shown:?}");
}

/// Masks the input as a stream, with a flush after the given number of pieces.
fn streamed(input: &Input, pieces_per_flush: usize) -> Option<String> {
    let letters: Vec<char> = input.text()?.chars().collect();
    let mut pieces: Pieces = Pieces::default();
    let mut shown: String = String::new();
    for (index, piece) in letters.chunks(input.piece_bytes()).enumerate() {
        let piece: String = piece.iter().collect();
        shown.push_str(&pieces.push(&MASKS, &piece));
        if index % pieces_per_flush == pieces_per_flush - 1 {
            shown.push_str(&pieces.flush(&MASKS));
        }
    }
    shown.push_str(&pieces.flush(&MASKS));
    Some(shown)
}

fn masks_ignore_pieces(input: &Input) -> Option<()> {
    let shown: String = streamed(input, usize::MAX)?;
    assert_masked(&shown);
    // A colour code may reach over a gap, and decides where the word around a secret begins.
    let text: &str = input.text().filter(|it| !it.contains('\u{1b}'))?;
    assert_eq!(shown, MASKS.apply(text));
    Some(())
}

fn pauses_show_no_secret(input: &Input) -> Option<()> {
    assert_masked(&streamed(input, 1 + input.variant / 13)?);
    Some(())
}

/// Each line of the input is a message of the agent.
fn events_show_no_secret(input: &Input) -> Option<()> {
    let rule = |path: &str| -> Value {
        json!({"calls": {"when": {}, "value": path}, "name": "/name", "id": "/id",
            "text": ["/text"], "failed": {"ok": false}})
    };
    let keys: Value = json!({"send": {}, "thinking": {"when": {}, "value": "/thought"},
        "tool_begins": rule("/begins/*"), "tool_ends": rule("/ends/*")});
    let exchange: Exchange = serde_json::from_value(keys).expect("valid rules");
    let mut turn: TurnEvents = TurnEvents::new(masks());
    let mut events: Vec<TurnEvent> = Vec::new();
    for line in input.text()?.lines() {
        events.extend(turn.take(&exchange, &serde_json::from_str::<Value>(line).ok()?));
    }
    events.extend(turn.end_thinking());
    let mut thinking: String = String::new();
    let mut begun: u32 = 0;
    for event in &events {
        match event.kind() {
            TurnEventKind::Thinking => thinking.push_str(&event.text),
            TurnEventKind::ToolBegan => begun += 1,
            _ => {}
        }
        assert!(event.call_number <= begun && event.text.len() <= 4_096, "{event:?}");
        assert!(!event.tool.contains(char::is_control), "{event:?}");
        assert_masked(&event.text);
    }
    assert_masked(&thinking);
    Some(())
}

fn log_ignores_pieces(input: &Input) -> Option<()> {
    let read = |mut lines: Lines| -> Vec<String> {
        let pieces = input.bytes.chunks(input.piece_bytes());
        let mut parts: Vec<String> = pieces.map(|piece| lines.push(piece)).collect();
        assert!(parts.iter().all(|it| it.is_empty() || it.ends_with('\n')), "{parts:?}");
        parts.push(lines.end());
        parts
    };
    let log: String = String::from_utf8_lossy(&input.bytes).into_owned();
    assert_eq!(read(Lines::after_cut()).concat(), log.split_once('\n').unwrap_or_default().1);
    let parts: Vec<String> = read(Lines::default());
    assert_eq!(parts.concat(), log);
    let shown: String = parts.iter().map(|it| MASKS.apply(it)).collect();
    assert_masked(&shown);
    // A colour code may reach over the end of a line.
    if !log.contains('\u{1b}') {
        assert_eq!(shown, MASKS.apply(&log));
    }
    Some(())
}

/// The input has a secret, an empty line, and the text that surrounds the secret in a log.
fn any_secret_is_masked(input: &Input) -> Option<()> {
    let (secret, around): (&str, &str) = input.text()?.split_once("\n\n")?;
    // The mask itself could complete a secret with a star.
    (secret.len() <= 256 && around.len() <= 1_024 && !secret.contains('*')).then_some(())?;
    // The finder has each layer of a secret in fifteen spellings.
    crate::resources::allow(32 << 20);
    let secrets: Secrets = Secrets::of_build([secret.to_owned()], &Assignment::default());
    let masks: Masks = Masks::for_logs(&secrets);
    // A shorter line is masked only as a word of its own.
    for line in secret.lines().map(str::trim).filter(|it| it.len() >= 6) {
        let json: String = Value::from(line).to_string();
        let base64: String = BASE64_STANDARD.encode(line);
        // The last digits of Base64 also depend on the bytes after the secret.
        for spelling in [line, &json[1..json.len() - 1], &base64[..line.len() * 4 / 3]] {
            let log: String = [around, spelling, around].concat();
            let bytes_max: usize = around.len() + input.variant;
            let (beginning, _): (String, bool) = masks.beginning(&log, bytes_max);
            assert!(beginning.len() <= bytes_max, "{beginning:?}");
            for shown in [masks.apply(&log), beginning] {
                assert!(!shown.contains(spelling), "{shown:?} has {spelling:?}");
            }
        }
    }
    Some(())
}
