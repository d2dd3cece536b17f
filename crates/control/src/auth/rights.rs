//! The table of what each role may call. A method that the table lacks needs the role admin.

use std::{collections::BTreeSet, sync::LazyLock};

use fleet_core::model::{
    GrantRole::{self, Admin, Caller as Sender, Deployer, Operator, Owner, Provisioner, Viewer},
    Provisioning, Right, fleet_in,
};
use fleet_proto::error::status;
use tonic::{Code, Status};

use self::Scope::{Cluster, Listed, Named};
use super::caller::Caller;
use crate::network::methods::{Callers, METHODS, METRICS};

/// The roles that may call a method. Admins may call every method.
type Roles = &'static [GrantRole];

const ANY: Roles = &[Viewer, Sender, Owner, Operator, Deployer];
/// Finds agents, which every role needs.
const FIND: Roles = ANY;
const READ: Roles = &[Viewer, Operator, Deployer];
const SEND: Roles = &[Sender, Deployer];
const STEER: Roles = &[Operator, Deployer];
/// Ends or repeats tasks. The role caller reaches only its own tasks.
const SEND_OR_STEER: Roles = &[Sender, Operator, Deployer];
const OPERATE: Roles = &[Operator];
const DEPLOY: Roles = &[Deployer];
const READ_OR_OWN: Roles = &[Viewer, Owner, Operator, Deployer];
const SEND_OR_OWN: Roles = &[Sender, Owner, Deployer];
const STEER_OR_OWN: Roles = &[Owner, Operator, Deployer];
const OWN: Roles = &[Owner, Deployer];
const PROVISION: Roles = &[Provisioner];

/// The part of the cluster that a method concerns, which matters for a grant that names fleets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// The fleets that the request names. The grant must cover all of them.
    Named,
    /// Like [`Named`], but the request may name no fleet. The service then leaves out what belongs
    /// to other fleets.
    Listed,
    /// The whole cluster, so the grant must name no fleet.
    Cluster,
}

