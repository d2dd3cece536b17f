//! The list of all kinds of problems, from which `docs/reference/problems.md` gets its tables.

use super::ProblemKind;
use crate::v1::problem::Severity;

/// Makes a constant in [`reasons`] and an item of [`KINDS`] from each row.
macro_rules! problems {
    ($($topic:literal {$(
        $(#[doc = $meaning:literal])+
        $reason:ident: $severity:ident, $title:literal, $command:literal, $section:literal;
    )+})+) => {
        /// The stable codes of the problems.
        pub mod reasons {
            $($(
                $(#[doc = $meaning])+
                pub const $reason: &str = stringify!($reason);
            )+)+
        }

        /// All kinds of problems that this release knows.
        pub const KINDS: &[ProblemKind] = &[$($(
            ProblemKind {
                reason: reasons::$reason,
                severity: Severity::$severity,
                topic: $topic,
                meaning: concat!($($meaning),+).trim_ascii_start(),
                title: $title,
                command: $command,
                section: $section,
            },
        )+)+];
    };
}

// A row has the reason, the severity, the title, the command with which to begin, and the section
// of the manual that helps. The row's comment is its text in the manual, below the group's heading.
problems! {
    "Cluster and nodes" {
        /// Agents of lost nodes wait, because [failover is
        /// paused](../guides/placement.md#failover-policy).
        MOVES_PAUSED: Critical, "failover is paused", "failover", "guides/placement.md#failover-policy";
        /// After a [recovery](../guides/lost-quorum.md), agents may still run on a node that has
        /// not come back.
        NODES_AWAITED: Critical, "agents wait for nodes after a recovery", "node list", "guides/lost-quorum.md#most-voters-are-gone-for-good";
        /// The loss of one more voter stops the cluster. A voter counts only while it [takes
        /// entries](nodes.md#voters-and-their-leader).
        NO_SPARE_VOTER: Critical, "no further voter may fail", "node list", "guides/troubleshooting.md#a-node-is-down";
        /// The stored records of a voter [differ](nodes.md#voters-and-their-leader) from those of
        /// the others.
        VOTER_DIFFERS: Critical, "the state of the voter {} differs", "node get {}", "reference/nodes.md#voters-and-their-leader";
        /// A voter renews its lease, but has taken no entry of the log for 10 s.
        VOTER_STALLED: Warning, "the voter {} takes no entries", "node get {}", "reference/nodes.md#voters-and-their-leader";
        /// The leader has entries, and none of them has been committed for 10 s.
        NOTHING_COMMITS: Critical, "the cluster decides nothing", "node list", "reference/nodes.md#voters-and-their-leader";
        /// A loop of the leader has hung or failed for a minute. Backups get a day, and task files
        /// and new keys an hour.
        LEADER_STUCK: Critical, "the leader {} leaves work undone", "node get {}", "reference/problems.md#cluster-and-nodes";
        /// The cluster's CA ends within a year. Nothing renews it, so [make a new
        /// cluster](../guides/lost-quorum.md#there-is-no-backup) in time.
        CERTIFICATES_END: Warning, "the cluster's certificates end soon", "status", "guides/lost-quorum.md#there-is-no-backup";
        /// A grant expires within a week.
        GRANT_EXPIRES: Warning, "the grant {} expires soon", "access list", "guides/access.md#give-somebody-a-grant";
        /// Grants are off since a [restore of the
        /// cluster](../guides/backup.md#restore-the-cluster).
        GRANTS_UNCONFIRMED: Warning, "grants are off since a restore", "access list", "guides/backup.md#restore-the-cluster";
        /// A notifier's target has not accepted the latest message.
        NOTIFIER_FAILING: Warning, "notifications to {} fail", "notify test {}", "guides/monitoring.md#notifications";
        /// A node has lost its lease. The message says whether its daemon still answers the leader.
        NODE_FENCED: Warning, "{} is lost", "node last-loss {}", "guides/troubleshooting.md#a-node-is-down";
        /// A node answers at the address from which it calls instead of its own, or another node
        /// answers at its address. Run `set-address` there.
        NODE_MOVED: Warning, "{} has another address", "node get {}", "guides/troubleshooting.md#the-machine-runs-but-its-node-stays-down";
        /// A node keeps losing its lease, which ends its agents each time.
        NODE_RESTLESS: Warning, "{} keeps losing its lease", "events --node {}", "guides/troubleshooting.md#a-node-is-down";
        /// A node was admitted, and has not registered yet.
        NODE_JOINING: Warning, "{} has not registered", "node get {}", "guides/troubleshooting.md#the-machine-runs-but-its-node-stays-down";
        /// A node may not register.
        NODE_REFUSED: Warning, "{} may not register", "node get {}", "guides/troubleshooting.md#the-machine-runs-but-its-node-stays-down";
        /// A node renews its lease, but the leader cannot call it.
        NODE_UNREACHABLE: Warning, "{} cannot be called", "node get {}", "reference/moves.md#a-node-that-cannot-be-called";
        /// A node [fails where others succeed](nodes.md#signs-of-a-sick-node).
        NODE_SICK: Critical, "{} is sick", "node get {}", "guides/troubleshooting.md#a-node-is-sick";
        /// A bot [drops messages, turns visitors away, keeps apologising in a chat, or has its
        /// answers refused](messages.md#what-becomes-of-each-message).
        GUESTS_UNANSWERED: Warning, "some guests of {} get no answers", "agent get {}", "reference/messages.md#what-becomes-of-each-message";
        /// A gateway [cannot read a
        /// file](messages.md#when-the-chat-service-the-model-or-the-disk-fails) of its inbox. If
        /// the file has blocks, takeovers or opt-outs, [all messages
        /// wait](messages.md#a-damaged-list-of-blocks).
        INBOX_DAMAGED: Warning, "{} cannot read a file of its inbox", "agent get {}", "reference/messages.md#when-the-chat-service-the-model-or-the-disk-fails";
        /// A chat service names a [fault of the account](channels.md#faults-of-an-account), such as
        /// a missing payment method or scope.
        CHANNEL_ACCOUNT_FAULT: Warning, "a chat service hinders {}", "agent get {}", "reference/channels.md#faults-of-an-account";
        /// The named agents have [failed on a node](moves.md#failing-agents), and then served on
        /// another one.
        NODE_FAILS_AGENTS: Warning, "some agents fail only on {}", "events --node {}", "reference/moves.md#failing-agents";
        /// A node has found [damaged files](homes.md#damage).
        NODE_DISK_DAMAGE: Warning, "the disk of {} has damaged files", "node get {}", "reference/homes.md#damage";
        /// A node has failed repeatedly, and is on probation.
        NODE_FLAPPING: Warning, "{} keeps failing", "events --node {}", "guides/troubleshooting.md#a-node-is-down";
        /// Two machines use copies of one data directory. The leader refuses the second while the
        /// first holds the lease. A new leader does so only while the first renews it, so never
        /// start a copy.
        NODE_COPIED: Critical, "two machines run as {}", "node get {}", "guides/troubleshooting.md#the-machine-runs-but-its-node-stays-down";
        /// A node is being drained, or is drained and runs. The message says whether its machine
        /// may stop. `node uncordon` ends the problem. A drained
        /// [witness](../guides/install.md#two-machines-and-a-witness) is no problem.
        NODE_DRAINING: Warning, "{} is being drained", "node get {}", "guides/upgrade.md#restart-a-machine";
        /// A node has long leases, which delay its failover.
        NODE_HELD: Warning, "{} is held", "node release {}", "guides/upgrade.md#restart-a-machine";
        /// Syncs on the disk of a data directory or of the HOMEs take 100 ms or more.
        NODE_DISK_SLOW: Warning, "the disk of {} is slow", "node get {}", "guides/troubleshooting.md#a-node-is-sick";
        /// The [reserve](disks.md) on the disk of the HOMEs is in use.
        NODE_DISK_LOW: Warning, "the disk of {} is nearly full", "node get {}", "guides/troubleshooting.md#a-disk-is-full";
        /// A node could [end agents too late](#what-a-node-can-lack), so it gets no strict agents.
        NODE_UNFIT: Warning, "{} gets no strict agents", "node get {}", "reference/problems.md#what-a-node-can-lack";
        /// A node cannot reach a [port](nodes.md#ports) of another running node.
        PORT_BLOCKED: Warning, "a port of {} is blocked", "node get {}", "reference/nodes.md#ports";
        /// A node's clock is more than 5 s from those of most nodes. If no majority agrees, as with
        /// two nodes, either of the two named clocks may be wrong.
        CLOCKS_DIFFER: Warning, "the clock of {} is wrong", "node get {}", "guides/troubleshooting.md#clocks-differ";
        /// Nodes have different definitions of a runtime, or a voter has none.
        RUNTIME_DIFFERS: Warning, "nodes define {} differently", "node list", "reference/problems.md#cluster-and-nodes";
    }
    "Agents" {
        /// An agent has no node.
        AGENT_PENDING: Critical, "{} has no node", "agent explain {}", "guides/troubleshooting.md#an-agent-does-not-run";
        /// An agent is parked.
        AGENT_CRASH_LOOPING: Critical, "{} is parked", "agent logs {}", "reference/condition.md#parked-agents";
        /// An agent [keeps crashing](condition.md#repeated-crashes), although it may be ready now.
        AGENT_CRASHING: Warning, "{} keeps crashing", "agent logs {}", "reference/condition.md#repeated-crashes";
        /// An agent fails its probe, or has ended and is started again.
        AGENT_UNREADY: Critical, "{} is not ready", "agent logs {}", "guides/troubleshooting.md#an-agent-does-not-run";
        /// An agent that should run [has not served for 45 s](condition.md#reasons).
        AGENT_NOT_SERVING: Critical, "{} is out of service", "agent get {}", "reference/condition.md#reasons";
        /// An agent is ready, but its [messages keep failing](condition.md#failing-messages).
        AGENT_MESSAGES_FAILING: Critical, "the messages of {} keep failing", "agent logs {}", "reference/condition.md#failing-messages";
        /// A guest's message has made no progress for 60 s, or a starved agent has answered no
        /// probe for 45 s.
        AGENT_MESSAGE_UNANSWERED: Critical, "{} keeps guests waiting", "agent get {}", "reference/condition.md#unanswered-messages";
        /// An agent's answers have [waited 10 s for a copy](messages.md#when-no-copy-is-possible)
        /// of its HOME.
        ANSWERS_HELD: Critical, "the answers of {} wait for a copy", "agent get {}", "reference/messages.md#when-no-copy-is-possible";
        /// A channel is failing or not linked.
        AGENT_CHANNEL_DOWN: Critical, "{} has a channel that is down", "agent get {}", "reference/condition.md#reasons";
        /// A node is up, and says nothing about one of its agents.
        AGENT_UNKNOWN: Warning, "the state of {} is unknown", "agent events {}", "guides/troubleshooting.md#an-agent-does-not-run";
        /// An agent's log reports another live session of its account.
        AGENT_RUNS_TWICE: Critical, "{} has a second live session", "agent logs {}", "guides/troubleshooting.md#an-agent-does-not-run";
        /// Agents that should run name a secret that has no value.
        SECRET_MISSING: Warning, "a secret of {} has no value", "secret list {}", "guides/secrets.md#give-an-agent-a-secret";
        /// A [change](../guides/manifests.md) has failed or was stopped, so some agents lack it.
        CHANGE_STOPPED: Warning, "a change of {} has stopped", "change status {}", "guides/manifests.md#what-can-go-wrong";
        /// A change has made no progress for 2 minutes.
        CHANGE_STALLED: Warning, "a change of {} makes no progress", "change status {}", "guides/manifests.md#what-can-go-wrong";
    }
    "Copies and backups" {
        /// A copy is old, so the loss of the node would cost more than some seconds.
        HOME_BEHIND: Warning, "the copy of the HOME of {} is old", "agent get {}", "reference/moves.md#keepers-that-lag";
        /// No other node has a copy of a HOME.
        HOME_UNKEPT: Warning, "the HOME of {} has no current copy", "agent get {}", "reference/homes.md#rules";
        /// An agent's [build](builds.md#other-nodes) has failed on its keeper, so a failover would
        /// wait for the build.
        BUILD_UNKEPT: Warning, "the keeper of {} lacks its build", "agent get {}", "reference/builds.md#other-nodes";
        /// A HOME is [too large or too busy](homes.md#large-homes) for any keeper.
        HOME_NOT_COPYABLE: Critical, "the HOME of {} cannot be copied", "agent home files {}", "reference/homes.md#large-homes";
        /// Answers wait long, because the node reads [large files](homes.md#large-homes) for each
        /// of them.
        HOME_SLOW: Warning, "copies slow the answers of {}", "agent home files {}", "reference/homes.md#large-homes";
        /// No other node has room for a current copy.
        HOME_NO_ROOM: Warning, "no node has room for a copy of {}", "agent home files {}", "guides/troubleshooting.md#a-disk-is-full";
        /// A file in a HOME has [changed without a write](homes.md#damage).
        HOME_DAMAGED: Warning, "the HOME of {} has damaged files", "agent get {}", "reference/homes.md#damage";
        /// An agent acknowledges messages [without a copy](messages.md#when-no-copy-is-possible).
        /// With `isLoss`, it has gone on without messages that it may have acknowledged.
        ANSWERS_UNCOPIED: Warning, "{} answers without a copy", "agent get {}", "reference/messages.md#when-no-copy-is-possible";
        /// The cluster has no [target for backups](../guides/backup.md#set-a-target), and nobody
        /// has run `backup off`. A lone node has this problem from its first agent on, and a larger
        /// cluster after a week. An export of the state does not count. Steps of the leader's clock
        /// do not count for that week. While no majority of the clocks agrees, all of them must
        /// find the problem.
        BACKUP_OLD: Warning, "no backup has the HOMEs", "backup status", "guides/backup.md#set-a-target";
        /// The latest attempt to back up to the target had a failure, or the target lies on a
        /// voter's own disk without `--allow-own-disk`.
        BACKUP_FAILING: Warning, "the latest backup failed", "backup now", "guides/backup.md#what-can-go-wrong";
        /// The target has lost or changed data, and the cluster could not store that data again.
        BACKUP_DAMAGED: Warning, "backups at the target are damaged", "backup list", "reference/backups.md#damage";
        /// No backup of all HOMEs has reached the target for two intervals and half an hour.
        BACKUP_STALE: Warning, "no recent backup has all HOMEs", "backup now", "guides/backup.md#what-can-go-wrong";
    }
    "Models" {
        /// An agent or a fleet has used 80 % of a [budget](../guides/models.md).
        BUDGET_LOW: Warning, "{} has nearly spent its budget", "usage", "reference/usage.md#budgets";
        /// A budget is used up, so calls to models are refused.
        BUDGET_SPENT: Critical, "{} has spent its budget", "usage", "reference/usage.md#budgets";
        /// Under a budget in money, a model has no price, so calls to it are refused.
        PRICE_MISSING: Critical, "{} cannot call its model without a price", "agent get {}", "reference/usage.md#prices";
        /// A fleet with prices has called a model today that has no price.
        USAGE_UNPRICED: Warning, "{} uses models without a price", "usage {} --by-model", "reference/usage.md#prices";
        /// A route lacks its key or its running agent, no node gets a connection to the provider,
        /// the provider refuses the key or account, or three calls in a row have failed on a node.
        /// A [TCP route](tcp-routes.md#ports-of-the-machine) is also broken if another program has
        /// its port, or its latest connection has failed. Suspended fleets and those with only
        /// stopped bots are left out.
        ROUTE_BROKEN: Critical, "a model route of {} is broken", "fleet get {}", "reference/models.md#health";
        /// Three requests in a row of one agent were invalid, or named a model that the route lacks
        /// or forbids. Or the provider refuses a bot's model for voice notes.
        MODEL_CALLS_FAILING: Warning, "the model calls of {} keep failing", "agent logs {}", "reference/models.md#health";
        /// The `config` of an agent without `bot` can admit several people, who share conversations
        /// or a shell, and [does not state that they trust each other](bots.md#existing-agents).
        GUESTS_NOT_SEPARATED: Warning, "guests of {} are not kept apart", "agent get {}", "reference/bots.md#existing-agents";
        /// A bot no longer searches [files that an earlier release may have
        /// misread](support.md#knowledge). Add them again, or remove them.
        KNOWLEDGE_OUTDATED: Warning, "{} needs some files again", "knowledge list {}", "reference/support.md#knowledge";
        /// A bot's model for [embeddings](support.md#embeddings) has failed at its latest call, or
        /// some passages have no vector of that model. The bot serves on.
        SEARCH_BY_WORDS: Warning, "{} searches only by words", "knowledge embed {}", "reference/support.md#embeddings";
        /// Another program has port 7403 on a node's loopback, so its agents reach no model.
        MODEL_ENTRY_DOWN: Critical, "agents on {} reach no model", "node get {}", "reference/problems.md#models";
    }
    "Memory" {
        /// A fleet has used up its [share of a node](nodes.md#shares-of-a-node), so the node
        /// refuses or delays some of its work.
        FLEET_HELD_BACK: Warning, "{} has used up its share of a node", "agent list {}", "reference/nodes.md#shares-of-a-node";
        /// More [resting agents](../guides/density.md) have work than the node can serve at once.
        NODE_CROWDED: Warning, "agents on {} wait for their turn", "node get {}", "reference/memory.md#many-messages-at-once";
        /// A call has waited for over 10 s, because the node has no memory to start another agent
        /// with `idle: stop`.
        NODE_PLACES_TAKEN: Warning, "calls on {} wait for a free place", "node get {}", "reference/memory.md#a-full-node";
        /// Less than 5 % of a node's memory is available.
        NODE_MEMORY_LOW: Warning, "{} has little memory left", "node get {}", "guides/density.md#what-can-go-wrong";
        /// More than 85 % of a node's swap is in use.
        SWAP_FULL: Warning, "the swap of {} is nearly full", "node get {}", "guides/density.md#what-can-go-wrong";
        /// A node has less usable swap than placement counts.
        SWAP_LOST: Warning, "{} has lost swap that its agents need", "node get {}", "guides/density.md#what-can-go-wrong";
        /// A node writes more to swap than its budget allows.
        SWAP_BUDGET_SPENT: Warning, "{} writes too much to swap", "node get {}", "guides/density.md#what-can-go-wrong";
        /// A resting agent has more than three times its requested memory, without cached files.
        AGENT_OUTGROWN: Warning, "{} uses far more memory than it requests", "agent get {}", "guides/density.md#what-can-go-wrong";
    }
    "Tasks and webhooks" {
        /// An agent's last three attempts at [tasks](../guides/tasks.md) have failed, the latest
        /// within a day. A success, restart or change ends this.
        TASKS_FAILING: Critical, "the tasks of {} keep failing", "task list {}", "reference/queues.md#failures";
        /// The [result of a task](support.md#results-of-tasks) has missed its conversation or
        /// notifier in the last 2 hours, or has waited for a minute.
        RESULT_UNDELIVERED: Warning, "a result of {} has not reached its place", "task list {}", "reference/support.md#results-of-tasks";
        /// Nobody knows whether a [request](support.md#approvals) of the last two days was carried
        /// out.
        APPROVAL_IN_DOUBT: Warning, "a request of {} has an unknown outcome", "task list {} --decided", "reference/support.md#approvals";
        /// The cluster has given up telling a guest the outcome of a request of the last two days.
        APPROVAL_UNTOLD: Warning, "a guest of {} has not heard an outcome", "task list {} --decided", "reference/support.md#approvals";
        /// Tasks have failed for good within the last hour, and were not retried.
        TASKS_FAILED: Warning, "{} has newly failed tasks", "task list {} --state failed", "reference/queues.md#failures";
        /// One of a queue's eight oldest tasks waits for stopped agents, or has waited for an hour
        /// or halfway to its deadline.
        TASKS_WAITING: Warning, "tasks of {} wait for too long", "task list {}", "reference/queues.md#order";
        /// An active schedule has no agent that takes tasks, or its latest time got no task.
        SCHEDULE_FAILING: Warning, "the schedule {} submits no tasks", "schedule get {}", "reference/queues.md#schedules";
        /// A schedule's latest task has failed for good within the last day.
        SCHEDULE_TASK_FAILED: Warning, "the task of schedule {} has failed", "schedule get {}", "reference/queues.md#schedules";
        /// Three [webhooks](../guides/webhooks.md) in a row got a 5xx or no answer, the latest
        /// within 15 minutes. After a `429` of [`limit_senders`](webhooks.md#floods), the problem
        /// stays for one minute.
        WEBHOOKS_FAILING: Warning, "the webhooks of {} keep failing", "agent get {}", "guides/webhooks.md#what-can-go-wrong";
        /// A stored webhook has waited for 45 s.
        WEBHOOKS_WAITING: Warning, "stored webhooks wait for {}", "agent get {}", "reference/webhooks.md#stored-paths";
        /// The agent has refused a stored webhook, or has not accepted it in 24 hours. The request
        /// stays until a replay or a discard.
        WEBHOOKS_KEPT: Warning, "{} has not accepted stored webhooks", "agent webhooks list {}", "reference/webhooks.md#kept-requests";
        /// A node's listener for webhooks has no valid certificate, or its address is taken.
        WEBHOOKS_DOWN: Critical, "{} receives no webhooks", "node get {}", "guides/webhooks.md#what-can-go-wrong";
        /// That certificate ends within 14 days and a quarter of its life, or its files have become
        /// unusable.
        WEBHOOK_CERTIFICATE_ENDS: Warning, "the certificate for webhooks on {} ends soon", "node get {}", "guides/webhooks.md#what-can-go-wrong";
        /// The [domain](../guides/hosting.md) has no valid certificate.
        DOMAIN_DOWN: Critical, "the domain has no valid certificate", "domain get", "guides/hosting.md#set-a-domain";
        /// A [host name](../guides/websites.md#what-can-go-wrong) of an agent has no valid
        /// certificate, or the cluster has no domain.
        HOST_NAME_DOWN: Critical, "a host name of {} has no certificate", "domain get", "guides/websites.md#what-can-go-wrong";
        /// The certificate of such a name is still valid, but its renewal has failed.
        HOST_NAME_RENEWAL_FAILING: Warning, "a certificate of {} is not renewed", "domain get", "guides/websites.md#what-can-go-wrong";
        /// The domain's certificate is still valid, but its renewal has failed.
        RENEWAL_FAILING: Warning, "the domain's certificate is not renewed", "domain get", "guides/hosting.md#set-a-domain";
    }
    "Hints" {
        /// The [balance](moves.md#balance) finds no idle agent to move. This hint does not fail
        /// `status --strict`.
        NODES_UNEVEN: Hint, "working agents keep the nodes uneven", "rebalance", "reference/moves.md#balance";
        /// A node [lacks something](#what-a-node-can-lack), and runs agents all the same.
        NODE_DEGRADED: Hint, "{} lacks a feature", "node get {}", "reference/problems.md#what-a-node-can-lack";
        /// Guests of a bot [wait for a person](support.md#calls-for-a-person).
        GUESTS_WAITING: Hint, "guests of {} wait for a person", "conversation list {}", "reference/support.md#calls-for-a-person";
        /// A bot has `call_person`, `confirm` or a waiting guest, but no chat of its owner and no
        /// notifier.
        OWNER_UNREACHABLE: Hint, "nobody hears when {} calls a person", "notify list", "reference/support.md#calls-for-a-person";
        /// The provider has announced the day on which it shuts down a bot's model for chats or for
        /// voice notes.
        MODEL_ENDS: Hint, "the provider shuts a model of {} down", "agent list {}", "reference/problems.md#hints";
        /// More than half of a node's swap is in use, so each answer writes more to the disk.
        SWAP_TIGHT: Hint, "the swap of {} is more than half full", "node get {}", "guides/density.md#what-can-go-wrong";
        /// An agent may rest, but placement does not count the swap of its node.
        SWAP_UNUSED: Hint, "idle agents on {} save no memory", "node get {}", "guides/density.md#what-can-go-wrong";
        /// Within the last week, the cluster repaired damage at the target, or found that a backup
        /// had vanished.
        BACKUP_REPAIRED: Hint, "the target has lost data of backups", "backup status", "reference/backups.md#damage";
    }
}
