//! Creates and deletes notifiers, and records what they have told.

use alloc::vec::Vec;

use fleet_types::{NotifierName, limits::NOTIFIERS_MAX};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Notifier, ToldProblem},
    rejection::Rejection,
    rules::RULES_OF_NOTIFIERS,
    state::State,
};

/// Creates a notifier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateNotifier {
    /// The notifier. The command sets its time.
    pub notifier: Notifier,
}

impl Apply for CreateNotifier {
    fn min_rules(&self) -> u32 {
        RULES_OF_NOTIFIERS
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        state.check_new_notifier(&self.notifier.name)?;
        state.put_notifier(Notifier { created: context.at, ..self.notifier.clone() });
        Ok(Outcome::Done(context.revision))
    }
}

impl State {
    /// Checks that a notifier of this name can be created.
    ///
    /// # Errors
    /// When the name is taken, or the cluster has too many notifiers.
    pub fn check_new_notifier(&self, name: &NotifierName) -> Result<(), Rejection> {
        if self.notifiers().contains_key(name) {
            return Err(Rejection::NotifierExists(name.clone()));
        }
        if self.notifiers().len() >= NOTIFIERS_MAX {
            return Err(Rejection::LimitReached { what: "notifiers", limit: NOTIFIERS_MAX });
        }
        Ok(())
    }
}

/// Deletes a notifier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteNotifier {
    /// Name of the notifier.
    pub name: NotifierName,
}

impl Apply for DeleteNotifier {
    fn min_rules(&self) -> u32 {
        RULES_OF_NOTIFIERS
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let unknown = || Rejection::NotifierUnknown(self.name.clone());
        state.remove_notifier(&self.name).ok_or_else(unknown)?;
        Ok(Outcome::Done(context.revision))
    }
}

/// Replaces the problems that a notifier has told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordTold {
    /// Name of the notifier.
    pub name: NotifierName,
    /// Salt of the notifier, which tells it from a later notifier of the same name.
    pub salt: Vec<u8>,
    /// The open problems that its target has heard of.
    pub told: Vec<ToldProblem>,
}

impl Apply for RecordTold {
    fn min_rules(&self) -> u32 {
        RULES_OF_NOTIFIERS
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let known = state.notifiers().get(&self.name).filter(|it| it.salt == self.salt);
        let known = known.ok_or_else(|| Rejection::NotifierUnknown(self.name.clone()))?;
        state.put_notifier(Notifier { told: self.told.clone(), ..known.clone() });
        Ok(Outcome::Done(context.revision))
    }
}
