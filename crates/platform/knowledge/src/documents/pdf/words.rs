//! Joins the words of a page to lines and their pieces, in the direction of the script.
//!
//! All distances are shares of the height of a word.

use unicode_bidi::{BidiClass, Level, ParagraphBidiInfo, bidi_class};
use unicode_normalization::UnicodeNormalization;

use super::layout::{Line, Piece};
use crate::{
    documents::marks::{Look, Runs, address_after},
    passages::one_line,
};

/// A narrower gap lies inside a word.
const SPACE_MIN: f32 = 0.08;
/// A wider gap divides two columns, in any font.
const SPACE_MAX: f32 = 0.8;

/// A rectangle in points from the upper left corner of the page.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Area {
    pub(super) left: f32,
    pub(super) right: f32,
    pub(super) top: f32,
    pub(super) bottom: f32,
}

impl Area {
    pub(super) fn height(self) -> f32 {
        self.bottom - self.top
    }

    pub(super) fn width(self) -> f32 {
        self.right - self.left
    }

    pub(super) fn middle(self) -> f32 {
        self.top.midpoint(self.bottom)
    }

    pub(super) fn with(self, other: Self) -> Self {
        Self {
            left: self.left.min(other.left),
            right: self.right.max(other.right),
            top: self.top.min(other.top),
            bottom: self.bottom.max(other.bottom),
        }
    }
}

pub(super) struct Word {
    pub(super) area: Area,
    /// The letters from left to right, in any script.
    pub(super) text: String,
    pub(super) is_struck: bool,
    /// True if the word belongs to the one on its left, however wide the gap is.
    pub(super) is_tied: bool,
    pub(super) address: Option<String>,
}

impl Word {
    pub(super) fn new(area: Area, text: String) -> Self {
        Self { area, text, is_struck: false, is_tied: false, address: None }
    }
}

fn is_from_right(letter: char) -> bool {
    matches!(bidi_class(letter), BidiClass::R | BidiClass::AL)
}

pub(super) fn is_mostly_from_right(letters: impl Iterator<Item = char>) -> bool {
    let vote = |it| if is_from_right(it) { 1 } else { -1 };
    letters.filter(|it| it.is_alphabetic()).map(vote).sum::<i64>() > 0
}

/// Returns a text in the order of reading, with plain letters for ligatures and joined forms.
fn as_read(seen: &str) -> String {
    let mut text = String::from(seen);
    if seen.contains(is_from_right) {
        let level = if is_mostly_from_right(seen.chars()) { Level::rtl() } else { Level::ltr() };
        // Numbers behave differently after Arabic letters, which may stand only on their right.
        let mark = "\u{61c}";
        if level.is_rtl() && seen.contains(|it| bidi_class(it) == BidiClass::AL) {
            text.insert_str(0, mark);
        }
        text = ParagraphBidiInfo::new(&text, Some(level))
            .reorder_line(0..text.len())
            .replace(mark, "");
    }
    let mut plain = String::new();
    for letter in text.chars() {
        match letter {
            '\u{2f00}'..='\u{2fdf}' | '\u{fb00}'..='\u{fdff}' | '\u{fe70}'..='\u{fefc}' => {
                plain.extend([letter].into_iter().nfkc())
            }
            _ => plain.push(letter),
        }
    }
    plain
}

fn piece(words: &[Word]) -> Piece {
    let main = tallest(words);
    let mut runs = Runs::default();
    let mut area = words[0].area;
    let is_turned = words.iter().any(|it| it.text.contains(is_from_right));
    for word in words {
        let is_raised = word.area.height() < 0.85 * main.height()
            && main.middle() - word.area.middle() > 0.1 * main.height();
        let look = Look { is_struck: word.is_struck, is_raised, ..Look::default() };
        if word.area.left - area.right > SPACE_MIN * main.height() {
            runs.push(look, " ");
        }
        runs.push(look, &word.text);
        if !is_turned {
            runs.push_address(word.address.as_deref().unwrap_or_default());
        }
        area = area.with(word.area);
    }
    let mut text = as_read(&one_line(&runs.marked()));
    // An address must not take part in the reordering.
    for address in words.iter().filter_map(|it| it.address.as_ref()).filter(|_| is_turned) {
        text += &address_after(&text, address);
    }
    let longest = words.iter().max_by_key(|it| it.text.chars().count());
    Piece { area, size: longest.map_or(main, |it| it.area).height(), text }
}

