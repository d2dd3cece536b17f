//! Fills Rust types from a tree, with the same rules for every format.
//!
//! Numbers may have quotes, texts need none, and a key without a value counts as missing. Error
//! messages name the keys that lead to the mistake and never a Rust type.

use serde::{
    Deserializer,
    de::{
        DeserializeOwned, DeserializeSeed, EnumAccess, Error as _, IntoDeserializer, MapAccess,
        SeqAccess, VariantAccess, Visitor, value::StrDeserializer,
    },
};
use serde_json::Value;

use crate::{
    error::Fault,
    node::{Content, Entry, Node},
};

/// Fills a type from a tree.
pub(crate) fn decode<T: DeserializeOwned>(node: &Node) -> Result<T, Fault> {
    T::deserialize(node).map_err(|fault| fault.at_line(node.line))
}

/// Fills a type from JSON, by the same rules as from a file.
///
/// # Errors
/// When a key is unknown or missing, or a value is of another kind.
pub fn from_json<T: DeserializeOwned>(value: &Value) -> Result<T, Fault> {
    decode(&from_value(value))
}

fn from_value(value: &Value) -> Node {
    let content = match value {
        Value::String(text) => Content::Scalar { typed: text.clone(), value: value.clone() },
        Value::Array(items) => Content::List(items.iter().map(from_value).collect()),
        Value::Object(map) => {
            let entry = |(key, value): (&String, _)| Entry {
                key: key.clone(),
                line: 0,
                value: from_value(value),
            };
            Content::Map(map.iter().map(entry).collect())
        }
        _ => Content::Scalar { typed: value.to_string(), value: value.clone() },
    };
    Node { line: 0, content }
}

/// Quotes a value for an error message and shortens it.
fn quoted(typed: &str) -> String {
    const SHOWN: usize = 60;
    let short: String = typed.chars().take(SHOWN).collect();
    let more = if short.len() < typed.len() { "…" } else { "" };
    format!("{short:?}{more}")
}

/// Reads a whole number, which may be written as `5.0`, `0x1F`, `+5` or in quotes.
fn whole(typed: &str) -> Option<i128> {
    let typed = typed.trim();
    let (negative, digits) = match typed.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, typed.strip_prefix('+').unwrap_or(typed)),
    };
    let radix = match digits.get(..2) {
        Some("0x") => 16,
        Some("0o") => 8,
        Some("0b") => 2,
        _ => 10,
    };
    let digits = if radix == 10 {
        let (whole, part) = digits.split_once('.').unwrap_or((digits, ""));
        // Some formats read 010 as 8, others as 10, so refuse it.
        let clear = whole == "0" || !whole.starts_with('0');
        (clear && part.bytes().all(|digit| digit == b'0')).then_some(whole)?
    } else {
        &digits[2..]
    };
    let plain = digits.starts_with(|c: char| c.is_ascii_alphanumeric());
    let number = plain.then(|| i128::from_str_radix(digits, radix).ok()).flatten()?;
    Some(if negative { -number } else { number })
}

impl Node {
    /// Returns the characters of a single value.
    fn typed(&self) -> Result<&str, Fault> {
        match &self.content {
            Content::Scalar { typed, .. } => Ok(typed),
            Content::List(_) => Err(Fault::new("a list is here, where one value belongs")),
            Content::Map(_) => {
                Err(Fault::new("keys with values are here, where one value belongs"))
            }
        }
    }

    fn number<T: TryFrom<i128>>(&self, least: i128, most: i128) -> Result<T, Fault> {
        let typed = self.typed()?;
        let number = whole(typed)
            .ok_or_else(|| Fault::new(format!("{} is not a whole number", quoted(typed))))?;
        T::try_from(number)
            .map_err(|_| Fault::new(format!("{} is not between {least} and {most}", quoted(typed))))
    }

    fn boolean(&self) -> Result<bool, Fault> {
        let typed = self.typed()?;
        match typed.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Ok(true),
            "false" | "no" | "off" => Ok(false),
            _ => Err(Fault::new(format!("{} is neither true nor false", quoted(typed)))),
        }
    }

    fn items(&self) -> Result<&[Node], Fault> {
        match &self.content {
            Content::List(items) => Ok(items),
            _ if self.is_null() => Ok(&[]),
            Content::Scalar { typed, .. } => {
                let typed = quoted(typed);
                Err(Fault::new(format!("{typed} is here, where a list belongs, like [a, b]")))
            }
            Content::Map(_) => {
                Err(Fault::new("keys with values are here, where a list belongs, like [a, b]"))
            }
        }
    }

    fn entries(&self) -> Result<&[Entry], Fault> {
        match &self.content {
            Content::Map(entries) => Ok(entries),
            _ if self.is_null() => Ok(&[]),
            Content::Scalar { typed, .. } => {
                let typed = quoted(typed);
                Err(Fault::new(format!("{typed} is here, where keys with values belong")))
            }
            Content::List(_) => Err(Fault::new(
                "a list is here, where keys with values belong: write KEY: VALUE, without a dash",
            )),
        }
    }
}

