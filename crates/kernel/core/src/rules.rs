//! Versions of the apply logic.
//!
//! Nodes of two releases apply the same log. Each log entry names the rules version that it was
//! written with, so that both releases reach the same state. ADR 0016 gives the reasons.

/// Newest version of the apply logic that this build knows.
///
/// Raise it when a command's effect on the state changes. Old log entries keep the version that
/// they were written with. Versions up to 13 are released, so their effects never change.
pub const RULES: u32 = 14;
/// Version of the last release. Every running node knows it, and no new entry has an older one.
pub const OLDEST_PEER: u32 = 13;
/// Name of the release with the version [`OLDEST_PEER`].
pub const OLDEST_PEER_RELEASE: &str = "0.7.0";

/// First version that stores a fleet's `trials_ignore_chats` and a route's
/// `refusals_skip_fallbacks`, and that migrates the cluster's settings to these keys.
pub const RULES_OF_SETTINGS_AS_KEYS: u32 = 14;

/// First version whose hosts know the key `fleet-cluster.people_trust_each_other` of a `config`.
pub const RULES_OF_TRUST: u32 = 14;

/// First version whose hosts know the key `fleet-cluster.may_lose_messages` of a `config`.
pub const RULES_OF_ACCEPTED_LOSS: u32 = 14;

/// First version that stores the `build` of an agent, and whose hosts run builds.
pub const RULES_OF_BUILDS: u32 = 14;

/// First version that stores the `groups` of a bot's channel, and whose hosts know them.
pub const RULES_OF_GROUPS: u32 = 14;

/// First version that stores the host names of agents with their certificates, and whose nodes
/// serve them.
pub const RULES_OF_HOST_NAMES: u32 = 14;

/// First version that places a bot with a sandbox only on nodes that can confine its commands.
pub const RULES_OF_SANDBOXES: u32 = 14;

/// Version of the first release. No log has older entries.
pub const RULES_OF_FIRST_RELEASE: u32 = 5;

// Only `apply` may ask for the following versions, because only old log entries lack them.

/// First version that stores where the HOMEs of deleted agents are.
pub(crate) const RULES_OF_HOMES: u32 = 6;

/// First version that gives a new cluster a range of uids that no other software uses.
pub(crate) const RULES_OF_UIDS: u32 = 6;

/// First version that remembers each request for some time, instead of a fixed number of requests.
pub(crate) const RULES_OF_REQUEST_TIMES: u32 = 6;

/// First version in which the leader names the node that has an agent's HOME. It can also read
/// [`Operation::AcceptHome`](crate::Operation::AcceptHome), and an owner's rule for the HOME.
pub(crate) const RULES_OF_HOME_COPIES: u32 = 7;

/// First version whose hosts give agents a new configuration while they run, and in which such an
/// agent can get its previous definition back without a restart.
pub(crate) const RULES_OF_LIVE_CHANGES: u32 = 8;

/// First version in which a new value of a secret reaches agents one after the other, like a new
/// configuration.
pub(crate) const RULES_OF_SECRET_CHANGES: u32 = 8;

/// First version in which a change takes over an earlier one that has not reached all agents. It
/// can also read changes that name the latest change the caller knows, or that leave the fleet as
/// it is.
pub(crate) const RULES_OF_JOINED_CHANGES: u32 = 8;

/// First version in which a new agent inherits the HOME of a deleted agent from any node, and in
/// which a fence says until when its agents may have run. It can also read
/// [`Operation::ReportHomesLost`](crate::Operation::ReportHomesLost) and purges.
pub(crate) const RULES_OF_DESCENT: u32 = 9;

/// First version in which an agent can name secrets of its own, and in which the limit for the
/// secrets of a fleet counts only their values.
pub(crate) const RULES_OF_AGENT_SECRETS: u32 = 9;

/// First version in which a backup replaces the note of a backup that is dated in the future.
pub(crate) const RULES_OF_CORRECTED_CLOCKS: u32 = 9;

/// First version in which each edit is a numbered change of its own, so that a fleet can have
/// several unfinished changes. It can also read times of trial and rolling restarts.
pub(crate) const RULES_OF_SEPARATE_CHANGES: u32 = 9;

/// First version that stores grants and the audit, and whose nodes check the tokens of grants.
pub(crate) const RULES_OF_GRANTS: u32 = 9;

/// First version whose hosts let agents doze and sleep, and in which placement counts swap.
pub(crate) const RULES_OF_IDLING: u32 = 9;

/// First version that stores tasks, schedules, descriptions and callers, and whose hosts run tasks.
pub(crate) const RULES_OF_TASKS: u32 = 9;

/// First version whose hosts separate the listeners of fleets, as new clusters do by default.
pub(crate) const RULES_OF_SEPARATION: u32 = 10;

/// First version that stores webhooks and their counts, and whose listeners know stored paths.
pub(crate) const RULES_OF_WEBHOOKS: u32 = 10;

/// First version that stores the bounds and defaults of fleets, and whose hosts purge fleets.
pub(crate) const RULES_OF_BOUNDS: u32 = 10;

/// First version in which an entry leaves work beyond its allowance to later sweeps.
pub(crate) const RULES_OF_ALLOWANCE: u32 = 10;

