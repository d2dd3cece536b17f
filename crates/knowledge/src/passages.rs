//! Divides a text into pieces that a model understands on their own.

use anyhow::{Result, ensure};

/// Lines share a passage up to this size.
const USUAL_BYTES: usize = 500;
const PASSAGE_BYTES_MAX: usize = 1_500;
/// A small file can unpack to far more text than any list of a shop has.
pub(crate) const TEXT_BYTES_MAX: usize = 100 << 20;

pub(crate) struct Passage {
    pub(crate) place: String,
    /// The heading above the passage, which a search covers, too.
    pub(crate) topic: String,
    pub(crate) text: String,
}

#[derive(Default)]
pub(crate) struct Document {
    pub(crate) passages: Vec<Passage>,
    pub(crate) warning: String,
    topic: String,
    /// True if the next line may join the last passage.
    is_open: bool,
    bytes: usize,
}

pub(crate) fn one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

impl Document {
    /// Sets the heading of the following passages.
    pub(crate) fn set_topic(&mut self, topic: &str) {
        self.topic = format!("{:.120}", one_line(topic));
    }

    pub(crate) fn add_heading(&mut self, text: &str) -> Result<()> {
        self.set_topic(text);
        self.is_open = false;
        self.add_line("", text)
    }

    fn count(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        ensure!(
            self.bytes <= TEXT_BYTES_MAX,
            "has more than {} MiB of text: divide it",
            TEXT_BYTES_MAX >> 20
        );
        Ok(())
    }

    /// Adds a text that shares its passage with no other. `lead` begins each further piece.
    pub(crate) fn add_alone(&mut self, place: &str, lead: &str, mut text: &str) -> Result<()> {
        self.is_open = false;
        let mut beginning = "";
        while !text.is_empty() {
            let room = &text[..text.floor_char_boundary(PASSAGE_BYTES_MAX)];
            let gap = [" | ", ". ", " "].iter().find_map(|it| {
                room.rfind(it).map(|at| at + it.len()).filter(|at| *at > USUAL_BYTES)
            });
            let (piece, rest) =
                text.split_at(gap.filter(|_| room.len() < text.len()).unwrap_or(room.len()));
            self.count(piece.len() + place.len() + self.topic.len())?;
            self.passages.push(Passage {
                place: place.into(),
                topic: self.topic.clone(),
                text: format!("{beginning}{piece}"),
            });
            beginning = lead;
            text = rest;
        }
        Ok(())
    }

    pub(crate) fn add_line(&mut self, place: &str, line: &str) -> Result<()> {
        let line = one_line(line);
        if line.is_empty() {
            return Ok(());
        }
        // An answer stays with its question.
        let has_room = |it: &Passage| {
            (it.text.len() < USUAL_BYTES || it.text.ends_with(['?', ':']))
                && it.text.len() + line.len() < PASSAGE_BYTES_MAX
        };
        if let Some(last) =
            self.passages.last_mut().filter(|it| self.is_open && it.place == place && has_room(it))
        {
            last.text.extend(["\n", &line]);
            return self.count(line.len());
        }
        self.add_alone(place, "", &line)?;
        self.is_open = true;
        Ok(())
    }
}