/// Methods of `fleet.v1`, each with the roles that may call it.
const RIGHTS: &[(&str, Roles, Scope)] = &[
    ("AccessService/OpenConnection", DEPLOY, Named),
    ("AccessService/Exec", DEPLOY, Named),
    ("AccessService/ListTools", DEPLOY, Named),
    ("AccessService/InvokeTool", DEPLOY, Named),
    ("AccessService/ResetConfig", DEPLOY, Named),
    ("AccessService/SendMessage", SEND_OR_OWN, Named),
    ("AccessService/LinkChannel", OWN, Named),
    ("AccessService/ListWaitingPersons", OWN, Named),
    ("AccessService/AdmitPerson", OWN, Named),
    ("AccessService/GetActivity", READ_OR_OWN, Named),
    ("ActionService/ListActions", STEER_OR_OWN, Named),
    ("ActionService/WatchActions", STEER_OR_OWN, Named),
    ("AgentService/ListAgents", FIND, Listed),
    ("AgentService/GetAgent", FIND, Named),
    ("AgentService/ExplainAgent", READ, Named),
    ("AgentService/MoveAgent", STEER, Named),
    ("AgentService/StartAgent", STEER_OR_OWN, Named),
    ("AgentService/StopAgent", STEER_OR_OWN, Named),
    ("AgentService/RestartAgent", STEER_OR_OWN, Named),
    ("AgentService/TailAgentLogs", STEER_OR_OWN, Named),
    ("AgentService/ListWebhooks", READ_OR_OWN, Named),
    ("AgentService/ReplayWebhooks", STEER_OR_OWN, Named),
    ("AgentService/DiscardWebhooks", STEER_OR_OWN, Named),
    ("AgentService/CreateAgent", DEPLOY, Named),
    ("AgentService/BatchCreateAgents", DEPLOY, Named),
    ("AgentService/PlanAgents", DEPLOY, Named),
    ("AgentService/CreateFleetsAndAgents", DEPLOY, Named),
    ("AgentService/DeleteAgent", DEPLOY, Named),
    ("AgentService/BatchDeleteAgents", DEPLOY, Named),
    ("BackupService/GetBackupStatus", READ, Cluster),
    ("BackupService/StartBackup", OPERATE, Cluster),
    ("BackupService/ListBackups", OPERATE, Cluster),
    ("BackupService/RestoreHomeFromBackup", DEPLOY, Named),
    ("ChangeService/GetChange", READ, Named),
    ("ChangeService/ListChanges", READ, Named),
    ("ChangeService/RestartFleet", STEER, Named),
    ("ChangeService/StopChange", STEER, Named),
    ("ChangeService/ResumeChange", STEER, Named),
    ("ChangeService/UpdateAgent", DEPLOY, Named),
    ("ChangeService/UpdateFleet", DEPLOY, Named),
    ("ChangeService/UpdateFleetAndAgents", DEPLOY, Named),
    ("ChangeService/UndoChange", DEPLOY, Named),
    ("ClusterService/GetClusterStatus", READ_OR_OWN, Listed),
    ("ClusterService/ListRuntimes", READ, Listed),
    ("ClusterService/PlanRebalance", READ, Cluster),
    ("ClusterService/SetMovePolicy", OPERATE, Cluster),
    ("ClusterService/StartRebalance", OPERATE, Cluster),
    ("ConversationService/ListConversations", OWN, Named),
    ("ConversationService/GetConversation", OWN, Named),
    ("ConversationService/ExportConversations", OWN, Named),
    ("ConversationService/TakeOverConversation", OWN, Named),
    ("ConversationService/AnswerConversation", OWN, Named),
    ("ConversationService/HandBackConversation", OWN, Named),
    ("ConversationService/SayInConversation", OWN, Named),
    ("ConversationService/GetConversationFile", OWN, Named),
    ("BotService/PutKnowledge", OWN, Named),
    ("BotService/ListKnowledge", OWN, Named),
    ("BotService/ExportKnowledge", OWN, Named),
    ("BotService/DeleteKnowledge", OWN, Named),
    ("BotService/SearchKnowledge", OWN, Named),
    ("BotService/EmbedKnowledge", OWN, Named),
    ("BotService/TestBot", OWN, Named),
    ("ConversationService/BlockGuest", OWN, Named),
    ("ConversationService/UnblockGuest", OWN, Named),
    ("ConversationService/EraseGuest", OWN, Named),
    ("ConversationService/LinkGuests", OWN, Named),
    ("ConversationService/UnlinkGuest", OWN, Named),
    ("EventService/ListEvents", READ_OR_OWN, Listed),
    ("FleetService/ListFleets", READ_OR_OWN, Listed),
    ("FleetService/GetFleet", READ_OR_OWN, Named),
    ("FleetService/CreateFleet", DEPLOY, Named),
    ("FleetService/GetFiles", DEPLOY, Named),
    ("FleetService/DeleteFleet", DEPLOY, Named),
    ("FleetService/PurgeFleet", PROVISION, Named),
    // The state machine checks the grants that a provisioner creates and revokes.
    ("GrantService/CreateGrant", PROVISION, Listed),
    ("GrantService/ListGrants", PROVISION, Listed),
    ("GrantService/RevokeGrant", PROVISION, Listed),
    ("GrantService/GetCaller", ANY, Listed),
    ("GrantService/AcceptInvitation", ANY, Listed),
    ("HomeService/ListHomes", READ, Named),
    ("HomeService/GetImportRules", DEPLOY, Listed),
    ("HomeService/AcceptHome", DEPLOY, Named),
    ("HomeService/DismissLoss", DEPLOY, Named),
    ("HomeService/RestoreHome", DEPLOY, Named),
    ("HomeService/ExportHome", DEPLOY, Named),
    ("HomeService/ImportHome", DEPLOY, Named),
    ("HomeService/ReplaceHome", DEPLOY, Named),
    ("HomeService/UploadHome", DEPLOY, Named),
    ("HomeService/ListHomeFiles", DEPLOY, Named),
    ("HomeService/RemoveHomeFiles", DEPLOY, Named),
    ("HomeService/PurgeHome", DEPLOY, Named),
    ("HostingService/ListFleetSummaries", READ_OR_OWN, Listed),
    ("HostingService/CopyFleet", PROVISION, Named),
    ("HostingService/SuspendFleet", PROVISION, Named),
    ("HostingService/ResumeFleet", PROVISION, Named),
    ("HostingService/GetBotForm", OWN, Named),
    ("HostingService/EditBot", OWN, Named),
    ("HostingService/UndoBotEdit", OWN, Named),
    // Each step of a manifest passes the gate again, as a call that names its fleet.
    ("ManifestService/PlanManifest", DEPLOY, Listed),
    ("ManifestService/ApplyManifest", DEPLOY, Listed),
    ("ManifestService/ExportManifest", DEPLOY, Listed),
    ("ManifestService/ExportFleet", DEPLOY, Named),
    ("ManifestService/ClaimFleets", DEPLOY, Named),
    ("NodeService/GetNode", READ, Listed),
    ("NodeService/ListNodes", READ, Listed),
    ("NodeService/ListNodePorts", READ, Cluster),
    ("NodeService/PlanNodeLoss", READ, Cluster),
    ("NodeService/GetLastLoss", READ, Cluster),
    ("NodeService/CordonNode", OPERATE, Cluster),
    ("NodeService/UncordonNode", OPERATE, Cluster),
    ("NodeService/DrainNode", OPERATE, Cluster),
    ("NodeService/RemoveNode", OPERATE, Cluster),
    ("NodeService/ConfirmNodeDead", OPERATE, Cluster),
    ("NodeService/HoldNode", OPERATE, Cluster),
    ("NodeService/ReleaseNode", OPERATE, Cluster),
    ("ScheduleService/ListSchedules", READ_OR_OWN, Listed),
    ("ScheduleService/PauseSchedule", STEER, Named),
    ("ScheduleService/RunSchedule", STEER, Named),
    ("ScheduleService/SetSchedule", DEPLOY, Named),
    ("ScheduleService/DeleteSchedule", DEPLOY, Named),
    ("SecretService/ListSecrets", READ, Listed),
    ("SecretService/SetSecret", DEPLOY, Named),
    ("SecretService/DeleteSecret", DEPLOY, Named),
    ("TaskService/ListRecipients", FIND, Listed),
    ("TaskService/ListTasks", ANY, Listed),
    ("TaskService/GetTask", ANY, Named),
    ("TaskService/WaitForTask", ANY, Named),
    ("TaskService/SubmitTask", SEND, Named),
    ("TaskService/GetTaskLog", SEND_OR_OWN, Named),
    ("TaskService/UploadTaskFiles", SEND, Named),
    ("TaskService/GetTaskResult", SEND_OR_OWN, Named),
    ("TaskService/ListTaskFiles", SEND_OR_OWN, Named),
    ("TaskService/ApproveTask", OWN, Named),
    ("TaskService/DeclineTask", OWN, Named),
    ("TaskService/CancelTask", SEND_OR_STEER, Named),
    ("TaskService/RetryTask", SEND_OR_STEER, Named),
    ("TaskService/CancelTasks", SEND_OR_STEER, Listed),
    ("TaskService/RetryTasks", SEND_OR_STEER, Listed),
    ("UsageService/ListUsage", READ_OR_OWN, Listed),
    ("WaitService/WaitForAgents", FIND, Named),
    ("WaitService/WaitForChange", READ, Named),
    ("WaitService/WaitForPurge", DEPLOY, Named),
    ("WaitService/WatchWait", ANY, Named),
    ("WatchService/Watch", READ, Listed),
];

