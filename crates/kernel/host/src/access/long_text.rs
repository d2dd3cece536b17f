//! Shortens a text that the agent's runtime would refuse for its size.
//!
//! The middle is left out, because instructions stand at the beginning of a text, and the latest
//! message of a chat at its end. A file has the whole text.

/// Name of that file, in the folder of the task or the message.
pub(super) const FILE: &str = "message.txt";

/// Shortens `text` to `bytes_max`, and returns the content for [`FILE`]; none if the text fits.
pub(super) fn shorten(text: &mut String, bytes_max: Option<usize>, folder: &str) -> Option<String> {
    let bytes_max = bytes_max.filter(|most| text.len() > *most)?;
    let note = format!(
        "\n\n[The middle of this message is left out. Read all {} bytes in {folder}/{FILE}]\n\n",
        text.len()
    );
    let half = bytes_max.saturating_sub(note.len()) / 2;
    let beginning = &text[..text.floor_char_boundary(half)];
    let end = &text[text.ceil_char_boundary(text.len() - half)..];
    let short = [beginning, &note, end].concat();
    Some(std::mem::replace(text, short))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_keeps_both_ends_within_the_limit() {
        let whole = format!("first{}last", "€".repeat(2000));
        assert_eq!(shorten(&mut whole.clone(), Some(whole.len()), "/f"), None);
        for limit in whole.len() - 7..whole.len() {
            let mut text = whole.clone();
            assert_eq!(shorten(&mut text, Some(limit), "/f").as_ref(), Some(&whole));
            assert!(text.len() <= limit && text.contains("/f/message.txt"));
            assert!(text.starts_with("first") && text.ends_with("last"));
        }
    }
}
