//! Makes a passage of each row of a table, with its titles, its section and its headings.

pub(crate) mod csv;
mod formats;
mod headings;
mod ods;
mod sheet;
pub(crate) mod workbook;
mod xls;
mod xlsx;

use std::{
    collections::{HashSet, VecDeque},
    mem::take,
};

use anyhow::Result;

use self::headings::{Verdict, has_digits, has_twins, is_centred, is_parted, joined, judge, shape};
use crate::passages::{Document, HEADING_LETTERS_MAX, one_line};

/// Number of rows that tell the separator and the headings.
const SAMPLE_ROWS: usize = 30;
/// Most lines of a title or a letterhead.
const TITLE_ROWS_MAX: usize = 6;
const SIDE_BY_SIDE: &str = "values have no headings, because a heading repeats or a column is \
                            empty: stack tables that stand side by side";
const CENTRED: &str = "values have no headings, because a heading stands above several columns \
                       and does not show which: give each column its whole heading";
const SECOND_TABLE: &str = "values below a title have no headings, because they may be another \
                            table: repeat the headings below the title";
const RAGGED: &str = "rows with more cells than the headings have no headings: put each value \
                      that contains the separator in quotes, first in";

#[derive(Clone)]
pub(crate) struct Cell {
    /// The first and the last column, which differ in a merged cell.
    pub(crate) columns: (usize, usize),
    pub(crate) text: String,
    pub(crate) is_bold: bool,
}

impl Cell {
    pub(crate) fn new(column: usize, text: &str) -> Self {
        Self { columns: (column, column), text: one_line(text), is_bold: false }
    }

    /// Returns in how many ways the cell stands out: by capitals, bold letters and its width.
    fn emphasis(&self) -> u8 {
        let is_upper =
            self.text.contains(char::is_uppercase) && !self.text.contains(char::is_lowercase);
        u8::from(is_upper) + u8::from(self.is_bold) + u8::from(self.columns.0 < self.columns.1)
    }
}

#[derive(Clone, Default)]
pub(crate) struct Row {
    pub(crate) place: String,
    /// The cells that have a text, in the order of their columns.
    pub(crate) cells: Vec<Cell>,
    pub(crate) follows_gap: bool,
    /// Number of cells, with the empty ones, if only separators in a text tell them apart.
    pub(crate) width: Option<usize>,
}

impl Row {
    pub(crate) fn of(place: String, texts: impl IntoIterator<Item = String>) -> Self {
        let cells = texts.into_iter().enumerate().map(|(column, it)| Cell::new(column, &it));
        let mut cells: Vec<Cell> = cells.collect();
        let width: Option<usize> = Some(cells.len());
        cells.retain(|it| !it.text.is_empty());
        Self { place, cells, follows_gap: false, width }
    }

    /// Returns the cells that share a column with a cell of another row.
    fn in_line_with(&self, other: &Cell) -> impl Iterator<Item = &Cell> {
        let first = self.cells.partition_point(|it| it.columns.1 < other.columns.0);
        self.cells[first..].iter().take_while(|it| it.columns.0 <= other.columns.1)
    }

    fn is_bold(&self) -> bool {
        self.cells.iter().all(|it| it.is_bold)
    }
}

/// Meaning of the rows above for the next row.
#[derive(Default)]
struct Table {
    /// Titles that stand apart from the first table, and so hold for all tables.
    general_titles: Vec<String>,
    titles: Vec<String>,
    /// The emphasis of the last title, until it is clear that this title is no first section.
    title_emphasis: Option<u8>,
    /// The open sections with their emphasis, outermost first.
    sections: Vec<(u8, String)>,
    /// Number of sections that no row with values has followed yet.
    fresh_sections: usize,
    /// Number of rows with values that have had a section since the headings.
    rows_in_sections: usize,
    /// Number of rows with more cells than the headings.
    ragged_rows: usize,
    headings: Row,
    /// The shapes of the numbers below the headings, by column.
    shapes: HashSet<(usize, String)>,
    /// Most cells in a row since the headings or the beginning.
    widest: usize,
    follows_gap: bool,
    /// The last name in the first column, which the rows below it may leave out.
    lead: Option<String>,
    /// True if a row has lacked that name with none above it, as beside a centred merged cell.
    has_stray_leads: bool,
    /// True if the rows may belong to two tables side by side, which no section is known to cover.
    is_double: bool,
}

