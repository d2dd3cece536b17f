//! Scores passages that have another form of a word, such as "Roggenbrot" for "Brot".
//!
//! Two words are alike if they share enough trigrams of letters, which needs no knowledge of the
//! language. The comparison runs over the vocabulary of the index of words. So it needs no index of
//! its own, and works on the files of earlier releases.

use anyhow::Result;
use rusqlite::Connection;

use super::{
    Scores,
    words::{PREFIX_LETTERS_MIN, TERMS_MAX, for_index},
};
use crate::store::TOKENIZER;

/// Likeness from which a form counts. Two shared trigrams are often chance, and need more.
const LIKENESS_MIN: f64 = 0.4;
const LIKENESS_MIN_OF_TWO: f64 = 0.5;
/// Likeness from which a form counts although the files have the word itself.
const CLOSE_LIKENESS: f64 = 0.6;
/// Weight of a part of the wanted word, which means something more general.
const PART_WEIGHT: f64 = 0.75;
const FORMS_MAX: usize = 200;
const LETTERS_MAX: usize = 64;

/// Three letters of 21 bits each.
type Trigram = u64;

struct Form {
    term: String,
    likeness: f64,
    passages: u32,
}

struct Wanted {
    term: String,
    trigrams: Vec<Trigram>,
    forms: Vec<Form>,
}

/// Joins the spellings that the index keeps apart.
fn plain_letters(term: &str) -> impl Iterator<Item = char> {
    let letters = term.chars().flat_map(|letter| match letter {
        'ß' => [Some('s'); 2],
        'ё' => [Some('е'), None],
        'أ' | 'إ' | 'آ' => [Some('ا'), None],
        'ة' => [Some('ه'), None],
        'ى' | 'ی' => [Some('ي'), None],
        // Hebrew and Arabic are written with and without their vowel signs.
        '\u{591}'..='\u{5c7}' | '\u{640}' | '\u{64b}'..='\u{652}' => [None; 2],
        _ => [Some(letter), None],
    });
    letters.flatten().take(LETTERS_MAX)
}

/// Returns the trigrams of a word, with its two ends. A number or a code has no other forms.
fn trigrams(term: &str) -> Vec<Trigram> {
    if term.contains(char::is_numeric) {
        return Vec::new();
    }
    let windows = plain_letters(term).chain([' ']).scan(u64::from(' '), |window, letter| {
        *window = (*window << 21 | u64::from(letter)) & (u64::MAX >> 1);
        Some(*window)
    });
    let mut all = Vec::with_capacity(term.len());
    all.extend(windows.skip(1));
    all
}

impl Wanted {
    fn compare(&mut self, term: &str, other: &[Trigram], passages: u32) {
        let shared = self.trigrams.iter().filter(|it| other.contains(it)).count();
        if shared < 2 {
            return;
        }
        let share_of = |all: &[Trigram]| (shared as f64 / all.len() as f64).min(1.0);
        let (likeness, least) = match shared {
            2 => (share_of(&self.trigrams), LIKENESS_MIN_OF_TWO),
            _ => (share_of(&self.trigrams).max(PART_WEIGHT * share_of(other)), LIKENESS_MIN),
        };
        if likeness >= least {
            self.forms.push(Form { term: term.into(), likeness, passages });
        }
    }

    /// Returns whether the search by words has scored a term already.
    fn is_scored(&self, term: &str) -> bool {
        term == self.term
            || self.term.chars().count() >= PREFIX_LETTERS_MIN && term.starts_with(&self.term)
    }

    fn score(mut self, database: &Connection, count: u32) -> Result<Scores> {
        let (scored, mut forms): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.forms).into_iter().partition(|it| self.is_scored(&it.term));
        // A form in most passages is a heading, like "price" for "rice".
        forms.retain(|it| it.passages <= (count / 2).max(2));
        forms.retain(|it| scored.is_empty() || it.likeness >= CLOSE_LIKENESS);
        forms.sort_by(|a, b| b.likeness.total_cmp(&a.likeness));
        forms.truncate(FORMS_MAX);
        let mut scores = Scores::new();
        let mut select = database.prepare("SELECT doc FROM places WHERE term = ?")?;
        for form in &forms {
            // A rare form must not outweigh the word itself, or a closer form.
            let closer = forms.iter().filter(|it| it.likeness >= form.likeness).chain(&scored);
            let having = closer.map(|it| f64::from(it.passages)).sum::<f64>().min(count.into());
            let rarity = ((f64::from(count) - having + 0.5) / (having + 0.5)).ln().max(1e-6);
            for id in select.query_map([&form.term], |row| row.get(0))? {
                scores.entry(id?).or_insert(rarity * form.likeness);
            }
        }
        Ok(scores)
    }
}

/// Returns the words of a query as the index would store them.
fn wanted_words(database: &Connection, query: &str) -> Result<Vec<Wanted>> {
    database.execute("INSERT INTO asked VALUES (?)", [for_index(query)])?;
    let mut select = database.prepare("SELECT term FROM asked_terms")?;
    let terms: Vec<String> = select.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;
    let all =
        terms.into_iter().map(|term| Wanted { trigrams: trigrams(&term), term, forms: vec![] });
    Ok(all.filter(|it| it.trigrams.len() >= 3).take(TERMS_MAX).collect())
}

/// Adds the scores for the other forms of each word. `count` is the number of all passages.
pub(super) fn add_scores(
    database: &Connection,
    query: &str,
    count: u32,
    scores: &mut Scores,
) -> Result<()> {
    database.execute_batch(&format!(
        "CREATE VIRTUAL TABLE temp.asked USING fts5(text, {TOKENIZER});
        CREATE VIRTUAL TABLE temp.asked_terms USING fts5vocab(temp, asked, row);
        CREATE VIRTUAL TABLE temp.terms USING fts5vocab(main, words, row);
        CREATE VIRTUAL TABLE temp.places USING fts5vocab(main, words, instance);"
    ))?;
    let mut words = wanted_words(database, query)?;
    if words.is_empty() {
        return Ok(());
    }
    // Numbers sort before the letters.
    let mut select = database.prepare("SELECT term, doc FROM terms WHERE term >= 'a'")?;
    let mut rows = select.query([])?;
    while let Some(row) = rows.next()? {
        let term = row.get_ref(0)?.as_str()?;
        let passages = row.get(1)?;
        let other = trigrams(term);
        words.iter_mut().for_each(|it| it.compare(term, &other, passages));
    }
    for word in words {
        for (id, score) in word.score(database, count)? {
            *scores.entry(id).or_default() += score;
        }
    }
    Ok(())
}
