//! Reads files and decodes their characters.

use std::{fs::File, io::Read, path::Path};

use encoding_rs::UTF_8;

use crate::error::{Fault, TextError};

/// A text, with the name that error messages use for it.
#[derive(Clone, Debug)]
pub struct Text {
    /// The file's path, or `standard input`.
    pub name: String,
    /// The characters, with `\n` at the end of each line.
    pub text: String,
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, which some Windows programs write.
fn decode(bytes: &[u8]) -> Result<String, Fault> {
    let (text, encoding, is_broken) = UTF_8.decode(bytes);
    let refuse = |letter: char, why: &str| -> Result<String, Fault> {
        let before = text.chars().take_while(|it| *it != letter);
        let line: usize = 1 + before.filter(|it| *it == '\n').count();
        Err(Fault::new(format!("{why}: save the file as UTF-8")).at_line(line))
    };
    // Some parsers treat a NUL as the end of the text and would ignore the rest.
    if text.contains('\0') {
        return refuse(
            '\0',
            "a NUL is here, as in binary data or UTF-16 without a byte order mark",
        );
    }
    if is_broken {
        let why: String = format!("a letter here is not {}", encoding.name());
        return refuse(char::REPLACEMENT_CHARACTER, &why);
    }
    Ok(text.replace("\r\n", "\n"))
}

impl Text {
    /// Reads a file of at most `limit` bytes; `-` is standard input.
    ///
    /// # Errors
    /// When the file cannot be read, is too large, or is not a text.
    pub fn read(path: &Path, limit: usize) -> Result<Self, TextError> {
        let stdin = path == Path::new("-");
        let name = if stdin { "standard input".into() } else { path.display().to_string() };
        let mut bytes = Vec::new();
        // Read one more byte, to distinguish a file that is too large from one that just fits.
        let most = u64::try_from(limit).unwrap_or(u64::MAX).saturating_add(1);
        let read = if stdin {
            std::io::stdin().take(most).read_to_end(&mut bytes)
        } else {
            File::open(path).and_then(|file| file.take(most).read_to_end(&mut bytes))
        };
        read.map_err(|source| TextError::Read { name: name.clone(), source })?;
        if bytes.len() > limit {
            return Err(TextError::TooLarge { name, limit });
        }
        Self::from_bytes(name, bytes)
    }

    /// Decodes the content of a file.
    ///
    /// # Errors
    /// When the bytes are not a text.
    pub fn from_bytes(name: String, bytes: Vec<u8>) -> Result<Self, TextError> {
        let text: String = decode(&bytes).map_err(|fault| fault.of(&name))?;
        Ok(Self { name, text })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<String, String> {
        let text = Text::from_bytes("f".into(), bytes.to_vec());
        text.map(|text| text.text).map_err(|error| error.to_string())
    }

    #[test]
    fn every_usual_encoding_is_read() {
        let text = "é: 🦞\n";
        let units = || text.encode_utf16();
        let little: Vec<u8> = units().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = units().flat_map(u16::to_be_bytes).collect();
        assert_eq!(read(text.as_bytes()).as_deref(), Ok(text));
        assert_eq!(read(&[&[0xEF, 0xBB, 0xBF], text.as_bytes()].concat()).as_deref(), Ok(text));
        assert_eq!(read(&[&[0xFF, 0xFE], little.as_slice()].concat()).as_deref(), Ok(text));
        assert_eq!(read(&[&[0xFE, 0xFF], big.as_slice()].concat()).as_deref(), Ok(text));
        assert_eq!(read(b"a\r\nb\r\n").as_deref(), Ok("a\nb\n"));
    }

    #[test]
    fn a_file_without_text_is_refused_with_its_line() {
        assert!(read(b"a\nM\xFCller").unwrap_err().starts_with("f, line 2: "));
        assert!(read(b"a: b\n\nc\0d").unwrap_err().starts_with("f, line 3: "));
        assert!(read(&[0xFF, 0xFE, b'a']).unwrap_err().contains("save the file as UTF-8"));
        assert!(read(b"a\0:\0 \0\xE9\0").unwrap_err().contains("UTF-16 without a byte order mark"));
    }

    #[test]
    fn a_file_that_never_ends_is_refused() {
        let error = Text::read(Path::new("/dev/zero"), 1_000).unwrap_err();
        assert!(matches!(error, TextError::TooLarge { limit: 1_000, .. }), "{error}");
    }
}
