//! Decides which words are numbers, booleans or null.

use serde_json::{Number, Value};

/// Interprets a YAML word without quotes in a place that accepts any value.
///
/// The word is a number only if JSON would write the number in exactly the same way. Otherwise
/// `+4912345`, `1.10`, `0755` and `12:30:45` would lose the form that makes them a telephone
/// number, a version, a file mode or a time.
pub(crate) fn yaml(word: &str) -> Value {
    match word {
        "" | "~" | "null" | "Null" | "NULL" => return Value::Null,
        "true" | "True" | "TRUE" => return Value::Bool(true),
        "false" | "False" | "FALSE" => return Value::Bool(false),
        _ => {}
    }
    let digit = |c: char| c.is_ascii_digit();
    if !word.strip_prefix('-').unwrap_or(word).starts_with(digit) {
        return Value::String(word.to_owned());
    }
    let number = json_number(word).filter(|number| writes(number, word));
    number.map_or_else(|| Value::String(word.to_owned()), Value::Number)
}

/// Reads a word with a point that both YAML 1.1 and YAML 1.2 take for a number.
pub(crate) fn decimal(word: &str) -> Option<Value> {
    let is_signed: bool = word.split_once(['e', 'E']).is_none_or(|it| it.1.starts_with(['+', '-']));
    json_number(word).filter(|_| word.contains('.') && is_signed).map(Value::Number)
}

/// Returns whether JSON would write `number` as `word`. Programs differ only in their notation of
/// very large and very small numbers: `1e30`, `1e+30` and `1.0e+30` are the same.
fn writes(number: &Number, word: &str) -> bool {
    let usual = number.to_string().replace("e+", "e");
    let word = word.replace("e+", "e");
    usual == word || (usual.contains('e') && usual == word.replacen(".0e", "e", 1))
}

/// Reads a number of JSON or TOML. In both formats the syntax alone decides which words are
/// numbers.
pub(crate) fn json_number(text: &str) -> Option<Number> {
    if let Ok(whole) = text.parse::<u64>() {
        return Some(whole.into());
    }
    if let Ok(whole) = text.parse::<i64>() {
        return Some(whole.into());
    }
    Number::from_f64(text.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_word_is_a_number_only_when_json_writes_it_so() {
        for (word, value) in [
            ("0", json!(0)),
            ("-12", json!(-12)),
            ("0.7", json!(0.7)),
            ("1.0", json!(1.0)),
            ("200000", json!(200_000)),
            ("18446744073709551615", json!(u64::MAX)),
            ("1.0e+30", json!(1e30)),
            ("1.5e-9", json!(1.5e-9)),
            ("true", json!(true)),
            ("True", json!(true)),
            ("~", json!(null)),
            ("", json!(null)),
        ] {
            assert_eq!(yaml(word), value, "{word}");
        }
        for word in [
            "+491701234567",
            "00491701234567",
            "1.10",
            "0755",
            "0x1F",
            "0o17",
            "1e3",
            "1_000",
            ".5",
            "5.",
            "12:30:45",
            "2026-01-02",
            "no",
            "yes",
            "on",
            "off",
            "n",
            ".inf",
            ".nan",
            "-",
            "-0",
            "1.2.3",
            "18446744073709551616",
            "1234e56",
            "inf",
            "NaN",
            "1.",
            "١",
        ] {
            assert_eq!(yaml(word), json!(word), "{word}");
        }
    }
}
