//! Writes CSV whose names and texts stay text in a spreadsheet.

use fleet_types::letters::steers_terminal;

use crate::v1::{
    ConversationMessage, KnowledgePassage, Transcript,
    conversation_message::{Author, Undelivered},
};

/// The first line of the rows of [`transcripts`].
pub const TRANSCRIPTS_HEADER: &str =
    "conversation,guest,guest_name,time,author,text,tool,arguments,result,undelivered\n";

/// Returns whether a spreadsheet might read a name as a formula, a number, a date or a boolean.
fn looks_like_value(name: &str) -> bool {
    const MONTHS: &str =
        "january february march april may june july august september october november december";
    let name: String = name.to_ascii_lowercase();
    let word: &str = name.trim_end_matches(|it: char| !it.is_ascii_alphabetic());
    let is_month: bool = word.len() >= 3 && MONTHS.split(' ').any(|it| it.starts_with(word));
    name.starts_with(|it: char| !it.is_ascii_alphabetic())
        || (is_month && word != name)
        || matches!(&*name, "true" | "false")
}

/// Returns a name as a CSV field that stays text in a spreadsheet.
pub fn text_field(name: &str) -> String {
    let mark: &str = if looks_like_value(name) { "'" } else { "" };
    // Some locales split lines at semicolons, where a new cell would begin inside the quotes.
    format!("\"{mark}{}\"", name.replace('"', "\"\"").replace(';', ";'"))
}

/// Like [`text_field`], for a text that people read and that may have several lines.
///
/// A program that expects another separator ignores the quotes. So a formula gets an apostrophe
/// wherever such a program would begin a cell.
fn prose_field(text: &str) -> String {
    let mut field = String::from(if looks_like_value(text) { "\"'" } else { "\"" });
    let mut begins_cell = false;
    for letter in text.replace("\r\n", "\n").chars() {
        match letter {
            '"' => field.push_str("\"\""),
            '=' | '+' | '-' | '@' if begins_cell => field.extend(['\'', letter]),
            '\n' | '\t' => field.push(letter),
            _ if steers_terminal(letter) => {
                field.push_str(&format!("\\u{:04x}", u32::from(letter)))
            }
            _ => field.push(letter),
        }
        begins_cell =
            matches!(letter, ';' | '\n' | '\t') || begins_cell && matches!(letter, ' ' | '"');
    }
    field + "\""
}

impl ConversationMessage {
    /// Returns the author as one word.
    pub fn author_name(&self) -> &'static str {
        match self.author() {
            Author::Guest => "guest",
            Author::Bot => "bot",
            Author::Owner => "owner",
            Author::Unspecified => "unknown",
        }
    }

    /// Returns the state of an undelivered answer as one word.
    pub fn undelivered_name(&self) -> Option<&'static str> {
        match self.undelivered() {
            Undelivered::Waiting => Some("waiting"),
            Undelivered::Failed => Some("failed"),
            Undelivered::Unspecified => None,
        }
    }
}

/// Returns a row for each message and for each call of a tool; none beyond `bytes_max`.
pub fn transcripts(all: &[Transcript], bytes_max: usize) -> Option<String> {
    let mut rows = String::new();
    for Transcript { conversation, messages } in all {
        let chat = conversation.clone().unwrap_or_default();
        for message in messages {
            let [guest, name] = match chat.is_group {
                true => [&message.guest, &message.guest_name],
                false => [&chat.guest, &chat.guest_name],
            };
            let names = [&*chat.id, guest, name].map(prose_field).join(",");
            let time = message.create_time.map(|it| it.to_string()).unwrap_or_default();
            let undelivered = message.undelivered_name().unwrap_or_default();
            let has_text = !message.text.is_empty() || message.tool_calls.is_empty();
            let text = has_text.then_some([&*message.text, "", "", ""]);
            let calls =
                message.tool_calls.iter().map(|it| ["", &it.tool, &it.arguments, &it.result]);
            for cells in text.into_iter().chain(calls) {
                let cells = cells.map(prose_field).join(",");
                rows +=
                    &format!("{names},{time},{},{cells},{undelivered}\n", message.author_name());
                if rows.len() > bytes_max {
                    return None;
                }
            }
        }
    }
    Some(rows)
}

/// Returns a header, and a row for each passage of a bot's knowledge.
pub fn passages(all: &[KnowledgePassage]) -> String {
    let rows = all.iter().map(|it| [&*it.file, &it.place, &it.text].map(prose_field).join(","));
    rows.fold("file,place,text\n".into(), |csv: String, row| csv + &row + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_text_in_a_spreadsheet() {
        for name in ["=1+1", "+1", "-1", "@a", " =1", "007", "1e5", "3-4", "dec-1", "sept2", "TRUE"]
        {
            assert_eq!(text_field(name), format!("\"'{name}\""));
        }
        for name in ["", "gpt-5", "o3", "may", "market-1", "a,b"] {
            assert_eq!(text_field(name), format!("\"{name}\""));
        }
        assert_eq!(text_field("a\";=1"), "\"a\"\";'=1\"");
    }

    #[test]
    fn the_name_of_a_file_stays_text() {
        let passage =
            KnowledgePassage { file: "=a.csv".into(), place: "row 2".into(), text: "-1".into() };
        assert_eq!(passages(&[passage]), "file,place,text\n\"'=a.csv\",\"row 2\",\"'-1\"\n");
    }

    #[test]
    fn no_line_or_part_of_a_text_becomes_a_formula() {
        assert_eq!(prose_field("Tea; no milk, 1+1"), "\"Tea; no milk, 1+1\"");
        assert_eq!(prose_field("=1\r\n@a; \"+2\t-3"), "\"'=1\n'@a; \"\"'+2\t'-3\"");
        assert_eq!(prose_field("a\r=1\u{202e}"), "\"a\\u000d=1\\u202e\"");
    }
}
