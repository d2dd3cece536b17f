//! Finds the passages for a query, and tells the model what the result leaves out.
//!
//! The scores of `words.rs` and `forms.rs` add up to one ranking. With the vector of the query, the
//! ranking by meaning joins it.

mod forms;
mod words;

use std::collections::HashMap;

use anyhow::Result;
use rusqlite::Connection;
use serde::Serialize;

pub(crate) use self::words::for_index;
use crate::{
    store::{self, Found, OUTDATED, StoredFile},
    vectors::{self, Coverage, Meaning},
};

const PASSAGES_MAX: usize = 12;
/// About 1,500 tokens.
const RESULT_BYTES_MAX: usize = 6_000;
/// Files up to this size come whole. A gateway cuts a result from 12,000 characters on.
const WHOLE_BYTES_MAX: usize = 10_000;
/// The brackets and gaps around a passage in the model's result.
const FRAME_BYTES: usize = 5;
const FILE_LIST_BYTES_MAX: usize = 600;
/// Places of each ranking that count when two are joined.
const JOINED_PLACES: usize = 50;
/// The constant of reciprocal rank fusion. The usual 60 would let passages that are mediocre in
/// both rankings displace the best of one.
const RANK_OFFSET: u32 = 3;
/// Score below which a passage has only words that most passages have, such as "price".
const TRIVIAL_SCORE: f64 = 0.001;
/// The marks of the readers, each with its explanation for the model.
const MARKS: [(&str, &str); 2] =
    [("~~", " ~~Text~~ is struck out, and no longer valid."), ("^(", " ^(Text) is raised.")];

/// Keeps the model from concluding that something does not exist.
const UNAVAILABLE: &str = "Some files are unavailable until the owner adds them again.";

/// Scores by the ids of the passages. Higher is better.
pub(crate) type Scores = HashMap<i64, f64>;

#[derive(Serialize)]
pub(crate) struct Outcome {
    passages: Vec<Found>,
    other_passages: Vec<Found>,
    total: usize,
    note: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    coverage: Option<Coverage>,
}

fn best(scores: &Scores, count: usize) -> Vec<i64> {
    let mut all = Vec::from_iter(scores);
    let order = |a: &(&i64, &f64), b: &(&i64, &f64)| b.1.total_cmp(a.1).then(a.0.cmp(b.0));
    if all.len() > count {
        all.select_nth_unstable_by(count, order);
        all.truncate(count);
    }
    all.sort_by(order);
    all.into_iter().map(|(id, _)| *id).collect()
}

fn joined(by_words: &Scores, by_meaning: &Scores) -> Scores {
    let mut sums = Scores::new();
    // A tie goes to the words, because vectors hardly tell numbers and codes apart.
    for (ranking, weight) in [(by_words, 1.0), (by_meaning, 0.99)] {
        for (id, place) in best(ranking, JOINED_PLACES).into_iter().zip(RANK_OFFSET..) {
            // The order of trivial matches is chance, so they only fill the result up.
            let weight = if ranking[&id] < TRIVIAL_SCORE { TRIVIAL_SCORE } else { weight };
            *sums.entry(id).or_default() += weight / f64::from(place);
        }
    }
    sums
}

/// Returns the bytes that fill a quarter of a model's context, so that a turn can search again.
fn room_in(context_tokens: usize) -> usize {
    // A price list takes one token for 2.5 bytes.
    context_tokens / 8 * 5
}

/// Returns all passages, if they fit into one result with this much room.
fn whole_text(database: &Connection, count: u32, room: usize) -> Result<Option<Vec<Found>>> {
    if count as usize > WHOLE_BYTES_MAX / FRAME_BYTES {
        return Ok(None);
    }
    let all =
        store::passages(database, &format!("file_id NOT IN ({OUTDATED})"), [], count as usize)?;
    let bytes: usize = all.iter().map(|it| it.bytes() + FRAME_BYTES).sum();
    Ok((bytes <= WHOLE_BYTES_MAX.min(room)).then_some(all))
}

