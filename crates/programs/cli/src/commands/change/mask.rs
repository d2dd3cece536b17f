//! Notes which fields a command changes, so that all others keep their values.

use std::collections::{BTreeMap, BTreeSet};

pub use fleet_manifest::plan::forget_ignored_environment;

use crate::exit::Refused;

/// Names of the fields that a command changes.
#[derive(Default)]
pub struct Mask(BTreeSet<&'static str>);

impl Mask {
    /// Writes a value into a field, if the user typed one.
    pub fn set<T>(&mut self, name: &'static str, field: &mut T, typed: Option<T>) {
        if let Some(value) = typed {
            *field = value;
            self.0.insert(name);
        }
    }

    /// Adds entries to a map. Entries of other keys stay.
    pub fn extend<V>(
        &mut self,
        name: &'static str,
        map: &mut BTreeMap<String, V>,
        typed: BTreeMap<String, V>,
    ) {
        if !typed.is_empty() {
            map.extend(typed);
            self.0.insert(name);
        }
    }

    /// Adds names to a list. The names that it has stay.
    pub fn add<T: PartialEq>(&mut self, name: &'static str, list: &mut Vec<T>, typed: Vec<T>) {
        if !typed.is_empty() {
            let new = typed.into_iter().filter(|typed| !list.contains(typed));
            let new: Vec<T> = new.collect();
            list.extend(new);
            self.0.insert(name);
        }
    }

    /// Removes names from a list.
    pub fn drop<T: PartialEq>(&mut self, name: &'static str, list: &mut Vec<T>, typed: &[T]) {
        if !typed.is_empty() {
            list.retain(|name| !typed.contains(name));
            self.0.insert(name);
        }
    }

    /// Removes entries from a map.
    pub fn remove<V>(
        &mut self,
        name: &'static str,
        map: &mut BTreeMap<String, V>,
        keys: &[String],
    ) {
        if !keys.is_empty() {
            map.retain(|key, _| !keys.contains(key));
            self.0.insert(name);
        }
    }

    /// Returns the fields as an update mask has them, each with `prefix` before its name.
    pub fn paths(&self, prefix: &str) -> Vec<String> {
        self.0.iter().map(|name| format!("{prefix}{name}")).collect()
    }

    /// Returns an error if the user typed nothing that would change.
    ///
    /// # Errors
    /// When the mask is empty. An empty mask would stand for all fields.
    pub fn require_some(&self) -> Result<(), Refused> {
        if !self.0.is_empty() {
            return Ok(());
        }
        let text = "nothing is named that should change: add an option, like --priority 5";
        Err(Refused { text: text.into(), exit: 2 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
    }

    #[test]
    fn untyped_fields_stay() {
        let (mut mask, mut priority) = (Mask::default(), 5);
        let mut labels = map(&[("a", "1"), ("b", "2"), ("c", "3")]);
        mask.set("priority", &mut priority, None);
        mask.extend("labels", &mut labels, map(&[]));
        mask.remove("labels", &mut labels, &[]);
        assert_eq!((priority, labels.len()), (5, 3));
        assert!(mask.paths("").is_empty() && mask.require_some().is_err());

        mask.set("priority", &mut priority, Some(0));
        mask.remove("labels", &mut labels, &["b".into()]);
        mask.extend("labels", &mut labels, map(&[("c", "4")]));
        assert_eq!((priority, labels), (0, map(&[("a", "1"), ("c", "4")])));
        assert_eq!(mask.paths("spec."), ["spec.labels", "spec.priority"]);
        assert!(mask.require_some().is_ok());
    }
}
