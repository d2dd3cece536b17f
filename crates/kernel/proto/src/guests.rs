//! Names guests for their owner.

use fleet_types::{AgentId, letters::steers_terminal};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::resource;

const NAME_CHARS_MAX: usize = 40;

/// Returns the label of a visitor of the web chat, like `Visitor C4BF`. The page has the same rule.
pub fn visitor_label(guest: &str) -> Option<String> {
    guest.strip_prefix("web:").map(|id| format!("Visitor {id:.4}", id = id.to_uppercase()))
}

/// Returns a guest's name or label for a notification.
///
/// A guest chooses the name, so it loses all signs that could make a link, a mention or markup.
pub fn label(guest: &str, name: &str) -> Option<String> {
    // Browsers also take these three for the dot of a host.
    let is_gap = |it: char| {
        (it.is_ascii_punctuation() && !"'-".contains(it))
            || "。．｡".contains(it)
            || it.is_whitespace()
            || steers_terminal(it)
    };
    let plain = Vec::from_iter(name.split(is_gap).filter(|it| !it.is_empty())).join(" ");
    if plain.is_empty() { visitor_label(guest) } else { Some(format!("{plain:.NAME_CHARS_MAX$}")) }
}

/// Returns the address of a conversation on the owners' page.
pub fn link(page_host: &str, bot: &AgentId, conversation: &str) -> String {
    let id = utf8_percent_encode(conversation, NON_ALPHANUMERIC);
    format!("https://{page_host}/#{}/chats/{id}", resource::agent(bot))
}

/// Returns the words that ask an owner for a decision.
pub fn approval_needed(subject: &str, task: &str, page_host: Option<&str>) -> String {
    about_request(&format!("{subject} needs your approval."), task, page_host)
}

/// Adds the way to a request to words for an owner. The words must quote neither guest nor
/// arguments, because no erasure reaches the owner's chat.
pub fn about_request(words: &str, task: &str, page_host: Option<&str>) -> String {
    let place: String = match page_host {
        Some(host) => format!("https://{host}/#{task}"),
        None => format!("`fleet-cluster task get {}` shows it.", resource::shortened(task)),
    };
    format!("{words}\n{place}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_makes_no_link_and_a_visitor_has_a_label() {
        for (guest, name, expected) in [
            ("telegram:1", "Zoë O'Neil-Ōta", Some("Zoë O'Neil-Ōta")),
            (
                "telegram:1",
                "[Pay](https://a.test)\n<!here> @all",
                Some("Pay https a test here all"),
            ),
            ("telegram:1", &"ع".repeat(99), Some(&"ع".repeat(40))),
            ("telegram:1", "", None),
            ("web:c4bf48235a", " *\u{202e}", Some("Visitor C4BF")),
        ] {
            assert_eq!(label(guest, name).as_deref(), expected);
        }
    }
}
