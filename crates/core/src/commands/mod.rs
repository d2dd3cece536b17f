//! Decides how each command changes the state.
//!
//! Each command has a file with its struct, which implements `Apply` (see `command.rs`). The trait
//! gives the rules version that the command needs, and its effect on the state.
//!
//! [`Operation`] below lists the commands. Read a short one such as `delete_agent.rs` first.
//! `apply.rs` calls them.
//!
//! May import: everything except `scheduler`.

pub(crate) mod accept_home;
pub(crate) mod access;
pub(crate) mod admission;
pub(crate) mod admit_node;
pub(crate) mod apply;
mod authority;
pub(crate) mod backups;
mod bounds;
pub(crate) mod change_fleet;
mod claim_fleets;
pub(crate) mod command;
pub(crate) mod confirm_stopped;
pub(crate) mod create_agents;
pub(crate) mod create_all;
pub(crate) mod create_fleet;
pub(crate) mod create_token;
mod delegation;
pub(crate) mod delete_agent;
pub(crate) mod delete_agents;
pub(crate) mod delete_fleet;
pub(crate) mod delete_secret;
pub(crate) mod edit;
mod edit_bot;
mod end_telling;
pub(crate) mod evict_agents;
pub(crate) mod fence_node;
pub(crate) mod hold_node;
pub(crate) mod init_cluster;
pub(crate) mod note_backup;
mod note_writes;
pub(crate) mod notifiers;
pub(crate) mod place_agents;
mod purge_fleet;
pub(crate) mod purge_home;
pub(crate) mod quarantine_ports;
pub(crate) mod record_outage;
pub(crate) mod record_usage;
pub(crate) mod register_node;
pub(crate) mod release_ports;
pub(crate) mod remove_node;
mod replace_home;
pub(crate) mod report_double_run;
pub(crate) mod report_homes_lost;
pub(crate) mod report_parked;
pub(crate) mod report_restarted;
pub(crate) mod report_versions;
pub(crate) mod reseal;
pub(crate) mod restart_agent;
pub(crate) mod revoke_token;
pub(crate) mod roll_agents;
pub(crate) mod schedules;
pub(crate) mod separate_fleets;
pub(crate) mod set_agent_desired;
mod set_bans;
pub(crate) mod set_compatibility;
mod set_health;
pub(crate) mod set_move_policy;
pub(crate) mod set_node_address;
pub(crate) mod set_placement_policy;
pub(crate) mod set_role;
pub(crate) mod set_schedulable;
pub(crate) mod set_secret;
mod shares;
pub(crate) mod shut_down_node;
pub(crate) mod single_change;
mod site;
pub(crate) mod steer_change;
pub(crate) mod steer_tasks;
pub(crate) mod store_bundles;
pub(crate) mod submit_tasks;
mod suspension;
mod waits;
pub(crate) mod webhooks;
mod weight;

pub use accept_home::AcceptHome;
pub use access::{AcceptInvitation, CreateGrant, EndCertificates, RecordAccess, RevokeGrant};
pub use admission::Admission;
pub use admit_node::AdmitNode;
pub use apply::{
    Outcome, apply, apply_by, are_ports_taken_anew, are_versions_new, check_create,
    check_create_all, check_drafts, check_register, check_wants, is_parked_anew, is_restarted_anew,
    is_without_version,
};
pub use authority::{check_authority, check_secret_authority};
pub use backups::{NoteBackupRun, RequestBackup, SetBackupTarget};
pub use change_fleet::{ChangeFleet, ChangedAgent, Rehearsed, keep_version, latest_change};
pub use claim_fleets::{ClaimFleets, WantedClaim};
pub(crate) use command::{Apply, Context};
pub use command::{Command, Request};
pub use confirm_stopped::ConfirmStopped;
pub use create_agents::{AgentDraft, CreateAgents};
pub use create_all::CreateAll;
pub use create_fleet::CreateFleet;
pub use create_token::CreateToken;
pub use delete_agent::DeleteAgent;
pub use delete_agents::DeleteAgents;
pub use delete_fleet::DeleteFleet;
pub use delete_secret::DeleteSecret;
pub use edit_bot::EditBot;
pub use end_telling::EndTelling;
pub use evict_agents::{EvictAgents, Eviction};
pub use fence_node::FenceNode;
pub use hold_node::{HoldChange, HoldNode};
pub use init_cluster::InitCluster;
pub use note_backup::NoteBackup;
pub use note_writes::{NoteWrites, WritesNote};
pub use notifiers::{CreateNotifier, DeleteNotifier, RecordTold};
pub use place_agents::PlaceAgents;
pub use purge_fleet::{ConfirmFleetPurged, ContinuePurge, PurgeFleet, check_not_purging};
pub use purge_home::{ConfirmPurged, PurgeHome};
pub use quarantine_ports::QuarantinePorts;
pub use record_outage::RecordOutage;
pub use record_usage::RecordUsage;
pub use register_node::RegisterNode;
pub use release_ports::ReleasePorts;
pub use remove_node::RemoveNode;
pub use replace_home::{AdvanceReplacement, ReplaceHome};
pub use report_double_run::ReportDoubleRun;
pub use report_homes_lost::{LostHome, ReportHomesLost};
pub use report_parked::{Parked, ReportParked};
pub use report_restarted::{ReportRestarted, Restarted};
pub use report_versions::{InstalledRuntimes, ReportVersions, RunningVersion, older_versions};
pub use reseal::{Reseal, Resealed};
pub use restart_agent::RestartAgent;
pub use revoke_token::RevokeToken;
pub use roll_agents::{RollAgents, RolledAgent};
pub use schedules::{DeleteSchedule, FireSchedule, PauseSchedule, SetSchedule};
pub use separate_fleets::SeparateFleets;
pub use set_agent_desired::SetAgentDesired;
pub use set_bans::SetBans;
pub use set_compatibility::SetCompatibility;
pub use set_health::SetHealth;
pub use set_move_policy::SetMovePolicy;
pub use set_node_address::SetNodeAddress;
pub use set_placement_policy::SetPlacementPolicy;
pub use set_role::SetRole;
pub use set_schedulable::SetSchedulable;
pub use set_secret::SetSecret;
pub use shares::check_port_share;
pub use shut_down_node::ShutDownNode;
pub use site::{SetLoginSession, SetSite};
pub use steer_change::{ChangeStep, SteerChange};
pub use steer_tasks::{CancelTasks, EndAttempt, RetryTasks, StartAttempt, SweepTasks};
pub use store_bundles::StoreBundles;
pub use submit_tasks::SubmitTasks;
pub use suspension::{SetSuspension, check_not_suspended};
pub use webhooks::{CountWebhooks, RemoveWebhook, StoreWebhook};

/// The operations. Each has a file of its own in this folder.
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
    /// Refuses the certificates of operators from now on.
    EndCertificates(EndCertificates),
    /// Switches the separation of fleets on or off.
    SeparateFleets(SeparateFleets),
    /// Switches behaviours of release 0.3.0 on or off.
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
    /// See [`SetHealth`].
    SetHealth(SetHealth),
    /// See [`EndTelling`].
    EndTelling(EndTelling),
    /// See [`ClaimFleets`].
    ClaimFleets(ClaimFleets),
    /// See [`SetBans`].
    SetBans(SetBans),
    /// See [`NoteWrites`].
    NoteWrites(NoteWrites),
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
            Self::SetHealth(op) => op,
            Self::EndTelling(op) => op,
            Self::ClaimFleets(op) => op,
            Self::SetBans(op) => op,
            Self::NoteWrites(op) => op,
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
