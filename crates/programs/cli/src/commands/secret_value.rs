//! Reads the value of a secret from a pipe or a terminal, without changing the value unnoticed.
//!
//! No command shows a value again, so nobody could find a lost byte later. The command therefore
//! removes only the line break after a single line, and says how long the value is.

use std::io::{IsTerminal, Read, Write, stdin, stdout};

use anyhow::{Result, bail, ensure};
use fleet_types::limits::SECRET_BYTES_MAX;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr},
};

use crate::{
    exit::{INTERRUPTED, Refused},
    output::number_of,
};

/// Silence after a line break that ends the value. The lines of a pasted text follow faster.
const PASTE_PAUSE: Timespec = Timespec { tv_sec: 0, tv_nsec: 500_000_000 };
/// Most bytes that are read. UTF-16 takes two bytes for a letter.
const INPUT_BYTES_MAX: usize = 2 * SECRET_BYTES_MAX + 8;
const CTRL_C: u8 = 3;
const CTRL_D: u8 = 4;
const BACKSPACE: u8 = 8;
const CTRL_U: u8 = 21;
const DELETE: u8 = 127;

/// Returns whether typed text may be a whole value. A PEM block is whole only with its last line.
fn may_be_whole(typed: &[u8]) -> bool {
    let text = String::from_utf8_lossy(typed);
    text.ends_with('\n') && text.matches("-----BEGIN ").count() <= text.matches("-----END ").count()
}

/// Reads keys until the value is whole.
fn read_keys() -> Result<Vec<u8>> {
    let input = stdin();
    let mut typed: Vec<u8> = Vec::new();
    let mut is_cut = false;
    let mut keys = [0_u8; 4_096];
    loop {
        let count = rustix::io::read(&input, &mut keys)?;
        ensure!(count > 0, "the terminal was closed before the end of the value");
        let mut is_ended = false;
        for key in &keys[..count] {
            match *key {
                CTRL_C => {
                    return Err(Refused { text: "interrupted".into(), exit: INTERRUPTED }.into());
                }
                CTRL_D => is_ended = true,
                CTRL_U => typed.clear(),
                // A letter of UTF-8 has several bytes, of which all but the first begin with 0b10.
                BACKSPACE | DELETE => {
                    while typed.pop().is_some_and(|byte: u8| byte >> 6 == 0b10) {}
                }
                // Read on, because the shell would execute the rest of a pasted text.
                _ if typed.len() > INPUT_BYTES_MAX => is_cut = true,
                key => typed.push(key),
            }
        }
        let mut more = [PollFd::new(&input, PollFlags::IN)];
        if is_ended || (is_cut || may_be_whole(&typed)) && poll(&mut more, Some(&PASTE_PAUSE))? == 0
        {
            return Ok(typed);
        }
    }
}

/// Calls `prompt`, and reads a value without showing what is typed.
pub(super) fn read_hidden(prompt: impl FnOnce() -> Result<()>) -> Result<Vec<u8>> {
    let usual = tcgetattr(stdin())?;
    let mut silent = usual.clone();
    // The kernel's own line editor would cut a line after 4,095 bytes.
    silent.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG);
    silent.special_codes[SpecialCodeIndex::VMIN] = 1;
    tcsetattr(stdin(), OptionalActions::Flush, &silent)?;
    let typed = prompt().and_then(|()| read_keys());
    tcsetattr(stdin(), OptionalActions::Flush, &usual)?;
    typed
}

/// Asks for the value of a secret.
fn ask(secret: &str) -> Result<Vec<u8>> {
    let typed = read_hidden(|| {
        print!("Value of {secret}: ");
        Ok(stdout().flush()?)
    });
    println!();
    typed
}

/// Returns the text in some bytes. Only a byte order mark makes them count as UTF-16.
fn decode(bytes: Vec<u8>, is_exact: bool) -> Option<String> {
    // Random bytes may begin with the mark, too, but would not be ASCII.
    let if_ascii = |text: Option<String>| text.filter(|text| text.is_ascii());
    let text = match &bytes[..] {
        [0xFF, 0xFE, rest @ ..] if !is_exact => if_ascii(String::from_utf16le(rest).ok()),
        [0xFE, 0xFF, rest @ ..] if !is_exact => if_ascii(String::from_utf16be(rest).ok()),
        [0xEF, 0xBB, 0xBF, rest @ ..] if !is_exact => String::from_utf8(rest.to_vec()).ok(),
        _ => String::from_utf8(bytes).ok(),
    };
    text.filter(|text| !text.contains('\0'))
}

