//! Decides how each command changes the state.
//!
//! Each command has a file with its struct, which implements `Apply` (see `command.rs`). The trait
//! gives the rules version that the command needs, and its effect on the state.
//!
//! `operations!` below lists the commands. Read a short one such as `agents/delete_agent.rs`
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
    create_agents::AgentDraft,
    evict_agents::Eviction,
    note_troubles::TroubleNote,
    report_parked::Parked,
    report_restarted::Restarted,
    report_versions::{InstalledRuntimes, RunningVersion, older_versions},
};
pub use apply::{
    Outcome, apply, apply_by, are_ports_taken_anew, are_versions_new, check_create,
    check_create_all, check_drafts, check_register, check_wants, is_parked_anew, is_restarted_anew,
    is_without_version,
};
pub use cluster::{hold_node::HoldChange, reseal::Resealed};
pub(crate) use command::{Apply, Context};
pub use command::{Command, Request};
pub use homes::{
    note_newer_states::NewerState, note_writes::WritesNote, report_homes_lost::LostHome,
    set_copy_lists::NewList,
};
pub use hosting::{
    authority::{check_authority, check_secret_authority},
    bounds::check_end_state,
    lives::check_no_remains,
    purge_fleet::check_not_purging,
    shares::check_port_share,
    suspension::check_not_suspended,
};
pub use rollouts::{
    change_fleet::{ChangedAgent, Rehearsed, keep_version, latest_change},
    claim_fleets::WantedClaim,
    roll_agents::RolledAgent,
    steer_change::ChangeStep,
};
pub use tasks::{approvals::CallStep, webhooks::WebhookStep};

/// Exports the struct of each command, and makes it a variant of [`Operation`] with the same name.
macro_rules! operations {
    ($($folder:ident::$file:ident::$name:ident,)+) => {
        $(pub use $folder::$file::$name;)+

        /// The operations. Each has a file in the folder of its subject.
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[cfg_attr(test, derive(strum::IntoStaticStr, strum::VariantNames))]
        pub enum Operation {
            $(
                #[doc = concat!("See [`", stringify!($name), "`].")]
                $name($name),
            )+
        }

        impl Operation {
            fn behaviour(&self) -> &dyn Apply {
                match self {
                    $(Self::$name(op) => op,)+
                }
            }
        }
    };
}

operations! {
    cluster::access::AcceptInvitation,
    cluster::access::ConfirmGrant,
    cluster::access::CreateGrant,
    cluster::access::EndCertificates,
    cluster::access::RecordAccess,
    cluster::access::RevokeGrant,
    cluster::admit_node::AdmitNode,
    cluster::create_token::CreateToken,
    cluster::fence_node::FenceNode,
    cluster::hold_node::HoldNode,
    cluster::init_cluster::InitCluster,
    cluster::notifiers::CreateNotifier,
    cluster::notifiers::DeleteNotifier,
    cluster::notifiers::RecordTold,
    cluster::record_news::RecordNews,
    cluster::record_outage::RecordOutage,
    cluster::register_node::RegisterNode,
    cluster::remove_node::RemoveNode,
    cluster::reseal::Reseal,
    cluster::revoke_lease::RevokeLease,
    cluster::revoke_token::RevokeToken,
    cluster::set_health::SetHealth,
    cluster::set_move_policy::SetMovePolicy,
    cluster::set_node_address::SetNodeAddress,
    cluster::set_placement_policy::SetPlacementPolicy,
    cluster::set_role::SetRole,
    cluster::set_schedulable::SetSchedulable,
    cluster::shut_down_node::ShutDownNode,

    agents::confirm_stopped::ConfirmStopped,
    agents::create_agents::CreateAgents,
    agents::create_all::CreateAll,
    agents::create_fleet::CreateFleet,
    agents::delete_agent::DeleteAgent,
    agents::delete_agents::DeleteAgents,
    agents::delete_fleet::DeleteFleet,
    agents::evict_agents::EvictAgents,
    agents::note_troubles::NoteTroubles,
    agents::place_agents::PlaceAgents,
    agents::quarantine_ports::QuarantinePorts,
    agents::release_ports::ReleasePorts,
    agents::report_double_run::ReportDoubleRun,
    agents::report_parked::ReportParked,
    agents::report_restarted::ReportRestarted,
    agents::report_versions::ReportVersions,
    agents::restart_agent::RestartAgent,
    agents::set_agent_desired::SetAgentDesired,
    agents::set_bans::SetBans,

    homes::accept_home::AcceptHome,
    homes::backups::NoteBackupRun,
    homes::backups::RequestBackup,
    homes::backups::SetBackupTarget,
    homes::note_backup::NoteBackup,
    homes::note_newer_states::NoteNewerStates,
    homes::note_writes::NoteWrites,
    homes::purge_home::ConfirmPurged,
    homes::purge_home::PurgeHome,
    homes::replace_home::AdvanceReplacement,
    homes::replace_home::ReplaceHome,
    homes::report_homes_lost::ReportHomesLost,
    homes::set_copy_lists::SetCopyLists,

    rollouts::change_fleet::ChangeFleet,
    rollouts::claim_fleets::ClaimFleets,
    rollouts::delete_secret::DeleteSecret,
    rollouts::roll_agents::RollAgents,
    rollouts::set_secret::SetSecret,
    rollouts::steer_change::SteerChange,
    rollouts::store_bundles::StoreBundles,

    tasks::approvals::AdvanceCall,
    tasks::approvals::DecideTasks,
    tasks::approvals::WithdrawCalls,
    tasks::end_telling::EndTelling,
    tasks::schedules::DeleteSchedule,
    tasks::schedules::FireSchedule,
    tasks::schedules::PauseSchedule,
    tasks::schedules::SetSchedule,
    tasks::steer_tasks::CancelTasks,
    tasks::steer_tasks::EndAttempt,
    tasks::steer_tasks::RetryTasks,
    tasks::steer_tasks::StartAttempt,
    tasks::steer_tasks::SweepTasks,
    tasks::submit_tasks::SubmitTasks,
    tasks::webhooks::CountWebhooks,
    tasks::webhooks::RemoveWebhook,
    tasks::webhooks::SteerWebhooks,
    tasks::webhooks::StoreWebhook,

    hosting::edit_bot::EditBot,
    hosting::purge_fleet::ConfirmFleetPurged,
    hosting::purge_fleet::ContinuePurge,
    hosting::purge_fleet::PurgeFleet,
    hosting::record_erasure::RecordErasure,
    hosting::record_protection::RecordProtection,
    hosting::record_usage::RecordUsage,
    hosting::site::SetLoginSession,
    hosting::site::SetSite,
    hosting::suspension::SetSuspension,

    replay::separate_fleets::SeparateFleets,
    replay::set_compatibility::SetCompatibility,
}

impl Operation {
    /// Returns the oldest rules version whose voters can read this operation with all its content.
    /// The leader must not propose the operation under older rules.
    pub fn min_rules(&self) -> u32 {
        self.behaviour().min_rules()
    }
}
