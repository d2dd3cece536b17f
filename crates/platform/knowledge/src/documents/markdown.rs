//! Reads the headings, tables and lines of Markdown and of plain text.
//!
//! A parser of CommonMark would drop the cells of a row that has more than its headings, and take
//! all lines above a rule of dashes for one heading, as in a list of prices with a sum.

use std::collections::HashMap;

use anyhow::{Result, bail};

use super::marks::{HIDDEN_TEXTS, address_after};
use crate::{
    passages::Document,
    tables::{Row, add_rows},
};

fn without_comments(document: &mut Document, mut text: &str) -> String {
    let mut shown = String::new();
    while let Some((before, rest)) = text.split_once("<!--")
        && let Some((_, after)) = rest.split_once("-->")
    {
        document.tally(HIDDEN_TEXTS, 1);
        shown += before;
        text = after;
    }
    shown + text
}

/// Returns whether a line defines a link to nowhere, like `[//]: # (note)`. No viewer shows it.
fn is_comment(line: &str) -> bool {
    let address = line.strip_prefix('[').and_then(|it| it.split_once("]:"));
    matches!(address.and_then(|it| it.1.split_whitespace().next()), Some("#" | "<>"))
}

/// Returns whether a line has a tag of HTML that hides its element.
fn has_hiding_tag(line: &str) -> bool {
    let tags = line.split('<').skip(1).filter_map(|it| Some(it.split_once('>')?.0.to_lowercase()));
    tags.filter(|it| it.starts_with(char::is_alphabetic)).any(|tag| {
        let style: String = tag.replace(' ', "");
        let mut names = tag.split(['"', '\'']).step_by(2).flat_map(|it| it.split([' ', '=']));
        names.any(|it| it == "hidden")
            || ["display:none", "visibility:hidden"].iter().any(|it| style.contains(it))
    })
}

/// Puts the address of each line `[label]: address` behind the links that name the label.
fn with_addresses(text: &str) -> String {
    let definitions = text.lines().filter_map(|line| {
        let (label, rest) = line.strip_prefix('[')?.split_once("]:")?;
        Some((label.to_lowercase(), rest.split_whitespace().next()?))
    });
    let addresses: HashMap<_, _> = definitions.collect();
    let mut all = String::new();
    let mut added = 0;
    for piece in text.split_inclusive(']') {
        all += piece;
        let label = piece.strip_suffix(']').and_then(|it| it.rsplit_once('['));
        // Addresses may double the text at most, however often a label is repeated.
        if let Some(address) = label.and_then(|it| addresses.get(&it.1.to_lowercase()))
            && !text[all.len() - added..].starts_with([':', '('])
            && added < text.len() + 10_000
        {
            let suffix = address_after("", address);
            added += suffix.len();
            all += &suffix;
        }
    }
    all
}

fn row(index: usize, line: &str) -> Row {
    let line = line.trim().replace("\\|", "\0");
    let cells = line.split_terminator('|').skip(usize::from(line.starts_with('|')));
    let mut row = Row::of(format!("row {}", index + 1), cells.map(|it| it.replace('\0', "|")));
    for cell in &mut row.cells {
        cell.is_bold = index == 0 || cell.text.starts_with("**");
    }
    row
}

pub(super) fn add(document: &mut Document, text: &str) -> Result<()> {
    let mut is_sample: bool = false;
    let hides = |line: &str| {
        is_sample ^= line.starts_with("```");
        // A viewer shows the tags in a sample of code.
        !is_sample && line.split('`').step_by(2).any(has_hiding_tag)
    };
    if let Some(index) = text.lines().position(hides) {
        bail!("has HTML that hides text in line {}: remove that element", index + 1);
    }
    let text = with_addresses(&without_comments(document, text));
    let is_rule = |line: &&str| {
        line.contains('|') && line.contains('-') && line.chars().all(|it| "|-: \t".contains(it))
    };
    let is_underline = |line: &&str| {
        let line = line.trim_end();
        line.len() > 2 && ['=', '-'].iter().any(|sign| line.chars().all(|it| it == *sign))
    };
    let mut lines = text.lines().peekable();
    let mut is_code = false;
    let mut is_first_of_paragraph = true;
    while let Some(line) = lines.next() {
        let title = line.trim_start_matches('#');
        is_code ^= line.starts_with("```");
        if !is_code && is_comment(line) {
            document.tally(HIDDEN_TEXTS, 1);
        } else if line.contains('|') && lines.next_if(is_rule).is_some() {
            let below = std::iter::from_fn(|| lines.next_if(|it| it.contains('|')));
            let rows = [line].into_iter().chain(below).enumerate();
            add_rows(document, rows.map(|(index, line)| row(index, line)))?;
        } else if !is_code && title.len() < line.len() && !title.starts_with(char::is_numeric) {
            document.add_heading("", line.len() - title.len(), title)?;
        } else if is_first_of_paragraph
            && line.starts_with(char::is_alphanumeric)
            && let Some(underline) = lines.next_if(is_underline)
        {
            document.add_heading("", if underline.starts_with('=') { 1 } else { 2 }, line)?;
        } else {
            document.add_line("", line)?;
            is_first_of_paragraph = line.trim().is_empty();
        }
    }
    Ok(())
}
