//! Reads amounts in files, for use with `#[serde(deserialize_with = "…")]`.
//!
//! A size, a share of a core or a duration may be a plain number in the field's own unit, or a text
//! with a unit, as on the command line.

use std::fmt;

use fleet_types::units::{self, InvalidAmount};
use serde::{
    Deserializer,
    de::{Error, Visitor},
};

/// Passes the text of a value to a function of [`units`].
struct Amount<T>(fn(&str) -> Result<T, InvalidAmount>);

impl<T> Visitor<'_> for Amount<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an amount")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
        (self.0)(text).map_err(|why| E::custom(format!("{text:?} is not possible here: {why}")))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<T, E> {
        // Keep the decimal point: `2.0` thousandths are refused, because the user may mean two
        // cores.
        self.visit_str(&format!("{number:?}"))
    }
}

/// Reads a size in bytes.
///
/// # Errors
/// When the value is not a size.
pub fn size<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    from.deserialize_any(Amount(units::size))
}

/// Reads thousandths of a core.
///
/// # Errors
/// When the value is not an amount of processor time.
pub fn thousandths<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    from.deserialize_any(Amount(units::thousandths))
}

/// Reads thousandths of a core as a 64-bit number.
///
/// # Errors
/// As [`thousandths`].
pub fn thousandths_u64<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    thousandths(from).map(u64::from)
}

/// Reads a number of tokens.
///
/// # Errors
/// When the value is not a number of tokens.
pub fn tokens<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    from.deserialize_any(Amount(units::tokens))
}

/// Reads a duration in seconds.
///
/// # Errors
/// When the value is not a duration.
pub fn seconds<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    from.deserialize_any(Amount(units::duration_s))
}

/// Reads a duration in milliseconds.
///
/// # Errors
/// When the value is not a duration.
pub fn milliseconds<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    from.deserialize_any(Amount(|text| units::duration_ms(text, 1)))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use crate::{Text, toml};

    #[derive(Debug, Deserialize, PartialEq)]
    struct Sample {
        #[serde(deserialize_with = "super::size")]
        size: u64,
        #[serde(deserialize_with = "super::thousandths")]
        cpu: u32,
        #[serde(deserialize_with = "super::seconds")]
        wait: u64,
        #[serde(deserialize_with = "super::milliseconds")]
        pause: u64,
    }

    fn read(text: &str) -> Result<[u64; 4], String> {
        let text = Text { name: "f".into(), text: text.into() };
        let read = toml::document(&text).and_then(|read| read.decode());
        let Sample { size, cpu, wait, pause } = read.map_err(|error| error.to_string())?;
        Ok([size, cpu.into(), wait, pause])
    }

    #[test]
    fn an_amount_has_the_unit_of_its_field_or_its_own() {
        let plain = "size = 1024\ncpu = 500\nwait = 90\npause = 250";
        assert_eq!(read(plain), Ok([1_024, 500, 90, 250]));
        let units = "size = '1K'\ncpu = 0.5\nwait = '1m30s'\npause = '0.25s'";
        assert_eq!(read(units), Ok([1_024, 500, 90, 250]));
        let said = read("size = 'lots'\ncpu = 1\nwait = 1\npause = 1").unwrap_err();
        assert!(
            said.starts_with("f, line 1: size: \"lots\" is not possible here: write"),
            "{said}"
        );
        let said = read("size = 1\ncpu = 2.0\nwait = 1\npause = 1").unwrap_err();
        assert!(said.starts_with("f, line 2: cpu: \"2.0\""), "{said}");
    }
}
