//! Compares the keys that an owner states with a JSON Schema.
//!
//! # Problem
//! An owner states only a part of a configuration, with placeholders for secrets. A validator would
//! miss required keys, reject the placeholders, and quote values that may be secret.
//!
//! # Choice
//! Check only names, types, choices and ranges, which are wrong whatever the node adds.
//!
//! # Guarantees
//! - A keyword or a form that this module does not know allows everything.
//! - No finding quotes a stated value.

use std::collections::BTreeMap;

use serde_json::Value;

/// Deepest nesting of schemas that a check follows, because references may form a cycle.
const DEPTH_MAX: usize = 48;
/// Most findings below one object or list.
const FINDINGS_MAX: usize = 20;
/// Most keys that a finding offers.
const OFFERED_MAX: usize = 12;
/// Most characters of a stated key in a finding.
const KEY_CHARS_MAX: usize = 80;
/// Least similarity of a known key that a finding proposes, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.65;

/// The treatment of the keys that a schema does not list.
#[derive(Debug, Default)]
enum OtherKeys {
    #[default]
    Allowed,
    Refused,
    Ignored,
    Checked(Box<Schema>),
}

/// The part of a JSON Schema that a check needs.
#[derive(Debug, Default)]
pub struct Schema {
    types: Vec<String>,
    choices: Vec<Value>,
    minimum: Option<f64>,
    maximum: Option<f64>,
    properties: BTreeMap<String, Box<Self>>,
    other_keys: OtherKeys,
    items: Option<Box<Self>>,
    alternatives: Vec<Self>,
    reference: Option<String>,
    definitions: BTreeMap<String, Box<Self>>,
}

/// The position of a check.
#[derive(Clone, Copy)]
struct Place<'a> {
    /// The dotted key.
    key: &'a str,
    /// The nearest schema with definitions. The schema of a plugin brings its own.
    root: &'a Schema,
    depth: usize,
}

pub(super) fn printable(key: &str) -> String {
    key.escape_debug().take(KEY_CHARS_MAX).collect()
}

fn has_type(value: &Value, name: &str) -> bool {
    match name {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "boolean" => value.is_boolean(),
        "number" => value.is_number(),
        "integer" => value.as_f64().is_some_and(|it| it.fract() == 0.0),
        "null" => value.is_null(),
        _ => true,
    }
}

