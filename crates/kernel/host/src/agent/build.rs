//! Lets an agent wait for the result of its build. `host/builds.rs` makes the result.
//!
//! The agent waits outside the start queue, so that a long build holds no slot. After a
//! failure, the rule of a setup decides: a build with which the agent has started before, on any
//! node, is tried again without end. Any other build parks the agent.

use std::path::Path;

use fleet_definition::launch_plan::Refusal;
use fleet_home::BuildFolder;
use fleet_proto::{convert::api::home, host::Assignment};
use fleet_supervision::{Fault, State};
use fleet_types::AgentId;

use crate::{
    agent::{Pending, Task},
    node::home_files::{read_record, write_record},
};

/// File in HOME with the name of the build with which the agent has last started.
const RECORD: &str = ".fleet-build";

/// An agent's wait for its build.
#[derive(Default)]
pub(super) struct Building {
    /// Ends with the reason of a failure, or with an empty text.
    pub(super) end: Pending<String>,
    /// Reason why the build has failed for the coming launch; empty if it has not.
    pub(super) failure: String,
}

impl Task {
    /// Returns whether the agent must wait for its build, and begins that wait.
    pub(super) fn awaits_build(&mut self) -> bool {
        let name: &str = &self.assignment.build;
        if self.building.failure.is_empty()
            && !name.is_empty()
            && let Some(mut ended) = self.node.builds.watch(name)
        {
            self.ticket_id = None;
            self.building.end = Some(Box::pin(async move {
                while ended.changed().await.is_ok() {}
                ended.borrow().clone()
            }));
        }
        self.building.end.is_some()
    }

    /// Continues the start after the end of the build.
    pub(super) fn build_ended(&mut self, failure: String) {
        self.building.failure = failure;
        if self.life.state() == State::Waiting {
            self.ask_permit();
        }
    }

    /// Ends the wait for an earlier build of the agent.
    pub(super) fn follow_build(&mut self, before: &Assignment) {
        if before.build != self.assignment.build && std::mem::take(&mut self.building).end.is_some()
        {
            // The next turn of the task begins the new wait, after the order has been followed.
            self.building.end = Some(Box::pin(std::future::ready(String::new())));
        }
    }
}

/// Refuses a launch without the result of the agent's build. This blocks.
pub(super) fn check(id: &AgentId, assignment: &Assignment, failure: &str) -> Result<(), Refusal> {
    let name: &str = &assignment.build;
    if name.is_empty() || BuildFolder::of(name).is_complete() {
        return Ok(());
    }
    Err(match failure {
        "" => Refusal::new(Fault::Node, "the result of its build is not on this node yet"),
        _ if has_started_with_build(id, assignment) => Refusal::new(Fault::Node, failure),
        _ => Refusal::new(Fault::Lasting, failure),
    })
}

fn has_started_with_build(id: &AgentId, assignment: &Assignment) -> bool {
    let known = read_record(Path::new(&home(id)), assignment.uid, RECORD, assignment.build.len());
    known.is_some_and(|it| it == assignment.build.as_bytes())
}

/// Notes in HOME that the agent starts with the result of its build. This blocks.
pub(super) fn note_start(id: &AgentId, assignment: &Assignment) {
    let name: &[u8] = assignment.build.as_bytes();
    if !name.is_empty()
        && !has_started_with_build(id, assignment)
        && let Err(error) = write_record(Path::new(&home(id)), assignment.uid, RECORD, name)
    {
        tracing::warn!(agent = %id, %error, "a later failure of its build would park the agent");
    }
}
