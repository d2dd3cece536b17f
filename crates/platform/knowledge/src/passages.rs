//! Divides a text into pieces that a model understands on their own.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

/// Lines share a passage up to this size.
const USUAL_BYTES: usize = 500;
const PASSAGE_BYTES_MAX: usize = 1_500;
/// A longer line is a paragraph, and no heading or title.
pub(crate) const HEADING_LETTERS_MAX: usize = 120;
const TOPIC_LETTERS_MAX: usize = 400;
/// A small file can unpack to far more text than any list of a shop has.
pub(crate) const TEXT_BYTES_MAX: usize = 100 << 20;

pub(crate) struct Passage {
    pub(crate) place: String,
    /// The headings above the passage, which a search covers, too.
    pub(crate) topic: String,
    pub(crate) text: String,
}

#[derive(Default)]
pub(crate) struct Document {
    pub(crate) passages: Vec<Passage>,
    pub(crate) warning: String,
    /// Warnings that end with a number.
    tallies: BTreeMap<&'static str, usize>,
    /// The open headings with their levels, outermost first.
    headings: Vec<(usize, String)>,
    topic: String,
    /// The last line, while it can be the title of a table.
    caption: Option<String>,
    /// True if the next line may join the last passage.
    is_open: bool,
    bytes: usize,
}

pub(crate) fn one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

impl Document {
    pub(crate) fn warn(&mut self, warning: &str) {
        if !self.warning.contains(warning) {
            self.warning.extend([if self.warning.is_empty() { "" } else { "; " }, warning]);
        }
    }

    pub(crate) fn tally(&mut self, warning: &'static str, count: usize) {
        *self.tallies.entry(warning).or_default() += count;
    }

    pub(crate) fn warn_of_tallies(&mut self) {
        for (warning, count) in std::mem::take(&mut self.tallies) {
            if count > 0 {
                self.warn(&format!("{warning}: {count}"));
            }
        }
    }

    /// Sets the topic of the following passages to the open headings, and a table's own titles.
    pub(crate) fn set_titles<'a>(&mut self, titles: impl IntoIterator<Item = &'a String>) {
        let mut all = Vec::from_iter(self.headings.iter().map(|it| it.1.clone()));
        all.extend(titles.into_iter().map(|it| format!("{it:.HEADING_LETTERS_MAX$}")));
        all.retain(|it| !it.is_empty());
        all.dedup();
        // The outermost and the innermost headings tell the most.
        while all.iter().map(|it| it.chars().count() + 3).sum::<usize>() > TOPIC_LETTERS_MAX {
            all.remove(all.len() / 2);
        }
        self.topic = all.join(" > ");
    }

    /// Opens a heading, which ends those of its own and of higher levels.
    pub(crate) fn set_heading(&mut self, level: usize, text: &str) {
        self.headings.retain(|it| it.0 < level);
        self.headings.push((level, format!("{:.HEADING_LETTERS_MAX$}", one_line(text))));
        self.set_titles([]);
        self.caption = None;
    }

    pub(crate) fn add_heading(&mut self, place: &str, level: usize, text: &str) -> Result<()> {
        self.set_heading(level, text);
        self.is_open = false;
        self.add_line(place, text)?;
        self.caption = None;
        Ok(())
    }

    /// Returns the level of the innermost heading.
    pub(crate) fn level(&self) -> usize {
        self.headings.last().map_or(0, |it| it.0)
    }

    pub(crate) fn take_caption(&mut self) -> Option<String> {
        self.caption.take()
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

    /// Adds a line of a printed page, where a word may go on after a hyphen.
    pub(crate) fn add_printed_line(&mut self, place: &str, line: &str) -> Result<()> {
        let (ending, rest) = line.split_once(' ').unwrap_or((line, ""));
        if let Some(Passage { text, .. }) = self.passages.last_mut().filter(|_| self.is_open)
            && text.strip_suffix('-').is_some_and(|it| it.ends_with(char::is_lowercase))
            && ending.starts_with(char::is_lowercase)
            && text.len() + ending.len() < PASSAGE_BYTES_MAX
        {
            text.pop();
            text.push_str(ending);
            return self.add_line(place, rest);
        }
        self.add_line(place, line)
    }

    pub(crate) fn add_line(&mut self, place: &str, line: &str) -> Result<()> {
        let line = one_line(line);
        if line.is_empty() {
            return Ok(());
        }
        let is_title = line.chars().count() <= HEADING_LETTERS_MAX
            && line.contains(char::is_alphabetic)
            && !line.starts_with(|it: char| it.is_lowercase() || it == '-');
        self.caption = is_title.then(|| line.clone());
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
