//! Decides how each command changes the state.
//!
//! Each command has a file with its struct, which implements `Apply` (see `command.rs`). The trait
//! gives the rules version that the command needs, and its effect on the state.
//!
//! [`Operation`] below lists the commands. Read a short one such as `agents/delete_agent.rs`
//! first. `apply.rs` calls them.
//!
//! May import: everything except `scheduler`.

pub(crate) mod agents;
pub(crate) mod apply;
pub(crate) mod cluster;
pub(crate) mod command;
pub(crate) mod homes;
pub(crate) mod hosting;
mod replay;
pub(crate) mod rollouts;
pub(crate) mod tasks;
mod weight;

pub use agents::{
    admission::Admission,
    confirm_stopped::ConfirmStopped,
    create_agents::{AgentDraft, CreateAgents},
    create_all::CreateAll,
    create_fleet::CreateFleet,
    delete_agent::DeleteAgent,
    delete_agents::DeleteAgents,
    delete_fleet::DeleteFleet,
    evict_agents::{EvictAgents, Eviction},
    note_troubles::{NoteTroubles, TroubleNote},
    place_agents::PlaceAgents,
    quarantine_ports::QuarantinePorts,
    release_ports::ReleasePorts,
    report_double_run::ReportDoubleRun,
    report_parked::{Parked, ReportParked},
    report_restarted::{ReportRestarted, Restarted},
    report_versions::{InstalledRuntimes, ReportVersions, RunningVersion, older_versions},
    restart_agent::RestartAgent,
    set_agent_desired::SetAgentDesired,
    set_bans::SetBans,
};
pub use apply::{
    Outcome, apply, apply_by, are_ports_taken_anew, are_versions_new, check_create,
    check_create_all, check_drafts, check_register, check_wants, is_parked_anew, is_restarted_anew,
    is_without_version,
};
pub use cluster::{
    access::{
        AcceptInvitation, ConfirmGrant, CreateGrant, EndCertificates, RecordAccess, RevokeGrant,
    },
    admit_node::AdmitNode,
    create_token::CreateToken,
    fence_node::FenceNode,
    hold_node::{HoldChange, HoldNode},
    init_cluster::InitCluster,
    notifiers::{CreateNotifier, DeleteNotifier, RecordTold},
    record_news::RecordNews,
    record_outage::RecordOutage,
    register_node::RegisterNode,
    remove_node::RemoveNode,
    reseal::{Reseal, Resealed},
    revoke_lease::RevokeLease,
    revoke_token::RevokeToken,
    set_health::SetHealth,
    set_move_policy::SetMovePolicy,
    set_node_address::SetNodeAddress,
    set_placement_policy::SetPlacementPolicy,
    set_role::SetRole,
    set_schedulable::SetSchedulable,
    shut_down_node::ShutDownNode,
};
pub(crate) use command::{Apply, Context};
pub use command::{Command, Request};
pub use homes::{
    accept_home::AcceptHome,
    backups::{NoteBackupRun, RequestBackup, SetBackupTarget},
    note_backup::NoteBackup,
    note_newer_states::{NewerState, NoteNewerStates},
    note_writes::{NoteWrites, WritesNote},
    purge_home::{ConfirmPurged, PurgeHome},
    replace_home::{AdvanceReplacement, ReplaceHome},
    report_homes_lost::{LostHome, ReportHomesLost},
    set_copy_lists::{NewList, SetCopyLists},
};
pub use hosting::{
    authority::{check_authority, check_secret_authority},
    bounds::check_end_state,
    edit_bot::EditBot,
    lives::check_no_remains,
    purge_fleet::{ConfirmFleetPurged, ContinuePurge, PurgeFleet, check_not_purging},
    record_erasure::RecordErasure,
    record_protection::RecordProtection,
    record_usage::RecordUsage,
    shares::check_port_share,
    site::{SetLoginSession, SetSite},
    suspension::{SetSuspension, check_not_suspended},
};
pub use replay::{separate_fleets::SeparateFleets, set_compatibility::SetCompatibility};
pub use rollouts::{
    change_fleet::{ChangeFleet, ChangedAgent, Rehearsed, keep_version, latest_change},
    claim_fleets::{ClaimFleets, WantedClaim},
    delete_secret::DeleteSecret,
    roll_agents::{RollAgents, RolledAgent},
    set_secret::SetSecret,
    steer_change::{ChangeStep, SteerChange},
    store_bundles::StoreBundles,
};
pub use tasks::{
    approvals::{AdvanceCall, CallStep, DecideTasks, WithdrawCalls},
    end_telling::EndTelling,
    schedules::{DeleteSchedule, FireSchedule, PauseSchedule, SetSchedule},
    steer_tasks::{CancelTasks, EndAttempt, RetryTasks, StartAttempt, SweepTasks},
    submit_tasks::SubmitTasks,
    webhooks::{CountWebhooks, RemoveWebhook, SteerWebhooks, StoreWebhook, WebhookStep},
};