/// Returns the value that some bytes stand for.
fn value_of(bytes: Vec<u8>, is_exact: bool) -> Result<String> {
    let too_long =
        || format!("the value has more than {SECRET_BYTES_MAX} bytes; nothing was stored");
    ensure!(bytes.len() <= INPUT_BYTES_MAX, too_long());
    let Some(mut value) = decode(bytes, is_exact) else {
        bail!(
            "the value is no text in UTF-8, and a secret holds only text: store bytes as base64, \
             like `base64 -w0 FILE | fleet-cluster secret set FLEET/NAME`"
        );
    };
    let line = value.strip_suffix('\n').map(|line| line.strip_suffix('\r').unwrap_or(line));
    if let Some(line) = line.filter(|line| !is_exact && !line.contains('\n')) {
        value.truncate(line.len());
    }
    ensure!(value.len() <= SECRET_BYTES_MAX, too_long());
    ensure!(!value.is_empty(), "the value is empty: write it to standard input, like `< key.txt`");
    Ok(value)
}

/// Says how long a value is, and names characters that were probably not meant.
pub(super) fn described(value: &str) -> String {
    let mut text = number_of(value.len(), "byte");
    let lines = value.lines().count();
    if lines > 1 {
        text.push_str(&format!(" in {lines} lines"));
    }
    let body =
        value.strip_suffix('\n').map_or(value, |body| body.strip_suffix('\r').unwrap_or(body));
    let is_hidden = |letter: char| {
        fleet_types::letters::steers_terminal(letter) && !"\t\r\n".contains(letter)
            || "\u{a0}\u{200b}\u{feff}".contains(letter)
    };
    let oddities = [
        (value.starts_with(char::is_whitespace), "begins with white space"),
        (body.ends_with('\n'), "ends with a blank line"),
        (body.ends_with('\r'), "ends with a carriage return"),
        (body.ends_with([' ', '\t']), "ends with a space"),
        (value.contains("\r\n"), "has the line breaks of Windows"),
        (value.contains(is_hidden), "has an invisible character"),
    ];
    for (_, oddity) in oddities.iter().filter(|(is_there, _)| *is_there) {
        text.push_str(&format!("; warning: it {oddity}, which agents get, too"));
    }
    text
}

/// Reads the value of a secret from standard input. `is_exact` keeps every byte.
pub(super) fn read(secret: &str, is_exact: bool) -> Result<String> {
    let mut bytes = Vec::new();
    if stdin().is_terminal() {
        bytes = ask(secret)?;
    } else {
        stdin().take(INPUT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    }
    let value = value_of(bytes, is_exact)?;
    eprintln!("the value has {}", described(&value));
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_line_loses_its_line_break() {
        let table: [(&[u8], &str); 7] = [
            (b"a", "a"),
            (b"a\n", "a"),
            (b"\xef\xbb\xbfa\r\n", "a"),
            (b"\xff\xfea\0\r\0\n\0", "a"),
            (b"a\nb\n", "a\nb\n"),
            (b"a\r\nb\r\n", "a\r\nb\r\n"),
            (b"a\n\n", "a\n\n"),
        ];
        for (bytes, value) in table {
            assert_eq!(value_of(bytes.to_vec(), false).unwrap(), value);
        }
        assert_eq!(value_of(b"a\n".to_vec(), true).unwrap(), "a\n");
    }

    #[test]
    fn bytes_that_would_change_are_refused() {
        let why = |bytes: &[u8]| value_of(bytes.to_vec(), false).unwrap_err().to_string();
        for bytes in
            [&b"\x00\x11\x22\x33\x44\x55\x66\x77"[..], b"a\0b\0", b"\x80", b"\xff\xfe\x11\x22"]
        {
            assert!(why(bytes).contains("base64"), "{bytes:?}");
        }
        assert!(why(&[b'a'; SECRET_BYTES_MAX + 1]).contains("more than 16384"));
        assert!(why(b"\n").contains("empty"));
    }

    #[test]
    fn odd_ends_are_named() {
        assert_eq!(described("a\nb\n"), "4 bytes in 2 lines");
        for (value, oddity) in [("a ", "a space"), ("a\r", "carriage"), ("a\n\n", "blank line")] {
            assert!(described(value).contains(oddity), "{value:?}");
        }
    }
}
