//! Reads from an agent's condition whether another node could serve its customers better.

use fleet_types::NodeId;

use crate::{
    model::Symptom,
    scheduler::condition::{Condition, Reason},
};

/// The state of an agent, as far as another node could change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// No node could do better.
    Serves,
    /// The agent starts or stops, or its node is silent.
    Unknown,
    /// The agent's messages kept failing, and its present host has seen no reply and no such run.
    AwaitsReply,
    /// The agent fails. A channel that connects is a failure only if it lasts.
    Fails(Symptom),
    /// The agent fails in a way that counts only right after a move. Either the agent must not be
    /// started again, or its calls to a model may fail on every node.
    Suspect,
    /// The agent's model fails from this node, and answers another node.
    IsRefused,
    /// The agent's node fails to fetch the HOME from this other node.
    LacksHome(NodeId),
}

impl Service {
    /// Reads a condition. `is_retried` says whether the agent may be started again if it is parked.
    pub fn of(condition: &Condition, is_retried: bool) -> Self {
        let has = |reasons: &[Reason]| condition.find(reasons).is_some();
        let failures =
            [Reason::Parked, Reason::Exited, Reason::StartHindered, Reason::ChannelFailing];
        match () {
            () if has(&[Reason::Stopped, Reason::NodeSilent]) => Self::Unknown,
            () if has(&[Reason::Parked]) && !is_retried => Self::Suspect,
            () if has(&failures) => Self::Fails(Symptom::Other),
            () if has(&[Reason::Unready]) => Self::Fails(Symptom::Unready),
            () if !condition.is_ready() => Self::Unknown,
            () if has(&[Reason::ModelFailing]) => Self::Suspect,
            () if condition.awaits_reply => Self::AwaitsReply,
            () if has(&[Reason::ProgramFailing, Reason::MessagesFailing]) => {
                Self::Fails(Symptom::Messages)
            }
            () if has(&[Reason::ChannelConnecting]) => Self::Fails(Symptom::Connecting),
            () => Self::Serves,
        }
    }

    /// Returns the way in which the agent fails; none unless it is known to fail.
    pub(super) fn symptom(self) -> Option<Symptom> {
        match self {
            Self::Serves | Self::Unknown | Self::AwaitsReply => None,
            Self::Fails(symptom) => Some(symptom),
            Self::Suspect | Self::IsRefused => Some(Symptom::Other),
            Self::LacksHome(_) => Some(Symptom::None),
        }
    }
}
