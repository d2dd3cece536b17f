//! Stores values that the leader has encrypted again with a new key.

use alloc::vec::Vec;

use crate::{
    commands::{Apply, Context, Outcome},
    rejection::Rejection,
    state::{
        State,
        sealed::{SealedPlace, SealedValue},
    },
};

/// A value under a new key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resealed {
    /// Place of the value.
    pub place: SealedPlace,
    /// Last bytes of the value that the leader has read. Another value at the place stays.
    pub previous_tag: Vec<u8>,
    /// The new encrypted bytes, with the previous salt and length.
    pub sealed: Vec<u8>,
}

/// Replaces encrypted values. No revision changes, because the contents stay the same.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reseal {
    /// The values.
    pub values: Vec<Resealed>,
}

impl Apply for Reseal {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        for Resealed { place, previous_tag, sealed } in &self.values {
            let is_same = |it: SealedValue<'_>| {
                it.bytes.len() == sealed.len() && it.bytes.ends_with(previous_tag)
            };
            if state.sealed_at(place).is_some_and(is_same) {
                state.replace_sealed(place, sealed);
            }
        }
        Ok(Outcome::Done(context.revision))
    }
}

#[cfg(test)]
impl Reseal {
    /// Returns a command that changes every encrypted value of a state.
    pub(crate) fn of_all(state: &State) -> Self {
        let change = |place: SealedPlace| {
            let previous_tag = state.sealed_at(&place)?.bytes.to_vec();
            let sealed = previous_tag.iter().map(|byte| !byte).collect();
            Some(Resealed { place, previous_tag, sealed })
        };
        Self { values: state.sealed_places().into_iter().filter_map(change).collect() }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::{
        commands::{Operation, SetBackupTarget, apply},
        model::BackupTarget,
        tests::fixtures::{command, with_nodes},
    };

    #[test]
    fn a_value_that_was_set_after_the_leader_read_it_stays() {
        let (mut state, _) = with_nodes(1);
        let set = |state: &mut State, byte| {
            let target = Some(BackupTarget { sealed: vec![byte], ..Default::default() });
            apply(state, 2_000, &command(Operation::SetBackupTarget(SetBackupTarget { target })))
        };
        set(&mut state, 1).unwrap();
        let late = Reseal::of_all(&state);
        set(&mut state, 2).unwrap();
        for (reseal, expected) in [(late, 2), (Reseal::of_all(&state), !2)] {
            apply(&mut state, 2_001, &command(Operation::Reseal(reseal))).unwrap();
            assert_eq!(state.backups().unwrap().target.sealed, [expected]);
        }
    }
}
