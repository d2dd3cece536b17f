//! Shows the values of XLSX and XLS in the styles of their cells.

use std::collections::HashMap;

use ssfmt::{
    DateSystem, FormatOptions, NumberFormat, Section,
    ast::{self, FormatPart, FormatType, FractionDenom, NamedColor},
};

use crate::{
    documents::marks::{Color, Look, Runs},
    passages::Document,
};

/// Excel takes no longer code.
const CODE_LETTERS_MAX: usize = 255;

/// Parts of a text, each with its own font or else with that of the cell.
pub(super) type RichText = Vec<(Option<Look>, String)>;

#[derive(Default)]
pub(super) struct Styles {
    pub(super) fonts: Vec<Look>,
    /// The ids of the font and of the format, and the background, by style.
    pub(super) cells: Vec<(usize, u32, Option<Color>)>,
    pub(super) codes: HashMap<u32, String>,
    /// Excel rounds to 15 digits first, so it shows 2.5 × 1.19 as 2.98, and LibreOffice as 2.97.
    pub(super) is_of_excel: bool,
    options: FormatOptions,
    parsed: HashMap<u32, Option<Vec<NumberFormat>>>,
}

/// Returns the code of a format that files name only by its id.
fn built_in(id: u32) -> Option<&'static str> {
    Some(match id {
        // These follow the owner's country, which no file tells. So the date has the one order that
        // nobody misreads, and the amount has no currency.
        14 | 27..=31 | 36 | 50..=54 | 57 | 58 => "yyyy-mm-dd",
        22 => "yyyy-mm-dd hh:mm",
        32 => "h:mm",
        33 => "h:mm:ss",
        5 | 6 | 41 | 42 => "#,##0;(#,##0)",
        7 | 8 | 43 | 44 => "#,##0.00;(#,##0.00)",
        47 => "mm:ss.0",
        _ => return ssfmt::format_code_from_id(id),
    })
}

/// Returns a format for each section of a code, because the library mistakes signs and empty ones.
fn parse(code: &str) -> Option<Vec<NumberFormat>> {
    let code = Some(code).filter(|it| it.chars().count() <= CODE_LETTERS_MAX)?;
    let code = match code.to_uppercase() {
        // The system's long date and its time overrule the rest of the code.
        it if it.starts_with("[$-F800]") || it.starts_with("[$-X-SYSDATE]") => "dddd, mmmm d, yyyy",
        it if it.starts_with("[$-F400]") || it.starts_with("[$-X-SYSTIME]") => "hh:mm:ss AM/PM",
        _ => code,
    };
    let mut sections = vec![String::new()];
    let mut is_quoted = false;
    let mut letters = code.chars();
    while let Some(letter) = letters.next() {
        is_quoted ^= letter == '"';
        let section = sections.last_mut()?;
        match letter {
            _ if is_quoted => section.push(letter),
            ';' => sections.push(String::new()),
            '\\' => section.extend([letter, letters.next()?]),
            // These signs leave room as wide as the next letter, or fill the cell with that letter.
            '_' => section.push_str(letters.next().map(|_| "\" \"")?),
            '*' => drop(letters.next()),
            _ => section.push(letter),
        }
    }
    let parse = |code: &String| {
        let format = NumberFormat::parse(if code.is_empty() { "\"\"" } else { code }).ok()?;
        // The library forgets a text before a fraction.
        let prefix: &str = code.split(['#', '?', '0']).next()?;
        let is_cut = section(&format).metadata.format_type == FormatType::Fraction
            && prefix.contains(|it: char| it.is_alphabetic() || "$€£".contains(it));
        (!is_cut).then_some(format)
    };
    sections.iter().map(parse).collect()
}

fn section(format: &NumberFormat) -> &Section {
    &format.sections()[0]
}

/// Returns the nearest fraction whose denominator has at most some digits.
fn nearest_fraction(size: f64, digits: u8) -> f64 {
    let denominators = (1..10_u32.pow(digits.min(3).into())).map(f64::from);
    let fractions = denominators.map(|it| (size * it).round() / it);
    fractions
        .min_by(|one, other| (one - size).abs().total_cmp(&(other - size).abs()))
        .unwrap_or(size)
}

/// Puts the unit of a format after a fraction, because the library drops it.
fn with_literals(section: &Section, fraction: &str) -> String {
    String::from_iter(section.parts.iter().map(|part| match part {
        FormatPart::Literal(text) | FormatPart::EscapedLiteral(text) => text.as_str(),
        FormatPart::Fraction { .. } => fraction,
        _ => "",
    }))
}

/// Shows a number without its sign, and rounds where the library differs from LibreOffice.
fn show_size(format: &NumberFormat, size: f64, styles: &Styles) -> Option<String> {
    let section = section(format);
    let show = |size| format.try_format(size, &styles.options).ok();
    // The decimal digits decide: 1.005 is rounded up, although its binary form lies below it.
    let scaled = if section.parts.contains(&FormatPart::Percent) { size * 100.0 } else { size };
    let is_lower = scaled < with_15_digits(scaled) && !section.has_date_parts()
        || section.metadata.format_type == FormatType::Fraction;
    let nudge = if is_lower && !styles.is_of_excel { -4.0 } else { 4.0 };
    let text = show(if size.fract() == 0.0 { size } else { size * (1.0 + nudge * f64::EPSILON) })?;
    for part in &section.parts {
        match part {
            FormatPart::Fraction { denominator: FractionDenom::UpToDigits(digits), .. } => {
                return Some(with_literals(section, &show(nearest_fraction(size, *digits))?));
            }
            FormatPart::Fraction { .. } => return Some(with_literals(section, &text)),
            FormatPart::Scientific { .. } if size == 0.0 => {
                let exponent = section.parts.iter().rev().take_while(|it| *it != part).count();
                return Some(text.replace("+00", &format!("+{}", "0".repeat(exponent))));
            }
            // Rounding can carry into the exponent.
            FormatPart::Scientific { .. } => return show(text.trim().parse().unwrap_or(size)),
            _ => {}
        }
    }
    match section.parts[..] {
        [] | [FormatPart::GeneralNumber] => Some(general(size)),
        [.., FormatPart::Digit(_)] => Some(text.trim_end_matches('.').into()),
        _ => Some(text).filter(|it| !it.is_empty() || !section.has_date_parts()),
    }
}

