//! Finds the headings, columns of text and tables of a PDF, which marks none of them.

use std::collections::{HashMap, HashSet};

use anyhow::Result;

use super::{
    blocks::{Block, has_price_or_time},
    words::{Area, is_mostly_from_right},
};
use crate::{
    passages::{Document, HEADING_LETTERS_MAX},
    tables::add_rows,
};

/// A longer line above a list is no heading.
const LIST_HEADING_BYTES_MAX: usize = 50;
/// A heading is this many times as high as ordinary text.
pub(super) const HEADING_SIZE_MIN: f32 = 1.15;
/// Limits how often columns are divided into further columns.
const DEPTH_MAX: usize = 8;

/// Words with no more than a space between them.
#[derive(Clone)]
pub(super) struct Piece {
    pub(super) area: Area,
    /// The height of the largest word.
    pub(super) size: f32,
    pub(super) text: String,
}

pub(super) struct Line {
    pub(super) page: u32,
    /// At least one piece, from left to right.
    pub(super) pieces: Vec<Piece>,
}

impl Line {
    fn area(&self) -> Area {
        self.pieces.iter().fold(self.pieces[0].area, |all, it| all.with(it.area))
    }

    pub(super) fn place(&self) -> String {
        format!("page {}", self.page)
    }

    pub(super) fn text(&self) -> String {
        let mut texts = Vec::from_iter(self.pieces.iter().map(|it| it.text.as_str()));
        if is_mostly_from_right(texts.iter().flat_map(|it| it.chars())) {
            texts.reverse();
        }
        texts.join(" ")
    }

    pub(super) fn gap_to(&self, next: &Self) -> f32 {
        if self.page == next.page { next.area().top - self.area().bottom } else { f32::MAX }
    }
}

pub(super) fn is_heading(line: &Line, text_size: f32) -> bool {
    matches!(&line.pieces[..], [it] if it.size > HEADING_SIZE_MIN * text_size
        && it.text.contains(char::is_alphabetic)
        && it.text.chars().count() <= HEADING_LETTERS_MAX)
}

/// The larger the letters of a heading, the lower its level.
fn level(line: &Line) -> usize {
    (1..200_u8).filter(|it| f32::from(*it) > line.pieces[0].size).count()
}

fn add_text(document: &mut Document, lines: &[Line], text_size: f32) -> Result<()> {
    let line = &lines[0];
    if is_heading(line, text_size) {
        return document.add_heading(&line.place(), level(line), &line.text());
    }
    let has_number =
        |at: usize| lines.get(at).is_some_and(|it| it.text().contains(char::is_numeric));
    // Words above a list with dots or single spaces count as its heading.
    if !has_number(0)
        && has_number(1)
        && has_number(2)
        && lines[..2].iter().all(|it| it.pieces.len() == 1)
        && line.text().len() < LIST_HEADING_BYTES_MAX
    {
        document.set_heading(usize::MAX, &line.text());
    }
    document.add_printed_line(&line.place(), &line.text())?;
    if has_price_or_time(&line.text()) {
        document.take_caption();
    }
    Ok(())
}

/// Adds the columns before `second` and the others one after the other, page by page.
fn add_sides(
    document: &mut Document,
    block: &Block<'_>,
    second: usize,
    text_size: f32,
    depth: usize,
) -> Result<()> {
    let sides = if block.is_from_right() { [false, true] } else { [true, false] };
    for page in block.lines.chunk_by(|one, next| one.page == next.page) {
        for is_left in sides {
            let side = Vec::from_iter(page.iter().filter_map(|line| {
                let pieces =
                    line.pieces.iter().filter(|it| (block.column_of(it) < second) == is_left);
                let pieces = Vec::from_iter(pieces.cloned());
                (!pieces.is_empty()).then_some(Line { page: line.page, pieces })
            }));
            add_lines(document, &side, text_size, depth)?;
        }
    }
    Ok(())
}

fn add_lines(
    document: &mut Document,
    mut lines: &[Line],
    text_size: f32,
    depth: usize,
) -> Result<()> {
    while !lines.is_empty() {
        let block = Block::at_start_of(lines, text_size);
        if block.lines.len() < 2 {
            add_text(document, lines, text_size)?;
            lines = &lines[1..];
            continue;
        }
        let second = block.second_part();
        let level_above = document.level();
        let parts = Vec::from_iter(block.lines.chunk_by(|_, it| match second {
            Some(_) => !block.is_crossed_by(it),
            // A heading as large as the one above a table ends it. A smaller one is a section.
            None => !is_heading(it, text_size) || level(it) > level_above,
        }));
        if parts.len() > 1 && depth < DEPTH_MAX {
            parts.iter().try_for_each(|it| add_lines(document, it, text_size, depth + 1))?;
        } else if let Some(second) = second.filter(|_| depth < DEPTH_MAX) {
            add_sides(document, &block, second, text_size, depth + 1)?;
        } else {
            add_rows(document, block.rows(text_size))?;
        }
        lines = &lines[block.lines.len()..];
    }
    Ok(())
}

/// Takes out the headers and footers of the pages, which would cut a long table.
fn take_margins(lines: &mut Vec<Line>) -> Vec<Line> {
    let key = |line: &Line| line.text().replace(&line.page.to_string(), "");
    let mut counts: HashMap<String, Vec<usize>> = HashMap::new();
    let mut start = 0;
    for page in lines.chunk_by(|one, next| one.page == next.page) {
        for at in HashSet::from([start, start + page.len() - 1]) {
            if lines[at].pieces.len() == 1 {
                counts.entry(key(&lines[at])).or_default().push(at);
            }
        }
        start += page.len();
    }
    // A header above the first page is also the title.
    let margins = counts.into_values().filter(|it| it.len() > 1).flatten().filter(|at| *at > 0);
    let margins = HashSet::<_>::from_iter(margins);
    let mut indexes = 0..;
    let mut taken = Vec::from_iter(
        lines.extract_if(.., |_| indexes.next().is_some_and(|it| margins.contains(&it))),
    );
    let mut seen = HashSet::new();
    taken.retain(|it| seen.insert(it.text()) && it.text() != it.page.to_string());
    taken
}

pub(super) fn add(document: &mut Document, mut lines: Vec<Line>) -> Result<()> {
    let margins = take_margins(&mut lines);
    let mut sizes =
        Vec::from_iter(lines.iter().flat_map(|it| &it.pieces).map(|it| (it.size, it.text.len())));
    sizes.sort_by(|one, other| one.0.total_cmp(&other.0));
    // Half of the letters are no larger than ordinary text.
    let mut rest = sizes.iter().map(|it| it.1).sum::<usize>() / 2;
    let median = sizes.iter().find(|it| {
        rest = rest.saturating_sub(it.1);
        rest == 0
    });
    add_lines(document, &lines, median.map_or(0.0, |it| it.0), 0)?;
    document.add_heading("", 0, "")?;
    margins.iter().try_for_each(|it| document.add_line(&it.place(), &it.text()))
}
