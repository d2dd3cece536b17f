//! Tells a row of headings from a row of values, by comparing it with the rows below.
//!
//! A wrong heading falsifies each row, and a missing one does not. So headings need evidence.

use std::collections::{HashMap, HashSet};

use super::{Cell, Row, TITLE_ROWS_MAX, Table};

const HEADING_ROWS_MAX: usize = 3;

/// Cells that stand in place of a price or a time.
const VALUE_WORDS: &str = "free,closed,on request,ask,sold out,market price,included,n/a,gratis,\
    kostenlos,geschlossen,auf anfrage,ausverkauft,cerrado,consultar,gratuit,fermé,sur devis,\
    免费,时价,休息,مجاني,مغلق";

pub(super) enum Verdict {
    Headings,
    Values,
    /// The row may begin another table, so the earlier headings cannot go on.
    Doubt,
}

pub(super) fn has_digits(text: &str) -> bool {
    text.contains(char::is_numeric)
}

/// Returns what remains of a value without its numbers, such as `€` or `:`.
pub(super) fn shape(text: &str) -> String {
    text.chars().filter(|it| !it.is_numeric() && !".,~".contains(*it)).take(20).collect::<String>()
}

/// Returns whether a text has the shape of a value, perhaps after some words.
fn is_shaped_like(text: &str, value: &str) -> bool {
    let value = shape(value);
    shape(text) == value || !value.is_empty() && shape(text).ends_with(&value)
}

fn is_bare_number(text: &str) -> bool {
    has_digits(text) && !text.contains(char::is_alphabetic)
}

fn is_price_or_time(text: &str) -> bool {
    is_bare_number(text)
        && (text.contains([':', '€', '$', '£']) || text.matches(['.', ',']).count() == 1)
}

fn is_value_in_words(text: &str) -> bool {
    let text = text.to_lowercase();
    VALUE_WORDS.split(',').any(|it| text == it)
}

pub(super) fn has_twins(row: &Row) -> bool {
    first_twin(row).is_some()
}

fn first_twin(row: &Row) -> Option<&Cell> {
    let mut seen: HashMap<String, &Cell> = HashMap::new();
    row.cells.iter().find_map(|it| seen.insert(it.text.to_lowercase(), it))
}

/// Returns whether the name of a group of columns does not begin at the group's first column, as
/// in the print of a merged cell. `below` begins with the lower row of headings.
pub(super) fn is_centred(upper: &Row, below: &[Row]) -> bool {
    let lower: &[Cell] = &below[0].cells;
    let inside = lower[0].columns.0..lower[lower.len() - 1].columns.0;
    let is_between = |cell: &Cell| {
        inside.contains(&cell.columns.0)
            && below.iter().all(|it| it.in_line_with(cell).count() == 0)
    };
    upper.cells.iter().any(is_between)
        || first_twin(&below[0]).is_some_and(|it| upper.in_line_with(it).count() == 0)
}

/// Returns whether an empty column has at least two headings on each side.
pub(super) fn is_parted(headings: &Row, below: &[Row]) -> bool {
    headings.cells.windows(4).any(|cells| {
        let between: Cell = Cell::new(cells[1].columns.1 + 1, "");
        between.columns.0 < cells[2].columns.0
            && below.iter().all(|it| it.cells.len() < 2 || it.in_line_with(&between).count() == 0)
    })
}

/// Joins two rows of headings, if the upper one names groups of the lower one's columns.
pub(super) fn joined(upper: &Row, lower: &Row, depth: usize) -> Option<Row> {
    let is_value =
        |it: &Cell| is_bare_number(&it.text) && (!it.is_bold || is_price_or_time(&it.text));
    if depth + 1 >= HEADING_ROWS_MAX || lower.follows_gap || lower.cells.iter().any(is_value) {
        return None;
    }
    let first = upper.cells.first()?;
    let corner = lower.cells[0].columns.0;
    let is_divided = upper.cells.iter().any(|it| lower.in_line_with(it).count() > 1);
    let fills_gap = lower
        .cells
        .iter()
        .any(|it| it.columns.0 > first.columns.0 && upper.in_line_with(it).count() == 0);
    // A letterhead and a title begin in the same column as the headings below them.
    let is_unit = |it: &Cell| {
        !has_digits(&it.text) && (it.text.chars().count() < 4 || it.text.starts_with('('))
    };
    let is_group = match upper.cells.len() {
        2.. if corner > first.columns.0 && lower.cells.iter().all(is_unit) => true,
        _ if lower.cells.len() == 1 => false,
        1 => is_divided && corner < first.columns.0,
        _ => is_divided || fills_gap && (corner != first.columns.0 || has_twins(lower)),
    };
    if !is_group {
        return None;
    }
    let mut both = upper.clone();
    both.cells.retain(|it| lower.in_line_with(it).count() == 0);
    for own in &lower.cells {
        let before = upper.cells.partition_point(|it| it.columns.0 <= own.columns.0);
        let group = upper.cells[..before].last().filter(|it| it.text != own.text);
        let group = group.filter(|it| !is_divided || it.columns.1 >= own.columns.0);
        let text = group.map_or(own.text.clone(), |it| format!("{:.80} {}", it.text, own.text));
        both.cells.push(Cell { text, ..*own });
    }
    both.width = upper.width.max(lower.width);
    both.cells.sort_by_key(|it| it.columns);
    Some(both)
}

