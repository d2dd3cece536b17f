//! The table of all gRPC methods: who may call each method, and which node answers.
//!
//! The gate of the API listener follows this table. The peer and lease listeners admit only nodes
//! and forward nothing. A test compares the table with the descriptors of all services.

use Answerer::{CalledNode, Leader, LeaderNotViaWorker, LeaderOnOwnConnection};
use Callers::{Anyone, Nodes, Operators, Voters, VotersEvenIfRemoved};

/// The callers that may call a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Callers {
    /// Like [`Operators`], and callers without a certificate: machines that join, and load
    /// balancers.
    Anyone,
    /// People and programs, as far as `auth/rights.rs` allows, and nodes that forward their calls.
    Operators,
    /// Nodes of the cluster.
    Nodes,
    /// Voters, and all nodes until the certificates of operators are ended.
    Voters,
    /// Like [`Voters`], but a worker also admits nodes that it takes for removed. After a recovery,
    /// the worker's list of nodes may be outdated and lack the new leader.
    VotersEvenIfRemoved,
}

/// The node that answers a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answerer {
    /// The called node, whether it leads or not.
    CalledNode,
    /// The leader. A worker forwards the call to a voter, and a voter forwards it to the leader.
    Leader,
    /// The leader, but a worker refuses the call, because the request has the value of a secret.
    LeaderNotViaWorker,
    /// The leader, over a separate connection. The answer lasts for as long as the caller listens,
    /// and occupies one of the limited number of streams of a connection meanwhile.
    LeaderOnOwnConnection,
}

/// The rights and the route of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Method<'a> {
    /// The full gRPC path, `/package.Service/Method`.
    pub(crate) path: &'a str,
    pub(crate) callers: Callers,
    pub(crate) answerer: Answerer,
}

const fn row(path: &str, callers: Callers, answerer: Answerer) -> Method<'_> {
    Method { path, callers, answerer }
}

/// Path of the metrics, the only path of the API listener that is no method of gRPC.
pub const METRICS: &str = "/metrics";

