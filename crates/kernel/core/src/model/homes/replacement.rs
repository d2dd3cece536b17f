//! The replacement of an agent's HOME, which the leader carries through.

use alloc::string::String;

use fleet_types::NodeId;

use crate::model::{Agent, Desired};

/// Origin of a new HOME.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewHome {
    /// The earlier state with this name on this node.
    State(NodeId, String),
    /// The backup with this id.
    Backup(String),
    /// An archive that the agent's node has unpacked already.
    Upload,
}

/// Stage of a replacement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplacementStage {
    /// The agent stops, and its node installs the HOME.
    #[default]
    Installing,
    /// The agent may run again, and a keeper copies the new HOME.
    Copying,
    /// A keeper has the new HOME, or the owner wants no copies.
    Done,
    /// The agent has the new HOME, but no node could copy it.
    Uncopied,
    /// The node could not install the HOME, or was lost before the copy.
    Failed,
}

/// Stage and result of a replacement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplacementProgress {
    /// The stage.
    pub stage: ReplacementStage,
    /// Node that has installed the HOME.
    pub node: Option<NodeId>,
    /// Name of the state on that node that has the replaced HOME; empty if there was no HOME.
    pub replaced: String,
    /// gRPC status code of the failure.
    pub code: i32,
    /// Stable reason of the failure.
    pub reason: String,
    /// Description of the failure.
    pub message: String,
}

/// The replacement of a HOME. It stays after its end, so that a caller can read the result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// Random number by which a host recognises a repeated order.
    pub id: u64,
    /// Origin of the new HOME.
    pub source: NewHome,
    /// Stage and result.
    pub progress: ReplacementProgress,
    /// True if the agent runs after a success.
    pub runs_after_success: bool,
    /// True if the agent runs after a failure.
    pub runs_after_failure: bool,
}

impl Replacement {
    /// Returns whether the leader has work left.
    pub fn is_open(&self) -> bool {
        matches!(self.progress.stage, ReplacementStage::Installing | ReplacementStage::Copying)
    }
}

impl Agent {
    /// Returns whether the agent must stay stopped, because it is getting a new HOME.
    pub fn is_getting_home(&self) -> bool {
        let stage = self.replacement.as_ref().map(|it| it.progress.stage);
        stage == Some(ReplacementStage::Installing)
    }

    /// Returns the agent with the owner's wish noted for later; none unless it is getting a HOME.
    pub(crate) fn with_postponed(&self, desired: Desired) -> Option<Self> {
        let mut agent = self.is_getting_home().then(|| self.clone())?;
        let replacement = agent.replacement.as_mut()?;
        replacement.runs_after_success = desired == Desired::Running;
        replacement.runs_after_failure = desired == Desired::Running;
        Some(agent)
    }
}
