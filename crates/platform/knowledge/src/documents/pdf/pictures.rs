//! Finds the words that a page does not show, such as those behind a bar or a photo.
//!
//! Poppler draws each page twice, with its text and without. A visible word makes a difference.

use std::{
    io::{BufRead, Read},
    ops::Range,
};

use super::words::Word;

/// Length of a picture's longer edge, in pixels.
pub(super) const EDGE_PIXELS: usize = 1_000;
/// Two pixels look the same if red, green and blue each differ by less. Thin strokes are pale.
const CONTRAST_MIN: u8 = 10;

type Pixel = [u8; 3];

fn differ(one: Pixel, other: Pixel) -> bool {
    one.into_iter().zip(other).any(|(one, other)| one.abs_diff(other) >= CONTRAST_MIN)
}

/// Returns whether a word is an accent or a stroke, whose ink may lie outside its own place.
fn is_mark(word: &Word) -> bool {
    let is_accent: bool = word.text.starts_with(|it| matches!(it, '\u{2b0}'..='\u{36f}'));
    word.text.chars().count() == 1 && (is_accent || word.area.width() < word.area.height() / 10.0)
}

pub(super) struct Picture {
    width: usize,
    height: usize,
    bytes: Vec<u8>,
}

impl Picture {
    /// Reads the next picture in the format PPM.
    pub(super) fn read(source: &mut impl BufRead) -> Option<Self> {
        let header: Vec<String> = source.lines().take(3).collect::<Result<_, _>>().ok()?;
        let (width, height) = header.get(1)?.split_once(' ')?;
        let edge = |text: &str| text.parse().ok().filter(|it: &usize| *it <= 2 * EDGE_PIXELS);
        let (width, height): (usize, usize) = edge(width).zip(edge(height))?;
        let mut bytes: Vec<u8> = vec![0; 3 * width * height];
        Read::read_exact(source, &mut bytes).ok()?;
        Some(Self { width, height, bytes })
    }

    fn at(&self, x: usize, y: usize) -> Option<Pixel> {
        self.bytes.as_chunks().0.get(y * self.width + x).copied()
    }
}

/// One page with its text and without.
pub(super) struct Pictures {
    pub(super) whole: Picture,
    pub(super) bare: Picture,
    /// Length of the page's longer edge, in points.
    pub(super) edge: f32,
}

impl Pictures {
    /// Returns the columns and the rows of a word. With `is_core`, the rows leave out the margins,
    /// into which the letters of the next lines can reach.
    #[allow(clippy::cast_possible_truncation, reason = "the numbers are clamped afterwards")]
    fn pixels(&self, word: &Word, is_core: bool) -> (Range<usize>, Range<usize>) {
        let Picture { width, height, .. } = self.whole;
        let scale: f32 = width.max(height) as f32 / self.edge;
        let range = |first: f32, last: f32, end: usize| {
            ((first * scale) as usize).min(end)..((last * scale).ceil() as usize).min(end)
        };
        let area = word.area;
        let has_margins: bool = is_core && word.text.contains(char::is_alphanumeric);
        let margin: f32 = if has_margins { area.height() / 4.0 } else { 0.0 };
        (
            range(area.left, area.right, width),
            range(area.top + margin, area.bottom - margin, height),
        )
    }

    fn has_ink(&self, x: usize, y: usize) -> bool {
        self.whole.at(x, y).zip(self.bare.at(x, y)).is_some_and(|(one, other)| differ(one, other))
    }

    /// Returns whether the place of a word has more than one colour.
    fn is_varied(&self, word: &Word) -> bool {
        let (columns, rows) = self.pixels(word, true);
        let all = rows.flat_map(|y| columns.clone().map(move |x| (x, y)));
        let mut all = all.filter_map(|(x, y)| self.whole.at(x, y));
        all.next().is_some_and(|first| all.any(|it| differ(first, it)))
    }

    /// Returns whether the text has left ink all along a word.
    fn is_drawn(&self, word: &Word) -> bool {
        let (columns, core) = self.pixels(word, true);
        let rows: Range<usize> = self.pixels(word, false).1;
        let has_ink = |x: usize, rows: &Range<usize>| rows.clone().any(|y| self.has_ink(x, y));
        let inked: Vec<bool> = columns.clone().map(|x| has_ink(x, &rows)).collect();
        // No letter leaves a gap that is wider than the line is high.
        columns.into_iter().any(|x| has_ink(x, &core))
            && inked.split(|it| *it).all(|gap| gap.len() <= rows.len())
    }

    /// Removes the words that nobody sees, and returns whether one had letters or digits.
    pub(super) fn remove_unseen(&self, words: &mut Vec<Word>, has_images: bool) -> bool {
        // Text recognition lays its words over or under a scan, whose own ink the owner reads.
        let is_scan: bool =
            has_images && 2 * words.iter().filter(|it| self.is_drawn(it)).count() < words.len();
        let is_seen =
            |it: &Word| is_mark(it) || self.is_varied(it) && (is_scan || self.is_drawn(it));
        let unseen: Vec<Word> = words.extract_if(.., |it| !is_seen(it)).collect();
        unseen.iter().any(|it| it.text.contains(char::is_alphanumeric))
    }
}
