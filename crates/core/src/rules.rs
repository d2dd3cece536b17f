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

/// Version of the first release. No log has older entries.
pub const RULES_OF_FIRST_RELEASE: u32 = 5;
/// First version that stores where the HOMEs of deleted agents are.
pub(crate) const RULES_OF_HOMES: u32 = 6;
/// First version that gives a new cluster a range of uids that no other software uses.
pub(crate) const RULES_OF_UIDS: u32 = 6;
/// First version that remembers each request for some time, instead of a fixed number of requests.
pub(crate) const RULES_OF_REQUEST_TIMES: u32 = 6;
/// First version that can read [`Operation::CreateAll`](crate::Operation::CreateAll) and
/// [`Operation::DeleteAgents`](crate::Operation::DeleteAgents).
pub const RULES_OF_TOGETHER: u32 = 6;
/// First version in which the leader names the node that has an agent's HOME. It can also read
/// [`Operation::AcceptHome`](crate::Operation::AcceptHome), and an owner's rule for the HOME.
pub const RULES_OF_HOME_COPIES: u32 = 7;
/// First version that can read [`Operation::ChangeFleet`](crate::Operation::ChangeFleet).
pub const RULES_OF_CHANGES: u32 = 7;
/// First version that can read [`Operation::SetSecret`](crate::Operation::SetSecret),
/// [`Operation::DeleteSecret`](crate::Operation::DeleteSecret), and fleets that name secrets.
pub const RULES_OF_SECRETS: u32 = 7;
/// First version whose hosts give agents a new configuration while they run, and in which such an
/// agent can get its previous definition back without a restart.
pub const RULES_OF_LIVE_CHANGES: u32 = 8;
/// First version in which a new value of a secret reaches agents one after the other, like a new
/// configuration.
pub const RULES_OF_SECRET_CHANGES: u32 = 8;
/// First version in which a change takes over an earlier one that has not reached all agents. It
/// can also read changes that name the latest change the caller knows, or that leave the fleet as
/// it is.
pub const RULES_OF_JOINED_CHANGES: u32 = 8;
/// First version whose hosts put secrets into the environment of agents.
pub const RULES_OF_SECRET_ENVIRONMENT: u32 = 8;
/// First version that stores the paths that an agent offers to the outside.
pub const RULES_OF_PUBLIC_PATHS: u32 = 8;
/// First version that can read [`Operation::SetNodeAddress`](crate::Operation::SetNodeAddress).
pub const RULES_OF_ADDRESSES: u32 = 8;
/// First version that can read [`Operation::NoteBackup`](crate::Operation::NoteBackup).
pub const RULES_OF_BACKUPS: u32 = 8;
/// First version that can read [`Operation::ReportVersions`](crate::Operation::ReportVersions),
/// nodes with several versions of a runtime, and agents with a version.
pub const RULES_OF_VERSIONS: u32 = 8;
/// First version that can read [`Operation::ShutDownNode`](crate::Operation::ShutDownNode).
pub const RULES_OF_SHUTDOWN: u32 = 9;
/// First version in which a new agent inherits the HOME of a deleted agent from any node, and in
/// which a fence says until when its agents may have run. It can also read
/// [`Operation::ReportHomesLost`](crate::Operation::ReportHomesLost) and purges.
pub const RULES_OF_DESCENT: u32 = 9;
/// First version that can read [`Operation::StoreBundles`](crate::Operation::StoreBundles), and
/// fleets and agents that refer to bundles.
pub const RULES_OF_BUNDLES: u32 = 9;
/// First version in which an agent can name secrets of its own, and in which the limit for the
/// secrets of a fleet counts only their values.
pub const RULES_OF_AGENT_SECRETS: u32 = 9;
/// First version in which a backup replaces the note of a backup that is dated in the future.
pub(crate) const RULES_OF_CORRECTED_CLOCKS: u32 = 9;
/// First version that stores a target for backups.
pub const RULES_OF_BACKUP_TARGETS: u32 = 9;
/// First version in which each edit is a numbered change of its own, so that a fleet can have
/// several unfinished changes. It can also read times of trial and rolling restarts.
pub const RULES_OF_SEPARATE_CHANGES: u32 = 9;

/// First version whose hosts read the key `fleet-cluster` of a configuration. Earlier hosts would
/// pass the key on to the agent.
pub const RULES_OF_DIRECTIVES: u32 = 9;

/// First version that stores grants and the audit, and whose nodes check the tokens of grants.
pub const RULES_OF_GRANTS: u32 = 9;

/// First version that stores model routes, budgets and usage, and whose hosts serve the routes.
pub const RULES_OF_MODELS: u32 = 9;