/// Numbers of columns whose first cell is a sign for or against headings.
#[derive(Default)]
struct Signs {
    words_above_numbers: usize,
    /// Such as `26 cm` above prices.
    measures_above_numbers: usize,
    /// Such as `Gluten` above `yes` and `no`, or `Answer` above sentences.
    names_above_words: usize,
    /// Columns that begin like their values, and numbers with nothing above them.
    against: usize,
}

fn signs(row: &Row, body: &[&Row]) -> Signs {
    let is_year = |it: &Cell| it.text.parse().is_ok_and(|it: u32| (1990..2100).contains(&it));
    let has_years = row.cells.iter().filter(|it| is_year(it)).count() > 1;
    let inside = row.cells[0].columns.0..row.cells[row.cells.len() - 1].columns.0;
    let is_bare = |it: &&Cell| inside.contains(&it.columns.0) && row.in_line_with(it).count() == 0;
    let bare_numbers = body[0].cells.iter().filter(is_bare).filter(|it| has_digits(&it.text));
    let mut signs = Signs { against: bare_numbers.count(), ..Signs::default() };
    for cell in &row.cells {
        let own = cell.text.as_str();
        let column = body.iter().filter_map(|it| it.in_line_with(cell).next());
        let column = Vec::from_iter(column.map(|it| it.text.as_str()));
        let numbers = Vec::from_iter(column.iter().filter(|it| has_digits(it)));
        let is_numeric = !numbers.is_empty() && 2 * numbers.len() >= column.len();
        let has_repeats = HashSet::<_>::from_iter(&column).len() < column.len();
        let is_short = !column.is_empty() && column.iter().all(|it| it.len() > 2 * own.len());
        let is_alike = has_digits(own)
            && (is_bare_number(own) || numbers.iter().any(|it| is_shaped_like(own, it)));
        if is_alike && !(has_years && is_year(cell))
            || column.contains(&own)
            || is_numeric && is_value_in_words(own)
        {
            signs.against += 1;
        } else if is_numeric && has_digits(own) && !own.starts_with(char::is_uppercase) {
            signs.measures_above_numbers += 1;
        } else if is_numeric && own.contains(char::is_alphabetic) {
            signs.words_above_numbers += 1;
        } else if has_repeats || is_short {
            signs.names_above_words += 1;
        }
    }
    signs
}

fn is_wordy(row: &Row) -> bool {
    !row.cells.iter().any(|it| has_digits(&it.text))
}

pub(super) fn judge(table: &Table, row: &Row, below: &[Row]) -> Verdict {
    let width = row.cells.len();
    let is_top = table.headings.cells.is_empty() && width > table.widest;
    let is_apart = table.follows_gap || table.fresh_sections > 0;
    let has_values = row.cells.iter().any(|it| is_price_or_time(&it.text));
    if width < 2 || has_values || !(is_top || is_apart || is_wordy(row) || row.is_bold()) {
        return Verdict::Values;
    }
    let is_repeat =
        |it: &Row| it.cells.iter().map(|it| &it.text).eq(row.cells.iter().map(|it| &it.text));
    if is_repeat(&table.headings) {
        return Verdict::Headings;
    }
    let mut body = Vec::new();
    for next in below.iter().take_while(|it| !is_repeat(it)) {
        if next.follows_gap && body.len() > 1 {
            break;
        }
        body.extend(Some(next).filter(|it| it.cells.len() > 1));
    }
    let is_letterhead = body.windows(2).take(TITLE_ROWS_MAX).enumerate().any(|(at, it)| {
        let is_better = it[0].cells.len() > width || at == 0 && it[0].follows_gap;
        is_better && is_wordy(it[0]) && !is_wordy(it[1]) && !has_twins(it[0])
    });
    let is_lower = |it: &Cell| it.text.starts_with(char::is_lowercase);
    // Pairs such as "Monday, closed" need no headings.
    let is_phrase = !is_lower(&row.cells[0]) && row.cells[1..].iter().all(is_lower);
    let is_uniform = row.cells[1..].windows(2).all(|it| it[0].text == it[1].text);
    let widest = body.iter().map(|it| it.cells.len()).max().unwrap_or(0);
    if body.is_empty()
        || is_letterhead
        || 2 * width < widest
        || is_uniform && (width > 2 || is_phrase)
    {
        return Verdict::Values;
    }
    let signs = signs(row, &body);
    let is_marked = row.is_bold() && !body[0].is_bold();
    let lacks_corner = body.iter().all(|it| it.cells[0].columns.0 < row.cells[0].columns.0);
    let above_numbers = signs.words_above_numbers + signs.measures_above_numbers / 2 * 2;
    let is_heading = if is_top {
        let above_words = if width > 2 { signs.names_above_words } else { 0 };
        is_marked || lacks_corner || above_numbers + above_words > signs.against
    } else {
        let needed = if table.follows_gap || is_marked { 1 } else { 2 };
        let stands_out = is_marked && is_apart && is_wordy(row);
        signs.against == 0 && (above_numbers >= needed || stands_out)
    };
    let is_known = |it: &Cell| table.headings.cells.iter().any(|old| old.text == it.text);
    let is_sure = is_top || is_marked || is_apart && width > 2 || row.cells.iter().any(is_known);
    match is_heading {
        true if !is_sure => Verdict::Doubt,
        true => Verdict::Headings,
        // Words below a gap, where the table had numbers, are no values of that table.
        false
            if table.follows_gap
                && is_wordy(row)
                && is_wordy(body[0])
                && !table.shapes.is_empty() =>
        {
            Verdict::Doubt
        }
        false => Verdict::Values,
    }
}