macro_rules! numbers {
    ($($method:ident $visit:ident $type:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
            visitor.$visit(self.number::<$type>($type::MIN.into(), $type::MAX.into())?)
        })*
    };
}

impl<'de> Deserializer<'de> for &'de Node {
    type Error = Fault;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        match &self.content {
            Content::Scalar { value, .. } => match value {
                Value::Null => visitor.visit_unit(),
                Value::Bool(value) => visitor.visit_bool(*value),
                Value::Number(number) => match (number.as_u64(), number.as_i64()) {
                    (Some(number), _) => visitor.visit_u64(number),
                    (None, Some(number)) => visitor.visit_i64(number),
                    (None, None) => visitor.visit_f64(number.as_f64().unwrap_or_default()),
                },
                Value::String(text) => visitor.visit_borrowed_str(text),
                Value::Array(_) | Value::Object(_) => Err(Fault::new("no single value is here")),
            },
            Content::List(_) => self.deserialize_seq(visitor),
            Content::Map(_) => self.deserialize_map(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_bool(self.boolean()?)
    }

    numbers! {
        deserialize_u8 visit_u8 u8
        deserialize_u16 visit_u16 u16
        deserialize_u32 visit_u32 u32
        deserialize_u64 visit_u64 u64
        deserialize_i8 visit_i8 i8
        deserialize_i16 visit_i16 i16
        deserialize_i32 visit_i32 i32
        deserialize_i64 visit_i64 i64
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.deserialize_f64(visitor)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        let typed = self.typed()?;
        let number = typed.trim().parse();
        let number =
            number.map_err(|_| Fault::new(format!("{} is not a number", quoted(typed))))?;
        visitor.visit_f64(number)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_borrowed_str(self.typed()?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        if self.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Fault> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_seq(Items { items: self.items()?.iter(), at: 0 })
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_map(Entries::new(self.entries()?, false))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        visitor.visit_map(Entries::new(self.entries()?, true))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        match &self.content {
            Content::Scalar { typed, .. } => {
                visitor.visit_enum(Variant { name: typed, value: None })
            }
            Content::Map(entries) if let [Entry { key, value, .. }] = entries.as_slice() => {
                visitor.visit_enum(Variant { name: key, value: Some(value) })
            }
            _ => Err(Fault::new(format!("write one of {}", variants.join(", ")))),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! {
        char bytes byte_buf unit_struct tuple tuple_struct identifier
    }
}

/// The values of a list.
struct Items<'de> {
    items: std::slice::Iter<'de, Node>,
    at: usize,
}

impl<'de> SeqAccess<'de> for Items<'de> {
    type Error = Fault;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Fault> {
        let Some(item) = self.items.next() else { return Ok(None) };
        self.at += 1;
        let value = seed.deserialize(item);
        value.map(Some).map_err(|fault| fault.at_line(item.line).below(&self.at.to_string()))
    }
}

/// The keys of a map with their values.
struct Entries<'de> {
    entries: std::slice::Iter<'de, Entry>,
    /// True if a key without a value counts as missing.
    skip_null: bool,
    current: Option<&'de Entry>,
}

impl<'de> Entries<'de> {
    fn new(entries: &'de [Entry], skip_null: bool) -> Self {
        Self { entries: entries.iter(), skip_null, current: None }
    }
}

impl<'de> MapAccess<'de> for Entries<'de> {
    type Error = Fault;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Fault> {
        let skip = self.skip_null;
        self.current = self.entries.find(|entry| !(skip && entry.value.is_null()));
        let Some(entry) = self.current else { return Ok(None) };
        let key: StrDeserializer<'_, Fault> = entry.key.as_str().into_deserializer();
        seed.deserialize(key).map(Some).map_err(|fault| fault.at_line(entry.line))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Fault> {
        let Some(entry) = self.current.take() else {
            return Err(Fault::custom("a value without its key was asked for"));
        };
        let value = seed.deserialize(&entry.value);
        value.map_err(|fault| fault.at_line(entry.value.line).below(&entry.key))
    }
}

/// A variant of an enum, by name.
struct Variant<'de> {
    name: &'de str,
    value: Option<&'de Node>,
}