impl Schema {
    /// Reads a JSON Schema; none if the text is no JSON object.
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok().filter(Value::is_object).map(|it| Self::of(&it))
    }

    fn of(json: &Value) -> Self {
        let list = |key: &str| json[key].as_array().into_iter().flatten();
        let boxed = |json: &Value| Box::new(Self::of(json));
        let named = |key: &str| {
            let entries = json[key].as_object().into_iter().flatten();
            entries.map(|(name, it)| (name.clone(), boxed(it))).collect()
        };
        let types = list("type").chain(json.get("type")).filter_map(Value::as_str);
        Self {
            types: types.map(str::to_owned).collect(),
            choices: list("enum").chain(json.get("const")).cloned().collect(),
            minimum: json["minimum"]
                .as_f64()
                .or(json["exclusiveMinimum"].as_f64().map(f64::next_up)),
            maximum: json["maximum"].as_f64(),
            properties: named("properties"),
            other_keys: match &json["additionalProperties"] {
                _ if json.get("patternProperties").is_some() => OtherKeys::Allowed,
                _ if json["x-ignores-other-keys"] == true => OtherKeys::Ignored,
                Value::Bool(false) => OtherKeys::Refused,
                other @ Value::Object(_) => OtherKeys::Checked(boxed(other)),
                _ => OtherKeys::Allowed,
            },
            items: json.get("items").filter(|_| json.get("prefixItems").is_none()).map(boxed),
            alternatives: list("anyOf").chain(list("oneOf")).map(Self::of).collect(),
            reference: json["$ref"].as_str().map(|it| it.trim_start_matches("#/$defs/").into()),
            definitions: named("$defs"),
        }
    }

    /// Describes the mistakes in a configuration. Each text follows the name of the runtime.
    pub fn check(&self, config: &Value) -> Vec<String> {
        self.visit(config, Place { key: "", root: self, depth: 0 }).unwrap_or_default()
    }

    /// Returns the findings below a value. If the value itself is wrong, the error lists what the
    /// schema takes.
    fn visit(&self, value: &Value, place: Place<'_>) -> Result<Vec<String>, Vec<String>> {
        if place.depth > DEPTH_MAX || value.as_str().is_some_and(|it| it.contains("${")) {
            return Ok(Vec::new());
        }
        let root = if self.definitions.is_empty() { place.root } else { self };
        let place = Place { root, depth: place.depth + 1, ..place };
        if let Some(target) = self.reference.as_ref().and_then(|it| root.definitions.get(it)) {
            return target.visit(value, place);
        }
        self.check_value(value)?;
        let mut found = self.best_alternative(value, place)?;
        let entries = value.as_object().into_iter().flatten();
        let of_keys = entries.flat_map(|(name, it)| self.visit_key(name, it, place));
        found.extend(of_keys.take(FINDINGS_MAX));
        if let Some((schema, items)) = self.items.as_ref().zip(value.as_array()) {
            let visit = |(index, item)| {
                schema.findings(item, Place { key: &format!("{}.{index}", place.key), ..place })
            };
            found.extend(items.iter().enumerate().flat_map(visit).take(FINDINGS_MAX));
        }
        Ok(found)
    }

    fn findings(&self, value: &Value, place: Place<'_>) -> Vec<String> {
        self.visit(value, place).unwrap_or_else(|taken| {
            vec![format!("refuses the value of {}: it takes {}", place.key, taken.join(" or "))]
        })
    }

    fn check_value(&self, value: &Value) -> Result<(), Vec<String>> {
        if !self.choices.is_empty() && !self.choices.contains(value) {
            return Err(self.choices.iter().map(Value::to_string).collect());
        }
        if !self.types.is_empty() && !self.types.iter().any(|it| has_type(value, it)) {
            return Err(self.types.iter().map(|it| format!("the type {it}")).collect());
        }
        let Some(number) = value.as_f64() else { return Ok(()) };
        if self.minimum.is_some_and(|it| number < it) {
            return Err(vec!["a larger number".into()]);
        }
        self.maximum
            .filter(|it| number > *it)
            .map_or(Ok(()), |it| Err(vec![format!("at most {it}")]))
    }

    /// Returns the findings of the alternative that the owner has most likely meant.
    fn best_alternative(
        &self,
        value: &Value,
        place: Place<'_>,
    ) -> Result<Vec<String>, Vec<String>> {
        let mut taken = Vec::new();
        let results = self.alternatives.iter().map(|it| it.visit(value, place));
        let best =
            results.filter_map(|it| it.map_err(|it| taken.extend(it)).ok()).min_by_key(Vec::len);
        taken.dedup();
        best.or_else(|| taken.is_empty().then(Vec::new)).ok_or(taken)
    }

    fn visit_key(&self, name: &str, value: &Value, place: Place<'_>) -> Vec<String> {
        let shown = printable(name);
        let key =
            if place.key.is_empty() { shown.clone() } else { format!("{}.{shown}", place.key) };
        let verb = match (self.properties.get(name), &self.other_keys) {
            (Some(schema), _) | (None, OtherKeys::Checked(schema)) => {
                return schema.findings(value, Place { key: &key, ..place });
            }
            (None, OtherKeys::Allowed) => return Vec::new(),
            (None, OtherKeys::Refused) => "refuses",
            (None, OtherKeys::Ignored) => "ignores",
        };
        vec![format!("{verb} the key {key}: {}", self.advice(&shown))]
    }

    fn advice(&self, name: &str) -> String {
        let known: Vec<&str> = self.properties.keys().map(String::as_str).collect();
        let rated = known.iter().map(|it| (strsim::normalized_damerau_levenshtein(name, it), it));
        match rated.max_by(|a, b| a.0.total_cmp(&b.0)) {
            Some((similarity, it)) if similarity >= SIMILARITY_MIN => format!("did you mean {it}?"),
            Some(_) if known.len() <= OFFERED_MAX => {
                format!("remove it; the keys there are {}", known.join(", "))
            }
            _ => "remove it, or look the key up in the runtime's manual".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_certain_mistakes_are_named() {
        let schema = Schema::of(&json!({
            "additionalProperties": false,
            "required": ["other"],
            "$defs": {"cycle": {"$ref": "#/$defs/cycle"}},
            "properties": {
                "cycle": {"$ref": "#/$defs/cycle"},
                "ports": {"items": {"type": "integer", "exclusiveMinimum": 0, "maximum": 9}},
                "plugin": {
                    "$defs": {"tool": {
                        "type": "object", "x-ignores-other-keys": true,
                        "properties": {"enable": {}},
                    }},
                    "additionalProperties": {"anyOf": [{"const": "off"}, {"$ref": "#/$defs/tool"}]},
                },
            },
        }));
        let good = json!({"cycle": 1, "ports": [9, "${A}"], "plugin": {"a": "off", "b": {}}});
        assert_eq!(schema.check(&good), [""; 0]);
        for (config, expected) in [
            (json!({"prots": []}), "refuses the key prots: did you mean ports?"),
            (json!({"ports": [1, 0]}), "ports.1: it takes a larger number"),
            (json!({"ports": [10]}), "at most 9"),
            (json!({"plugin": {"a": "secret"}}), "it takes \"off\" or the type object"),
            (json!({"plugin": {"a": {"enabled": 1}}}), "ignores the key plugin.a.enabled"),
        ] {
            let found = schema.check(&config).concat();
            assert!(found.contains(expected) && !found.contains("secret"), "{found}");
        }
    }
}
