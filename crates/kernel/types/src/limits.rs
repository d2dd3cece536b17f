//! All limits of the system. The error for a request that exceeds a limit names the limit.

/// Maximum length of the name of a fleet, agent, node or runtime, in bytes.
pub const NAME_BYTES_MAX: usize = 40;
/// Maximum length of a label's key or value, in bytes.
pub const LABEL_BYTES_MAX: usize = 63;
/// Maximum number of labels of one record.
pub const LABELS_MAX: usize = 32;
/// Maximum length of an idempotency key, in bytes.
pub const REQUEST_ID_BYTES_MAX: usize = 64;
/// Number of latest requests whose outcome is always remembered for a retry, regardless of their
/// age.
pub const REQUESTS_REMEMBERED_MIN: usize = 10_000;
/// Time for which the outcome of every request is remembered, in milliseconds.
/// [`REQUESTS_REMEMBERED_MAX`] can shorten this time.
pub const REQUESTS_REMEMBERED_MS: u64 = 10 * 60 * 1_000;
/// Maximum number of requests whose outcome is remembered. The oldest is forgotten first.
pub const REQUESTS_REMEMBERED_MAX: usize = 100_000;
/// Maximum number of agents that one call may create in a single fleet, or delete.
pub const AGENTS_PER_CALL_MAX: usize = 1_000;
/// Maximum number of agents that one call may plan, change, or create across several fleets.
pub const AGENTS_PER_PLAN_MAX: usize = 10_000;
/// Maximum size of the configuration of one agent or fleet, in bytes.
pub const CONFIG_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of words in an agent's command, and of variables in its environment. The
/// variables that the agent has from its fleet count, too.
pub const COMMAND_WORDS_MAX: usize = 64;
/// Maximum length of a word of a command or of the value of an environment variable, in bytes.
pub const COMMAND_WORD_BYTES_MAX: usize = 4096;
/// Maximum stored size of all files that a fleet and its agents state, in bytes. Equal sets of
/// files count once. Larger contents are stored compressed.
pub const FLEET_FILES_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the contents of these files before the compression, in bytes. One answer of the
/// API must hold them.
pub const FLEET_FILES_UNPACKED_BYTES_MAX: usize = 8 << 20;
/// Maximum size to which the compressed files of one call may unpack, in bytes.
pub const CALL_UNPACKED_BYTES_MAX: usize = 64 << 20;
/// Maximum number of these files.
pub const FLEET_FILES_MAX: usize = 4_096;
/// Maximum length of the path of such a file, in bytes.
pub const FILE_PATH_BYTES_MAX: usize = 255;
/// Maximum size of the files and shared variables of all fleets, in bytes. Every voter holds them
/// in memory.
pub const BUNDLES_BYTES_MAX: usize = 256 << 20;
/// Maximum number of agents in the manifests of one command, which holds them all in memory.
pub const MANIFEST_AGENTS_MAX: usize = 100_000;
/// Maximum size of the definitions of these agents, in bytes. An entry with a `count` counts once
/// for each agent.
pub const MANIFEST_AGENTS_BYTES_MAX: usize = 128 << 20;
/// Maximum number of agents, schedules and settings that the claim on a fleet tells apart.
pub const CLAIM_PARTS_MAX: usize = 1_000;
/// Maximum number of such parts in one call, so that the claims fit into one entry of the log.
pub const CLAIM_CALL_PARTS_MAX: usize = 10_000;
/// Maximum size of a manifest, in bytes.
pub const MANIFEST_BYTES_MAX: usize = 64 << 20;
/// Maximum size of a manifest that a call sends or exports, in bytes. The limits of a call are
/// lower than those of a command, because the leader holds the manifest in its own memory.
pub const MANIFEST_CALL_BYTES_MAX: usize = 4 << 20;
/// Maximum number of keys and values in that manifest, with those that its anchors stand for.
pub const MANIFEST_CALL_VALUES_MAX: usize = 250_000;
/// Maximum size of the definitions of its agents, in bytes.
pub const MANIFEST_CALL_AGENTS_BYTES_MAX: usize = 8 << 20;
/// Maximum size of its attached files, in bytes. A file counts once for each `from` that names it.
pub const MANIFEST_CALL_FILES_BYTES_MAX: usize = 16 << 20;
/// Maximum number of its attached files.
pub const MANIFEST_CALL_FILES_MAX: usize = 16_384;
/// Maximum size of the existing fleets, agents and files that such a call reads, in bytes.
pub const MANIFEST_CALL_READ_BYTES_MAX: usize = 32 << 20;
/// Maximum number of such calls that are open. Each MiB that a call holds counts as one more call.
pub const MANIFEST_CALLS_MAX: usize = 192;
/// The same for the grants of one fleet.
pub const MANIFEST_CALLS_PER_FLEET_MAX: usize = 48;
/// Maximum size of any other file that a user writes, in bytes: an agent's configuration with its
/// comments, a node's settings, a runtime definition or a join token.
pub const TEXT_BYTES_MAX: usize = 1 << 20;
/// Maximum number of values in one file. Every use of a YAML anchor counts, and a long text counts
/// as several values.
pub const VALUES_MAX: usize = 4_000_000;
/// Maximum number of values that YAML anchors may add to one file.
pub const SHARED_VALUES_MAX: usize = 1_000_000;
/// Maximum depth of nested lists and keys in one file.
pub const NESTING_MAX: usize = 100;
/// Maximum number of commands in one log entry.
pub const BATCH_COMMANDS_MAX: usize = 1_024;
/// Estimated number of changed records from which on a log entry takes no further command.
pub const ENTRY_WEIGHT_MAX: usize = 1_000;
/// Number of records that one log entry changes beside the records that its commands name.
pub const ENTRY_ALLOWANCE: usize = 500;
/// Maximum size of the encoded commands in one log entry, in bytes.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of a message that the gRPC services accept, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Longest text of a message to an agent, in bytes. A chat sends its whole history as one text.
pub const MESSAGE_TEXT_BYTES_MAX: usize = 1 << 20;
/// Most files in one message to an agent.
pub const ATTACHMENTS_MAX: usize = 16;
/// Largest size of all files of one message to an agent, in bytes.
pub const ATTACHMENTS_BYTES_MAX: usize = 10 << 20;
/// Maximum size of the message that sends a host its complete assignment, in bytes. This is enough
/// for 4,000 agents with specifications of the maximum size.
pub const ASSIGNMENT_BYTES_MAX: usize = 1 << 30;
/// Maximum size of a piece of a snapshot in one message, in bytes.
pub const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;
/// Maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 10_000;
/// Maximum number of fleets in a cluster.
pub const FLEETS_MAX: usize = 10_000;
/// Maximum number of agents in a cluster.
pub const AGENTS_MAX: usize = 1_000_000;
/// Maximum number of join tokens that are valid at the same time.
pub const TOKENS_MAX: usize = 1_000;
/// Maximum lifetime of a join token in milliseconds: seven days.
pub const TOKEN_TTL_MS_MAX: u64 = 7 * 24 * 3600 * 1000;
/// Maximum number of nodes that can join with one token.
pub const TOKEN_USES_MAX: u32 = 1_000;
/// Maximum size of a port block, in ports.
pub const PORT_BLOCK_MAX: u16 = 1_024;
/// Largest port block of a built-in runtime, in ports.
pub const PORT_BLOCK_USUAL: u16 = 16;
/// Most ports in larger blocks that a deployer may give the agents of a fleet with bounds.
pub const FLEET_LARGE_BLOCK_PORTS_MAX: usize = 2_048;
/// Allowed lengths of the lease of a held node, in milliseconds: ten seconds to one hour.
pub const HOLD_MS: core::ops::RangeInclusive<u64> = 10_000..=3_600_000;
/// Allowed priorities of agents.
pub const PRIORITIES: core::ops::RangeInclusive<i32> = -1_000..=1_000;
/// Allowed numbers of voters. An even number would tolerate no more failures than the odd number
/// below it.
pub const VOTERS: [u8; 3] = [3, 5, 7];
/// Allowed overcommitment: the share of a node's resources that may be promised to agents, in
/// percent.
pub const OVERCOMMIT_PERCENT: core::ops::RangeInclusive<u16> = 1..=1_000;
/// Allowed values for the number of agents that move at the same time for rebalancing.
pub const REBALANCE_MOVES: core::ops::RangeInclusive<u16> = 1..=1_000;
/// Maximum number of agents that one command evicts from their nodes.
pub const EVICTIONS_MAX: usize = 1_000;
/// Maximum length of a message from an agent that the cluster stores, in characters.
pub const QUOTE_CHARS_MAX: usize = 300;
/// Maximum number of agents whose exit one command records.
pub const ENDED_MAX: usize = 100;
/// Maximum number of deleted agents for which the cluster remembers the node that still has their
/// HOME. The agent that was deleted first is forgotten first.
pub const HOMES_REMEMBERED_MAX: usize = 100_000;
/// Largest age of a copy of HOME with which an agent starts by itself after the loss of its node,
/// in seconds, unless its owner states another one.
pub const HOME_AGE_MAX_S: u32 = 60;
/// Longest such age that an owner can state, in seconds. This is a year.
pub const HOME_AGE_S_LONGEST: u32 = 365 * 24 * 3_600;
/// Maximum number of files, directories and links in a HOME that is copied or imported.
pub const HOME_ENTRIES_MAX: u64 = 1_000_000;
/// Maximum length of all paths in a HOME that is copied, in bytes. The daemon of the agent's node
/// has them in its memory.
pub const HOME_PATH_BYTES_MAX: u64 = 64 << 20;
/// Maximum memory that the paths of a HOME take in the index of a copy that is kept current.
pub const HOME_INDEX_BYTES_MAX: u64 = 144 << 20;
/// Memory that such an index and its round take for each path, besides the path's own bytes.
pub const HOME_INDEX_PATH_BYTES: u64 = 384;
/// Maximum size of an imported HOME, in bytes.
pub const HOME_IMPORT_BYTES_MAX: u64 = 256 << 30;
/// Maximum number of stored events. When there are more, the oldest event of the most frequent kind
/// is removed.
pub const EVENTS_MAX: usize = 100_000;
/// Maximum size of the value of a secret, in bytes.
pub const SECRET_BYTES_MAX: usize = 16 * 1024;
/// Maximum size of all values of the secrets of one fleet, in bytes. Each agent of the fleet may
/// get all of them, and [`ASSIGNMENT_BYTES_MAX`] must be enough for a node's agents.
pub const FLEET_SECRETS_BYTES_MAX: usize = 128 * 1024;
/// Maximum number of secrets that the agents of one fleet get.
pub const FLEET_SECRETS_MAX: usize = 64;
/// Maximum number of secrets in a cluster.
pub const SECRETS_MAX: usize = 20_000;
/// Number of records that a list call returns if the caller names no page size.
pub const PAGE_SIZE_DEFAULT: usize = 500;
/// Maximum number of records that a list call returns at once.
pub const PAGE_SIZE_MAX: usize = 1_000;
/// Uids for agents. None is used twice. Other software does not use this range: people, directory
/// services, sub-uids and containers have lower uids. <https://systemd.io/UIDS-GIDS/>
pub const AGENT_UIDS: core::ops::RangeInclusive<u32> = 1_879_048_192..=2_147_352_575;
/// Uids of agents in clusters that were created by versions older than [`AGENT_UIDS`]. People and
/// containers may have some of them.
pub const EARLIER_AGENT_UIDS: core::ops::RangeInclusive<u32> = 2_000_000..=1_879_048_191;
/// Most finished changes that a fleet remembers.
pub const FINISHED_CHANGES_MAX: usize = 20;
/// Most changes of a fleet that run or have stopped. New values of secrets have twice this limit.
pub const UNFINISHED_CHANGES_MAX: usize = 2_000;
/// Longest time of trial of a change, in seconds.
pub const TRIAL_SECONDS_MAX: u32 = 24 * 3_600;
/// Maximum length of a text that is read as an address, in bytes. This is enough for a DNS name and
/// a port, with blanks and `https://` around them.
pub const ADDRESS_BYTES_MAX: usize = 300;
/// Maximum length of a DNS name, in bytes.
pub const DNS_NAME_BYTES_MAX: usize = 253;
/// Maximum length of a label (the part between two dots) of a DNS name, in bytes.
pub const DNS_LABEL_BYTES_MAX: usize = 63;
/// Range of the time between two backups, in seconds.
pub const BACKUP_INTERVALS_S: core::ops::RangeInclusive<u32> = 60..=7 * 24 * 3_600;
/// Most backups that one rule of the retention keeps.
pub const BACKUPS_KEPT_MAX: u32 = 1_000;
/// Size of all credentials of a target for backups, in bytes.
pub const BACKUP_CREDENTIALS_BYTES_MAX: usize = 64 << 10;