/// Returns the colour that a format such as `[White]0.00` gives a value, in place of its font's.
fn color_of(section: &Section) -> Option<Color> {
    Some(match section.color? {
        ast::Color::Named(NamedColor::White) | ast::Color::Indexed(2) => Color::WHITE,
        ast::Color::Named(NamedColor::Black) | ast::Color::Indexed(1) => Color::BLACK,
        _ => Color::Mixed,
    })
}

fn show(formats: &[NumberFormat], value: f64, styles: &Styles) -> Option<(String, Option<Color>)> {
    let formats =
        Vec::from_iter(formats.iter().take(3).filter(|it| !section(it).has_text_placeholder()));
    let has_conditions = formats.iter().any(|it| section(it).condition.is_some());
    let at = match formats.len() {
        0 => return Some((general(value), None)),
        _ if has_conditions => {
            let fits =
                |it: &&NumberFormat| section(it).condition.is_none_or(|it| it.evaluate(value));
            formats.iter().position(fits)?
        }
        2.. if value < 0.0 => 1,
        3 if value == 0.0 => 2,
        _ => 0,
    };
    let format = formats[at];
    let section = section(format);
    if section.has_date_parts() && value < 0.0 && !section.metadata.has_elapsed_time {
        return None;
    }
    let text = show_size(format, value.abs(), styles)?;
    let is_for_negatives = match section.condition {
        Some(condition) => !condition.evaluate(0.0) && !condition.evaluate(f64::MAX),
        None => at == 1 && !has_conditions,
    };
    let has_sign =
        value < 0.0 && !is_for_negatives && text.contains(|it| ('1'..='9').contains(&it));
    Some((if has_sign { format!("-{text}") } else { text }, color_of(section)))
}

fn with_15_digits(value: f64) -> f64 {
    format!("{value:.14e}").parse().unwrap_or(value)
}

/// Shows a number without a format. A spreadsheet shows 15 digits at most, so 0.1 + 0.2 is 0.3.
pub(super) fn general(value: f64) -> String {
    with_15_digits(value).to_string()
}

impl Styles {
    pub(super) fn count_from_1904(&mut self) {
        self.options.date_system = DateSystem::Date1904;
    }

    /// Returns the font of a style, and the id of its format, which is parsed by then.
    fn resolve(&mut self, style: usize) -> (Look, u32) {
        let (font, id, fill) = self.cells.get(style).copied().unwrap_or_default();
        let code = self.codes.get(&id).map(String::as_str).or_else(|| built_in(id));
        self.parsed
            .entry(id)
            .or_insert_with(|| parse(code.map(|it| if it.is_empty() { "General" } else { it })?));
        (Look { fill, ..self.fonts.get(font).copied().unwrap_or_default() }, id)
    }

    pub(super) fn number(&mut self, style: usize, value: f64, document: &mut Document) -> Runs {
        let (look, id) = self.resolve(style);
        let value = if self.is_of_excel { with_15_digits(value) } else { value };
        let shown = self.parsed[&id].as_ref().and_then(|it| show(it, value, self));
        let mut runs = Runs::default();
        match shown {
            // Many formats leave a zero blank, which hides nothing.
            Some((text, _)) if text.trim().is_empty() && value != 0.0 => {
                runs.push(Look { is_hidden: true, ..look }, &general(value));
            }
            Some((text, color)) => runs.push(Look { color: color.or(look.color), ..look }, &text),
            None => {
                document.tally("numbers that lack their format, so check them", 1);
                runs.push(look, &general(value));
            }
        }
        runs
    }

    pub(super) fn text(&mut self, style: usize, text: &[(Option<Look>, String)]) -> Runs {
        let (look, id) = self.resolve(style);
        let formats = self.parsed[&id].as_deref().unwrap_or_default();
        let format =
            formats.get(3).or(formats.last().filter(|it| section(it).has_text_placeholder()));
        let look =
            Look { color: format.and_then(|it| color_of(section(it))).or(look.color), ..look };
        let parts = format.map_or(&[FormatPart::TextPlaceholder][..], |it| &section(it).parts);
        let mut runs = Runs::default();
        let push_text = |runs: &mut Runs, is_hidden| {
            for (own, text) in text {
                runs.push(Look { is_hidden, fill: look.fill, ..own.unwrap_or(look) }, text);
            }
        };
        for part in parts {
            match part {
                FormatPart::Literal(it) | FormatPart::EscapedLiteral(it) => runs.push(look, it),
                FormatPart::TextPlaceholder | FormatPart::GeneralNumber => {
                    push_text(&mut runs, false)
                }
                _ => {}
            }
        }
        if runs.marked().trim().is_empty() {
            push_text(&mut runs, true);
        }
        runs
    }
}
