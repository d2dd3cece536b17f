//! The kinds of findings about an agent.

/// The kind of a finding. An earlier kind is more urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The cluster knows of no obstacle. A sleeping agent serves.
    Serving,
    /// The owner has stopped or deleted the agent.
    Stopped,
    /// The agent has no node.
    Pending,
    /// The leader has no current report about the agent.
    Unknown,
    /// The agent's node has not renewed its lease for 45 s.
    NodeSilent,
    /// The agent waits for its start, or is not ready yet.
    Starting,
    /// The agent starts again after an exit that nobody asked for.
    Restarting,
    /// The agent's process has ended, and the node pauses before the next start.
    Exited,
    /// The node could not launch the agent, and tries again.
    StartHindered,
    /// The node no longer starts the agent.
    Parked,
    /// The agent stops for a restart.
    Stopping,
    /// The agent stops for a move.
    Moving,
    /// The agent was ready, and fails its probe now.
    Unready,
    /// The agent has answered no probe for 45 s, and stays ready because its node is busy.
    Unresponsive,
    /// The agent has had work for 45 s, and its node has not woken it yet.
    WaitsToWake,
    /// A budget of the agent or of its fleet is spent.
    BudgetSpent,
    /// A budget in money applies, and the agent's model has no price.
    PriceMissing,
    /// The agent's program keeps failing before it reads its message.
    ProgramFailing,
    /// The agent's messages keep failing.
    MessagesFailing,
    /// The agent's messages keep failing because its calls to a model fail.
    ModelFailing,
    /// A channel does not work.
    ChannelFailing,
    /// A customer's message has made no progress for 60 s.
    MessageUnanswered,
    /// A channel waits for a person to link an account.
    ChannelNotLinked,
    /// A channel is about to connect.
    ChannelConnecting,
    /// The agent's tasks keep failing. It still serves, because the tasks may be at fault.
    TasksFailing,
}

impl Reason {
    /// Returns whether only the leader knows of the finding, so that no host can date it.
    pub fn is_found_by_leader(self) -> bool {
        matches!(
            self,
            Self::Pending
                | Self::Unknown
                | Self::NodeSilent
                | Self::WaitsToWake
                | Self::BudgetSpent
                | Self::PriceMissing
                | Self::ModelFailing
                | Self::TasksFailing
        )
    }
}
