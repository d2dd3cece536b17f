//! Rules of thumb for the tokens of calls whose provider tells no figures.

use super::scanner::{Path, Text};

/// Bytes of UTF-8 that make about one token.
pub(super) const TOKEN_BYTES: u64 = 4;

/// Bytes of plain words, without digits and punctuation, that make about one token.
const WORD_TOKEN_BYTES: u64 = 5;

/// Tokens of a picture, recording or file. Providers scale pictures down, so sizes say little.
pub(super) const MEDIA_TOKENS: u64 = 1_000;

/// Tokens of one second of a recording.
pub(super) const TOKENS_PER_SECOND: u64 = 10;

/// Tokens of a recording for each token of its transcript.
pub(super) const HEARD_PER_TEXT_TOKEN: u64 = 3;

/// Tokens of generated speech for each token of its text.
pub(super) const SPOKEN_PER_TEXT_TOKEN: u64 = 6;

/// Shortest string that is taken for encoded media, in bytes.
const ENCODED_BYTES_MIN: u64 = 64;

/// An amount of text and media.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Content {
    pub(super) text_bytes: u64,
    /// Tokens of the digits, the marks of punctuation, random letters and those of rarer scripts.
    pub(super) signs: u64,
    /// Number of pictures, recordings and files.
    pub(super) media: u64,
}

impl Content {
    /// Returns the estimated tokens.
    pub(super) fn tokens(self) -> u64 {
        self.text_bytes.div_ceil(TOKEN_BYTES) + self.media * MEDIA_TOKENS
    }

    /// Returns an estimate that also suits tables, code and rarer scripts. Many local models make
    /// a token of each digit and each mark.
    pub(super) fn dense_tokens(self) -> u64 {
        let words: u64 = self.text_bytes.saturating_sub(self.signs) / WORD_TOKEN_BYTES;
        self.tokens().max(self.signs + words + self.media * MEDIA_TOKENS)
    }
}

/// Returns whether a string holds or names a picture, a recording or a file.
pub(super) fn is_media(path: &Path, text: &Text) -> bool {
    match path.key() {
        "image_url" | "file_url" | "file_data" | "file_id" | "fileUri" | "file_uri"
        | "b64_json" | "bytesBase64Encoded" => true,
        "url" => {
            matches!(path.parent(), "image_url" | "audio_url" | "video_url" | "source" | "data")
        }
        // These keys may hold plain text, too.
        "data" | "result" | "images" => {
            text.bytes >= ENCODED_BYTES_MIN
                && text.head.iter().all(|it| it.is_ascii_alphanumeric() || b"+/-_=\n".contains(it))
        }
        _ => false,
    }
}
