//! Names the language of a file, so that a model can search in that language.

use std::collections::HashSet;

use crate::passages::Document;

const SAMPLE_WORDS: usize = 2_000;

/// Returns the English name of the language; empty if it is in doubt.
pub(crate) fn of(document: &Document) -> &'static str {
    // Each word counts once, because every row of a table repeats the headings.
    let mut seen = HashSet::new();
    let words = document.passages.iter().flat_map(|it| it.text.split_whitespace());
    let words = words.filter(|it| it.contains(char::is_alphabetic) && seen.insert(*it));
    let guess = whatlang::detect(&Vec::from_iter(words.take(SAMPLE_WORDS)).join(" "));
    guess.filter(whatlang::Info::is_reliable).map_or("", |it| it.lang().eng_name())
}
