//! Creates and deletes notifiers, and records what they have told.

use alloc::vec::Vec;

use fleet_types::{
    FleetName, NotifierName,
    limits::{FLEET_NOTIFIERS_MAX, NOTIFIERS_MAX, NOTIFIERS_PER_FLEET_MAX},
};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Notifier, ToldProblem},
    rejection::Rejection,
    rules::{RULES_OF_LIVES, needed_if},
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
        needed_if(self.notifier.feed.is_some(), RULES_OF_LIVES)
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        state.check_new_notifier(&self.notifier.name, self.notifier.fleet.as_ref())?;
        state.put_notifier(Notifier { created: context.at, ..self.notifier.clone() });
        Ok(Outcome::Done(context.revision))
    }
}

impl State {
    /// Checks that a notifier of this name can be created.
    ///
    /// # Errors
    /// When the name is taken, the fleet is unknown, or there are too many notifiers.
    pub fn check_new_notifier(
        &self,
        name: &NotifierName,
        fleet: Option<&FleetName>,
    ) -> Result<(), Rejection> {
        if self.notifiers().contains_key(name) {
            return Err(Rejection::NotifierExists(name.clone()));
        }
        let check = |count: usize, what, limit| match count < limit {
            true => Ok(()),
            false => Err(Rejection::LimitReached { what, limit }),
        };
        let of_cluster = self.notifiers_of(None).count();
        let Some(name) = fleet else { return check(of_cluster, "notifiers", NOTIFIERS_MAX) };
        self.require_fleet(name)?;
        check(self.notifiers_of(fleet).count(), "notifiers of a fleet", NOTIFIERS_PER_FLEET_MAX)?;
        check(self.notifiers().len() - of_cluster, "notifiers of fleets", FLEET_NOTIFIERS_MAX)
    }
}

/// Deletes a notifier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteNotifier {
    /// Name of the notifier.
    pub name: NotifierName,
}

impl Apply for DeleteNotifier {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let unknown = || Rejection::NotifierUnknown(self.name.clone());
        state.remove_notifier(&self.name).ok_or_else(unknown)?;
        Ok(Outcome::Done(context.revision))
    }
}

/// Replaces the problems that a notifier has told, and removes the news that it has delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordTold {
    /// Name of the notifier.
    pub name: NotifierName,
    /// Salt of the notifier, which tells it from a later notifier of the same name.
    pub salt: Vec<u8>,
    /// The open problems that its target has heard of.
    pub told: Vec<ToldProblem>,
    /// Numbers of the news of its feed that the target has accepted.
    pub delivered: Vec<u64>,
}

impl Apply for RecordTold {
    fn min_rules(&self) -> u32 {
        needed_if(!self.delivered.is_empty(), RULES_OF_LIVES)
    }

    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let known = state.notifiers().get(&self.name).filter(|it| it.salt == self.salt);
        let known = known.ok_or_else(|| Rejection::NotifierUnknown(self.name.clone()))?;
        let mut notifier = Notifier { told: self.told.clone(), ..known.clone() };
        if let Some(feed) = &mut notifier.feed {
            feed.pending.retain(|news| !self.delivered.contains(&news.sequence));
        }
        state.put_notifier(notifier);
        Ok(Outcome::Done(context.revision))
    }
}