/// First version whose hosts limit the addresses that an agent can reach.
pub const RULES_OF_NETWORKS: u32 = 9;

/// First version that stores notifiers.
pub const RULES_OF_NOTIFIERS: u32 = 9;

/// First version whose hosts let agents doze and sleep, and in which placement counts swap.
pub const RULES_OF_IDLING: u32 = 9;

/// First version that stores tasks, schedules, descriptions and callers, and whose hosts run tasks.
pub const RULES_OF_TASKS: u32 = 9;

/// First version whose hosts read the key `fleet-cluster.model` of a configuration.
pub const RULES_OF_MODEL_PROPERTIES: u32 = 10;

/// First version whose keepers update a copy when the agent's node asks for an update.
pub const RULES_OF_COPIES_ON_DEMAND: u32 = 10;

/// First version that stores the results of reading backups back, and orders to delete backups.
pub const RULES_OF_BACKUP_CHECKS: u32 = 10;

/// First version whose hosts separate the listeners of fleets, as new clusters do by default.
pub const RULES_OF_SEPARATION: u32 = 10;

/// First version that records times without a majority.
pub const RULES_OF_OUTAGES: u32 = 10;

/// First version that stores webhooks and their counts, and whose listeners know stored paths.
pub const RULES_OF_WEBHOOKS: u32 = 10;

/// First version that stores the node to which an operator has moved an agent.
pub const RULES_OF_CHOSEN_NODES: u32 = 10;

/// First version that stores the optional settings of routes, and whose hosts obey them.
pub const RULES_OF_ROUTE_OPTIONS: u32 = 10;

/// First version whose voters can replace the key that encrypts secrets.
pub const RULES_OF_NEW_KEYS: u32 = 10;

/// First version whose voters back up and restore the HOMEs of workers.
pub const RULES_OF_FETCHED_HOMES: u32 = 10;

/// First version that stores prices, usage by model and by month, and the limits of a `Quota`.
pub const RULES_OF_BILLS: u32 = 10;

/// First version that stores grants with the role owner.
pub const RULES_OF_OWNERS: u32 = 10;

/// First version that stores the bounds and defaults of fleets, and whose hosts purge fleets.
pub const RULES_OF_BOUNDS: u32 = 10;

/// First version that stores the titles, the usage and the questions of tasks.
pub const RULES_OF_TASK_DETAILS: u32 = 10;

/// First version in which an entry leaves work beyond its allowance to later sweeps.
pub const RULES_OF_ALLOWANCE: u32 = 10;

/// First version in which fleets with few waiting tasks may exceed the cluster's limit.
pub(crate) const RULES_OF_TASK_RESERVE: u32 = 10;

/// First version whose tasks have files, and whose hosts keep results in HOMEs.
pub const RULES_OF_TASK_FILES: u32 = 10;

/// First version that stores the attempts and the timeout of a schedule.
pub const RULES_OF_SCHEDULE_LIMITS: u32 = 10;

/// First version with queues of groups, priorities of tasks, and pauses of failing agents.
pub const RULES_OF_QUEUES: u32 = 10;

/// Version from which on a node echoes messages, and tries other nodes and providers.
pub const RULES_OF_SIGNS: u32 = 11;

/// First version in which a move that ends on the node with the HOME expects the HOME there.
pub(crate) const RULES_OF_MOVES_IN_PLACE: u32 = 11;

/// First version that stores the health of nodes, and whose hosts hold answers before a fence.
pub const RULES_OF_HEALING: u32 = 11;

/// First version in which a fleet chooses whether chats are repeated, and whose nodes obey.
pub const RULES_OF_CHAT_REPEATS: u32 = 11;

/// Version of release 0.4.0, which reversed some behaviours of earlier releases.
pub(crate) const RULES_OF_REVERSALS: u32 = 10;

/// First version that stores the settings for compatibility, and a stated default of attempts.
pub const RULES_OF_COMPATIBILITY: u32 = 11;

/// First version whose leader carries the replacement of a HOME through.
pub const RULES_OF_REPLACEMENTS: u32 = 11;

/// First version that stores the settings of bots, and whose hosts protect their guests.
pub const RULES_OF_BOTS: u32 = 11;

/// First version with invitations, further rights of grants, edits by owners, suspensions,
/// currencies, and notifiers of single fleets.
pub const RULES_OF_HOSTING: u32 = 11;

/// First version that stores the setup of agents, and whose probes may have a start timeout.
pub const RULES_OF_SETUP: u32 = 11;

/// First version that stores `allowed_hosts`, and whose nodes have a proxy for them.
pub const RULES_OF_ALLOWED_HOSTS: u32 = 11;

