//! Stores a vector for each passage, and scores passages by their meaning.
//!
//! This program has no network, so the node asks the model. A vector has one signed byte for each
//! dimension. All stored vectors are of one model, because those of two models do not compare.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
};

use anyhow::Result;
use base64::{Engine, prelude::BASE64_STANDARD};
use rusqlite::{Connection, OptionalExtension, Row, params};
use serde::{Deserialize, Deserializer, Serialize, de::Error};

use crate::search::Scores;

/// Cosine from which two samples are of one model. Rounding and other hardware cost far less.
const SAME_MODEL: f64 = 0.98;
/// Limits of the passages that one reply offers.
const LACKING_MAX: usize = 2_048;
const LACKING_BYTES_MAX: usize = 400_000;
/// Most dimensions whose sum fits into 32 bits.
const DIMENSIONS_MAX: usize = 1 << 16;

fn from_base64<'a, D: Deserializer<'a>>(input: D) -> Result<Vec<u8>, D::Error> {
    BASE64_STANDARD.decode(String::deserialize(input)?).map_err(D::Error::custom)
}

#[derive(Deserialize)]
pub(crate) struct Embedder {
    model: String,
    /// The vector of a fixed sentence, which exposes another model behind the same name.
    #[serde(deserialize_with = "from_base64")]
    sample: Vec<u8>,
}