/// Beginnings of the methods of deployers that a provisioner may call, too. It also has all methods
/// of owners and callers, because it can grant those roles.
///
/// The list lacks `DeleteFleet`, whose remains would escape the provisioner's number of fleets.
const PROVISIONING: &[&str] = &[
    "AgentService/BatchCreateAgents",
    "AgentService/BatchDeleteAgents",
    "AgentService/CreateAgent",
    "AgentService/CreateFleetsAndAgents",
    "AgentService/DeleteAgent",
    "AgentService/PlanAgents",
    "ChangeService/",
    "ClusterService/ListRuntimes",
    "FleetService/CreateFleet",
    "FleetService/GetFiles",
    "ManifestService/",
    "ScheduleService/",
    "SecretService/DeleteSecret",
    "SecretService/ListSecrets",
    "SecretService/SetSecret",
    "WaitService/",
];

/// Beginnings of the methods that need a right beside the role.
const FURTHER: &[(&str, Right)] = &[
    ("ConversationService/", Right::Conversations),
    ("ManifestService/ExportFleet", Right::Conversations),
    ("BotService/", Right::Edit),
    ("HostingService/GetBotForm", Right::Edit),
    ("HostingService/EditBot", Right::Edit),
    ("HostingService/UndoBotEdit", Right::Edit),
    ("TaskService/ApproveTask", Right::Approve),
    ("TaskService/DeclineTask", Right::Approve),
];

