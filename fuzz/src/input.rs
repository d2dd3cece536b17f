//! The format of an input: a digit for the check, a digit for the variant, and the parser's bytes.
//!
//! `^50 text^` stands for 50 times `text`, so that short inputs reach limits of size and depth.
//! In the files of `fuzz/seeds`, a line `====` separates two inputs.

/// Size beyond which no text is repeated, in bytes.
const BYTES_MAX: usize = 32 << 10;

pub struct Input {
    pub check: usize,
    /// Chooses settings, and the sizes of pieces.
    pub variant: usize,
    pub bytes: Vec<u8>,
}

/// Reads a repetition after its first `^`. Returns the count, the text and the remaining bytes.
fn repetition(bytes: &[u8]) -> Option<(u16, &[u8], &[u8])> {
    let end: usize = memchr::memchr(b'^', bytes)?;
    let space: usize = memchr::memchr(b' ', &bytes[..end])?;
    let count: u16 = str::from_utf8(&bytes[..space]).ok()?.parse().ok()?;
    Some((count, &bytes[space + 1..end], &bytes[end + 1..]))
}

impl Input {
    pub fn new(raw: &[u8]) -> Option<Self> {
        let (digits, mut rest): (&[u8; 2], &[u8]) =
            raw.strip_suffix(b"\n").unwrap_or(raw).split_first_chunk()?;
        let [check, variant]: [usize; 2] = digits.map(|it| it.wrapping_sub(b'0').into());
        let mut bytes: Vec<u8> = Vec::new();
        while let Some(at) = memchr::memchr(b'^', rest) {
            bytes.extend_from_slice(&rest[..at]);
            let (count, text, after): (u16, &[u8], &[u8]) =
                repetition(&rest[at + 1..]).unwrap_or((1, b"^", &rest[at + 1..]));
            let most: usize = BYTES_MAX.saturating_sub(bytes.len()) / text.len().max(1);
            bytes.extend(text.repeat(most.min(count.into())));
            rest = after;
        }
        bytes.extend_from_slice(rest);
        Some(Self { check, variant, bytes })
    }

    pub fn text(&self) -> Option<&str> {
        str::from_utf8(&self.bytes).ok()
    }

    /// Returns the size of the pieces in which the bytes arrive.
    pub fn piece_bytes(&self) -> usize {
        1 + self.variant % 13 + self.bytes.len() / 256
    }

    /// Returns the bytes with CRLF for LF, and with LF for a form feed, because seeds have no CRLF.
    pub fn with_crlf(&self) -> Vec<u8> {
        let lines: Vec<&[u8]> = self.bytes.split(|it| *it == b'\n').collect();
        lines.join(&b"\r\n"[..]).into_iter().map(|it| if it == 0xc { b'\n' } else { it }).collect()
    }

    /// Reads a request without a body: a line with the target, and lines with headers.
    pub fn head(&self) -> Option<http::request::Parts> {
        let mut lines: std::str::Lines<'_> = self.text()?.lines();
        let mut request: http::request::Builder = http::Request::builder().uri(lines.next()?);
        // The listeners accept 100 headers.
        for (name, value) in lines.filter_map(|it| it.split_once(": ")).take(100) {
            request = request.header(name, value);
        }
        Some(request.body(()).ok()?.into_parts().0)
    }
}
