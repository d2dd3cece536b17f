//! Fills the references in the variables of the directive `expand`.
//!
//! A reference names one of the agent's other variables, so a secret comes by way of
//! `secret_environment`. The cluster thus knows without reading a text which secrets restart an
//! agent. Values are filled once, and a `$` inside a secret means nothing.

use std::collections::BTreeMap;

use fleet_proto::convert::api::check_variables;
use serde_json::Value;

use crate::{
    definition::Definition,
    directives::{Directives, KEY},
    masking::percent_encoded,
    own_place::{self, PATH},
};

/// Longest variable that Linux passes to a program, with its name, in bytes.
const VARIABLE_BYTES_MAX: usize = 128 * 1024 - 2;
/// The only variable to which a reference can add a number.
const PORT_BASE: &str = "PORT_BASE";

/// Values of variables, by name.
type Environment = BTreeMap<String, String>;

/// A part of a value.
enum Piece<'a> {
    Text(&'a str),
    /// `$NAME` or `${NAME}`.
    Variable(&'a str),
    /// `${NAME|url}`.
    InUrl(&'a str),
    /// `${PORT_BASE+1}`.
    Port(u16),
}

/// Splits a text after the name of a variable with which the text begins. The name may be empty.
fn split_name(text: &str) -> (&str, &str) {
    let is_in_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let length: usize = text.find(|letter| !is_in_name(letter)).unwrap_or(text.len());
    text.split_at(if text.starts_with(|it: char| it.is_ascii_digit()) { 0 } else { length })
}

/// Reads the reference that follows a `$`, and returns it with the rest of the text.
fn reference(text: &str) -> Option<(Piece<'_>, &str)> {
    if let Some(rest) = text.strip_prefix('$') {
        return Some((Piece::Text("$"), rest));
    }
    let Some(braced) = text.strip_prefix('{') else {
        let (name, rest) = split_name(text);
        return (!name.is_empty()).then_some((Piece::Variable(name), rest));
    };
    let (name, rest) = split_name(braced);
    // The search for the brace is bounded, so that a text of many `${` takes linear time.
    let end: usize = rest.bytes().take("+65535}".len()).position(|byte| byte == b'}')?;
    let piece = match (name, &rest[..end]) {
        ("", _) => return None,
        (_, "") => Piece::Variable(name),
        (_, "|url") => Piece::InUrl(name),
        (PORT_BASE, sum) => Piece::Port(sum.strip_prefix('+')?.parse().ok()?),
        _ => return None,
    };
    Some((piece, &rest[end + 1..]))
}

fn pieces(mut value: &str) -> Result<Vec<Piece<'_>>, String> {
    let mut pieces = Vec::new();
    while let Some((before, after)) = value.split_once('$') {
        let (piece, rest) = reference(after).ok_or_else(|| {
            format!(
                "\"${:.20}\" is no reference: write ${{NAME}}, ${{NAME|url}} or \
                 ${{PORT_BASE+1}}, and $$ for a dollar sign",
                after.escape_debug().to_string()
            )
        })?;
        pieces.extend([Piece::Text(before), piece]);
        value = rest;
    }
    pieces.push(Piece::Text(value));
    Ok(pieces)
}

/// Returns `value` with its references filled. `find` returns the value of a variable.
fn fill<'a>(value: &str, find: &impl Fn(&str) -> Option<&'a str>) -> Result<String, String> {
    let get = |name: &str| {
        find(name).ok_or_else(|| {
            format!(
                "the agent has no variable {name:.128}: add it to `environment` or \
                 `secret_environment`, or write $$ for a dollar sign"
            )
        })
    };
    let number = |name: &str| get(name).map(|text| text.parse::<u32>().unwrap_or(0));
    let mut filled = String::new();
    for piece in pieces(value)? {
        match piece {
            Piece::Text(text) => filled.push_str(text),
            Piece::Variable(name) => filled.push_str(get(name)?),
            Piece::InUrl(name) => filled.push_str(&percent_encoded(get(name)?)),
            Piece::Port(offset) => {
                let count: u32 = number("PORT_COUNT")?;
                if u32::from(offset) >= count {
                    return Err(format!(
                        "PORT_BASE+{offset} is none of the agent's {count} ports: add less, or \
                         raise `ports`"
                    ));
                }
                filled.push_str(&(number(PORT_BASE)? + u32::from(offset)).to_string());
            }
        }
        // The caller refuses such a value, and many long secrets must not fill the memory first.
        if filled.len() > VARIABLE_BYTES_MAX {
            break;
        }
    }
    Ok(filled)
}

