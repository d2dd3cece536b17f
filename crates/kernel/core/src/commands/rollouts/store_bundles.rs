//! Stores files and variables, to which a following command refers.
//!
//! The command also removes the bundles that nothing refers to any more, so that their number does
//! not grow with the number of changes.

use alloc::{collections::BTreeMap, vec::Vec};

use crate::{
    commands::{Apply, Context, Outcome, hosting::shares},
    model::Bundle,
    rejection::Rejection,
    state::State,
};

/// Stores bundles. No agent notices that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreBundles {
    /// The bundles. The command sets their times.
    pub bundles: Vec<Bundle>,
}

impl Apply for StoreBundles {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let unused = state.unused_bundles(context.at);
        let is_kept = |it: &&Bundle| !unused.contains(&(it.fleet.clone(), it.digest.clone()));
        let is_new = |it: &&Bundle| state.bundle(&it.fleet, &it.digest).filter(is_kept).is_none();
        let all = state.bundles().filter(is_kept).chain(self.bundles.iter().filter(is_new));
        let mut bytes = BTreeMap::new();
        all.for_each(|bundle| *bytes.entry(&bundle.fleet).or_insert(0) += bundle.bytes());
        let total: usize = bytes.values().sum();
        for Bundle { fleet, .. } in self.bundles.iter().filter(is_new) {
            shares::FILES.check(state, context.rules, fleet, total, || bytes[fleet])?;
        }
        unused.iter().for_each(|key| state.remove_bundle(key));
        for bundle in &self.bundles {
            state.put_bundle(Bundle { stored: context.at, ..bundle.clone() });
        }
        Ok(Outcome::Done(context.revision))
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::{Labels, Timestamp};

    use super::*;
    use crate::{
        commands::{Command, CreateFleet, DeleteFleet, Operation, apply},
        model::{Shared, Wants},
        tests::fixtures::{NOW, command, with_nodes},
    };

    fn store(digest: &str) -> Operation {
        let bundle = Bundle {
            fleet: "shop".parse().unwrap(),
            digest: digest.into(),
            files: [].into(),
            compressed: None,
            environment: [("A".into(), digest.into())].into(),
            stored: Timestamp(0),
        };
        Operation::StoreBundles(StoreBundles { bundles: vec![bundle] })
    }

    #[test]
    fn a_bundle_stays_while_it_is_new_or_used() {
        let (mut state, _) = with_nodes(1);
        let mut index = 2_000;
        let mut digests_after = |seconds: u64, operation: Operation| {
            index += 1;
            let at = NOW.plus_ms(seconds * 1_000);
            apply(&mut state, index, &Command { at, ..command(operation) }).unwrap();
            state.bundles().map(|bundle| bundle.digest.clone()).collect::<Vec<_>>()
        };
        let create = CreateFleet {
            fleet: "shop".parse().unwrap(),
            config: String::new(),
            labels: Labels::default(),
            wants: Wants::default(),
            ports: 0,
            priority: 0,
            secrets: Vec::new(),
            shared: Shared { environment: "a".into(), ..Shared::default() },
            models: crate::model::Models::default(),
            adopts: false,
        };
        let delete = DeleteFleet { fleet: create.fleet.clone() };
        assert_eq!(digests_after(0, store("a")), ["a"]);
        assert_eq!(digests_after(1, store("b")), ["a", "b"]);
        digests_after(2, Operation::CreateFleet(create));
        assert_eq!(digests_after(100, store("c")), ["a", "c"]);
        assert!(digests_after(101, Operation::DeleteFleet(delete)).is_empty());
    }
}
