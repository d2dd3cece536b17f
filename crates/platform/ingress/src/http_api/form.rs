//! Reads a body of the type `multipart/form-data` in constant memory (RFC 7578).
//!
//! multer would buffer all bytes that it can get, and has no limit for headers. So it gets the next
//! piece of the body only when it cannot continue without that piece.

use std::{convert::Infallible, fmt::Display};

use futures::{FutureExt, channel::mpsc};
use http::{header::CONTENT_DISPOSITION, request::Parts};
use hyper::body::Bytes;
use multer::Multipart;

use super::{body::Arriving, header, refusal::Refusal};

/// Longest boundary, in bytes (RFC 2046).
const BOUNDARY_BYTES_MAX: usize = 70;
/// Longest headers of a part, in bytes.
const HEADERS_BYTES_MAX: usize = 8 << 10;

pub(super) struct Form<'a> {
    body: &'a mut Arriving,
    pieces: mpsc::UnboundedSender<Result<Bytes, Infallible>>,
    parts: Multipart<'static>,
    current: Option<multer::Field<'static>>,
}

/// The names of a part.
pub(super) struct Field {
    pub(super) name: String,
    pub(super) file_name: Option<String>,
}

fn malformed(why: impl Display) -> Refusal {
    Refusal::invalid(format!("the body is no multipart/form-data: {why}"))
}

/// Returns a parameter of a header such as `form-data; name="task"`.
///
/// multer's own functions refuse `boundary===1==`, and miss a `filename` after a `filename*`.
fn parameter<'a>(header: &'a str, wanted: &str) -> Option<&'a str> {
    let mut rest: &str = header;
    loop {
        let (name, after): (&str, &str) = rest.split_once(';')?.1.split_once('=')?;
        let (value, after): (&str, &str) = match after.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => after.split_at(after.find([';', ' ']).unwrap_or(after.len())),
        };
        if name.trim().eq_ignore_ascii_case(wanted) {
            return Some(value);
        }
        rest = after;
    }
}

/// Returns the boundary of a form; none for a request of another type.
pub(super) fn boundary(head: &Parts) -> Result<Option<&str>, Refusal> {
    let kind: &str = header(head, "content-type")?.unwrap_or_default();
    if !kind.to_ascii_lowercase().starts_with("multipart/form-data") {
        return Ok(None);
    }
    parameter(kind, "boundary")
        .filter(|it| (1..=BOUNDARY_BYTES_MAX).contains(&it.len()))
        .map(Some)
        .ok_or_else(|| malformed("Content-Type has no valid boundary"))
}

impl Field {
    fn of(part: &multer::Field<'_>) -> Option<Self> {
        let value = str::from_utf8(part.headers().get(CONTENT_DISPOSITION)?.as_bytes()).ok()?;
        let file_name: Option<String> =
            parameter(value, "filename").map(|name| name.replace("%22", "\""));
        Some(Self { name: parameter(value, "name")?.into(), file_name })
    }
}

impl<'a> Form<'a> {
    pub(super) fn new(body: &'a mut Arriving, boundary: &str) -> Self {
        let (pieces, stream) = mpsc::unbounded();
        Self { body, pieces, parts: Multipart::new(stream, boundary), current: None }
    }

    /// Gives multer the next piece of the body, and returns the size of that piece.
    async fn feed(&mut self) -> Result<usize, Refusal> {
        let ended = || malformed("the closing boundary is missing");
        let piece = self.body.next().await?.ok_or_else(ended)?;
        self.pieces.unbounded_send(Ok(piece.clone())).expect("`parts` has the receiver");
        Ok(piece.len())
    }

    /// Returns the next bytes of the current part; none at the end of the part.
    pub(super) async fn data(&mut self) -> Result<Option<Bytes>, Refusal> {
        while let Some(part) = &mut self.current {
            if let Some(data) = part.chunk().now_or_never() {
                return data.map_err(malformed);
            }
            self.feed().await?;
        }
        Ok(None)
    }

    /// Begins the next part, after the caller has read the current part; none after the last part.
    pub(super) async fn field(&mut self) -> Result<Option<Field>, Refusal> {
        let too_long = || malformed("the boundary or the end of a part's headers is missing");
        // multer begins no part while the previous part exists.
        self.current = None;
        let mut fed_bytes = 0;
        self.current = loop {
            match self.parts.next_field().now_or_never() {
                Some(part) => break part.map_err(malformed)?,
                None if fed_bytes >= HEADERS_BYTES_MAX => return Err(too_long()),
                None => fed_bytes += self.feed().await?,
            }
        };
        let Some(part) = &self.current else { return Ok(None) };
        let sizes = part.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
        if sizes.sum::<usize>() > HEADERS_BYTES_MAX {
            return Err(too_long());
        }
        Field::of(part).map(Some).ok_or_else(|| malformed("a part has no name in UTF-8"))
    }
}