impl Table {
    fn add(&self, document: &mut Document, row: &Row, headings: &Row) -> Result<()> {
        let label = |cell: &Cell| {
            let above = headings.in_line_with(cell).map(|it| format!("{:.80}", it.text));
            match Vec::from_iter(above).join(", ") {
                heading if heading.is_empty() => cell.text.clone(),
                heading => format!("{heading}: {}", cell.text),
            }
        };
        let sections = self.sections.iter().map(|it| &it.1);
        let lacks_lead = headings.cells.first().is_some_and(|it| row.in_line_with(it).count() == 0);
        let lead = self
            .lead
            .as_ref()
            .filter(|_| lacks_lead && !self.has_stray_leads)
            .map(|it| format!("below {it}"));
        let titles = self.general_titles.iter().chain(&self.titles);
        document.set_titles(titles.chain(sections).chain(&lead));
        let cells = Vec::from_iter(row.cells.iter().map(label));
        document.add_alone(&row.place, &format!("{:.100} | … ", cells[0]), &cells.join(" | "))
    }

    /// Adds a row with one cell, which is a title, a section, a note, or an item without values.
    fn add_lone(&mut self, document: &mut Document, row: &Row, below: &[Row]) -> Result<()> {
        let cell = &row.cells[0];
        let emphasis = cell.emphasis();
        let next = below.iter().take(TITLE_ROWS_MAX).find(|it| it.cells.len() > 1);
        let is_at_top = self.widest == 0;
        let is_in_front =
            next.is_some_and(|it| is_at_top || cell.columns.0 <= it.cells[0].columns.0);
        let stands_out = emphasis > 0 || self.follows_gap || cell.text.ends_with(':');
        let has_peer = self.sections.iter().any(|it| it.0 == emphasis);
        let is_section = is_in_front
            && cell.text.contains(char::is_alphabetic)
            && (is_at_top || cell.text.chars().count() <= HEADING_LETTERS_MAX)
            && (is_at_top || stands_out || has_peer);
        if !is_section {
            // The row may begin a section all the same, so the earlier one cannot go on.
            if is_in_front && self.fresh_sections == 0 {
                self.sections.clear();
                document.warn(
                    "a row with one cell may begin a section: if it does, write it in capitals",
                );
            }
            let none = Row::default();
            let is_note = stands_out || is_in_front;
            return self.add(document, row, if is_note { &none } else { &self.headings });
        }
        if is_at_top && row.follows_gap && self.headings.cells.is_empty() {
            self.general_titles.extend(self.sections.drain(..).map(|it| it.1));
            self.general_titles.truncate(TITLE_ROWS_MAX);
            self.fresh_sections = 0;
        }
        if self.title_emphasis.take() == Some(emphasis) && !is_at_top {
            self.titles.pop();
        }
        if self.fresh_sections == 0 || row.follows_gap {
            // A plain row below a gap may as well be the next section as a part of the last one.
            let ends_all = emphasis == 0 && row.follows_gap && self.fresh_sections == 0;
            self.sections.retain(|it| it.0 > emphasis && !ends_all);
            self.fresh_sections = 0;
        }
        self.sections.push((emphasis, cell.text.clone()));
        self.fresh_sections += 1;
        self.lead = None;
        self.add(document, row, &Row::default())
    }

    fn begin(&mut self, headings: Row) {
        let title_emphasis =
            self.sections.last().map(|it| it.0).filter(|_| self.fresh_sections > 0);
        let sections = Vec::from_iter(self.sections.drain(..).map(|it| it.1));
        let is_first = self.headings.cells.is_empty() && self.shapes.is_empty();
        if self.fresh_sections > 0 && !is_first {
            self.titles = sections[sections.len() - self.fresh_sections..].into();
        } else if is_first {
            self.titles.extend(sections);
        }
        *self = Self {
            general_titles: take(&mut self.general_titles),
            titles: take(&mut self.titles),
            title_emphasis,
            headings,
            ..Self::default()
        };
    }

