//! Records that the leader has passed the result of a task on, or has given up.

use alloc::boxed::Box;

use fleet_types::TaskId;

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Task, Told},
    rejection::Rejection,
    state::State,
};

/// Ends the attempts to pass a result on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndTelling {
    /// The task. The command ignores a task that is gone, or that has such an end already.
    pub task: TaskId,
    /// The end.
    pub told: Told,
}

impl Apply for EndTelling {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        if let Some(task) = state.task(self.task).filter(|it| it.is_untold()) {
            let told = Some(Box::new(self.told.clone()));
            state.put_task(Task { told, ..Task::clone(task) }, context.at);
        }
        Ok(Outcome::Done(context.revision))
    }
}
