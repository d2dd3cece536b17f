//! The conversations that a runtime reports, and their export as CSV.

use fleet_definition::history::Reply;
use fleet_proto::{
    csv::{TRANSCRIPTS_HEADER, text_field, transcripts},
    v1::{Conversation, ConversationMessage, Transcript},
};
use fleet_types::letters::steers_terminal;

use crate::{Check, Input};

pub const CHECKS: &[Check] = &[reply_can_be_shown, text_stays_in_its_cell];

/// Size at which the exports of these checks end.
const EXPORT_BYTES_MAX: usize = 256 << 10;

/// Reads CSV with a separator, and panics for a cell that a spreadsheet would calculate.
fn rows(text: &str, separator: u8) -> Vec<csv::StringRecord> {
    let mut reader = csv::ReaderBuilder::new();
    reader.has_headers(false).flexible(true).delimiter(separator);
    let rows: Result<Vec<_>, _> = reader.from_reader(text.as_bytes()).into_records().collect();
    let rows = rows.expect("CSV");
    for cell in rows.iter().flatten() {
        assert!(!cell.trim_start_matches(' ').starts_with(['=', '+', '-', '@']), "{text:?}");
    }
    rows
}

fn export(all: &[Transcript], variant: usize) -> Option<Vec<csv::StringRecord>> {
    let text = transcripts(all, EXPORT_BYTES_MAX)?;
    assert!(text.len() <= EXPORT_BYTES_MAX);
    assert!(!text.contains(|it| steers_terminal(it) && !"\n\t".contains(it)));
    rows(&text, b";\t"[variant % 2]);
    let rows = rows(&text, b',');
    assert!(rows.iter().all(|it| it.len() == TRANSCRIPTS_HEADER.split(',').count()));
    Some(rows)
}

fn reply_can_be_shown(input: &Input) -> Option<()> {
    let mut reply: Reply = serde_json::from_slice(&input.bytes).ok()?;
    // The host masks secrets through this method, which must therefore reach every call.
    reply.tool_texts().for_each(String::clear);
    let all: Vec<Transcript> = reply.transcripts.into_iter().map(Into::into).collect();
    for chat in all.iter().flat_map(|it| &it.conversation) {
        for line in [&chat.guest_name, &chat.preview] {
            assert!(line.chars().count() <= 200 && !line.contains(char::is_control));
        }
    }
    let rows = export(&all, input.variant)?;
    assert!(rows.len() >= all.iter().map(|it| it.messages.len()).sum());
    for row in rows {
        assert!(matches!(row[3].find('-'), None | Some(4)), "JSON has no year like {}", &row[3]);
        assert_eq!([&row[7], &row[8]], ["", ""]);
    }
    Some(())
}

fn text_stays_in_its_cell(input: &Input) -> Option<()> {
    let text = input.text()?;
    let conversation = Some(Conversation { guest_name: text.into(), ..Default::default() });
    let messages = vec![ConversationMessage { text: text.into(), ..Default::default() }];
    let exported = export(&[Transcript { conversation, messages }], input.variant)?;
    assert_eq!(exported.len(), 1);
    if !text.contains(steers_terminal) {
        let line = format!("a,{}", text_field(text));
        rows(&line, b';');
        for cell in [&exported[0][5], &rows(&line, b',')[0][1]] {
            assert_eq!(cell.replace('\'', ""), text.replace('\'', ""));
        }
    }
    Some(())
}