/// First version that stores routes to any HTTP API, and whose hosts serve them.
pub const RULES_OF_PLAIN_ROUTES: u32 = 11;

/// First version in which each fleet has a share of the cluster's pools.
pub const RULES_OF_SHARES: u32 = 11;

/// First version in which a purge goes on while agents on a dead node have not stopped.
pub(crate) const RULES_OF_EARLY_PURGES: u32 = 11;

/// First version that stores the cluster's domain, and the logins of people.
pub const RULES_OF_DOMAINS: u32 = 11;

/// First version whose voters use the CA in the credentials of the backups.
pub const RULES_OF_BACKUP_CA: u32 = 11;

/// First version that stores uncopied and lost writes, the kinds of agents that fail on a node, and
/// whether parked agents are tried again.
pub const RULES_OF_OUTCOMES: u32 = 12;

/// First version that orders the applies of a fleet, and that stores a fleet's number of shares
/// and the behaviours of release 0.4.0.
pub const RULES_OF_CLAIMS: u32 = 12;

/// First version that stores a route's provider, and a bot's time zone, history and transcription.
pub const RULES_OF_GUESTS: u32 = 12;

/// First version that stores a bot's tools, knowledge, notice and tests, its right to call a
/// person, its signed channels and its web chat, and the places for the results of tasks.
pub const RULES_OF_SUPPORT: u32 = 12;

/// First version whose nodes can serve the domain without management.
pub const RULES_OF_CLOSED_DOMAINS: u32 = 12;

/// First version in which a claim stores the parts that its manifest states.
pub const RULES_OF_CLAIMED_PARTS: u32 = 13;

/// First version that stores a bot's model for embeddings.
pub const RULES_OF_EMBEDDINGS: u32 = 13;

/// First version that stores the phone number and the tenant of a bot's channel.
pub const RULES_OF_SMS: u32 = 13;

/// First version that stores a bot's `link_guests`, and whose hosts cover all linked ids.
pub const RULES_OF_LINKED_GUESTS: u32 = 13;

/// First version that stores the look of a web chat, and the age at which its chats are erased.
pub const RULES_OF_WEB_CHATS: u32 = 13;

/// First version that lists the whole copies of each HOME, and stores the revocation of a lease.
pub const RULES_OF_COPY_LISTS: u32 = 13;

/// First version that stores the failures and trials of agents, setbacks, and the numbers of bans.
pub const RULES_OF_TROUBLES: u32 = 13;

/// First version that records elections, starts of daemons, reboots and steps of clocks.
pub const RULES_OF_NEWS: u32 = 13;

/// First version that corrects the next time of a schedule, and the end of a task's pause.
pub const RULES_OF_CORRECTED_TIMES: u32 = 13;

/// First version that stores routes for TCP and a route's `idempotent`, and whose hosts use both.
pub const RULES_OF_TCP_ROUTES: u32 = 13;

/// First version whose hosts take `stop`, `expand`, `liveness` and probes by command from a config.
pub const RULES_OF_SERVERS: u32 = 13;

/// First version that records the stops which needed SIGKILL.
pub const RULES_OF_KILLS: u32 = 13;

/// First version that stores `idle: stop`, `idle_after` and a channel's `webhook`, and whose hosts
/// use them.
pub const RULES_OF_RESTING: u32 = 13;

/// First version whose hosts give a running bot a new persona, new skills and new tests.
pub const RULES_OF_LIVE_BOTS: u32 = 13;

/// First version in which the tasks of a deleted member's sessions go to other members, and in
/// which a deleted agent may finish its task.
pub const RULES_OF_SHRINKING: u32 = 13;

/// First version that stores `limit_senders`, and the sender of a webhook.
pub const RULES_OF_SENDERS: u32 = 13;

/// First version that stores the paths of public WebSockets, and whose nodes pass those on.
pub const RULES_OF_PUBLIC_SOCKETS: u32 = 13;

/// First version that stores the files of a fleet compressed.
pub const RULES_OF_COMPRESSED_FILES: u32 = 13;

/// First version that holds tasks and the calls of a bot's tools until an approval, and that stores
/// the right to approve.
pub const RULES_OF_APPROVALS: u32 = 13;

/// First version that a leader writes although a stopped voter has reported an older one.
pub(crate) const RULES_OF_COLD_UPGRADES: u32 = 13;

/// First version that remembers the erasures of guests.
pub const RULES_OF_ERASURES: u32 = 13;

/// Returns the version that content needs: `rules` if the content `is_used`, and otherwise
/// [`OLDEST_PEER`].
pub(crate) fn needed_if(is_used: bool, rules: u32) -> u32 {
    if is_used { rules } else { OLDEST_PEER }
}
