//! Mends the Arabic letters lam and alef where they share a glyph.
//!
//! Poppler lists the letters of a word from left to right, but those of one glyph in the order of
//! reading. Turning the word round would so make سالم of سلام.

use std::panic::{AssertUnwindSafe, catch_unwind};

use pdf_extract::{Document, MediaBox, OutputDev, OutputError, Transform, output_doc_page};

use super::{
    drawings::{MARKS_MAX, Matrix, point},
    words::Word,
};

/// The origins of the shared glyphs of a page.
struct Glyphs(Vec<(f64, f64)>);

type Outcome = Result<(), OutputError>;

impl OutputDev for Glyphs {
    fn output_character(&mut self, at: &Transform, _: f64, _: f64, _: f64, text: &str) -> Outcome {
        let letters = Vec::from_iter(text.chars());
        if is_pair(&letters) || matches!(letters[..], ['\u{fef5}'..='\u{fefc}']) {
            self.0.push((at.m31, at.m32));
        }
        Ok(())
    }

    fn begin_page(&mut self, _: u32, _: &MediaBox, _: Option<(f64, f64, f64, f64)>) -> Outcome {
        Ok(())
    }

    fn end_page(&mut self) -> Outcome {
        Ok(())
    }

    fn begin_word(&mut self) -> Outcome {
        Ok(())
    }

    fn end_word(&mut self) -> Outcome {
        Ok(())
    }

    fn end_line(&mut self) -> Outcome {
        Ok(())
    }
}

fn is_pair(letters: &[char]) -> bool {
    matches!(letters, ['ل', 'ا' | 'أ' | 'إ' | 'آ'])
}

#[allow(clippy::cast_possible_truncation, reason = "a position needs few digits")]
pub(super) fn mend(pdf: &Document, page: u32, matrix: Matrix, words: &mut [Word]) {
    let mut words = Vec::from_iter(words.iter_mut().filter(|it| it.text.contains('ل')));
    if words.is_empty() {
        return;
    }
    let mut glyphs = Glyphs(Vec::new());
    // The library panics at fonts that it does not know. The glyphs before those still count.
    let _ = catch_unwind(AssertUnwindSafe(|| output_doc_page(pdf, &mut glyphs, page)));
    for (x, y) in glyphs.0.into_iter().take(MARKS_MAX) {
        let at = point(matrix, x as f32, y as f32);
        let Some(word) = words.iter_mut().find(|Word { area, .. }| {
            (area.left - 1.0..area.right).contains(&at.left)
                && (area.top..area.bottom).contains(&at.top)
        }) else {
            continue;
        };
        let mut letters = Vec::from_iter(word.text.chars());
        let estimate = (at.left - word.area.left) / word.area.width() * letters.len() as f32;
        let pairs = (1..letters.len()).filter(|end| is_pair(&letters[end - 1..=*end]));
        if let Some(end) = pairs.min_by_key(|end| (end - 1).abs_diff(estimate as usize)) {
            letters.swap(end - 1, end);
            word.text = letters.into_iter().collect();
        }
    }
}
