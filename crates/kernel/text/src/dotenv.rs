//! Reads `.env` files, as Docker Compose and most libraries write them.
//!
//! Values are often secret, so no message repeats a value. The reader does not replace `$NAME`,
//! because a password may have a `$`.

use crate::{
    error::{Fault, TextError},
    source::Text,
};

/// Returns a value in quotes and the text after it. `text` begins after the first `quote`.
fn quoted(text: &str, quote: char) -> Result<(String, &str), &'static str> {
    let mut value = String::new();
    let mut letters = text.char_indices();
    while let Some((at, letter)) = letters.next() {
        match letter {
            _ if letter == quote => return Ok((value, &text[at + 1..])),
            '\\' if quote == '"' => match letters.next().map(|(_, next)| next) {
                Some('n') => value.push('\n'),
                Some('r') => value.push('\r'),
                Some('t') => value.push('\t'),
                Some(next @ ('"' | '\\' | '$')) => value.push(next),
                next => value.extend(['\\'].into_iter().chain(next)),
            },
            '$' if quote == '"' && text[at..].starts_with("${") => return Err(REFERS),
            _ => value.push(letter),
        }
    }
    Err("has no closing quote")
}

const REFERS: &str =
    "refers to another variable with ${…}: write the value itself, in single quotes";

/// Returns the value that follows a `=`, and the text after its last line.
fn value(text: &str) -> Result<(String, &str), &'static str> {
    let trimmed = text.trim_start_matches([' ', '\t']);
    if let Some(quote @ ('"' | '\'')) = trimmed.chars().next() {
        let (value, rest) = quoted(&trimmed[1..], quote)?;
        let (line, rest) = rest.split_once('\n').unwrap_or((rest, ""));
        let is_end = line.trim().is_empty() || line.trim_start().starts_with('#');
        return if is_end { Ok((value, rest)) } else { Err("has text after its closing quote") };
    }
    let (line, rest) = text.split_once('\n').unwrap_or((text, ""));
    let comment = [" #", "\t#"].into_iter().filter_map(|start| line.find(start)).min();
    let value = line[..comment.unwrap_or(line.len())].trim();
    if value.contains("${") { Err(REFERS) } else { Ok((value.to_owned(), rest)) }
}

/// Returns the names and values of a `.env` file, in the order of the file.
///
/// # Errors
/// When a line is no `NAME=VALUE`, or a name is there twice. The message names the line.
pub fn variables(text: &Text) -> Result<Vec<(String, String)>, TextError> {
    if text.text.contains('\r') {
        let why = "a carriage return stands without a line feed: save the file with LF or CRLF";
        return Err(Fault::new(why).of(&text.name));
    }
    let mut all: Vec<(String, String)> = Vec::new();
    let mut names = std::collections::BTreeSet::new();
    let mut rest = text.text.trim_start();
    while !rest.is_empty() {
        let fault = |why: String| {
            let before = &text.text[..text.text.len() - rest.len()];
            Fault::new(why).at_line(1 + before.matches('\n').count()).of(&text.name)
        };
        let (line, next) = rest.split_once('\n').unwrap_or((rest, ""));
        if line.starts_with('#') {
            rest = next.trim_start();
            continue;
        }
        let left = line.split_once('=').map_or("", |(left, _)| left);
        let name = match left.split_whitespace().collect::<Vec<_>>()[..] {
            [name] | ["export", name] => name,
            _ => "",
        };
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "_.-".contains(letter);
        if name.is_empty() || !name.chars().all(is_allowed) {
            let why = "write NAME=VALUE here, and put a value of several lines in quotes";
            return Err(fault(why.into()));
        }
        let (value, next) =
            value(&rest[left.len() + 1..]).map_err(|why| fault(format!("{name} {why}")))?;
        if !names.insert(name) {
            return Err(fault(format!("{name} is there twice: keep one of its values")));
        }
        all.push((name.to_owned(), value));
        rest = next.trim_start();
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<String>, String> {
        let text = Text::from_bytes("f".into(), text.into()).unwrap();
        let all = variables(&text).map_err(|error| error.to_string())?;
        Ok(all.into_iter().map(|(name, value)| format!("{name}:{value}")).collect())
    }

    #[test]
    fn values_are_read_as_compose_reads_them() {
        let text = "\u{feff}# note\r\nexport A=1\r\n\r\n B = a#b$c== # note\nC='${x} \\n'\nD=\"1\n2\\n\\\"\" # note\nE=\nF= # none";
        let expected = ["A:1", "B:a#b$c==", "C:${x} \\n", "D:1\n2\n\"", "E:", "F:"];
        assert_eq!(read(text).unwrap(), expected);
    }

    #[test]
    fn a_mistake_names_its_line_and_no_value() {
        for (text, expected) in [
            ("A=1\nsk-secret\n", "f, line 2: write NAME=VALUE"),
            ("A='1\n2'\nB=\"sk-secret\n", "f, line 3: B has no closing quote"),
            ("A='sk-secret' x", "after its closing quote"),
            ("A=${B}sk-secret", "refers to another variable"),
            ("A=sk-secret\rB=2", "carriage return"),
            ("A=1\nA=sk-secret", "line 2: A is there twice"),
        ] {
            let why = read(text).unwrap_err();
            assert!(why.contains(expected) && !why.contains("sk-secret"), "{why}");
        }
    }
}
