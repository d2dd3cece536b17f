//! The numbers under which enums without fields are stored. A number never changes its meaning.

use fleet_core::{
    commands::{Admission, CallStep, WebhookStep, WritesNote},
    model::{
        AttemptEnd, Audience, Cause, ChangeState, ConditionKind, Cost, Desired, GrantRole,
        HomeMode, Idle, LifeStep, Lifecycle, ModelApi, MoveRule, Network, NodeStatus,
        PendingReason, Phase, ProtectionKind, PurgeStage, ReplacementStage, Right, Role, RoleCause,
        Schedulable, Standing, Symptom, TaskReason, TaskState, WebhookFate, WebhookStage,
    },
};
use fleet_types::AgentClass;

use super::{Malformed, Result, pair::Stored};

/// Pairs the variants of an enum with their numbers. An error names `$what`.
macro_rules! coded {
    ($plain:ty, $what:literal, $($code:literal => $variant:ident),+) => {
        impl Stored<u32> for $plain {
            fn put(&self) -> u32 {
                match self { $(Self::$variant => $code),+ }
            }

            fn get(code: u32) -> Result<Self> {
                match code { $($code => Ok(Self::$variant),)+ _ => Err(Malformed::Field($what)) }
            }
        }
    };
}

coded!(Admission, "admission", 0 => Unchecked, 1 => Overcommit, 2 => SurviveLoss);
coded!(AgentClass, "class", 0 => Strict, 1 => Sticky, 2 => Pinned);
coded!(AttemptEnd, "end of an attempt",
    1 => Replied, 2 => Failed, 3 => ProcessGone, 4 => NodeLost, 5 => Stopped, 6 => Undelivered,
    50 => FilesMissing);
coded!(Audience, "audience", 0 => Me, 1 => Invited, 2 => Everyone);
coded!(CallStep, "step of a call",
    1 => Leaving, 2 => NotSent, 3 => Done, 4 => Failed, 5 => Unknown);
coded!(Cause, "cause",
    1 => Operator, 2 => Drain, 3 => Rebalance, 4 => UnfitNode, 5 => PortsTaken, 6 => DrainOverdue,
    7 => Shutdown, 8 => Choice, 9 => SickNode, 10 => Failure);
coded!(ChangeState, "state of a change",
    1 => Running, 2 => Done, 3 => Stopped, 4 => Replaced, 5 => Undone);
coded!(ConditionKind, "kind of a condition",
    1 => DiskFailed, 2 => Unreachable, 3 => PacketsLost, 4 => DiskFull, 5 => ProviderUnreachable,
    6 => RuntimeMissing, 7 => DiskSlow);
coded!(Cost, "cost of a change", 1 => None, 2 => Restart, 3 => Move, 4 => Live);
coded!(Desired, "desired state", 1 => Running, 2 => Stopped);
coded!(GrantRole, "role of a grant",
    1 => Viewer, 2 => Caller, 3 => Operator, 4 => Deployer, 5 => Admin, 6 => Owner,
    7 => Provisioner);
coded!(HomeMode, "mode of HOME", 1 => Follow, 2 => Exact, 3 => Local, 4 => Loose);
coded!(Idle, "treatment of an idle agent", 1 => Stay, 2 => Doze, 3 => Sleep, 4 => Stop);
coded!(LifeStep, "step of a fleet", 1 => Ready, 2 => Suspended, 3 => Resumed, 4 => Purged);
coded!(Lifecycle, "lifecycle", 1 => Live, 2 => Deleting);
coded!(ModelApi, "format of a route",
    1 => OpenAi, 2 => Anthropic, 3 => Gemini, 4 => Http, 5 => Tcp);
coded!(MoveRule, "move rule", 1 => Automatic, 2 => Always, 3 => Never);
coded!(Network, "network", 0 => All, 1 => Internet, 2 => Local);
coded!(NodeStatus, "node status", 1 => Joining, 2 => Active, 3 => Fenced);
coded!(PendingReason, "pending reason",
    1 => NoNode, 2 => NoRuntime, 3 => NoPorts, 4 => MovesPaused, 5 => NoFitNode, 6 => NoLabels,
    7 => NoMemory, 8 => NoCpu, 9 => OldRuntime, 10 => NotApart, 11 => RoomKept, 12 => HomeOld,
    13 => HomeAway, 14 => NodesAwaited, 15 => NoVersion, 16 => NoSandbox);
coded!(Phase, "phase of a node", 0 => Sound, 1 => Sick, 2 => Lost, 3 => Probation);
coded!(ProtectionKind, "protection", 1 => Block, 2 => OptOut, 3 => Unlink);
coded!(PurgeStage, "stage of a purge", 0 => Idle, 1 => Records, 2 => Nodes);
coded!(ReplacementStage, "stage of a replacement",
    1 => Installing, 2 => Copying, 3 => Done, 4 => Uncopied, 5 => Failed);
coded!(Right, "right", 1 => Conversations, 2 => Edit, 3 => Approve);
coded!(Role, "role", 1 => Voter, 2 => Worker);
coded!(RoleCause, "role cause",
    1 => Operator, 2 => VoterGone, 3 => Gone, 4 => TooFew, 5 => TooMany, 6 => Spread);
coded!(Schedulable, "schedulable", 1 => Open, 2 => Cordoned, 3 => Draining);
coded!(Standing, "standing of a node", 0 => Trusted, 1 => Avoided, 2 => Closed);
coded!(Symptom, "symptom", 0 => None, 1 => Connecting, 2 => Unready, 3 => Other, 4 => Messages);
coded!(TaskReason, "reason of a task",
    1 => AgentFailed, 2 => AgentEnded, 3 => NodeLost, 4 => TimedOut, 5 => Interrupted,
    6 => DeadlinePassed, 7 => PredecessorFailed, 8 => Cancelled, 9 => ParentFailed,
    10 => AgentDeleted, 11 => Recovered, 50 => FilesMissing, 61 => Declined, 62 => GuestGone,
    63 => ToolFailed, 64 => OutcomeUnknown);
coded!(TaskState, "state of a task",
    1 => Waiting, 2 => Running, 3 => Succeeded, 4 => Failed, 5 => Cancelled);
coded!(WebhookFate, "fate of a webhook", 1 => Delivered, 2 => Dropped, 3 => Expired);
coded!(WebhookStage, "stage of a webhook", 0 => Queued, 1 => Deferred, 2 => Kept);
coded!(WebhookStep, "step of a webhook", 1 => Defer, 2 => Keep, 3 => Replay, 4 => Discard);
coded!(WritesNote, "note on writes", 1 => Uncopied, 2 => Copied, 3 => Dismissed);
