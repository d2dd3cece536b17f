//! Reads the query of a URL.

use std::{collections::BTreeMap, str::FromStr};

use http::request::Parts;
use percent_encoding::percent_decode_str;

use super::refusal::Refusal;

pub(super) struct Query(BTreeMap<String, String>);

pub(super) fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

impl Query {
    /// Refuses unknown and repeated parameters, so that a mistake cannot widen a filter unnoticed.
    pub(super) fn of(head: &Parts, known: &[&str]) -> Result<Self, Refusal> {
        let mut values: BTreeMap<String, String> = BTreeMap::new();
        for pair in head.uri.query().unwrap_or_default().split('&').filter(|it| !it.is_empty()) {
            let (name, value): (&str, &str) = pair.split_once('=').unwrap_or((pair, ""));
            if !known.contains(&name) || values.insert(name.into(), decoded(value)).is_some() {
                let known: String = known.join(", ");
                let why: String = format!("the query has {pair:.60}: use only {known}, once each");
                return Err(Refusal::invalid(why));
            }
        }
        Ok(Self(values))
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns a number from 0 to `max`; 0 if the query lacks the parameter.
    pub(super) fn number<T>(&self, name: &str, max: T) -> Result<T, Refusal>
    where
        T: FromStr + Default + PartialOrd + std::fmt::Display,
    {
        let Some(text) = self.text(name) else { return Ok(T::default()) };
        text.parse().ok().filter(|it: &T| *it >= T::default() && *it <= max).ok_or_else(|| {
            let why: String = format!("write a number from 0 to {max}, and not \"{text:.60}\"");
            Refusal::invalid_field(name, &why)
        })
    }
}