/// Maximum number of grants.
pub const GRANTS_MAX: usize = 10_000;
/// Maximum number of fleets that one grant names.
pub const GRANT_FLEETS_MAX: usize = 64;
/// Maximum number of grants of one fleet, beyond which a provisioner adds none.
pub const PROVISIONED_GRANTS_MAX: usize = 32;
/// Maximum number of addresses that a provisioner's routes may name.
pub const PROVIDER_URLS_MAX: usize = 32;
/// Maximum length of the prefix of a provisioner's fleets, in bytes.
pub const FLEET_PREFIX_BYTES_MAX: usize = 20;
/// Maximum number of unique ids that one call states.
pub const CALL_IDS_MAX: usize = 64;
/// Longest lifetime of a grant that expires, in seconds.
pub const GRANT_TTL_S_MAX: u64 = 3_650 * 24 * 3_600;
/// Maximum number of entries in the audit. When there are more, the oldest entry of the caller with
/// the most entries is removed.
pub const AUDIT_ENTRIES_MAX: usize = 50_000;
/// Maximum number of model routes of a fleet.
pub const ROUTES_MAX: usize = 32;
/// Maximum length of the address of a provider, and of the name of a model, in bytes.
pub const ROUTE_TEXT_BYTES_MAX: usize = 512;
/// Maximum size of an agent's request to a model, in bytes.
pub const MODEL_REQUEST_BYTES_MAX: usize = 32 << 20;
/// Maximum number of calls to models that one agent has open.
pub const MODEL_CALLS_MAX: usize = 128;
/// Most entries of one `allowed_hosts`.
pub const ALLOWED_HOSTS_MAX: usize = 128;
/// Most refused hosts that a node remembers for one agent.
pub const REFUSED_HOSTS_MAX: usize = 64;
/// The ports on loopback from which each fleet chooses for its TCP routes.
pub const TCP_ROUTE_PORTS: core::ops::RangeInclusive<u16> = 7_410..=7_417;
/// Longest time for which a new connection of a TCP route waits for its server, in seconds.
pub const TCP_ROUTE_WAIT_SECONDS_MAX: u64 = 60;
/// Most open connections of one agent through the proxy and the TCP routes of its node.
pub const AGENT_PROXY_CONNECTIONS_MAX: usize = 256;
/// Open connections through the proxy of one node from which on only small fleets get more.
pub const PROXY_CONNECTIONS_MAX: usize = 8_192;
/// Maximum number of fallbacks of a route.
pub const ROUTE_FALLBACKS_MAX: usize = 4;
/// Maximum number of a route's allowed models, of its headers, and of its query parameters.
pub const ROUTE_ENTRIES_MAX: usize = 64;
/// Longest time for which a provider may send nothing, in seconds.
pub const ROUTE_TIMEOUT_S_MAX: u32 = 600;
/// Maximum size of all routes of a fleet, in bytes.
pub const ROUTES_BYTES_MAX: usize = 32 << 10;
/// Maximum size of the requests to models that a node buffers for one fleet, in bytes.
pub const FLEET_MODEL_BUFFER_BYTES_MAX: usize = 96 << 20;
/// Maximum size of all requests to models that a node buffers, in bytes.
pub const MODEL_BUFFER_BYTES_MAX: usize = 256 << 20;
/// Number of days for which the cluster keeps the usage of models.
pub const USAGE_DAYS: u32 = 35;
/// Number of months for which the cluster keeps the sums of earlier days.
pub const USAGE_MONTHS: usize = 13;
/// Maximum number of models that the usage of an agent names in one sum.
pub const USAGE_MODELS_MAX: usize = 32;
/// Maximum length of a model's name in the usage and in prices, in bytes.
pub const USAGE_MODEL_BYTES_MAX: usize = 128;
/// Maximum number of lines by model that all runs of daemons store for one agent and day.
pub const USAGE_LINES_MAX: usize = 128;
/// Maximum number of totals and lines of usage in one command.
pub const USAGE_ROWS_MAX: usize = 1_000;
/// Maximum number of prices of a fleet.
pub const PRICES_MAX: usize = 256;
/// Maximum number of sessions of one grant with a login. A further one ends the oldest.
pub const LOGIN_SESSIONS_MAX: usize = 256;
/// Maximum number of sessions of one person in one grant.
pub const PERSON_SESSIONS_MAX: usize = 8;
/// Maximum number of lifecycle events that wait for one notifier. A further one ends the oldest.
pub const FLEET_NEWS_MAX: usize = 10_000;
/// Maximum number of notifiers.
pub const NOTIFIERS_MAX: usize = 32;
/// Maximum number of notifiers of one fleet. They do not count towards [`NOTIFIERS_MAX`].
pub const NOTIFIERS_PER_FLEET_MAX: usize = 4;
/// Maximum number of the notifiers of all fleets together.
pub const FLEET_NOTIFIERS_MAX: usize = 500;
/// Maximum length of an operator's text for an owner, in bytes.
pub const NOTICE_BYTES_MAX: usize = 500;
/// Maximum length of a token or a password in the form of a bot, in bytes.
pub const CHANNEL_CREDENTIAL_BYTES_MAX: usize = 1_024;
/// Time for which an invitation can be accepted, in days.
pub const INVITATION_DAYS: u64 = 7;
/// Maximum length of the address of a notifier, in bytes.
pub const NOTIFIER_URL_BYTES_MAX: usize = 2_048;
/// Maximum number of open streams of `Watch`.
pub const WATCHERS_MAX: usize = 256;