/// All methods that a node serves, on any listener.
pub(crate) const METHODS: &[Method<'static>] = &[
    // The public API.
    row("/fleet.v1.AccessService/OpenConnection", Operators, CalledNode),
    row("/fleet.v1.AccessService/Exec", Operators, CalledNode),
    row("/fleet.v1.AccessService/SendMessage", Operators, CalledNode),
    row("/fleet.v1.AccessService/ListTools", Operators, CalledNode),
    row("/fleet.v1.AccessService/InvokeTool", Operators, CalledNode),
    row("/fleet.v1.AccessService/ResetConfig", Operators, CalledNode),
    row("/fleet.v1.AccessService/LinkChannel", Operators, CalledNode),
    row("/fleet.v1.AccessService/ListWaitingPersons", Operators, CalledNode),
    row("/fleet.v1.AccessService/AdmitPerson", Operators, CalledNode),
    row("/fleet.v1.AccessService/GetActivity", Operators, CalledNode),
    row("/fleet.v1.ConversationService/ListConversations", Operators, CalledNode),
    row("/fleet.v1.ConversationService/GetConversation", Operators, CalledNode),
    row("/fleet.v1.ConversationService/ExportConversations", Operators, CalledNode),
    row("/fleet.v1.ConversationService/TakeOverConversation", Operators, CalledNode),
    row("/fleet.v1.ConversationService/AnswerConversation", Operators, CalledNode),
    row("/fleet.v1.ConversationService/HandBackConversation", Operators, CalledNode),
    row("/fleet.v1.ConversationService/BlockGuest", Operators, CalledNode),
    row("/fleet.v1.ConversationService/UnblockGuest", Operators, CalledNode),
    row("/fleet.v1.ConversationService/EraseGuest", Operators, CalledNode),
    row("/fleet.v1.ConversationService/LinkGuests", Operators, CalledNode),
    row("/fleet.v1.ConversationService/UnlinkGuest", Operators, CalledNode),
    row("/fleet.v1.ConversationService/SayInConversation", Operators, CalledNode),
    row("/fleet.v1.ConversationService/GetConversationFile", Operators, CalledNode),
    row("/fleet.v1.BotService/PutKnowledge", Operators, CalledNode),
    row("/fleet.v1.BotService/ListKnowledge", Operators, CalledNode),
    row("/fleet.v1.BotService/ExportKnowledge", Operators, CalledNode),
    row("/fleet.v1.BotService/DeleteKnowledge", Operators, CalledNode),
    row("/fleet.v1.BotService/SearchKnowledge", Operators, CalledNode),
    row("/fleet.v1.BotService/EmbedKnowledge", Operators, CalledNode),
    row("/fleet.v1.BotService/TestBot", Operators, CalledNode),
    row("/fleet.v1.ActionService/ListActions", Operators, Leader),
    row("/fleet.v1.ActionService/WatchActions", Operators, LeaderOnOwnConnection),
    row("/fleet.v1.AgentService/CreateAgent", Operators, Leader),
    row("/fleet.v1.AgentService/ExplainAgent", Operators, Leader),
    row("/fleet.v1.AgentService/BatchCreateAgents", Operators, Leader),
    row("/fleet.v1.AgentService/PlanAgents", Operators, Leader),
    row("/fleet.v1.AgentService/CreateFleetsAndAgents", Operators, Leader),
    row("/fleet.v1.AgentService/GetAgent", Operators, Leader),
    row("/fleet.v1.AgentService/ListAgents", Operators, Leader),
    row("/fleet.v1.AgentService/MoveAgent", Operators, Leader),
    row("/fleet.v1.AgentService/StartAgent", Operators, Leader),
    row("/fleet.v1.AgentService/StopAgent", Operators, Leader),
    row("/fleet.v1.AgentService/RestartAgent", Operators, Leader),
    row("/fleet.v1.AgentService/DeleteAgent", Operators, Leader),
    row("/fleet.v1.AgentService/BatchDeleteAgents", Operators, Leader),
    row("/fleet.v1.AgentService/TailAgentLogs", Operators, LeaderOnOwnConnection),
    row("/fleet.v1.AgentService/ListWebhooks", Operators, Leader),
    row("/fleet.v1.AgentService/ReplayWebhooks", Operators, Leader),
    row("/fleet.v1.AgentService/DiscardWebhooks", Operators, Leader),
    row("/fleet.v1.AuditService/ListAuditEntries", Operators, Leader),
    row("/fleet.v1.BackupService/CreateBackup", Operators, Leader),
    row("/fleet.v1.BackupService/ConfirmBackup", Operators, Leader),
    row("/fleet.v1.BackupService/SetBackupTarget", Operators, LeaderNotViaWorker),
    row("/fleet.v1.BackupService/ClearBackupTarget", Operators, Leader),
    row("/fleet.v1.BackupService/GetBackupStatus", Operators, Leader),
    row("/fleet.v1.BackupService/StartBackup", Operators, Leader),
    row("/fleet.v1.BackupService/DeleteBackups", Operators, Leader),
    row("/fleet.v1.BackupService/ListBackups", Operators, Leader),
    row("/fleet.v1.BackupService/RestoreHomeFromBackup", Operators, Leader),
    row("/fleet.v1.ChangeService/UpdateAgent", Operators, Leader),
    row("/fleet.v1.ChangeService/UpdateFleet", Operators, Leader),
    row("/fleet.v1.ChangeService/UpdateFleetAndAgents", Operators, Leader),
    row("/fleet.v1.ChangeService/RestartFleet", Operators, Leader),
    row("/fleet.v1.ChangeService/GetChange", Operators, Leader),
    row("/fleet.v1.ChangeService/ListChanges", Operators, Leader),
    row("/fleet.v1.ChangeService/StopChange", Operators, Leader),
    row("/fleet.v1.ChangeService/ResumeChange", Operators, Leader),
    row("/fleet.v1.ChangeService/UndoChange", Operators, Leader),
    row("/fleet.v1.ClusterService/GetClusterStatus", Operators, Leader),
    row("/fleet.v1.ClusterService/ListRuntimes", Operators, Leader),
    row("/fleet.v1.ClusterService/ListVoters", Operators, CalledNode),
    row("/fleet.v1.ClusterService/SetMovePolicy", Operators, Leader),
    row("/fleet.v1.ClusterService/SetPlacementPolicy", Operators, Leader),
    row("/fleet.v1.ClusterService/PlanRebalance", Operators, Leader),
    row("/fleet.v1.ClusterService/StartRebalance", Operators, Leader),
    row("/fleet.v1.DomainService/SetDomain", Operators, Leader),
    row("/fleet.v1.DomainService/GetDomain", Operators, Leader),
    row("/fleet.v1.DomainService/SetLoginProvider", Operators, LeaderNotViaWorker),
    row("/fleet.v1.EventService/ListEvents", Operators, Leader),
    row("/fleet.v1.FleetService/CreateFleet", Operators, Leader),
    row("/fleet.v1.FleetService/GetFleet", Operators, Leader),
    row("/fleet.v1.FleetService/GetFiles", Operators, Leader),
    row("/fleet.v1.FleetService/ListFleets", Operators, Leader),
    row("/fleet.v1.FleetService/DeleteFleet", Operators, Leader),
    row("/fleet.v1.FleetService/PurgeFleet", Operators, Leader),
    row("/fleet.v1.GrantService/CreateGrant", Operators, Leader),
    row("/fleet.v1.GrantService/ListGrants", Operators, Leader),
    row("/fleet.v1.GrantService/RevokeGrant", Operators, Leader),
    row("/fleet.v1.GrantService/ConfirmGrant", Operators, Leader),
    row("/fleet.v1.GrantService/EndCertificates", Operators, Leader),
    row("/fleet.v1.GrantService/GetCaller", Operators, Leader),
    row("/fleet.v1.GrantService/AcceptInvitation", Operators, Leader),
    row("/fleet.v1.HostingService/GetBotForm", Operators, Leader),
    row("/fleet.v1.HostingService/EditBot", Operators, LeaderNotViaWorker),
    row("/fleet.v1.HostingService/UndoBotEdit", Operators, Leader),
    row("/fleet.v1.HostingService/CopyFleet", Operators, Leader),
    row("/fleet.v1.HostingService/SuspendFleet", Operators, Leader),
    row("/fleet.v1.HostingService/ResumeFleet", Operators, Leader),
    row("/fleet.v1.HostingService/ListFleetSummaries", Operators, Leader),
    row("/fleet.v1.HomeService/ListHomes", Operators, Leader),
    row("/fleet.v1.HomeService/AcceptHome", Operators, Leader),
    row("/fleet.v1.HomeService/DismissLoss", Operators, Leader),
    row("/fleet.v1.HomeService/ListHomeFiles", Operators, Leader),
    row("/fleet.v1.HomeService/RemoveHomeFiles", Operators, Leader),
    row("/fleet.v1.HomeService/RestoreHome", Operators, Leader),
    row("/fleet.v1.HomeService/ExportHome", Operators, Leader),
    row("/fleet.v1.HomeService/ImportHome", Operators, Leader),
    row("/fleet.v1.HomeService/ReplaceHome", Operators, Leader),
    row("/fleet.v1.HomeService/UploadHome", Operators, Leader),
    row("/fleet.v1.HomeService/GetImportRules", Operators, Leader),
    row("/fleet.v1.HomeService/PurgeHome", Operators, Leader),
    row("/fleet.v1.JoinService/JoinCluster", Anyone, Leader),
    row("/fleet.v1.JoinService/CheckJoin", Anyone, Leader),
    row("/fleet.v1.ManifestService/PlanManifest", Operators, Leader),
    row("/fleet.v1.ManifestService/ApplyManifest", Operators, LeaderOnOwnConnection),
    row("/fleet.v1.ManifestService/ExportManifest", Operators, Leader),
    row("/fleet.v1.ManifestService/ExportFleet", Operators, LeaderOnOwnConnection),
    row("/fleet.v1.ManifestService/ClaimFleets", Operators, Leader),
    row("/fleet.v1.NodeService/GetNode", Operators, Leader),
    row("/fleet.v1.NodeService/ListNodes", Operators, Leader),
    row("/fleet.v1.NodeService/CordonNode", Operators, Leader),
    row("/fleet.v1.NodeService/UncordonNode", Operators, Leader),
    row("/fleet.v1.NodeService/DrainNode", Operators, Leader),
    row("/fleet.v1.NodeService/ListNodePorts", Operators, Leader),
    row("/fleet.v1.NodeService/RemoveNode", Operators, Leader),
    row("/fleet.v1.NodeService/PromoteNode", Operators, Leader),
    row("/fleet.v1.NodeService/DemoteNode", Operators, Leader),
    row("/fleet.v1.NodeService/ConfirmNodeDead", Operators, Leader),
    row("/fleet.v1.NodeService/PlanNodeLoss", Operators, Leader),
    row("/fleet.v1.NodeService/GetLastLoss", Operators, Leader),
    row("/fleet.v1.NodeService/HoldNode", Operators, Leader),
    row("/fleet.v1.NodeService/ReleaseNode", Operators, Leader),
    row("/fleet.v1.NotifierService/CreateNotifier", Operators, LeaderNotViaWorker),
    row("/fleet.v1.NotifierService/ListNotifiers", Operators, Leader),
    row("/fleet.v1.NotifierService/TestNotifier", Operators, Leader),
    row("/fleet.v1.NotifierService/DeleteNotifier", Operators, Leader),
    row("/fleet.v1.ScheduleService/SetSchedule", Operators, Leader),
    row("/fleet.v1.ScheduleService/ListSchedules", Operators, Leader),
    row("/fleet.v1.ScheduleService/PauseSchedule", Operators, Leader),
    row("/fleet.v1.ScheduleService/RunSchedule", Operators, Leader),
    row("/fleet.v1.ScheduleService/DeleteSchedule", Operators, Leader),
    row("/fleet.v1.SecretService/SetSecret", Operators, LeaderNotViaWorker),
    row("/fleet.v1.SecretService/ReplaceSealingKey", Operators, LeaderNotViaWorker),
    row("/fleet.v1.SecretService/ListSecrets", Operators, Leader),
    row("/fleet.v1.SecretService/DeleteSecret", Operators, Leader),
    row("/fleet.v1.TaskService/SubmitTask", Operators, Leader),
    row("/fleet.v1.TaskService/GetTask", Operators, Leader),
    row("/fleet.v1.TaskService/WaitForTask", Operators, LeaderOnOwnConnection),
    row("/fleet.v1.TaskService/ListTasks", Operators, Leader),
    row("/fleet.v1.TaskService/UploadTaskFiles", Operators, Leader),
    row("/fleet.v1.TaskService/GetTaskResult", Operators, Leader),
    row("/fleet.v1.TaskService/ListTaskFiles", Operators, Leader),
    row("/fleet.v1.TaskService/GetTaskLog", Operators, Leader),
    row("/fleet.v1.TaskService/CancelTask", Operators, Leader),
    row("/fleet.v1.TaskService/ApproveTask", Operators, Leader),
    row("/fleet.v1.TaskService/DeclineTask", Operators, Leader),
    row("/fleet.v1.TaskService/RetryTask", Operators, Leader),
    row("/fleet.v1.TaskService/CancelTasks", Operators, Leader),
    row("/fleet.v1.TaskService/RetryTasks", Operators, Leader),
    row("/fleet.v1.TaskService/ListRecipients", Operators, Leader),
    row("/fleet.v1.TokenService/CreateToken", Operators, Leader),
    row("/fleet.v1.TokenService/ListTokens", Operators, Leader),
    row("/fleet.v1.TokenService/RevokeToken", Operators, Leader),
    row("/fleet.v1.UsageService/ListUsage", Operators, Leader),
    row("/fleet.v1.WaitService/WaitForAgents", Operators, LeaderOnOwnConnection),
    row("/fleet.v1.WaitService/WaitForChange", Operators, LeaderOnOwnConnection),
    row("/fleet.v1.WaitService/WaitForPurge", Operators, LeaderOnOwnConnection),
    row("/fleet.v1.WaitService/WatchWait", Operators, LeaderOnOwnConnection),
    row("/fleet.v1.WatchService/Watch", Operators, LeaderOnOwnConnection),
    // Health and reflection.
    row("/grpc.health.v1.Health/Check", Anyone, CalledNode),
    row("/grpc.health.v1.Health/Watch", Operators, CalledNode),
    row("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Operators, CalledNode),
    row("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", Operators, CalledNode),
    // Calls between nodes. Those with much data use the API listener, because they would delay
    // consensus on the peer listener.
    row("/fleet.internal.home.v1.HomeCopyService/Sync", Nodes, CalledNode),
    row("/fleet.internal.home.v1.HomeCopyService/ConfirmCopies", Nodes, CalledNode),
    row("/fleet.internal.home.v1.HomeCopyService/UpdateCopy", Nodes, CalledNode),
    row("/fleet.internal.home.v1.HomeCopyService/FetchBuild", Nodes, CalledNode),
    row("/fleet.internal.host.v1.ActionLogService/ReadActions", Voters, CalledNode),
    row("/fleet.internal.host.v1.AgentHostService/Assign", Voters, CalledNode),
    row("/fleet.internal.host.v1.AgentHostService/WatchObserved", Voters, CalledNode),
    row("/fleet.internal.host.v1.AgentHostService/SyncHomes", Voters, CalledNode),
    row("/fleet.internal.host.v1.AgentHostService/SyncBuilds", Voters, CalledNode),
    row("/fleet.internal.host.v1.AgentHostService/ListPoints", Voters, CalledNode),
    row("/fleet.internal.host.v1.AgentHostService/TidyHome", Voters, CalledNode),
    row("/fleet.internal.host.v1.AgentHostService/RestorePoint", Voters, CalledNode),
    row("/fleet.internal.host.v1.AgentHostService/ExportHome", Voters, CalledNode),
    row("/fleet.internal.host.v1.AgentHostService/ImportHome", Voters, CalledNode),
    row("/fleet.internal.host.v1.AgentHostService/CheckRepository", Voters, CalledNode),
    row("/fleet.internal.host.v1.AgentHostService/BackUpHomes", Voters, CalledNode),
    row("/fleet.internal.host.v1.AgentHostService/DownloadHome", Voters, CalledNode),
    row("/fleet.internal.host.v1.AgentHostService/DropBackupFiles", Voters, CalledNode),
    row("/fleet.internal.host.v1.AttemptService/RunAttempt", Voters, CalledNode),
    row("/fleet.internal.host.v1.AttemptService/SecureHome", Voters, CalledNode),
    row("/fleet.internal.host.v1.AttemptService/ReadTaskLog", Voters, CalledNode),
    row("/fleet.internal.host.v1.AttemptService/ReadWork", Voters, CalledNode),
    row("/fleet.internal.host.v1.InboxService/CheckPath", Nodes, CalledNode),
    row("/fleet.internal.host.v1.InboxService/StoreRequest", Nodes, CalledNode),
    row("/fleet.internal.host.v1.InboxService/ReportFailures", Nodes, CalledNode),
    row("/fleet.internal.host.v1.InboxService/HoldCall", Nodes, CalledNode),
    row("/fleet.internal.host.v1.InboxService/DropCalls", Nodes, CalledNode),
    row("/fleet.internal.host.v1.InboxService/RecordErasure", Nodes, CalledNode),
    row("/fleet.internal.host.v1.InboxService/RecordProtection", Nodes, CalledNode),
    row("/fleet.internal.host.v1.InboxService/ListErasures", Nodes, CalledNode),
    row("/fleet.internal.host.v1.LeaderService/GetRevision", Voters, CalledNode),
    row("/fleet.internal.host.v1.LeaderService/RecordAccess", Voters, CalledNode),
    row("/fleet.internal.host.v1.LogService/TailLogs", Voters, CalledNode),
    row("/fleet.internal.host.v1.MachineService/ReadLoad", Voters, CalledNode),
    row("/fleet.internal.host.v1.MachineService/TryPorts", Nodes, CalledNode),
    row("/fleet.internal.host.v1.MachineService/Echo", Nodes, CalledNode),
    row("/fleet.internal.host.v1.MachineService/TryNode", Voters, CalledNode),
    row("/fleet.internal.host.v1.MachineService/TryProviders", Voters, CalledNode),
    row("/fleet.internal.host.v1.MachineService/GetSchema", Voters, CalledNode),
    row("/fleet.internal.host.v1.MachineService/GetReadiness", Nodes, CalledNode),
    row("/fleet.internal.host.v1.ModelEntryService/SetRoutes", Voters, CalledNode),
    row("/fleet.internal.host.v1.ModelEntryService/ReadCounters", Voters, CalledNode),
    row("/fleet.internal.host.v1.ModelEntryService/TryModel", Voters, CalledNode),
    row("/fleet.internal.host.v1.ModelEntryService/MakeCall", Voters, CalledNode),
    row("/fleet.internal.host.v1.ModelEntryService/TellOutcome", Voters, CalledNode),
    row("/fleet.internal.host.v1.RegistrationService/RenewCertificate", Nodes, CalledNode),
    row("/fleet.internal.host.v1.RegistrationService/Register", Nodes, CalledNode),
    row("/fleet.internal.host.v1.RegistrationService/TellNews", Nodes, CalledNode),
    row("/fleet.internal.host.v1.RegistrationService/TakeOffice", Nodes, CalledNode),
    row("/fleet.internal.host.v1.RegistrationService/ExchangeKeys", Voters, CalledNode),
    row("/fleet.internal.host.v1.RegistrationService/Meet", VotersEvenIfRemoved, CalledNode),
    row("/fleet.internal.host.v1.RouteService/FindAgent", Nodes, CalledNode),
    row("/fleet.internal.host.v1.ShutdownService/ShutDown", Nodes, CalledNode),
    row("/fleet.internal.host.v1.SiteService/GetSite", Nodes, CalledNode),
    row("/fleet.internal.host.v1.SiteService/GetChallenge", Nodes, CalledNode),
    row("/fleet.internal.host.v1.SiteService/BeginLogin", Nodes, CalledNode),
    row("/fleet.internal.host.v1.SiteService/FinishLogin", Nodes, CalledNode),
    row("/fleet.internal.host.v1.SiteService/EndLogin", Nodes, CalledNode),
    row("/fleet.internal.host.v1.TaskFileService/WriteUpload", Voters, CalledNode),
    row("/fleet.internal.host.v1.TaskFileService/CommitUpload", Voters, CalledNode),
    row("/fleet.internal.host.v1.TaskFileService/ListInputs", Voters, CalledNode),
    row("/fleet.internal.host.v1.TaskFileService/RetainInputs", Voters, CalledNode),
    row("/fleet.internal.host.v1.TaskFileService/ReadArchive", Voters, CalledNode),
    row("/fleet.internal.host.v1.TaskFileService/FillFolder", Voters, CalledNode),
    row("/fleet.internal.lease.v1.LeaseService/Renew", Nodes, CalledNode),
    row("/fleet.internal.lease.v1.LeaseService/ReportFault", Nodes, CalledNode),
    row("/fleet.internal.lease.v1.LeaseService/StoreLists", Nodes, CalledNode),
    row("/fleet.internal.raft.v1.RaftService/AppendEntries", Voters, CalledNode),
    row("/fleet.internal.raft.v1.RaftService/RequestVote", Voters, CalledNode),
    row("/fleet.internal.raft.v1.RaftService/InstallSnapshot", Voters, CalledNode),
    row("/fleet.internal.raft.v1.RaftService/TransferLeader", Voters, CalledNode),
];

impl<'a> Method<'a> {
    /// Returns the row of a path, or the rules for a path that the table lacks.
    pub(crate) fn of(path: &'a str) -> Self {
        let known = METHODS.iter().find(|method| method.path == path);
        known.copied().unwrap_or_else(|| Self::unknown(path))
    }

    /// Returns the rules for a path that the table lacks. Only operators may call such a path.
    ///
    /// During an upgrade the leader may know a public method that this node does not know, so such
    /// a call is forwarded, unless the called node answers other methods of the same service. This
    /// node answers all other paths with `UNIMPLEMENTED`. It must not forward them, because a
    /// forwarded call has the certificate of a node and could reach a method for nodes.
    fn unknown(path: &'a str) -> Self {
        let is_local = |method: &Method<'_>| {
            method.answerer == CalledNode && service(method.path) == service(path)
        };
        let is_public = path.starts_with("/fleet.v1.") && !METHODS.iter().any(is_local);
        let is_for_leader = is_public || path == METRICS;
        row(path, Operators, if is_for_leader { Leader } else { CalledNode })
    }
}