/// The operations. Each has a file in the folder of its subject.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(strum::IntoStaticStr, strum::VariantNames))]
pub enum Operation {
    /// Creates the cluster and its first node.
    InitCluster(InitCluster),
    /// Creates a join token.
    CreateToken(CreateToken),
    /// Revokes a join token.
    RevokeToken(RevokeToken),
    /// Admits a node that shows a join token.
    AdmitNode(AdmitNode),
    /// Gives a node a lease under a new epoch.
    RegisterNode(RegisterNode),
    /// Ends a node's epoch and places its agents elsewhere.
    FenceNode(FenceNode),
    /// Opens, cordons or drains a node.
    SetSchedulable(SetSchedulable),
    /// Sets the policy for the failover of agents.
    SetMovePolicy(SetMovePolicy),
    /// Sets the policy for the placement of agents and the number of voters.
    SetPlacementPolicy(SetPlacementPolicy),
    /// Gives a node a vote, or takes it.
    SetRole(SetRole),
    /// Gives a node long leases for a time, or ends them.
    HoldNode(HoldNode),
    /// Forgets a node for good.
    RemoveNode(RemoveNode),
    /// Creates a fleet.
    CreateFleet(CreateFleet),
    /// Deletes an empty fleet.
    DeleteFleet(DeleteFleet),
    /// Creates agents and places them.
    CreateAgents(CreateAgents),
    /// Starts or stops an agent.
    SetAgentDesired(SetAgentDesired),
    /// Restarts an agent on its node.
    RestartAgent(RestartAgent),
    /// Deletes an agent.
    DeleteAgent(DeleteAgent),
    /// Places agents that wait for a node.
    PlaceAgents(PlaceAgents),
    /// Confirms that an agent has stopped on its node.
    ConfirmStopped(ConfirmStopped),
    /// Asks agents to leave their nodes.
    EvictAgents(EvictAgents),
    /// Blocks ports that another program listens on, and gives their agent other ports.
    QuarantinePorts(QuarantinePorts),
    /// Releases blocked ports that nothing uses any more.
    ReleasePorts(ReleasePorts),
    /// Records that an agent logged another live copy of its session.
    ReportDoubleRun(ReportDoubleRun),
    /// Records that hosts have parked agents.
    ReportParked(ReportParked),
    /// Records that hosts restart agents after an exit.
    ReportRestarted(ReportRestarted),
    /// Creates fleets and agents together.
    CreateAll(CreateAll),
    /// Deletes several agents.
    DeleteAgents(DeleteAgents),
    /// Allows an agent to start with any copy of its HOME.
    AcceptHome(AcceptHome),
    /// See [`ReplaceHome`].
    ReplaceHome(ReplaceHome),
    /// See [`AdvanceReplacement`].
    AdvanceReplacement(AdvanceReplacement),
    /// Changes the definitions of a fleet and of its agents.
    ChangeFleet(ChangeFleet),
    /// Gives agents their new definitions.
    RollAgents(RollAgents),
    /// Stops, resumes, ends or undoes the change of a fleet.
    SteerChange(SteerChange),
    /// Stores a new value of a secret.
    SetSecret(SetSecret),
    /// See [`Reseal`].
    Reseal(Reseal),
    /// Deletes a secret.
    DeleteSecret(DeleteSecret),
    /// Stores files and variables, to which a following command refers.
    StoreBundles(StoreBundles),
    /// Records that a backup was stored.
    NoteBackup(NoteBackup),
    /// Sets the target of the backups, or switches them off.
    SetBackupTarget(SetBackupTarget),
    /// Asks for a backup to the target.
    RequestBackup(RequestBackup),
    /// Records the result of an attempt to make a backup.
    NoteBackupRun(NoteBackupRun),
    /// Changes the address of a node.
    SetNodeAddress(SetNodeAddress),
    /// Records which versions of runtimes a node has, and which ones its agents run.
    ReportVersions(ReportVersions),
    /// Records that a node has lost the HOMEs of its agents.
    ReportHomesLost(ReportHomesLost),
    /// Deletes an agent, and orders all nodes to erase its files.
    PurgeHome(PurgeHome),
    /// Closes a node whose machine shuts down.
    ShutDownNode(ShutDownNode),
    /// Records that a node has erased the files of purged agents.
    ConfirmPurged(ConfirmPurged),
    /// Creates a grant.
    CreateGrant(CreateGrant),
    /// Revokes a grant.
    RevokeGrant(RevokeGrant),
    /// See [`ConfirmGrant`].
    ConfirmGrant(ConfirmGrant),
    /// Refuses the certificates of operators from now on.
    EndCertificates(EndCertificates),
    /// Switches the separation of fleets on or off.
    SeparateFleets(SeparateFleets),
    /// Switches behaviours of earlier releases on or off. Only old logs have this command.
    SetCompatibility(SetCompatibility),
    /// See [`SetSite`].
    SetSite(SetSite),
    /// See [`SetLoginSession`].
    SetLoginSession(SetLoginSession),
    /// Changes nothing but the audit.
    RecordAccess(RecordAccess),
    /// Records the tokens that agents have used.
    RecordUsage(RecordUsage),
    /// See [`CreateNotifier`].
    CreateNotifier(CreateNotifier),
    /// See [`DeleteNotifier`].
    DeleteNotifier(DeleteNotifier),
    /// See [`RecordTold`].
    RecordTold(RecordTold),
    /// See [`RecordOutage`].
    RecordOutage(RecordOutage),
    /// See [`RecordNews`].
    RecordNews(RecordNews),
    /// See [`SetHealth`].
    SetHealth(SetHealth),
    /// See [`EndTelling`].
    EndTelling(EndTelling),
    /// See [`DecideTasks`].
    DecideTasks(DecideTasks),
    /// See [`AdvanceCall`].
    AdvanceCall(AdvanceCall),
    /// See [`WithdrawCalls`].
    WithdrawCalls(WithdrawCalls),
    /// See [`RecordErasure`].
    RecordErasure(RecordErasure),
    /// See [`RecordProtection`].
    RecordProtection(RecordProtection),
    /// See [`ClaimFleets`].
    ClaimFleets(ClaimFleets),
    /// See [`SetBans`].
    SetBans(SetBans),
    /// See [`NoteTroubles`].
    NoteTroubles(NoteTroubles),
    /// See [`NoteWrites`].
    NoteWrites(NoteWrites),
    /// See [`SetCopyLists`].
    SetCopyLists(SetCopyLists),
    /// See [`NoteNewerStates`].
    NoteNewerStates(NoteNewerStates),
    /// See [`RevokeLease`].
    RevokeLease(RevokeLease),
    /// See [`SubmitTasks`].
    SubmitTasks(SubmitTasks),
    /// See [`StartAttempt`].
    StartAttempt(StartAttempt),
    /// See [`EndAttempt`].
    EndAttempt(EndAttempt),
    /// See [`CancelTasks`].
    CancelTasks(CancelTasks),
    /// See [`RetryTasks`].
    RetryTasks(RetryTasks),
    /// See [`SweepTasks`].
    SweepTasks(SweepTasks),
    /// See [`SetSchedule`].
    SetSchedule(SetSchedule),
    /// See [`PauseSchedule`].
    PauseSchedule(PauseSchedule),
    /// See [`DeleteSchedule`].
    DeleteSchedule(DeleteSchedule),
    /// See [`FireSchedule`].
    FireSchedule(FireSchedule),
    /// See [`StoreWebhook`].
    StoreWebhook(StoreWebhook),
    /// See [`RemoveWebhook`].
    RemoveWebhook(RemoveWebhook),
    /// See [`SteerWebhooks`].
    SteerWebhooks(SteerWebhooks),
    /// See [`CountWebhooks`].
    CountWebhooks(CountWebhooks),
    /// See [`PurgeFleet`].
    PurgeFleet(PurgeFleet),
    /// See [`ContinuePurge`].
    ContinuePurge(ContinuePurge),
    /// See [`ConfirmFleetPurged`].
    ConfirmFleetPurged(ConfirmFleetPurged),
    /// See [`AcceptInvitation`].
    AcceptInvitation(AcceptInvitation),
    /// See [`EditBot`].
    EditBot(EditBot),
    /// See [`SetSuspension`].
    SetSuspension(SetSuspension),
}