/// Longest time for which a call waits until its sleeping agent has woken, in seconds.
pub const WAKE_SECONDS_MAX: u64 = 240;

/// Longest time for which an agent that is not asleep stays frozen, in seconds, unless one of its
/// answers waits for a copy.
///
/// The client of WhatsApp hangs up when its keepalive timer is 5 s late.
pub const FREEZE_SECONDS_MAX: u64 = 4;

/// Idle time after which an agent with `idle: stop` ends unless it states one, in seconds.
pub const IDLE_AFTER_SECONDS_DEFAULT: u32 = 300;

/// Longest idle time that an agent with `idle: stop` may state, in seconds.
pub const IDLE_AFTER_SECONDS_MAX: u32 = 86_400;

/// Number of agents with `idle: stop` that together reserve the requests of one, unless they state
/// a resting memory. The apply rules use this number, so another one needs a new version of them.
pub const STOPPED_PER_REQUEST: u64 = 128;

/// Most memory that a resting agent should have, in multiples of its requested memory.
pub const RESTING_REQUESTS_MAX: u64 = 3;

/// Maximum length of a prompt or of a stored result, in bytes.
pub const TASK_TEXT_BYTES_MAX: usize = 64 << 10;
/// Most bytes in the arguments of a tool's call that waits for an approval.
pub const HELD_ARGUMENTS_BYTES_MAX: usize = 16 << 10;
/// Most such calls of one guest that have not ended.
pub const GUEST_HELD_CALLS_MAX: usize = 3;
/// Most such calls of one bot, because a visitor of a web chat can take any number of ids.
pub const BOT_HELD_CALLS_MAX: usize = 100;
/// Most ids of erased guests that the cluster remembers for a fleet. The oldest goes first.
pub const ERASED_GUESTS_MAX: usize = 5_000;
/// Most ids of one guest that an erasure records.
pub const ERASED_IDS_MAX: usize = 64;
/// Most blocks, and most opt-outs, that the cluster remembers for a fleet. The oldest goes first.
pub const PROTECTIONS_MAX: usize = 2_000;
/// Maximum size of a task's inputs, of its result, and of the results that it follows, in bytes.
pub const TASK_FILES_BYTES_MAX: u64 = 100 << 20;
/// Maximum number of files in the inputs or in the result of a task.
pub const TASK_FILES_MAX: usize = 1_000;
/// Maximum size of the inputs of one fleet on a voter, in bytes.
pub const FLEET_TASK_INPUTS_BYTES_MAX: u64 = 2 << 30;
/// Maximum time for which a result stays, in seconds.
pub const TASK_RESULT_SECONDS_MAX: u64 = 90 * 24 * 3_600;
/// Maximum length of the title of a task, in bytes.
pub const TASK_TITLE_BYTES_MAX: usize = 200;
/// Maximum size of all prompts and results, in bytes.
pub const TASK_TEXTS_BYTES_MAX: usize = 64 << 20;
/// Maximum size of the prompts and results of one fleet, in bytes.
pub const FLEET_TASK_TEXTS_BYTES_MAX: usize = 16 << 20;
/// Maximum number of tasks that wait or run.
pub const OPEN_TASKS_MAX: usize = 50_000;
/// Maximum number of tasks that wait or run for one agent.
pub const AGENT_OPEN_TASKS_MAX: usize = 1_000;
/// Maximum number of members of a group, and of tasks that one task waits for.
pub const GROUP_MEMBERS_MAX: usize = 1_000;
/// Most groups of one fleet that have open tasks.
pub const FLEET_GROUP_QUEUES_MAX: usize = 256;
/// Highest priority of a task. The lowest priority is its negative.
pub const TASK_PRIORITY_MAX: u32 = 100;
/// Maximum number of tasks that each task of a batch waits for.
pub const BATCH_PREDECESSORS_MAX: usize = 16;
/// Maximum number of attempts at a task that may fail.
pub const TASK_ATTEMPTS_MAX: u32 = 20;
/// Maximum time until the deadline of a task, in seconds.
pub const TASK_SECONDS_MAX: u64 = 7 * 24 * 3_600;
/// Maximum number of tasks that the cluster remembers.
pub const TASKS_REMEMBERED_MAX: usize = 100_000;
/// Time for which the cluster remembers a task after its end, in milliseconds.
pub const TASKS_REMEMBERED_MS: u64 = 7 * 24 * 3_600 * 1_000;
/// Time for which the cluster keeps a text that no open task needs, in milliseconds.
pub const TASK_TEXTS_KEPT_MS: u64 = 24 * 3_600 * 1_000;
/// Maximum number of delegations in a chain.
pub const DELEGATION_DEPTH_MAX: u32 = 4;
/// Maximum number of delegated tasks below one task.
pub const DELEGATED_TASKS_MAX: u32 = 100;
/// Maximum number of tasks that an agent without a running task submits in an hour.
pub const DELEGATIONS_PER_HOUR_MAX: usize = 60;
/// Maximum number of fleets that a fleet names as its callers.
pub const CALLERS_MAX: usize = 64;
/// Maximum length of an agent's description, in bytes.
pub const DESCRIPTION_BYTES_MAX: usize = 500;
/// Maximum number of schedules.
pub const SCHEDULES_MAX: usize = 4_096;
/// Maximum length of the prompt of a schedule, in bytes.
pub const SCHEDULE_TEXT_BYTES_MAX: usize = 16 << 10;

