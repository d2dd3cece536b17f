//! Decodes texts for a model, whose encoding nobody states.

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, UTF_8, WINDOWS_1252};

/// Number of bytes that tell an encoding.
const SAMPLE_BYTES: usize = 64 << 10;
/// Fewer letters beyond ASCII tell no encoding, and that of western Windows is the most common.
/// The detector would read a short list of prices in `£` as one in `Ł`.
const LETTERS_MIN: usize = 8;

fn encoding_of(bytes: &[u8]) -> &'static Encoding {
    if str::from_utf8(bytes).is_ok() {
        return UTF_8;
    }
    let rest = &bytes[Encoding::ascii_valid_up_to(bytes).saturating_sub(2)..];
    let sample = &rest[..rest.len().min(SAMPLE_BYTES)];
    if sample.iter().filter(|it| !it.is_ascii()).count() < LETTERS_MIN {
        return WINDOWS_1252;
    }
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    detector.feed(sample, false);
    detector.guess(None, Utf8Detection::Allow)
}

/// Returns a text with `\n` at the ends of its lines; none if the bytes are no text.
pub fn decode_any(bytes: &[u8]) -> Option<String> {
    // A byte order mark overrules the guess.
    let (text, ..) = encoding_of(bytes).decode(bytes);
    let is_noise =
        |it: &char| *it == char::REPLACEMENT_CHARACTER || it.is_control() && !it.is_whitespace();
    let is_text = text.chars().filter(is_noise).count() <= 1 + text.len() / 50;
    is_text.then(|| text.replace('\0', "").replace("\r\n", "\n").replace('\r', "\n"))
}