/// Methods that open an agent, a HOME or the whole state. The audit gets their entries before they
/// begin, because they commit no command that could carry an entry.
const OPENING: [&str; 18] = [
    "EmbedKnowledge",
    "PutKnowledge",
    "DeleteKnowledge",
    "TestBot",
    "UploadHome",
    "LinkChannel",
    "AdmitPerson",
    "OpenConnection",
    "Exec",
    "InvokeTool",
    "ResetConfig",
    "ExportFleet",
    "ExportHome",
    "ImportHome",
    "RemoveHomeFiles",
    "RestoreHome",
    "RestoreHomeFromBackup",
    "CreateBackup",
];

/// Methods with which a person chats or reads an agent's output. They work without a leader, so the
/// audit gets their entries while they run.
pub(super) const VISITING: [&str; 2] = ["SendMessage", "TailAgentLogs"];

/// Methods that an open page repeats. Their calls share entries as those of [`VISITING`] do.
pub(super) const REPEATED: [&str; 8] = [
    "EmbedKnowledge",
    "GetConversationFile",
    "SayInConversation",
    "PutKnowledge",
    "ListConversations",
    "GetConversation",
    "ExportConversations",
    "AnswerConversation",
];

/// Beginnings of the names of the methods that change nothing of the cluster. A task names its
/// submitter itself, and tasks would push all other entries out of the audit.
const READING: [&str; 9] =
    ["Search", "Upload", "Watch", "Get", "List", "Plan", "Explain", "Submit", "Wait"];

/// The time at which the audit gets the entry of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audited {
    Never,
    Before,
    Meanwhile,
    WithItsCommand,
}

/// The rights that one method needs.
pub(super) struct Rights<'a> {
    /// Name of the method, without its service.
    pub(super) action: &'a str,
    pub(super) audited: Audited,
    roles: Roles,
    further: Option<Right>,
    scope: Scope,
    /// True if agents may call the method.
    is_for_agents: bool,
    /// True if provisioners may call the method, even if `roles` lacks them.
    is_for_provisioners: bool,
}

/// The reason why a caller may not call a method for any fleet.
enum Obstacle {
    IsAgent,
    LacksRole,
    LacksRight(Right),
    IsLimited,
}

fn refusal(caller: &Caller, why: &str) -> Status {
    let name = caller.name();
    let message = format!("the grant {name} {why}; ask an admin for another grant");
    status(Code::PermissionDenied, "NOT_ALLOWED", message, &[("subject", &name)])
}

pub(super) fn limited(caller: &Caller, what: &str) -> Status {
    if let Some(Provisioning { prefix, .. }) = caller.provisioning() {
        let why = format!("covers only the fleets that begin with {prefix}, and {what}");
        return refusal(caller, &why);
    }
    let fleets: Vec<&str> = caller.fleets().iter().map(|fleet| fleet.as_str()).collect();
    refusal(caller, &format!("covers only fleet {}, and {what}", fleets.join(", ")))
}

impl Caller {
    /// Refuses a caller whose role may not call the method with this path.
    pub fn check_role_for(&self, path: &str) -> Result<(), Status> {
        Rights::of(path).check_role(self)
    }

    /// Returns the names of the public methods that the caller may call.
    pub fn methods(&self) -> Vec<String> {
        // Each request over HTTP asks for this list.
        static PUBLIC: LazyLock<Vec<Rights<'static>>> = LazyLock::new(|| {
            METHODS
                .iter()
                .filter(|it| it.callers == Callers::Operators && it.path.starts_with("/fleet.v1."))
                .map(|method| Rights::of(method.path))
                .collect()
        });
        let allowed = PUBLIC.iter().filter(|rights| rights.obstacle(self).is_none());
        allowed.map(|rights| rights.action.to_owned()).collect()
    }
}