fn list_files(files: &[StoredFile], room: usize) -> String {
    let mut bytes = 0;
    let names = files.iter().map(|it| match it.language.as_str() {
        "" => it.file.clone(),
        language => format!("{} ({language})", it.file),
    });
    let mut names = Vec::from_iter(names.take_while(|it| {
        bytes += it.len();
        bytes <= FILE_LIST_BYTES_MAX.min(room / 8)
    }));
    let rest = &files[names.len()..];
    if !rest.is_empty() {
        let mut languages = Vec::from_iter(rest.iter().map(|it| it.language.as_str()));
        languages.retain(|it| !it.is_empty());
        languages.sort_unstable();
        languages.dedup();
        names
            .push(format!("and {} more ({})", rest.len(), languages.join(", ")).replace(" ()", ""));
    }
    names.join(", ")
}

fn remove_outdated(database: &Connection, mut rankings: [&mut Scores; 2]) -> Result<()> {
    let mut select =
        database.prepare(&format!("SELECT id FROM passages WHERE file_id IN ({OUTDATED})"))?;
    for id in select.query_map([], |row| row.get(0))? {
        let id: i64 = id?;
        for scores in &mut rankings {
            scores.remove(&id);
        }
    }
    Ok(())
}

pub(crate) fn run(
    database: &Connection,
    query: &str,
    meaning: Option<&Meaning>,
    context_tokens: Option<usize>,
) -> Result<Outcome> {
    let room: usize = context_tokens.map_or(usize::MAX, room_in);
    let (outdated, files): (Vec<StoredFile>, Vec<StoredFile>) =
        store::files(database)?.into_iter().partition(|it| it.outdated);
    let count_in = |files: &[StoredFile]| -> u32 { files.iter().map(|it| it.passages).sum() };
    let count: u32 = count_in(&files);
    let coverage = meaning.map(|it| vectors::coverage(database, Some(&it.embedder))).transpose()?;
    if files.is_empty() {
        let note = if outdated.is_empty() { "There are no files yet." } else { UNAVAILABLE }.into();
        return Ok(Outcome { passages: vec![], other_passages: vec![], total: 0, note, coverage });
    }
    let mut matches = words::score(database, query)?;
    forms::add_scores(database, query, count + count_in(&outdated), &mut matches)?;
    let mut by_meaning: Scores =
        meaning.map(|it| vectors::score(database, it)).transpose()?.unwrap_or_default();
    if !outdated.is_empty() {
        remove_outdated(database, [&mut matches, &mut by_meaning])?;
    }
    let mut passages = Vec::new();
    for id in best(&joined(&matches, &by_meaning), PASSAGES_MAX) {
        passages.extend(store::passages(database, "passages.id = ?", [id], 1)?);
    }
    let mut bytes = 0;
    passages.retain(|it| {
        let is_best: bool = bytes == 0;
        bytes += it.bytes();
        is_best || bytes <= RESULT_BYTES_MAX.min(room)
    });
    let total = matches.len() + passages.iter().filter(|it| !matches.contains_key(&it.id)).count();
    let whole = whole_text(database, count, room)?;
    let advice = match passages.len() {
        _ if whole.is_some() => "This is the whole text of the files.".into(),
        0 => "Nothing is found. Try other words, in the language of the files.".into(),
        shown if shown < total => {
            format!("These are {shown} of {total} matches. More exact words find the others.")
        }
        _ => "Other words may find more, in the language of the files.".into(),
    };
    let mut other_passages = whole.unwrap_or_default();
    other_passages.retain(|other| passages.iter().all(|it| it.id != other.id));
    let marks = MARKS.iter().filter(|(mark, _)| {
        passages.iter().chain(&other_passages).any(|it| it.text.contains(mark))
    });
    let legend = String::from_iter(marks.map(|it| it.1));
    let lack: String = if outdated.is_empty() { String::new() } else { format!(" {UNAVAILABLE}") };
    let note = format!("{advice}{legend}{lack}\nThe files: {}", list_files(&files, room));
    Ok(Outcome { passages, other_passages, total, note, coverage })
}