impl<'de> EnumAccess<'de> for Variant<'de> {
    type Error = Fault;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Fault> {
        let name: StrDeserializer<'_, Fault> = self.name.into_deserializer();
        Ok((seed.deserialize(name)?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'de> {
    type Error = Fault;

    fn unit_variant(self) -> Result<(), Fault> {
        match self.value {
            None => Ok(()),
            Some(_) => Err(Fault::new(format!("{:?} takes no value", self.name))),
        }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Fault> {
        let name = self.name;
        let missing = || Fault::new(format!("{name:?} needs a value"));
        let value = self.value.ok_or_else(missing)?;
        seed.deserialize(value).map_err(|fault| fault.at_line(value.line).below(name))
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, _: V) -> Result<V::Value, Fault> {
        Err(Fault::new(format!("{:?} cannot be read from a file", self.name)))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Fault> {
        Err(Fault::new(format!("{:?} cannot be read from a file", self.name)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;
    use crate::{Text, yaml};

    #[derive(Debug, Default, Deserialize, PartialEq)]
    #[serde(deny_unknown_fields, default)]
    struct Sample {
        count: u8,
        priority: i32,
        name: String,
        words: Vec<String>,
        stopped: bool,
        kind: Option<Kind>,
        inner: BTreeMap<String, Sample>,
        free: Value,
    }

    #[derive(Debug, Deserialize, PartialEq)]
    #[serde(rename_all = "lowercase")]
    enum Kind {
        Plain,
        With(u8),
    }

    fn read(text: &str) -> Result<Sample, String> {
        let text = Text { name: "f".into(), text: text.into() };
        let read = yaml::documents(&text).and_then(|all| all[0].decode());
        read.map_err(|error| error.to_string())
    }

    #[test]
    fn values_may_be_written_in_several_ways() {
        let text = "{count: '5', priority: -5.0, name: 1.10, words: [3600, no, ~], stopped: no}";
        let words = ["3600", "no", "~"].map(str::to_owned).to_vec();
        let sample =
            Sample { count: 5, priority: -5, name: "1.10".into(), words, ..Sample::default() };
        assert_eq!(read(text), Ok(sample));
        assert_eq!(read("{count: 0x1F}").unwrap().count, 31);
        assert_eq!(read("{kind: plain}").unwrap().kind, Some(Kind::Plain));
        assert_eq!(read("{kind: {with: 3}}").unwrap().kind, Some(Kind::With(3)));
        assert_eq!(
            read("{free: {a: 1.10, b: 1}}").unwrap().free,
            serde_json::json!({"a": "1.10", "b": 1})
        );
    }

    #[test]
    fn a_key_without_a_value_counts_as_not_there() {
        assert_eq!(read("count:\nname: ~\ninner:\nwords: null\n"), Ok(Sample::default()));
        assert_eq!(read("inner:\n  a:\n").unwrap().inner["a"], Sample::default());
    }

    #[test]
    fn faults_say_where_and_what_in_plain_words() {
        for (text, said) in [
            ("count: 300", "f, line 1: count: \"300\" is not between 0 and 255"),
            ("count: -1", "f, line 1: count: \"-1\" is not between 0 and 255"),
            ("count: lots", "f, line 1: count: \"lots\" is not a whole number"),
            ("count: 010", "f, line 1: count: \"010\" is not a whole number"),
            ("count: 0.5", "f, line 1: count: \"0.5\" is not a whole number"),
            (
                "inner:\n  a:\n    nmae: x",
                "f, line 3: inner.a: there is no key \"nmae\"; the keys here",
            ),
            ("words: sleep 5", "f, line 1: words: \"sleep 5\" is here, where a list belongs"),
            ("inner:\n- a", "f, line 2: inner: a list is here, where keys with values belong"),
            ("name: [a]", "f, line 1: name: a list is here, where one value belongs"),
            ("words:\n- a\n- {b: c}", "f, line 3: words.2: keys with values are here"),
            ("kind: odd", "f, line 1: kind: \"odd\" is not possible: write plain or with"),
            ("stopped: maybe", "f, line 1: stopped: \"maybe\" is neither true nor false"),
            ("- a", "f, line 1: a list is here, where keys with values belong"),
            ("hello", "f, line 1: \"hello\" is here, where keys with values belong"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.starts_with(said), "{text:?}: {error}");
        }
    }

    #[test]
    fn json_follows_the_same_rules() {
        let sample: Sample = from_json(&serde_json::json!({"count": "7", "name": 5})).unwrap();
        assert_eq!((sample.count, sample.name.as_str()), (7, "5"));
        let error = from_json::<Sample>(&serde_json::json!({"count": [1]})).unwrap_err();
        assert_eq!(error.to_string(), "count: a list is here, where one value belongs");
    }
}