/// Returns whether the request of the method at a path has the value of a secret.
pub fn takes_secret(path: &str) -> bool {
    Method::of(path).answerer == LeaderNotViaWorker
}

/// Returns a path without the name of its method.
fn service(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(service, _)| service)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;
    use prost_types::FileDescriptorSet;

    use super::*;

    /// Returns the paths of all methods of the services that a node serves.
    fn described_paths() -> BTreeSet<String> {
        let descriptors = [
            fleet_proto::DESCRIPTORS,
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
        ];
        let files = descriptors.map(|bytes| FileDescriptorSet::decode(bytes).unwrap().file);
        let mut paths = BTreeSet::new();
        for file in files.iter().flatten() {
            for service in &file.service {
                let prefix = format!("/{}.{}", file.package(), service.name());
                paths.extend(service.method.iter().map(|it| format!("{prefix}/{}", it.name())));
            }
        }
        paths
    }

    #[test]
    fn every_method_has_one_row_and_every_row_a_method() {
        let described = described_paths();
        let listed: BTreeSet<String> = METHODS.iter().map(|it| it.path.to_owned()).collect();
        let missing: Vec<&String> = described.difference(&listed).collect();
        assert!(missing.is_empty(), "add rows to METHODS for {missing:?}");
        let stale: Vec<&String> = listed.difference(&described).collect();
        assert!(stale.is_empty(), "no service has these methods of METHODS: {stale:?}");
        assert_eq!(listed.len(), METHODS.len(), "a method has two rows");
    }

    #[test]
    fn internal_methods_are_for_nodes_and_never_forwarded() {
        for method in METHODS {
            let is_internal = method.path.starts_with("/fleet.internal.");
            let is_for_nodes = matches!(method.callers, Nodes | Voters | VotersEvenIfRemoved);
            assert_eq!(is_for_nodes, is_internal, "{method:?}");
            assert!(!is_internal || method.answerer == CalledNode, "{method:?}");
        }
    }

    #[test]
    fn only_joining_and_the_health_check_need_no_certificate() {
        let open = METHODS.iter().filter(|it| it.callers == Anyone).map(|it| it.path);
        let expected = [
            "/fleet.v1.JoinService/JoinCluster",
            "/fleet.v1.JoinService/CheckJoin",
            "/grpc.health.v1.Health/Check",
        ];
        assert_eq!(open.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn an_unknown_path_is_for_operators_and_forwarded_only_if_a_leader_may_know_it() {
        for (path, answerer) in [
            ("/fleet.v1.AgentService/Later", Leader),
            ("/fleet.v1.LaterService/Later", Leader),
            ("/fleet.v1.JoinService/Later", Leader),
            ("/fleet.v1.AccessService/Later", CalledNode),
            ("/fleet.internal.later.v1.LaterService/Later", CalledNode),
            ("/grpc.health.v1.Health/Later", CalledNode),
            ("/", CalledNode),
        ] {
            assert_eq!(Method::of(path), row(path, Operators, answerer));
        }
    }
}
