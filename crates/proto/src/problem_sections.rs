//! Names the section of the manual that explains each kind of problem.

/// Sections below `docs`, each with the reasons that it explains.
const SECTIONS: &[(&str, &[&str])] = &[
    (
        "guides/troubleshooting.md#an-agent-does-not-run",
        &["AGENT_PENDING", "AGENT_UNREADY", "AGENT_UNKNOWN", "AGENT_RUNS_TWICE"],
    ),
    (
        "guides/troubleshooting.md#a-node-is-down",
        &["NODE_FENCED", "NODE_FLAPPING", "NODE_RESTLESS", "NO_SPARE_VOTER"],
    ),
    (
        "guides/troubleshooting.md#the-machine-runs-but-its-node-stays-down",
        &["NODE_JOINING", "NODE_REFUSED", "NODE_MOVED", "NODE_COPIED"],
    ),
    ("guides/troubleshooting.md#a-node-is-sick", &["NODE_SICK", "NODE_DISK_SLOW"]),
    ("guides/troubleshooting.md#a-disk-is-full", &["NODE_DISK_LOW", "HOME_NO_ROOM"]),
    ("guides/troubleshooting.md#clocks-differ", &["CLOCKS_DIFFER"]),
    ("guides/lost-quorum.md#most-voters-are-gone-for-good", &["NODES_AWAITED"]),
    ("guides/lost-quorum.md#there-is-no-backup", &["CERTIFICATES_END"]),
    ("guides/placement.md#failover-policy", &["MOVES_PAUSED"]),
    ("guides/upgrade.md#restart-a-machine", &["NODE_HELD", "NODE_DRAINING"]),
    ("guides/backup.md#set-a-target", &["BACKUP_OLD"]),
    ("guides/backup.md#restore-the-cluster", &["GRANTS_UNCONFIRMED"]),
    ("guides/backup.md#what-can-go-wrong", &["BACKUP_FAILING", "BACKUP_STALE"]),
    ("guides/manifests.md#what-can-go-wrong", &["CHANGE_STOPPED", "CHANGE_STALLED"]),
    ("guides/secrets.md#give-an-agent-a-secret", &["SECRET_MISSING"]),
    ("guides/hosting.md#set-a-domain", &["DOMAIN_DOWN", "RENEWAL_FAILING"]),
    ("guides/access.md#give-somebody-a-grant", &["GRANT_EXPIRES"]),
    ("guides/monitoring.md#notifications", &["NOTIFIER_FAILING"]),
    (
        "guides/webhooks.md#what-can-go-wrong",
        &["WEBHOOKS_DOWN", "WEBHOOK_CERTIFICATE_ENDS", "WEBHOOKS_FAILING"],
    ),
    (
        "guides/density.md#what-can-go-wrong",
        &[
            "NODE_MEMORY_LOW",
            "SWAP_FULL",
            "SWAP_LOST",
            "SWAP_BUDGET_SPENT",
            "SWAP_TIGHT",
            "SWAP_UNUSED",
            "AGENT_OUTGROWN",
        ],
    ),
    ("reference/memory.md#many-messages-at-once", &["NODE_CROWDED"]),
    ("reference/memory.md#a-full-node", &["NODE_PLACES_TAKEN"]),
    (
        "reference/nodes.md#voters-and-their-leader",
        &["VOTER_DIFFERS", "VOTER_STALLED", "NOTHING_COMMITS"],
    ),
    ("reference/nodes.md#ports", &["PORT_BLOCKED"]),
    ("reference/problems.md#models", &["MODEL_ENTRY_DOWN"]),
    ("reference/problems.md#cluster-and-nodes", &["LEADER_STUCK", "RUNTIME_DIFFERS"]),
    ("reference/problems.md#what-a-node-can-lack", &["NODE_UNFIT", "NODE_DEGRADED"]),
    ("reference/problems.md#hints", &["MODEL_ENDS"]),
    ("reference/bots.md#existing-agents", &["GUESTS_NOT_SEPARATED"]),
    ("reference/moves.md#a-node-that-cannot-be-called", &["NODE_UNREACHABLE"]),
    ("reference/moves.md#failing-agents", &["NODE_FAILS_AGENTS"]),
    ("reference/moves.md#balance", &["NODES_UNEVEN"]),
    ("reference/moves.md#keepers-that-lag", &["HOME_BEHIND"]),
    ("reference/homes.md#rules", &["HOME_UNKEPT"]),
    ("reference/homes.md#large-homes", &["HOME_SLOW", "HOME_NOT_COPYABLE"]),
    ("reference/homes.md#damage", &["HOME_DAMAGED", "NODE_DISK_DAMAGE"]),
    ("reference/backups.md#damage", &["BACKUP_DAMAGED", "BACKUP_REPAIRED"]),
    ("reference/condition.md#reasons", &["AGENT_NOT_SERVING", "AGENT_CHANNEL_DOWN"]),
    ("reference/condition.md#parked-agents", &["AGENT_CRASH_LOOPING"]),
    ("reference/condition.md#failing-messages", &["AGENT_MESSAGES_FAILING"]),
    ("reference/condition.md#unanswered-messages", &["AGENT_MESSAGE_UNANSWERED"]),
    ("reference/messages.md#what-becomes-of-each-message", &["GUESTS_UNANSWERED"]),
    ("reference/messages.md#when-the-chat-service-the-model-or-the-disk-fails", &["INBOX_DAMAGED"]),
    ("reference/messages.md#when-no-copy-is-possible", &["ANSWERS_HELD", "ANSWERS_UNCOPIED"]),
    ("reference/channels.md#faults-of-an-account", &["CHANNEL_ACCOUNT_FAULT"]),
    ("reference/models.md#health", &["ROUTE_BROKEN", "MODEL_CALLS_FAILING"]),
    ("reference/usage.md#budgets", &["BUDGET_LOW", "BUDGET_SPENT"]),
    ("reference/usage.md#prices", &["PRICE_MISSING", "USAGE_UNPRICED"]),
    ("reference/support.md#knowledge", &["KNOWLEDGE_OUTDATED"]),
    ("reference/support.md#embeddings", &["SEARCH_BY_WORDS"]),
    ("reference/support.md#calls-for-a-person", &["GUESTS_WAITING", "OWNER_UNREACHABLE"]),
    ("reference/support.md#results-of-tasks", &["RESULT_UNDELIVERED"]),
    ("reference/queues.md#failures", &["TASKS_FAILING", "TASKS_FAILED"]),
    ("reference/queues.md#order", &["TASKS_WAITING"]),
    ("reference/queues.md#schedules", &["SCHEDULE_FAILING", "SCHEDULE_TASK_FAILED"]),
    ("reference/webhooks.md#stored-paths", &["WEBHOOKS_WAITING"]),
    ("reference/webhooks.md#kept-requests", &["WEBHOOKS_KEPT"]),
];

/// Returns the section for a reason, such as `docs/guides/troubleshooting.md#clocks-differ`.
pub fn section_of(reason: &str) -> Option<String> {
    let (section, _) = SECTIONS.iter().find(|(_, reasons)| reasons.contains(&reason))?;
    Some(format!("docs/{section}"))
}