impl<'a> Rights<'a> {
    /// Returns the rights for the method with this path, `/package.Service/Method`.
    pub(super) fn of(path: &'a str) -> Self {
        let action = path.rsplit('/').next().unwrap_or(path);
        if path == METRICS {
            return Self {
                action,
                audited: Audited::Never,
                roles: READ,
                further: None,
                scope: Cluster,
                is_for_agents: false,
                is_for_provisioners: false,
            };
        }
        let Some(name) = path.strip_prefix("/fleet.v1.") else {
            // Health and reflection tell nothing about fleets.
            let roles = if path.starts_with("/grpc.") { ANY } else { &[] };
            return Self {
                action,
                audited: Audited::Never,
                roles,
                further: None,
                scope: Listed,
                is_for_agents: false,
                is_for_provisioners: !roles.is_empty(),
            };
        };
        let row = RIGHTS.iter().find(|(method, ..)| *method == name);
        let (roles, scope) = row.map_or((&[][..], Cluster), |(_, roles, scope)| (*roles, *scope));
        let audited = if OPENING.contains(&action) || name.starts_with("ConversationService/") {
            Audited::Before
        } else if VISITING.contains(&action) {
            Audited::Meanwhile
        } else if READING.iter().any(|start| action.starts_with(start)) {
            Audited::Never
        } else {
            Audited::WithItsCommand
        };
        // A retry would avoid the limits of delegation, and a filter would reveal names.
        // An approval is a person's word.
        let is_for_agents = name.starts_with("TaskService/")
            && !matches!(action, "RetryTask" | "RetryTasks" | "CancelTasks")
            && !matches!(action, "ApproveTask" | "DeclineTask");
        let further = FURTHER.iter().find(|(start, _)| name.starts_with(start)).map(|it| it.1);
        let is_for_provisioners = roles.iter().any(|role| matches!(role, Owner | Sender))
            || roles.contains(&Deployer) && PROVISIONING.iter().any(|it| name.starts_with(it));
        Self { action, audited, roles, further, scope, is_for_agents, is_for_provisioners }
    }

    fn obstacle(&self, caller: &Caller) -> Option<Obstacle> {
        if matches!(caller, Caller::Agent(_)) && !self.is_for_agents {
            return Some(Obstacle::IsAgent);
        }
        let role: GrantRole = caller.role();
        let is_implied: bool = role == Admin || role == Provisioner && self.is_for_provisioners;
        if !is_implied && !self.roles.contains(&role) {
            return Some(Obstacle::LacksRole);
        }
        if let Some(right) = self.further.filter(|right| !caller.may(*right)) {
            return Some(Obstacle::LacksRight(right));
        }
        (self.scope == Cluster && caller.is_limited()).then_some(Obstacle::IsLimited)
    }

    /// Refuses a caller who may not call the method for any fleet.
    pub(super) fn check_role(&self, caller: &Caller) -> Result<(), Status> {
        let Self { action, roles, .. } = self;
        let Some(obstacle) = self.obstacle(caller) else { return Ok(()) };
        Err(match obstacle {
            Obstacle::IsAgent => {
                super::admission::not_allowed(&format!("agents may not call {action}"))
            }
            Obstacle::LacksRole => {
                let role: &str = caller.role().as_str();
                // A provisioner has fleets of its own, so that role is no way to these fleets.
                let others = roles.iter().filter(|it| **it != Provisioner);
                let needed: Vec<&str> = others.chain(&[Admin]).map(|it| it.as_str()).collect();
                let why =
                    format!("has the role {role}, and {action} needs {}", needed.join(" or "));
                refusal(caller, &why)
            }
            Obstacle::LacksRight(right) => {
                refusal(caller, &format!("lacks `--may {}`, which {action} needs", right.as_str()))
            }
            Obstacle::IsLimited => limited(caller, &format!("{action} concerns the whole cluster")),
        })
    }

    /// Refuses a request that names a fleet outside the caller's grant.
    pub(super) fn check_fleets(
        &self,
        caller: &Caller,
        subjects: &BTreeSet<String>,
    ) -> Result<(), Status> {
        if !caller.is_limited() || matches!(caller, Caller::Agent(_)) {
            return Ok(());
        }
        let named: BTreeSet<&str> = subjects.iter().filter_map(|name| fleet_in(name)).collect();
        let is_covered = |id: &str| {
            (id == "-" && self.scope == Listed) || id.parse().is_ok_and(|it| caller.sees(&it))
        };
        match named.iter().find(|id| !is_covered(id)) {
            Some(other) => Err(limited(caller, &format!("the call names fleet {other:.60}"))),
            None if named.is_empty() && self.scope == Named => {
                Err(limited(caller, "the call names no fleet"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_is_a_public_method() {
        for (name, ..) in RIGHTS {
            let path = format!("/fleet.v1.{name}");
            assert!(
                METHODS.iter().any(|it| it.path == path && it.callers == Callers::Operators),
                "{name}"
            );
        }
        for action in OPENING {
            assert!(METHODS.iter().any(|it| it.path.ends_with(&format!("/{action}"))), "{action}");
        }
    }

    #[test]
    fn a_method_of_a_later_release_needs_an_admin_and_is_audited() {
        let rights = Rights::of("/fleet.v1.AgentService/CloneAgent");
        assert_eq!((rights.roles, rights.audited), (&[][..], Audited::WithItsCommand));
    }
}
