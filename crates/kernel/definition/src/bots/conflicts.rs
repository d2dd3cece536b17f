//! Finds the raw keys, variables and files that conflict with the settings of a bot.

use std::{collections::BTreeSet, path::Path};

use fleet_proto::convert::files::check_path;
use serde_json::{Map, Value};

use super::{BotSettings, table::Case};
use crate::config_merge::paths_at;

/// A raw configuration, divided into harmless keys and conflicts.
pub(super) struct Sifted {
    pub(super) kept: Value,
    first_conflict: Option<String>,
}

/// Compares names as gateways do that take `allow_from` for `allowFrom`.
pub(super) fn is_same(one: &str, other: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|it| !b"_-".contains(it)).map(|it| it.to_ascii_lowercase())
    }
    letters(one).eq(letters(other))
}

/// Returns whether `path` lies at or below a dotted key, in which `*` stands for any name.
fn is_within(path: &[&str], key: &str) -> bool {
    let mut names = path.iter();
    key.split('.').all(|part| names.next().is_some_and(|name| part == "*" || is_same(part, name)))
}

fn closed_by(case: &Case) -> String {
    match &case.denied {
        Some(ability) => format!("could open {ability} to guests, which `bot.allow` does not name"),
        None => "could undo the settings of `bot`".into(),
    }
}

impl BotSettings<'_> {
    /// Says why the owner may not state a single value at `path`.
    fn why_closed(&self, path: &[&str]) -> Option<String> {
        let has = |keys: &[String]| keys.iter().any(|key| is_within(path, key));
        let case = self.cases.iter().find(|case| has(&case.closed))?;
        (!self.cases.iter().any(|case| has(&case.open))).then(|| closed_by(case))
    }

    /// Returns the places of raw channels whose people the bot's audience would not cover.
    fn stray_channels<'v>(&self, raw: &'v Value) -> Vec<Vec<&'v str>> {
        let Some(table) = &self.definition.channels else { return Vec::new() };
        let mapped = paths_at(&self.values.reserved, &table.stated);
        let sharing = self.definition.sharing.as_ref();
        let is_stray = |(path, value): &(Vec<&str>, &Value)| {
            // A gateway may read "yes" or 1 as true, so only a plain `false` counts as off.
            value.as_object().is_some_and(|it| it.get("enabled") != Some(&Value::Bool(false)))
                && !table.other_keys.iter().any(|key| path.last() == Some(&key.as_str()))
                && !mapped.iter().any(|(own, _)| own == path)
                && (self.bot.has_guests() || sharing.is_some_and(|it| it.admits_several(value)))
        };
        paths_at(raw, &table.stated).into_iter().filter(is_stray).map(|it| it.0).collect()
    }

    fn sift_below(
        &self,
        above: &[&str],
        raw: &Value,
        reserved: Option<&Value>,
        stray: &[Vec<&str>],
    ) -> Sifted {
        let mut kept = Map::new();
        let mut first_conflict = None;
        for (name, value) in raw.as_object().into_iter().flatten() {
            let path = [above, &[name.as_str()]].concat();
            let mut siblings = reserved.and_then(Value::as_object).into_iter().flatten();
            let twin = siblings.find(|(own, _)| is_same(own, name));
            let has_keys = value.as_object().is_some_and(|it| !it.is_empty());
            let why = match twin {
                // With two spellings of a table, the gateway would read only one of them.
                Some((own, it)) if own != name || !it.is_object() || !value.is_object() => {
                    Some("is set by `bot`".into())
                }
                _ if stray.contains(&path) => {
                    Some("is not in `bot.channels`, so `bot.audience` would not hold there".into())
                }
                _ if name == "$include" => Some("could undo the settings of `bot`".into()),
                None if !has_keys => self.why_closed(&path),
                _ => None,
            };
            if let Some(why) = why {
                first_conflict.get_or_insert_with(|| format!("{} {why}", path.join(".")));
            } else if has_keys {
                let below = self.sift_below(&path, value, twin.map(|it| it.1), stray);
                first_conflict = first_conflict.or(below.first_conflict);
                if below.kept.as_object().is_some_and(|it| !it.is_empty()) {
                    kept.insert(name.clone(), below.kept);
                }
            } else {
                kept.insert(name.clone(), value.clone());
            }
        }
        Sifted { kept: kept.into(), first_conflict }
    }

    pub(super) fn sift(&self, raw: &Value) -> Sifted {
        self.sift_below(&[], raw, Some(&self.values.reserved), &self.stray_channels(raw))
    }

    /// Checks a raw configuration.
    ///
    /// # Errors
    /// Returns the first conflicting key with the reason.
    pub fn check_config(&self, raw: &Value) -> Result<(), String> {
        self.sift(raw).first_conflict.map_or(Ok(()), Err)
    }

    /// Checks a variable of the owner. The value of a secret counts as empty.
    ///
    /// # Errors
    /// Returns the name with the reason.
    pub fn check_variable(&self, name: &str, value: &str) -> Result<(), String> {
        if self.values.environment.contains_key(name)
            || self.secret_environment().contains_key(name)
        {
            return Err(format!("{name} is set by `bot`"));
        }
        if let Some((tuning, part)) = self.guard()
            && tuning.variable == name
            && !tuning.parse(value).contains(part)
        {
            return Err(format!("{name} leaves out the part {part}, which protects guests"));
        }
        // Some gateways read their variables in any case.
        let upper = name.to_uppercase();
        let fits = |pattern: &String| {
            let pattern = pattern.to_uppercase();
            pattern.strip_suffix('*').map_or(pattern == upper, |start| upper.starts_with(start))
        };
        let case = self.cases.iter().find(|case| case.closed_environment.iter().any(fits));
        case.map_or(Ok(()), |case| Err(format!("{name} {}", closed_by(case))))
    }

    /// Checks the path of one of the owner's `files`.
    ///
    /// # Errors
    /// Returns the path with the reason.
    pub fn check_file(&self, path: &str) -> Result<(), String> {
        let overlaps =
            |own: &String| Path::new(path).starts_with(own) || Path::new(own).starts_with(path);
        if !self.bot.persona.is_empty() && overlaps(&self.table.persona) {
            return Err(format!("{path} is the place of `bot.persona`"));
        }
        if self.bot.skills.is_some() && overlaps(&self.table.skills) {
            return Err(format!("{path} is in the place of `bot.skills`"));
        }
        let case = self.cases.iter().find(|case| case.closed_files.iter().any(overlaps));
        case.map_or(Ok(()), |case| Err(format!("{path} {}", closed_by(case))))
    }

    /// Checks the paths of the files of the bot's skills.
    ///
    /// # Errors
    /// If the gateway would ignore a skill, or a path is too long in HOME.
    pub fn check_skills(&self, paths: &BTreeSet<&str>) -> Result<(), String> {
        paths.iter().try_for_each(|path| {
            let name = path.split('/').next().unwrap_or_default();
            if !paths.contains(format!("{name}/SKILL.md").as_str()) {
                return Err(format!("skill {name} has no SKILL.md: name a folder with that file"));
            }
            check_path(&format!("{}/{path}", self.table.skills))
        })
    }
}