fn at(name: &str, why: impl std::fmt::Display) -> String {
    format!("{KEY}.expand.{name}: {why}")
}

/// Refuses names and values that no agent of the runtime could use.
pub(crate) fn check(definition: &Definition, stated: &Environment) -> Result<(), String> {
    check_variables(&format!("{KEY}.expand"), stated).map_err(|it| it.message().to_owned())?;
    for (name, value) in stated {
        if definition.reserves(name) {
            let instead: &str = own_place::instead(name);
            return Err(at(name, format!("fleet-cluster sets it for each agent; {instead}")));
        }
        pieces(value).map_err(|why| at(name, why))?;
    }
    Ok(())
}

/// Refuses references that a node could not fill for an agent with this many `ports`. `has` says
/// whether the agent has a variable.
///
/// # Errors
/// The first such reference, with its key.
pub fn check_references(
    config: &Value,
    ports: u16,
    has: impl Fn(&str) -> bool,
) -> Result<(), String> {
    let count: String = ports.to_string();
    let find = |name: &str| has(name).then_some(if name == "PORT_COUNT" { &*count } else { "" });
    let stated: Environment = Directives::of(config)?.expand;
    stated.iter().try_for_each(|(name, it)| fill(it, &find).map(drop).map_err(|why| at(name, why)))
}

/// Adds the variables of the directive to the rest of an agent's `environment`.
///
/// # Errors
/// If a reference cannot be filled. The text has no value of a variable.
pub fn add(config: &Value, environment: &mut Environment) -> Result<(), String> {
    let stated: Environment = Directives::of(config)?.expand;
    let mut filled: Vec<(String, String)> = Vec::new();
    for (name, value) in stated {
        let value = fill(&value, &|name| environment.get(name).map(String::as_str));
        let value: String = value.map_err(|why| at(&name, why))?;
        if name.len() + value.len() > VARIABLE_BYTES_MAX {
            let why = "has more than 128 KiB: let the program read long secrets from FLEET_SECRETS";
            return Err(at(&name, why));
        }
        filled.push((name, value));
    }
    filled.into_iter().for_each(|(name, value)| own_place::add(environment, name, value));
    Ok(())
}

/// Returns the folders in which the node looks for an agent's program, before it adds secrets.
pub(crate) fn path(config: &Value, environment: &Environment) -> String {
    let stated: Option<&str> = config[KEY]["expand"][PATH].as_str();
    let find = |name: &str| environment.get(name).map(String::as_str);
    let first: String = stated.and_then(|it| fill(it, &find).ok()).unwrap_or_default();
    format!("{first}:{}", environment[PATH])
}

/// A reference in a text that the cluster passes on as it is.
#[derive(Debug, PartialEq, Eq)]
pub struct Mention<'a> {
    /// Name of the variable.
    pub name: &'a str,
    /// True if braces and capital letters make it unlikely that the text is no reference.
    pub is_evident: bool,
}

