//! Index of the nodes by their labels.

use alloc::{collections::BTreeMap, string::String};

use crate::index::{EMPTY, NodeSet};

/// Nodes by the key and the value of their labels.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LabelIndex(BTreeMap<String, Values>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Values {
    /// Nodes that have the label, with any value.
    all: NodeSet,
    by_value: BTreeMap<String, NodeSet>,
}

impl LabelIndex {
    /// Returns the nodes with this value of a label.
    pub(crate) fn with(&self, key: &str, value: &str) -> &NodeSet {
        let nodes = self.0.get(key).and_then(|values| values.by_value.get(value));
        nodes.unwrap_or(&EMPTY)
    }

    /// Returns the nodes with any value of a label.
    pub(crate) fn with_key(&self, key: &str) -> &NodeSet {
        self.0.get(key).map_or(&EMPTY, |values| &values.all)
    }

    /// Returns the values of a label, each with its nodes.
    pub(crate) fn values(&self, key: &str) -> impl Iterator<Item = (&String, &NodeSet)> {
        self.0.get(key).into_iter().flat_map(|values| &values.by_value)
    }

    /// Adds a label to a node.
    pub(crate) fn insert(&mut self, key: &str, value: &str, node: usize) {
        let values = self.0.entry(key.into()).or_default();
        values.all.insert(node);
        values.by_value.entry(value.into()).or_default().insert(node);
    }

    /// Removes a label from a node.
    pub(crate) fn remove(&mut self, key: &str, value: &str, node: usize) {
        let Some(values) = self.0.get_mut(key) else { return };
        values.all.remove(node);
        if let Some(nodes) = values.by_value.get_mut(value) {
            nodes.remove(node);
            if nodes.is_empty() {
                values.by_value.remove(value);
            }
        }
        if values.all.is_empty() {
            self.0.remove(key);
        }
    }

    /// Forgets a node without labels. The positions of all later nodes decrease by one.
    pub(crate) fn forget(&mut self, node: usize) {
        for Values { all, by_value } in self.0.values_mut() {
            all.forget(node);
            by_value.values_mut().for_each(|nodes| nodes.forget(node));
        }
    }
}
