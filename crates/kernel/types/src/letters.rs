//! Characters that change how a terminal shows the text around them.

/// Returns whether a character is a control character, or changes the direction of text.
pub fn steers_terminal(letter: char) -> bool {
    // These are the characters with the Unicode property `Bidi_Control`.
    let is_mark = matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}');
    let is_embedding = matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    letter.is_control() || is_mark || is_embedding
}
