//! Scores passages by the words of a query, with BM25.

use anyhow::Result;
use rusqlite::Connection;

use super::Scores;

pub(super) const TERMS_MAX: usize = 32;
/// A shorter word is the beginning of too many others.
pub(super) const PREFIX_LETTERS_MIN: usize = 4;
const SPLIT_LETTERS_MAX: usize = 20;

/// Thai, Chinese and Japanese have no spaces, and Korean joins its particles to the words.
fn is_unspaced(letter: char) -> bool {
    matches!(letter, '\u{e00}'..='\u{eff}' | '\u{3040}'..='\u{9fff}' | '\u{ac00}'..='\u{d7af}')
}

/// Returns a text as the index must read it.
pub(crate) fn for_index(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            // PDFs have these ligatures and soft hyphens.
            '\u{fb00}'..='\u{fb04}' => {
                plain += ["ff", "fi", "fl", "ffi", "ffl"][letter as usize - 0xfb00]
            }
            '\u{ad}' => {}
            _ if is_unspaced(letter) => plain.extend([' ', letter, ' ']),
            _ => plain.push(letter),
        }
    }
    plain
}

/// Returns a query for any of the words. Quotes keep a guest's text from being an operator.
fn any_word(words: &[&str]) -> String {
    let single = words.iter().map(|word| {
        let is_prefix =
            word.chars().count() >= PREFIX_LETTERS_MIN && word.chars().all(char::is_alphabetic);
        format!("\"{word}\"{}", if is_prefix { "*" } else { "" })
    });
    // Pairs rank "item 12" above an item that costs 12.
    let pairs = words.windows(2).map(|it| format!("\"{}\"", it.join(" ")));
    Vec::from_iter(single.chain(pairs)).join(" OR ")
}

/// Returns a query with other gaps, so that "wifi" and "Wi-Fi" find each other.
fn other_gaps(words: &[&str]) -> String {
    let is_plain = |word: &str| {
        (PREFIX_LETTERS_MIN..=SPLIT_LETTERS_MAX).contains(&word.chars().count())
            && word.chars().all(char::is_alphabetic)
    };
    let split = words.iter().filter(|it| is_plain(it)).flat_map(|word| {
        word.char_indices().skip(1).map(|(at, _)| format!("{} {}", &word[..at], &word[at..]))
    });
    let joined = words.windows(2).map(<[_]>::concat).filter(|it| is_plain(it));
    Vec::from_iter(split.chain(joined).map(|it| format!("\"{it}\""))).join(" OR ")
}

pub(super) fn score(database: &Connection, query: &str) -> Result<Scores> {
    let plain = for_index(query);
    let is_gap = |it: char| it.is_whitespace() || it.is_control() || it.is_ascii_punctuation();
    let words = Vec::from_iter(plain.split(is_gap).filter(|it| !it.is_empty()).take(TERMS_MAX));
    let mut select = database.prepare("SELECT rowid, -bm25(words) FROM words(?)")?;
    let mut scores = Scores::new();
    // Each term of a query costs time for each match, so the many rare terms have their own query.
    for query in [any_word(&words), other_gaps(&words)].iter().filter(|it| !it.is_empty()) {
        for row in select.query_map([query], |row| <(i64, f64)>::try_from(row))? {
            let (id, score) = row?;
            *scores.entry(id).or_default() += score;
        }
    }
    Ok(scores)
}