#[derive(Deserialize)]
pub(crate) struct Meaning {
    pub(crate) embedder: Embedder,
    #[serde(deserialize_with = "from_base64")]
    vector: Vec<u8>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct Embedded {
    id: i64,
    text: String,
    #[serde(deserialize_with = "from_base64", skip_serializing)]
    vector: Vec<u8>,
}

#[derive(Serialize)]
pub(crate) struct Coverage {
    passages: u32,
    embedded: u32,
    model: String,
}

fn cosine(one: &[u8], other: &[u8]) -> f64 {
    if one.len() != other.len() || one.len() > DIMENSIONS_MAX {
        return 0.0;
    }
    let mut sums = [0; 3];
    for (a, b) in one.iter().zip(other) {
        let [a, b] = [i32::from(a.cast_signed()), i32::from(b.cast_signed())];
        sums = [sums[0] + a * b, sums[1] + a * a, sums[2] + b * b];
    }
    let [product, first, second] = sums.map(f64::from);
    product / (first * second).sqrt().max(1.0)
}

fn stored_embedder(database: &Connection) -> Result<Option<Embedder>> {
    let read = |row: &Row<'_>| Ok(Embedder { model: row.get(0)?, sample: row.get(1)? });
    Ok(database.query_row("SELECT model, sample FROM embedder", [], read).optional()?)
}

impl Embedder {
    fn is_stored(&self, database: &Connection) -> Result<bool> {
        Ok(stored_embedder(database)?.is_some_and(|it| {
            it.model == self.model && cosine(&it.sample, &self.sample) >= SAME_MODEL
        }))
    }
}

/// Reads `id, place, text` as the input for the model. The number of a row or a page means nothing.
fn input_of(row: &Row<'_>) -> rusqlite::Result<Embedded> {
    let (id, place, text): (i64, String, String) = row.try_into()?;
    let is_position = |part: &&str| {
        let number = part.strip_prefix("row ").or_else(|| part.strip_prefix("page "));
        number.is_some_and(|it| it.parse::<u32>().is_ok())
    };
    let topic = Vec::from_iter(place.split(", ").filter(|it| !is_position(it))).join(", ");
    Ok(Embedded { id, text: format!("{topic}\n{text}").trim().into(), vector: Vec::new() })
}

/// Counts the passages with a vector. For another embedder than the stored one, there are none.
pub(crate) fn coverage(database: &Connection, embedder: Option<&Embedder>) -> Result<Coverage> {
    let count = |query| database.query_row(query, [], |row| row.get(0));
    let fits = embedder.map_or(Ok(true), |it| it.is_stored(database))?;
    Ok(Coverage {
        passages: count("SELECT coalesce(sum(passages), 0) FROM files")?,
        embedded: if fits { count("SELECT count(*) FROM vectors")? } else { 0 },
        model: stored_embedder(database)?.map(|it| it.model).unwrap_or_default(),
    })
}

/// Returns the first passages that have no vector of this embedder.
pub(crate) fn lacking(database: &Connection, embedder: &Embedder) -> Result<Vec<Embedded>> {
    let mut select = database.prepare(
        "SELECT id, place, text FROM passages
        WHERE NOT ? OR id NOT IN (SELECT id FROM vectors) ORDER BY id",
    )?;
    let mut bytes = 0;
    let all = select.query_map([embedder.is_stored(database)?], input_of)?.take(LACKING_MAX);
    let fitting = all.take_while(|row| {
        bytes += row.as_ref().map_or(0, |it| it.text.len());
        bytes <= LACKING_BYTES_MAX
    });
    Ok(fitting.collect::<Result<_, _>>()?)
}

/// Stores vectors, in place of all those of another embedder.
pub(crate) fn put(
    database: &Connection,
    embedder: &Embedder,
    all: &[Embedded],
) -> Result<Coverage> {
    if !embedder.is_stored(database)? {
        database.execute_batch("DELETE FROM vectors; DELETE FROM embedder")?;
        let values = params![embedder.model, embedder.sample];
        database.execute("INSERT INTO embedder VALUES (?, ?)", values)?;
    }
    let mut select = database.prepare("SELECT id, place, text FROM passages WHERE id = ?")?;
    let mut insert = database.prepare("REPLACE INTO vectors VALUES (?, ?)")?;
    for Embedded { id, text, vector } in all {
        // An upload may have given the id to another passage meanwhile.
        if select.query_row([id], input_of).optional()?.is_some_and(|it| it.text == *text) {
            insert.execute(params![id, vector])?;
        }
    }
    coverage(database, None)
}

/// Scores all passages with a vector; none if another embedder has made those.
pub(crate) fn score(database: &Connection, meaning: &Meaning) -> Result<Scores> {
    if !meaning.embedder.is_stored(database)? {
        return Ok(Scores::new());
    }
    let mut select = database.prepare("SELECT id, vector FROM vectors")?;
    let all = select.query_map([], |row| {
        Ok((row.get(0)?, cosine(row.get_ref(1)?.as_blob()?, &meaning.vector)))
    })?;
    Ok(all.collect::<Result<_, _>>()?)
}

/// The vectors of a file that is being replaced, so that only changed passages cost tokens again.
///
/// They wait under negative ids, and so need no memory.
pub(crate) struct SetAside {
    hasher: RandomState,
    ids_by_input: HashMap<u64, i64>,
}

impl SetAside {
    pub(crate) fn take(database: &Connection, file: &str) -> Result<Self> {
        let own = "FROM passages WHERE file_id IN (SELECT id FROM files WHERE file = ?)";
        let hasher = RandomState::new();
        let mut select = database
            .prepare(&format!("SELECT id, place, text {own} AND id IN (SELECT id FROM vectors)"))?;
        let all = select.query_map([file], input_of)?;
        let ids_by_input = all.map(|row| row.map(|it| (hasher.hash_one(it.text), -it.id)));
        let ids_by_input = ids_by_input.collect::<Result<_, _>>()?;
        let negate = format!("UPDATE vectors SET id = -id WHERE id IN (SELECT id {own})");
        database.execute(&negate, [file])?;
        Ok(Self { hasher, ids_by_input })
    }

    pub(crate) fn give_back(self, database: &Connection, file_id: i64) -> Result<()> {
        if self.ids_by_input.is_empty() {
            return Ok(());
        }
        let mut select =
            database.prepare("SELECT id, place, text FROM passages WHERE file_id = ?")?;
        let mut renumber = database.prepare("UPDATE vectors SET id = ? WHERE id = ?")?;
        for row in select.query_map([file_id], input_of)? {
            let Embedded { id, text, .. } = row?;
            if let Some(earlier) = self.ids_by_input.get(&self.hasher.hash_one(text)) {
                renumber.execute([id, *earlier])?;
            }
        }
        database.execute("DELETE FROM vectors WHERE id < 0", [])?;
        Ok(())
    }
}