/// First version in which fleets with few waiting tasks may exceed the cluster's limit.
pub(crate) const RULES_OF_TASK_RESERVE: u32 = 10;

/// First version with queues of groups, priorities of tasks, and pauses of failing agents.
pub(crate) const RULES_OF_QUEUES: u32 = 10;

/// First version in which a move that ends on the node with the HOME expects the HOME there.
pub(crate) const RULES_OF_MOVES_IN_PLACE: u32 = 11;

/// Version of release 0.4.0, which reversed some behaviours of earlier releases.
pub(crate) const RULES_OF_REVERSALS: u32 = 10;

/// First version that stores the settings for compatibility, and a stated default of attempts.
pub(crate) const RULES_OF_COMPATIBILITY: u32 = 11;

/// First version with invitations, further rights of grants, edits by owners, suspensions,
/// currencies, and notifiers of single fleets.
pub(crate) const RULES_OF_HOSTING: u32 = 11;

/// First version that stores `allowed_hosts`, and whose nodes have a proxy for them.
pub(crate) const RULES_OF_ALLOWED_HOSTS: u32 = 11;

/// First version in which each fleet has a share of the cluster's pools.
pub(crate) const RULES_OF_SHARES: u32 = 11;

/// First version in which a purge goes on while agents on a dead node have not stopped.
pub(crate) const RULES_OF_EARLY_PURGES: u32 = 11;

/// First version that stores uncopied and lost writes, the kinds of agents that fail on a node, and
/// whether parked agents are tried again.
pub(crate) const RULES_OF_OUTCOMES: u32 = 12;

/// First version that orders the applies of a fleet, and that stores a fleet's number of shares
/// and the behaviours of release 0.4.0.
pub(crate) const RULES_OF_CLAIMS: u32 = 12;

/// First version that lists the whole copies of each HOME, and stores the revocation of a lease.
pub(crate) const RULES_OF_COPY_LISTS: u32 = 13;

/// First version that records elections, starts of daemons, reboots and steps of clocks.
pub(crate) const RULES_OF_NEWS: u32 = 13;

/// First version that corrects the next time of a schedule, and the end of a task's pause.
pub(crate) const RULES_OF_CORRECTED_TIMES: u32 = 13;

/// First version that stores `idle: stop`, `idle_after` and a channel's `webhook`, and whose hosts
/// use them.
pub(crate) const RULES_OF_RESTING: u32 = 13;

/// First version in which the tasks of a deleted member's sessions go to other members, and in
/// which a deleted agent may finish its task.
pub(crate) const RULES_OF_SHRINKING: u32 = 13;

/// First version that holds tasks and the calls of a bot's tools until an approval, and that stores
/// the right to approve.
pub(crate) const RULES_OF_APPROVALS: u32 = 13;

/// First version that a leader writes although a stopped voter has reported an older one.
pub(crate) const RULES_OF_COLD_UPGRADES: u32 = 13;

/// First version that keeps a stored webhook until its agent accepts it or somebody discards it.
pub const RULES_OF_KEPT_WEBHOOKS: u32 = 14;

/// First version that stores the rule `loose`, and whether the copy of a failover was whole.
pub const RULES_OF_HELD_ANSWERS: u32 = 14;

/// First version in which a name passes nothing on to its next fleet or grant, and in which a
/// command can state unique ids.
pub const RULES_OF_LIVES: u32 = 14;

/// First version that stores blocks, opt-outs, ended links, and grants that await a confirmation.
pub(crate) const RULES_OF_PROTECTIONS: u32 = 14;

/// First version that stores the wish for no backups, although no target was ever set.
pub(crate) const RULES_OF_DECLINED_BACKUPS: u32 = 14;

/// First version that tells a fleet with the stated network `all` from one that states none.
pub(crate) const RULES_OF_STATED_NETWORKS: u32 = 14;

/// First version that records the start, stop and restart of an agent as events.
pub(crate) const RULES_OF_RECORDED_ORDERS: u32 = 14;

/// First version that stores the crashes of an agent, the length of its runs, and the witness of a
/// ban.
pub(crate) const RULES_OF_CRASHES: u32 = 14;

/// First version in which a guest's equal open calls of a tool are one, and in which the texts of a
/// call last as long as its record.
pub const RULES_OF_EQUAL_CALLS: u32 = 14;

/// Returns the version that content needs: `rules` if the content `is_used`, and otherwise
/// [`OLDEST_PEER`].
pub(crate) fn needed_if(is_used: bool, rules: u32) -> u32 {
    if is_used { rules } else { OLDEST_PEER }
}

#[cfg(test)]
mod tests {
    use super::OLDEST_PEER;

    #[test]
    fn no_other_crate_can_wait_for_a_version_that_every_node_knows() {
        let public =
            include_str!("rules.rs").lines().filter_map(|it| it.strip_prefix("pub const "));
        for line in public.filter(|it| it.starts_with("RULES_OF_") && !it.contains("FIRST_RELEASE"))
        {
            let version: u32 =
                line.trim_end_matches(';').rsplit(' ').next().unwrap().parse().unwrap();
            assert!(version > OLDEST_PEER, "delete the gates on {line}");
        }
    }
}