/// Maximum number of the host names of one agent.
pub const AGENT_HOST_NAMES_MAX: usize = 16;
/// Maximum number of the host names of all agents. One message carries all their certificates.
pub const HOST_NAMES_MAX: usize = 512;

/// Maximum size of a stored webhook with its path and headers, in bytes.
pub const WEBHOOK_BYTES_MAX: usize = 64 << 10;
/// Size with which a smaller webhook counts, in bytes, so that limits of size also limit numbers.
pub const WEBHOOK_BYTES_MIN: usize = 4 << 10;
/// Maximum size of the stored webhooks of one agent, in bytes.
pub const AGENT_WEBHOOKS_BYTES_MAX: usize = 4 << 20;
/// Maximum size of those from one address, in bytes, if the agent limits its senders.
pub const SENDER_WEBHOOKS_BYTES_MAX: usize = AGENT_WEBHOOKS_BYTES_MAX / 10;
/// Maximum number of the stored webhooks of one agent, which follows from their size.
pub const AGENT_WEBHOOKS_MAX: usize = AGENT_WEBHOOKS_BYTES_MAX / WEBHOOK_BYTES_MIN;
/// Maximum size of the stored webhooks of one fleet, in bytes.
pub const FLEET_WEBHOOKS_BYTES_MAX: usize = 32 << 20;
/// Size of all stored webhooks, in bytes, beyond which a fleet gets only its equal share of that
/// size. Every voter holds them in memory.
pub const WEBHOOKS_BYTES_MAX: usize = 64 << 20;
/// Time for which the leader repeats a stored webhook, in milliseconds.
pub const WEBHOOKS_REPEATED_MS: u64 = 24 * 3_600 * 1_000;
/// Maximum rate at which the cluster stores the webhooks of one agent, in bytes a second.
pub const AGENT_WEBHOOKS_RATE_MAX: usize = 80 << 10;
/// Maximum rate at which the cluster stores webhooks, in bytes a second.
pub const WEBHOOKS_RATE_MAX: usize = 400 << 10;

