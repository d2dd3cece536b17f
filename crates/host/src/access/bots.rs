//! Serves the tools and the tests of the bots on this node.

use fleet_proto::v1::{Bot, BotTestResult};
use fleet_types::AgentId;
use tonic::{Code, Status};

use super::{open_calls::OpenCalls, refused};
use crate::{agent::bot_tests, host::Host};

static RUNS: OpenCalls = OpenCalls::new(2, "runs of its tests");

impl Host {
    /// Returns the settings of a bot on this node.
    pub fn bot_of(&self, id: &AgentId) -> Option<Bot> {
        self.assigned(id)?.spec.as_ref()?.bot.clone()
    }

    /// Brings an agent's next probe forward, because a guest has begun or ceased to wait.
    pub fn probe_soon(&self, id: &AgentId) {
        if let Some(visit) = self.visit(id) {
            visit.announce_news();
        }
    }

    /// Runs the tests of a bot on this node.
    ///
    /// # Errors
    /// If the bot does not run here, or has no tests.
    pub async fn test_bot(&self, id: &AgentId) -> Result<Vec<BotTestResult>, Status> {
        let target = self.reach(id).await?;
        let _permit = RUNS.permit(id)?;
        let (definition, variables) = self.definition(&target)?;
        let results = bot_tests::run(&target.assignment, definition, &variables).await;
        let why = "has no tests: add `tests` to its key `bot`";
        Some(results)
            .filter(|it| !it.is_empty())
            .ok_or_else(|| refused(Code::FailedPrecondition, "NOT_SUPPORTED", id, why))
    }
}