    fn add_values(&mut self, document: &mut Document, row: &Row) -> Result<()> {
        let numbers = row.cells.iter().filter(|it| has_digits(&it.text));
        let shapes = Vec::from_iter(numbers.map(|it| (it.columns.0, shape(&it.text))));
        // Values of another kind below a gap are another table, such as hours below prices.
        let is_foreign = !shapes.is_empty() && !shapes.iter().any(|it| self.shapes.contains(it));
        if self.follows_gap && self.widest > 0 && is_foreign {
            self.headings = Row::default();
            self.sections.drain(..self.sections.len() - self.fresh_sections);
        }
        // A table with sections has one from its first row on, so this title may begin another.
        let is_late: bool =
            self.fresh_sections > 0 && self.widest > 0 && self.rows_in_sections == 0;
        if is_late && (self.follows_gap || is_foreign) && !self.headings.cells.is_empty() {
            self.headings = Row::default();
            document.warn(SECOND_TABLE);
        }
        let resumes: bool = row.follows_gap && self.widest > 0 && self.fresh_sections == 0;
        if resumes && !self.headings.cells.is_empty() {
            self.headings = Row::default();
            document
                .warn("values below an empty row have no headings: repeat them, or remove the row");
        }
        if self.is_double {
            self.sections.clear();
        }
        if resumes && !self.sections.is_empty() {
            self.sections.clear();
            document.warn("an empty row ends a section: remove the row if the section goes on");
        }
        if let Some(heading) = self.headings.cells.first() {
            self.shapes.extend(shapes);
            if let Some(first) = row.in_line_with(heading).next() {
                self.lead = Some(first.text.clone());
            } else if self.follows_gap || self.lead.is_none() {
                self.has_stray_leads = true;
                document.warn(
                    "a table has rows without their first cell, so check what they belong to",
                );
            }
        } else if row.cells.len() > 2 && self.widest > 2 && !self.is_double && !resumes {
            document.warn("a table has no clear headings, so its values stand without them");
        }
        self.widest = self.widest.max(row.cells.len());
        self.rows_in_sections += usize::from(!self.sections.is_empty());
        self.fresh_sections = 0;
        self.follows_gap = false;
        // A separator in a value, such as a decimal comma, moves the later values one column on.
        let width: Option<usize> = self.headings.width.filter(|_| !self.headings.cells.is_empty());
        if row.cells.last().zip(width).is_some_and(|(last, width)| last.columns.0 >= width) {
            self.ragged_rows += 1;
            if self.ragged_rows == 1 {
                document.warn(&format!("{RAGGED} {}", row.place));
            }
            return self.add(document, row, &Row::default());
        }
        self.add(document, row, &self.headings)
    }
}

pub(crate) fn add_rows(document: &mut Document, rows: impl IntoIterator<Item = Row>) -> Result<()> {
    let mut is_gap = false;
    let mut rows = rows.into_iter().filter_map(|mut row| {
        row.follows_gap |= std::mem::replace(&mut is_gap, row.cells.is_empty());
        (!is_gap).then_some(row)
    });
    let caption = document.take_caption().map(|it| (Cell::new(0, &it).emphasis(), it));
    let sections = Vec::from_iter(caption);
    let mut table = Table { fresh_sections: sections.len(), sections, ..Table::default() };
    let mut ahead = VecDeque::from_iter(rows.by_ref().take(SAMPLE_ROWS));
    while let Some(row) = ahead.pop_front() {
        ahead.extend(rows.by_ref().take(SAMPLE_ROWS - ahead.len()));
        let below = &*ahead.make_contiguous();
        table.follows_gap |= row.follows_gap;
        let mut headings = row.clone();
        let mut depth = 0;
        while let Some(both) = below.get(depth).and_then(|it| joined(&headings, it, depth)) {
            headings = both;
            depth += 1;
        }
        match judge(&table, &headings, &below[depth..]) {
            Verdict::Headings => {
                let is_double = has_twins(&headings) || is_parted(&headings, &below[depth..]);
                table.begin(headings);
                if is_double || depth > 0 && is_centred(&row, below) {
                    document.warn(if is_double { SIDE_BY_SIDE } else { CENTRED });
                    table.widest = take(&mut table.headings).cells.len();
                    table.is_double = true;
                }
                for row in [row].into_iter().chain(ahead.drain(..depth)) {
                    table.add(document, &row, &Row::default())?;
                }
            }
            _ if row.cells.len() == 1 => table.add_lone(document, &row, below)?,
            Verdict::Values => table.add_values(document, &row)?,
            Verdict::Doubt => {
                table.headings = Row::default();
                table.add_values(document, &row)?;
            }
        }
    }
    document.set_titles([]);
    Ok(())
}