/// Turns a page whose text runs down or up.
fn turn_upright(words: &mut [Word]) {
    let long = Vec::from_iter(words.iter().filter(|it| it.text.chars().count() > 3));
    if 2 * long.iter().filter(|it| it.area.height() > it.area.width()).count() <= long.len() {
        return;
    }
    let pairs = words.windows(2).filter(|it| (it[0].area.left - it[1].area.left).abs() < 1.0);
    let runs_down = pairs.map(|it| (it[1].area.top - it[0].area.top).signum()).sum::<f32>() > 0.0;
    for Word { area, .. } in words {
        let Area { left, right, top, bottom } = *area;
        *area = match runs_down {
            true => Area { left: top, right: bottom, top: -right, bottom: -left },
            false => Area { left: -bottom, right: -top, top: left, bottom: right },
        };
    }
}

/// Returns whether words are running text, in which justified spaces can be as wide as a gap.
fn is_prose(words: &[Word]) -> bool {
    let lower = words.iter().filter(|it| it.text.starts_with(char::is_lowercase)).count();
    lower > 2 && !words.iter().any(|it| it.text.contains(char::is_numeric))
}

fn gap(one: Area, other: Area) -> f32 {
    (other.left - one.right).max(one.left - other.right) / one.height().max(other.height())
}

fn tallest(words: &[Word]) -> Area {
    let areas = words.iter().map(|it| it.area);
    areas.fold(words[0].area, |one, other| if other.height() > one.height() { other } else { one })
}

/// Joins the words that follow each other both in Poppler's order and on the page.
fn phrases(words: Vec<Word>) -> Vec<(Area, Vec<Word>)> {
    let mut all: Vec<(Area, Vec<Word>)> = Vec::new();
    for word in words {
        match all.last_mut() {
            Some((area, phrase))
                if gap(*area, word.area) < 2.0 * SPACE_MAX
                    && (area.middle() - word.area.middle()).abs()
                        < 0.6 * area.height().max(word.area.height()) =>
            {
                *area = Area { top: area.top, bottom: area.bottom, ..area.with(word.area) };
                phrase.push(word);
            }
            _ => all.push((word.area, vec![word])),
        }
    }
    for (area, phrase) in &mut all {
        *area = tallest(phrase);
        phrase.sort_by(|one, other| one.area.left.total_cmp(&other.area.left));
    }
    all
}

/// Returns the gap from which on two words of a page stand in different columns.
fn column_gap(words: &[Word]) -> f32 {
    let gaps = words.windows(2).map(|it| gap(it[0].area, it[1].area));
    let mut spaces = Vec::from_iter(gaps.filter(|it| (2.0 * SPACE_MIN..SPACE_MAX).contains(it)));
    spaces.sort_by(f32::total_cmp);
    spaces.get(spaces.len() / 4).map_or(SPACE_MAX, |it| (1.7 * it).min(SPACE_MAX))
}

fn line(page: u32, phrases: Vec<Vec<Word>>, column_gap: f32) -> Line {
    let mut words = Vec::new();
    for phrase in phrases {
        let is_prose = is_prose(&phrase);
        words.extend(
            phrase
                .into_iter()
                .enumerate()
                .map(|(at, it)| Word { is_tied: is_prose && at > 0, ..it }),
        );
    }
    words.sort_by(|one, other| one.area.left.total_cmp(&other.area.left));
    if let [bullet, first, ..] = &mut words[..] {
        first.is_tied |= bullet.text.chars().all(|it| "•◦▪●‣–-\u{f0b7}\u{f0a7}".contains(it));
    }
    let pieces = words.chunk_by(|one, next| next.is_tied || gap(one.area, next.area) < column_gap);
    Line { page, pieces: pieces.map(piece).collect() }
}

pub(super) fn lines(page: u32, mut words: Vec<Word>) -> Vec<Line> {
    turn_upright(&mut words);
    let column_gap = column_gap(&words);
    let mut phrases = phrases(words);
    phrases.sort_by(|one, other| one.0.middle().total_cmp(&other.0.middle()));
    let mut phrases = phrases.into_iter().peekable();
    let mut lines = Vec::new();
    while let Some((first, words)) = phrases.next() {
        let is_level = |it: &(Area, _)| {
            it.0.middle() - first.middle() < 0.45 * first.height().max(it.0.height())
        };
        let others = std::iter::from_fn(|| phrases.next_if(is_level)).map(|it| it.1);
        lines.push(line(page, [words].into_iter().chain(others).collect(), column_gap));
    }
    lines
}