impl Operation {
    /// Returns the oldest rules version whose voters can read this operation with all its content.
    /// The leader must not propose the operation under older rules.
    pub fn min_rules(&self) -> u32 {
        self.behaviour().min_rules()
    }

    #[expect(clippy::too_many_lines, reason = "one line an operation")]
    fn behaviour(&self) -> &dyn Apply {
        match self {
            Self::InitCluster(op) => op,
            Self::CreateToken(op) => op,
            Self::RevokeToken(op) => op,
            Self::AdmitNode(op) => op,
            Self::RegisterNode(op) => op,
            Self::FenceNode(op) => op,
            Self::SetSchedulable(op) => op,
            Self::SetMovePolicy(op) => op,
            Self::SetPlacementPolicy(op) => op,
            Self::SetRole(op) => op,
            Self::HoldNode(op) => op,
            Self::RemoveNode(op) => op,
            Self::CreateFleet(op) => op,
            Self::DeleteFleet(op) => op,
            Self::CreateAgents(op) => op,
            Self::SetAgentDesired(op) => op,
            Self::RestartAgent(op) => op,
            Self::DeleteAgent(op) => op,
            Self::PlaceAgents(op) => op,
            Self::ConfirmStopped(op) => op,
            Self::EvictAgents(op) => op,
            Self::QuarantinePorts(op) => op,
            Self::ReleasePorts(op) => op,
            Self::ReportDoubleRun(op) => op,
            Self::ReportParked(op) => op,
            Self::ReportRestarted(op) => op,
            Self::CreateAll(op) => op,
            Self::DeleteAgents(op) => op,
            Self::AcceptHome(op) => op,
            Self::ReplaceHome(op) => op,
            Self::AdvanceReplacement(op) => op,
            Self::ChangeFleet(op) => op,
            Self::RollAgents(op) => op,
            Self::SteerChange(op) => op,
            Self::SetSecret(op) => op,
            Self::Reseal(op) => op,
            Self::DeleteSecret(op) => op,
            Self::StoreBundles(op) => op,
            Self::NoteBackup(op) => op,
            Self::SetBackupTarget(op) => op,
            Self::RequestBackup(op) => op,
            Self::NoteBackupRun(op) => op,
            Self::SetNodeAddress(op) => op,
            Self::ReportVersions(op) => op,
            Self::ReportHomesLost(op) => op,
            Self::PurgeHome(op) => op,
            Self::ShutDownNode(op) => op,
            Self::ConfirmPurged(op) => op,
            Self::CreateGrant(op) => op,
            Self::RevokeGrant(op) => op,
            Self::ConfirmGrant(op) => op,
            Self::EndCertificates(op) => op,
            Self::SeparateFleets(op) => op,
            Self::SetCompatibility(op) => op,
            Self::SetSite(op) => op,
            Self::SetLoginSession(op) => op,
            Self::RecordAccess(op) => op,
            Self::RecordUsage(op) => op,
            Self::CreateNotifier(op) => op,
            Self::DeleteNotifier(op) => op,
            Self::RecordTold(op) => op,
            Self::RecordOutage(op) => op,
            Self::RecordNews(op) => op,
            Self::SetHealth(op) => op,
            Self::EndTelling(op) => op,
            Self::DecideTasks(op) => op,
            Self::AdvanceCall(op) => op,
            Self::WithdrawCalls(op) => op,
            Self::RecordErasure(op) => op,
            Self::RecordProtection(op) => op,
            Self::ClaimFleets(op) => op,
            Self::SetBans(op) => op,
            Self::NoteTroubles(op) => op,
            Self::NoteWrites(op) => op,
            Self::SetCopyLists(op) => op,
            Self::NoteNewerStates(op) => op,
            Self::RevokeLease(op) => op,
            Self::SubmitTasks(op) => op,
            Self::StartAttempt(op) => op,
            Self::EndAttempt(op) => op,
            Self::CancelTasks(op) => op,
            Self::RetryTasks(op) => op,
            Self::SweepTasks(op) => op,
            Self::SetSchedule(op) => op,
            Self::PauseSchedule(op) => op,
            Self::DeleteSchedule(op) => op,
            Self::FireSchedule(op) => op,
            Self::StoreWebhook(op) => op,
            Self::RemoveWebhook(op) => op,
            Self::SteerWebhooks(op) => op,
            Self::CountWebhooks(op) => op,
            Self::PurgeFleet(op) => op,
            Self::ContinuePurge(op) => op,
            Self::ConfirmFleetPurged(op) => op,
            Self::AcceptInvitation(op) => op,
            Self::EditBot(op) => op,
            Self::SetSuspension(op) => op,
        }
    }
}