/// Returns the parts of a literal text that look like references.
pub fn mentions(mut text: &str) -> Vec<Mention<'_>> {
    let mut found = Vec::new();
    while let Some((_, after)) = text.split_once('$') {
        let (piece, rest) = reference(after).unwrap_or((Piece::Text(""), after));
        let name: &str = match piece {
            Piece::Text(_) => "",
            Piece::Variable(name) | Piece::InUrl(name) => name,
            Piece::Port(_) => PORT_BASE,
        };
        let is_evident: bool = after.starts_with('{') && !name.contains(char::is_lowercase);
        found.extend((!name.is_empty()).then_some(Mention { name, is_evident }));
        text = rest;
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Runtimes;

    fn config(stated: &Value) -> Value {
        json!({"fleet-cluster": {"expand": stated}})
    }

    fn given() -> Environment {
        let long: String = "x".repeat(64 * 1024);
        let pairs = [("PORT_BASE", "10240"), ("PORT_COUNT", "2"), ("PW", "a@b/$HOME ü")];
        let pairs = pairs.into_iter().chain([("HOME", "/h"), ("PATH", "/bin"), ("LONG", &*long)]);
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    fn expanded(stated: &Value) -> Result<Environment, String> {
        let runtimes = Runtimes::load(&[], &[].into()).unwrap();
        runtimes.check_overlay(&"exec".parse().unwrap(), &config(stated))?;
        let mut environment: Environment = given();
        add(&config(stated), &mut environment).map(|()| environment)
    }

    #[test]
    fn references_are_filled_once() {
        for (value, expected) in [
            ("$PORT_BASE", "10240"),
            ("${PORT_BASE+1}:${PORT_BASE}0", "10241:102400"),
            ("<$PW>", "<a@b/$HOME ü>"),
            ("db://app:${PW|url}@x", "db://app:a%40b%2F%24HOME%20%C3%BC@x"),
            ("$$PW costs $$$PORT_COUNT {}", "$PW costs $2 {}"),
        ] {
            assert_eq!(expanded(&json!({"A": value})).unwrap()["A"], expected);
        }
    }

    #[test]
    fn folders_come_first_in_the_path_and_in_the_search_for_the_program() {
        let stated = json!({"PATH": "$HOME/bin"});
        assert_eq!(expanded(&stated).unwrap()["PATH"], "/h/bin:/bin");
        assert_eq!(path(&config(&stated), &given()), "/h/bin:/bin");
    }

    #[test]
    fn mistakes_name_their_key_and_no_secret() {
        for (stated, said) in [
            (json!({"A": "${PW"}), "expand.A: \"${PW\" is no reference"),
            (json!({"A": "5 $"}), "$$ for a dollar sign"),
            (json!({"A": "$1"}), "is no reference"),
            (json!({"A": "${}"}), "is no reference"),
            (json!({"A": "${PW+1}"}), "is no reference"),
            (json!({"A": "${PWü}"}), "is no reference"),
            (json!({"A": "${PORT_BASE+99999}"}), "is no reference"),
            (json!({"A": "${PORT_BASE+2}"}), "none of the agent's 2 ports"),
            (json!({"A": "$PW$PASWORD"}), "has no variable PASWORD"),
            (json!({"A": "x", "B": "$A"}), "expand.B: the agent has no variable A"),
            (json!({"A": "$PW$LONG$LONG"}), "more than 128 KiB"),
            (json!({"HOME": "/root"}), "expand.HOME: fleet-cluster sets it"),
            (json!({"A=B": ""}), "no name of a variable"),
            (json!({"A": "\0"}), "NUL"),
        ] {
            let why = expanded(&stated).unwrap_err();
            assert!(why.contains(said) && !why.contains("a@b"), "{why}");
        }
    }

    #[test]
    fn mentions_leave_out_hashes_prices_and_escaped_references() {
        let found = mentions("$2b$12$ 5$ $${A} ${B} $C ${d} ${PORT_BASE+1} ${E:-x}");
        let found: Vec<_> = found.iter().map(|it| (it.name, it.is_evident)).collect();
        assert_eq!(found, [("B", true), ("C", false), ("d", false), ("PORT_BASE", true)]);
    }
}
