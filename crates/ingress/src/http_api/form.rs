//! Reads a body of the type `multipart/form-data` in constant memory (RFC 7578).

use http::request::Parts;
use memchr::memmem;

use super::{body::Arriving, header, refusal::Refusal};

/// Longest boundary, in bytes (RFC 2046).
const BOUNDARY_BYTES_MAX: usize = 70;
/// Longest headers of a part, in bytes.
const HEADERS_BYTES_MAX: usize = 8 << 10;

pub(super) struct Form<'a> {
    body: &'a mut Arriving,
    /// The bytes that end a part.
    delimiter: Vec<u8>,
    unread: Vec<u8>,
}

/// The names of a part.
pub(super) struct Field {
    pub(super) name: String,
    pub(super) file_name: Option<String>,
}

fn malformed(why: &str) -> Refusal {
    Refusal::invalid(format!("the body is no multipart/form-data, because {why}"))
}

/// Returns a parameter of a header such as `form-data; name="task"`.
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
    fn parse(headers: &[u8]) -> Option<Self> {
        let mut lines = str::from_utf8(headers).ok()?.lines().filter_map(|it| it.split_once(':'));
        let value: &str = lines.find(|it| it.0.eq_ignore_ascii_case("content-disposition"))?.1;
        let file_name: Option<String> =
            parameter(value, "filename").map(|name| name.replace("%22", "\""));
        Some(Self { name: parameter(value, "name")?.into(), file_name })
    }
}

impl<'a> Form<'a> {
    pub(super) fn new(body: &'a mut Arriving, boundary: &str) -> Self {
        // The line break lets the first boundary look like all others.
        Self { body, delimiter: format!("\r\n--{boundary}").into(), unread: b"\r\n".into() }
    }

    async fn fill(&mut self) -> Result<(), Refusal> {
        let ended = || -> Refusal { malformed("the closing boundary is missing") };
        self.unread.extend_from_slice(&self.body.next().await?.ok_or_else(ended)?);
        Ok(())
    }

    /// Returns the next bytes of the current part; none at the end of the part.
    pub(super) async fn data(&mut self) -> Result<Option<Vec<u8>>, Refusal> {
        loop {
            let safe: usize = match memmem::find(&self.unread, &self.delimiter) {
                Some(0) => return Ok(None),
                Some(end) => end,
                // The last bytes may be the beginning of a delimiter.
                None => self.unread.len().saturating_sub(self.delimiter.len()),
            };
            if safe > 0 {
                let rest: Vec<u8> = self.unread.split_off(safe);
                return Ok(Some(std::mem::replace(&mut self.unread, rest)));
            }
            self.fill().await?;
        }
    }

    /// Begins the next part, after the caller has read the current part; none after the last part.
    pub(super) async fn field(&mut self) -> Result<Option<Field>, Refusal> {
        loop {
            let window: &[u8] = &self.unread[..self.unread.len().min(HEADERS_BYTES_MAX)];
            let start: usize = memmem::find(window, &self.delimiter)
                .map_or(window.len(), |at| at + self.delimiter.len());
            let rest: &[u8] = &window[start..];
            if rest.starts_with(b"--") {
                return Ok(None);
            }
            if let Some(end) = memmem::find(rest, b"\r\n\r\n") {
                let field: Option<Field> = Field::parse(&rest[..end]);
                self.unread.drain(..start + end + 4);
                return field.map(Some).ok_or_else(|| malformed("a part has no name in UTF-8"));
            }
            if window.len() == HEADERS_BYTES_MAX {
                return Err(malformed("the boundary or the end of a part's headers is missing"));
            }
            self.fill().await?;
        }
    }
}
