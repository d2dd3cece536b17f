//! Writes into a text what its look means: `~~struck~~`, `^(raised)` and `link (address)`.

pub(crate) const HIDDEN_TEXTS: &str = "hidden texts that are left out";
/// Nobody reads letters below this size, in points.
pub(crate) const SIZE_MIN: f64 = 2.0;
/// Two colours look the same if red, green and blue each differ by less.
const CONTRAST_MIN: u8 = 16;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Color {
    Rgb([u8; 3]),
    /// An entry of a palette or a theme, with its tint in percent.
    Numbered(u16, i8),
    /// A pattern, a gradient or an unknown colour, which differs from every colour.
    Mixed,
}

impl Color {
    pub(crate) const WHITE: Self = Self::Rgb([0xff; 3]);
    pub(crate) const BLACK: Self = Self::Rgb([0; 3]);

    /// Takes six hexadecimal digits, which may follow `#` or an opacity.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let digits: &str = text.get(text.len().checked_sub(6)?..)?;
        let [_, red, green, blue] = u32::from_str_radix(digits, 16).ok()?.to_be_bytes();
        Some(Self::Rgb([red, green, blue]))
    }

    /// Returns an entry of Excel's usual palette; none for the automatic colour.
    pub(crate) fn of_palette(index: u32) -> Option<Self> {
        match index {
            0 | 8 => Some(Self::BLACK),
            1 | 9 => Some(Self::WHITE),
            64.. => None,
            _ => Some(Self::Numbered(index.try_into().ok()?, 0)),
        }
    }

    fn is_like(self, other: Self) -> bool {
        match (self, other) {
            (Self::Rgb(one), Self::Rgb(other)) => {
                one.into_iter().zip(other).all(|(one, other)| one.abs_diff(other) < CONTRAST_MIN)
            }
            _ => self == other && self != Self::Mixed,
        }
    }
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Look {
    pub(crate) is_struck: bool,
    pub(crate) is_raised: bool,
    pub(crate) is_bold: bool,
    pub(crate) is_hidden: bool,
    pub(crate) is_tiny: bool,
    /// None for the automatic colour, which stands out from each background.
    pub(crate) color: Option<Color>,
    /// The background; none for white paper. The readers know no picture or shape behind a text.
    pub(crate) fill: Option<Color>,
}

impl Look {
    fn is_unseen(self) -> bool {
        let ground: Color = self.fill.unwrap_or(Color::WHITE);
        self.is_hidden || self.is_tiny || self.color.is_some_and(|it| it.is_like(ground))
    }

    /// Returns whether a conditional format with this look strikes or hides a text in these colours.
    pub(crate) fn spoils(self, (color, fill): Colors) -> bool {
        let color: Option<Color> = self.color.or(color).or(self.fill.and(Some(Color::BLACK)));
        self.is_struck || Self { color, fill: self.fill.or(fill), ..self }.is_unseen()
    }
}

/// The colour of a text and that of its background.
pub(crate) type Colors = (Option<Color>, Option<Color>);

/// A text whose parts differ in their look.
#[derive(Default)]
pub(crate) struct Runs(Vec<(Look, String)>);

impl Runs {
    pub(crate) fn push(&mut self, look: Look, text: &str) {
        if !text.is_empty() {
            self.0.push((look, text.into()));
        }
    }

    pub(crate) fn push_address(&mut self, address: &str) {
        if let Some((look, text)) = self.0.last() {
            let suffix = address_after(text, address);
            self.push(Look { is_struck: false, is_raised: false, ..*look }, &suffix);
        }
    }

    fn with_words(&self) -> impl Iterator<Item = Look> {
        self.0.iter().filter(|it| !it.1.trim().is_empty()).map(|it| it.0)
    }

    /// Returns the colours of the words that are seen.
    pub(crate) fn colors(&self) -> impl Iterator<Item = Colors> {
        self.with_words().filter(|it| !it.is_unseen()).map(|it| (it.color, it.fill))
    }

    pub(crate) fn is_bold(&self) -> bool {
        self.with_words().all(|it| it.is_bold || it.is_unseen())
    }

    pub(crate) fn has_hidden(&self) -> bool {
        self.with_words().any(|it| it.is_hidden)
    }

    /// Returns whether some words are hidden, tiny, or in the colour of their background.
    pub(crate) fn has_unseen(&self) -> bool {
        self.with_words().any(Look::is_unseen)
    }

    pub(crate) fn marked(&self) -> String {
        // Text that is only unseen takes room, and so keeps the words around it apart.
        let shown = self.0.iter().filter(|it| !it.0.is_hidden);
        let shown =
            Vec::from_iter(shown.map(|(it, text)| (*it, if it.is_unseen() { " " } else { text })));
        let marks = |look: Look| (look.is_struck, look.is_raised);
        let mut all = String::new();
        for runs in shown.chunk_by(|one, next| marks(one.0) == marks(next.0)) {
            let text = String::from_iter(runs.iter().map(|it| it.1));
            let words = text.trim();
            all += &match marks(runs[0].0) {
                _ if words.is_empty() => text,
                (false, false) => text,
                (false, true) => text.replacen(words, &format!("^({words})"), 1),
                (true, false) => format!(" ~~{words}~~ "),
                (true, true) => format!("^(~~{words}~~) "),
            };
        }
        all
    }
}

/// Returns what follows the text of a link. Places inside the file or on her disk help no guest.
pub(crate) fn address_after(text: &str, address: &str) -> String {
    let scheme = address.split_once(':').unwrap_or_default().0;
    let is_public = scheme.len() > 1 && scheme != "file" || address.starts_with("www.");
    let is_shown = text.contains(address.trim_start_matches("mailto:").trim_end_matches('/'));
    if is_public && !is_shown { format!(" ({address:.1000})") } else { String::new() }
}

/// Returns the address in a formula or a field such as `HYPERLINK("address", …)`.
pub(crate) fn address_in(formula: &str) -> Option<&str> {
    let arguments = formula.split_once("HYPERLINK")?.1.trim_start_matches([' ', '(']);
    let (address, rest) = arguments.strip_prefix('"')?.split_once('"')?;
    (!rest.trim_start().starts_with('&')).then_some(address)
}
