//! Applies commands, and answers repeated requests without applying them again.
//!
//! The `check_…` functions tell in advance whether a command would be refused. The `…_anew`
//! functions tell whether a report would change anything, so that the leader does not log useless
//! commands.

use fleet_types::{Epoch, FleetName, NodeId, Revision, Timestamp};

use crate::{
    commands::{
        self, Admission, AgentDraft, Command, Context, CreateAgents, CreateAll, InstalledRuntimes,
        RegisterNode, replay::settings,
    },
    model::{Agent, AuditNote, Node, Role, Wants},
    rejection::Rejection,
    rules::{
        RULES, RULES_OF_CLAIMS, RULES_OF_LIVES, RULES_OF_REQUEST_TIMES, RULES_OF_SETTINGS_AS_KEYS,
        RULES_OF_SHARES,
    },
    state::State,
};

/// Result of an applied command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command took effect at this revision.
    Done(Revision),
    /// The request took effect earlier, at this revision. Nothing changed now.
    Repeated(Revision),
    /// The node was admitted.
    NodeAdmitted {
        /// Its new number.
        node: NodeId,
        /// Its role.
        role: Role,
    },
    /// The node got a lease.
    NodeRegistered {
        /// Its epoch under this lease.
        epoch: Epoch,
    },
}

/// Applies the command at a log index with the newest [`RULES`]. The command takes effect as a
/// whole or not at all.
///
/// # Errors
/// Returns the [`Rejection`] if the state does not allow the command. The state is unchanged then.
pub fn apply(state: &mut State, index: u64, command: &Command) -> Result<Outcome, Rejection> {
    apply_by(RULES, state, index, command)
}

/// Like [`apply`], with an older version of the rules.
///
/// # Errors
/// See [`apply`].
pub fn apply_by(
    rules: u32,
    state: &mut State,
    index: u64,
    command: &Command,
) -> Result<Outcome, Rejection> {
    let revision = Revision(index);
    if let Some(request) = &command.request
        && let Some(known) = state.requests().get(&request.id)
    {
        return if known.fingerprint == request.fingerprint {
            Ok(Outcome::Repeated(known.revision))
        } else {
            Err(Rejection::RequestIdReused(request.id.clone()))
        };
    }
    commands::hosting::lives::check_ids(state, command)?;
    commands::rollouts::claim_fleets::check(state, command)?;
    commands::check_not_purging(state, &command.operation)?;
    commands::check_not_suspended(state, &command.operation)?;
    if !command.by_admin {
        commands::check_authority(state, &command.operation, command.if_ids.first())?;
        if rules >= RULES_OF_SHARES {
            commands::check_port_share(state, &command.operation)?;
        }
    }
    if rules >= RULES_OF_LIVES {
        commands::check_no_remains(state, &command.operation)?;
    }
    state.begin_command(rules, revision);
    let context = Context { rules, revision, at: command.at };
    let earlier_rules: Option<u32> = settings::rules_before_upgrade(state, rules);
    let outcome = command.operation.behaviour().apply(state, context)?;
    if let Some(earlier_rules) = earlier_rules {
        settings::store(state, earlier_rules, revision);
    }
    if rules >= RULES_OF_SETTINGS_AS_KEYS {
        settings::migrate(state, context.now());
    }
    if rules >= RULES_OF_CLAIMS {
        commands::rollouts::claim_fleets::note(state, command, revision);
    }
    state.forget_events();
    if let Some(note) = &command.audit {
        state.record_audit(command.at, AuditNote::clone(note));
    }
    if let Some(request) = &command.request {
        let keeps_times = rules >= RULES_OF_REQUEST_TIMES;
        state.remember(
            request.id.clone(),
            request.fingerprint,
            revision,
            keeps_times.then_some(command.at),
        );
    }
    Ok(outcome)
}

/// Checks that a node belongs to the cluster and still has the data directory that it joined with.
///
/// # Errors
/// Returns the [`Rejection`] that the registration would end in.
pub fn check_register(state: &State, op: &RegisterNode) -> Result<(), Rejection> {
    commands::cluster::register_node::check(state, op)
}

/// Returns whether it is news that another program, described by `by`, listens on the agent's
/// ports.
pub fn are_ports_taken_anew(state: &State, agent: &Agent, by: &str) -> bool {
    commands::agents::quarantine_ports::is_news(state, agent, by)
}

/// Returns whether it is news that a node has parked an agent. `since` is the revision of the agent
/// that the node reports on.
pub fn is_parked_anew(state: &State, agent: &Agent, node: NodeId, since: Revision) -> bool {
    commands::agents::report_parked::is_news(state, agent, node, since)
}

/// Checks placement wishes for contradictions.
///
/// # Errors
/// Returns the [`Rejection`] that the creation of a fleet with these wishes would end in.
pub fn check_wants(wants: &Wants) -> Result<(), Rejection> {
    commands::agents::create_agents::check_wants(wants)
}

/// Checks whether agents could be created now.
///
/// # Errors
/// Returns the [`Rejection`] that their creation would end in.
pub fn check_create(state: &State, op: &CreateAgents) -> Result<(), Rejection> {
    commands::agents::create_agents::check_all(state, op)
}

/// Checks whether agents of several fleets could be created now, one call after the other. The
/// fleets need not exist yet.
///
/// # Errors
/// Returns the [`Rejection`] that their creation would end in.
pub fn check_drafts<'a>(
    state: &State,
    fleets: impl Iterator<Item = (&'a FleetName, &'a [AgentDraft])> + Clone,
    admission: Admission,
) -> Result<(), Rejection> {
    commands::agents::create_agents::check_drafts(state, fleets, admission)
}

/// Checks whether fleets and agents could be created together now.
///
/// # Errors
/// Returns the [`Rejection`] that their creation would end in.
pub fn check_create_all(state: &State, op: &CreateAll) -> Result<(), Rejection> {
    commands::agents::create_all::check(state, op)
}

/// Returns whether it is news that a node restarts an agent after an exit at the time `ended`.
pub fn is_restarted_anew(agent: &Agent, node: NodeId, ended: Timestamp) -> bool {
    commands::agents::report_restarted::is_news(agent, node, ended)
}

/// Returns whether a node's record lacks these versions of runtimes.
pub fn are_versions_new(node: &Node, installed: &InstalledRuntimes) -> bool {
    commands::agents::report_versions::is_news(node, installed)
}

/// Returns whether an agent has no version of its runtime yet.
pub fn is_without_version(agent: &Agent) -> bool {
    commands::agents::report_versions::lacks_version(agent)
}