/// Most replacements of the key that encrypts secrets. The head of each backup has all keys.
pub const SEALING_KEYS_MAX: usize = 256;

/// Largest persona of a bot, in bytes. Gateways cut longer instructions off.
pub const PERSONA_BYTES_MAX: usize = 16 << 10;
/// Largest apology of a bot, in bytes, so that every chat service sends it as one message.
pub const APOLOGY_BYTES_MAX: usize = 1_000;
/// Most channels of a bot, most abilities in `allow`, and most ids of the owner in one channel.
pub const BOT_ENTRIES_MAX: usize = 16;
/// Most invited guests, and most groups, in one channel of a bot.
pub const INVITED_MAX: usize = 256;
/// Longest id, account or server in a channel of a bot, in bytes.
pub const BOT_WORD_BYTES_MAX: usize = 255;
/// Highest limit for the messages of one guest on one day.
pub const GUEST_MESSAGES_MAX: u32 = 1_000_000;

/// Time for which the setup of an agent may run unless the agent states a timeout, in seconds.
pub const SETUP_TIMEOUT_S: u32 = 1_800;
/// Longest timeout that an agent may state for its setup or its start, in seconds.
pub const START_TIMEOUT_S_MAX: u32 = 21_600;
/// Most paths, and most variables, that a build may state.
pub const BUILD_INPUTS_MAX: usize = 64;
/// Most builds that a node runs or fetches at the same time.
pub const BUILDS_AT_ONCE: usize = 8;
/// Most of these builds that belong to one fleet.
pub const BUILDS_AT_ONCE_PER_FLEET: usize = 2;
/// Largest size of a build's files if the agent has no limit for its HOME, in bytes.
pub const BUILD_BYTES_MAX: u64 = 64 << 30;
/// Uids under which builds run. They are the last of [`AGENT_UIDS`], which no cluster reaches.
pub const BUILD_UIDS: core::ops::RangeInclusive<u32> = 2_147_352_568..=2_147_352_575;

/// Largest file of a bot's knowledge, in bytes.
pub const KNOWLEDGE_FILE_BYTES_MAX: usize = 20 << 20;
/// Largest part of such a file in one call, in bytes.
pub const KNOWLEDGE_PART_BYTES_MAX: usize = 1 << 20;
/// Longest time for all tests of a bot, in seconds.
pub const BOT_TESTS_SECONDS_MAX: u64 = 600;
