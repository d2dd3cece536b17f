//! The kinds of problems, each with its urgency, its title and the command with which to begin.

use std::collections::BTreeMap;

use crate::{
    problem_sections::section_of,
    v1::{
        Problem,
        problem::Severity::{self, Critical, Hint, Warning},
    },
};

/// A kind of problem. In `title` and `command`, `{}` stands for the name of the subject.
pub struct ProblemKind {
    /// The stable code.
    pub reason: &'static str,
    /// The urgency.
    pub severity: Severity,
    title: &'static str,
    command: &'static str,
}

const fn kind(
    reason: &'static str,
    severity: Severity,
    title: &'static str,
    command: &'static str,
) -> ProblemKind {
    ProblemKind { reason, severity, title, command }
}

/// All kinds of problems that this release knows.
pub const KINDS: &[ProblemKind] = &[
    kind("NODES_AWAITED", Critical, "agents wait for nodes after a recovery", "node list"),
    kind("MOVES_PAUSED", Critical, "failover is paused", "failover"),
    kind("NO_SPARE_VOTER", Critical, "no further voter may fail", "node list"),
    kind("NOTHING_COMMITS", Critical, "the cluster decides nothing", "node list"),
    kind("VOTER_DIFFERS", Critical, "the state of the voter {} differs", "node get {}"),
    kind("NODE_COPIED", Critical, "two machines run as {}", "node get {}"),
    kind("DOMAIN_DOWN", Critical, "the domain has no valid certificate", "domain get"),
    kind("HOST_NAME_DOWN", Critical, "a host name of {} has no certificate", "domain get"),
    kind("WEBHOOKS_DOWN", Critical, "{} receives no webhooks", "node get {}"),
    kind("MODEL_ENTRY_DOWN", Critical, "agents on {} reach no model", "node get {}"),
    kind("AGENT_RUNS_TWICE", Critical, "{} has a second live session", "agent logs {}"),
    kind("AGENT_PENDING", Critical, "{} has no node", "agent explain {}"),
    kind("AGENT_CRASH_LOOPING", Critical, "{} is parked", "agent logs {}"),
    kind("AGENT_UNREADY", Critical, "{} is not ready", "agent logs {}"),
    kind("AGENT_NOT_SERVING", Critical, "{} is out of service", "agent get {}"),
    kind("AGENT_MESSAGES_FAILING", Critical, "the messages of {} keep failing", "agent logs {}"),
    kind("AGENT_MESSAGE_UNANSWERED", Critical, "{} keeps guests waiting", "agent get {}"),
    kind("ANSWERS_HELD", Critical, "the answers of {} wait for a copy", "agent get {}"),
    kind("AGENT_CHANNEL_DOWN", Critical, "{} has a channel that is down", "agent get {}"),
    kind("ROUTE_BROKEN", Critical, "a model route of {} is broken", "fleet get {}"),
    kind("BUDGET_SPENT", Critical, "{} has spent its budget", "usage"),
    kind("PRICE_MISSING", Critical, "{} cannot call its model without a price", "agent get {}"),
    kind("TASKS_FAILING", Critical, "the tasks of {} keep failing", "task list {}"),
    kind("NODE_SICK", Critical, "{} is sick", "node get {}"),
    kind("LEADER_STUCK", Critical, "the leader {} leaves work undone", "node get {}"),
    kind("HOME_NOT_COPYABLE", Critical, "the HOME of {} cannot be copied", "agent home files {}"),
    kind("GUESTS_UNANSWERED", Warning, "some guests of {} get no answers", "agent get {}"),
    kind("INBOX_DAMAGED", Warning, "{} cannot read a file of its inbox", "agent get {}"),
    kind("CHANNEL_ACCOUNT_FAULT", Warning, "a chat service hinders {}", "agent get {}"),
    kind("NODE_FAILS_AGENTS", Warning, "some agents fail only on {}", "events --node {}"),
    kind("NODE_DISK_DAMAGE", Warning, "the disk of {} has damaged files", "node get {}"),
    kind("HOME_DAMAGED", Warning, "the HOME of {} has damaged files", "agent get {}"),
    kind("AGENT_CRASHING", Warning, "{} keeps crashing", "agent logs {}"),
    kind(
        "APPROVAL_IN_DOUBT",
        Warning,
        "a request of {} has an unknown outcome",
        "task list {} --decided",
    ),
    kind(
        "APPROVAL_UNTOLD",
        Warning,
        "a guest of {} has not heard an outcome",
        "task list {} --decided",
    ),
    kind("RESULT_UNDELIVERED", Warning, "a result of {} has not reached its place", "task list {}"),
    kind("VOTER_STALLED", Warning, "the voter {} takes no entries", "node get {}"),
    kind("NODE_DISK_SLOW", Warning, "the disk of {} is slow", "node get {}"),
    kind("NODE_FLAPPING", Warning, "{} keeps failing", "events --node {}"),
    kind("NODE_FENCED", Warning, "{} is lost", "node last-loss {}"),
    kind("NODE_JOINING", Warning, "{} has not registered", "node get {}"),
    kind("NODE_DRAINING", Warning, "{} is being drained", "node get {}"),
    kind("NODE_HELD", Warning, "{} is held", "node release {}"),
    kind("NODE_MOVED", Warning, "{} has another address", "node get {}"),
    kind("NODE_REFUSED", Warning, "{} may not register", "node get {}"),
    kind("NODE_UNREACHABLE", Warning, "{} cannot be called", "node get {}"),
    kind("NODE_RESTLESS", Warning, "{} keeps losing its lease", "events --node {}"),
    kind("RUNTIME_DIFFERS", Warning, "nodes define {} differently", "node list"),
    kind("NODE_UNFIT", Warning, "{} gets no strict agents", "node get {}"),
    kind("NODE_DISK_LOW", Warning, "the disk of {} is nearly full", "node get {}"),
    kind("PORT_BLOCKED", Warning, "a port of {} is blocked", "node get {}"),
    kind("CLOCKS_DIFFER", Warning, "the clock of {} is wrong", "node get {}"),
    kind("CERTIFICATES_END", Warning, "the cluster's certificates end soon", "status"),
    kind(
        "WEBHOOK_CERTIFICATE_ENDS",
        Warning,
        "the certificate for webhooks on {} ends soon",
        "node get {}",
    ),
    kind("GRANT_EXPIRES", Warning, "the grant {} expires soon", "access list"),
    kind("GRANTS_UNCONFIRMED", Warning, "grants are off since a restore", "access list"),
    kind("BACKUP_OLD", Warning, "no backup has the HOMEs", "backup status"),
    kind("BACKUP_FAILING", Warning, "the latest backup failed", "backup now"),
    kind("BACKUP_DAMAGED", Warning, "backups at the target are damaged", "backup list"),
    kind("BACKUP_REPAIRED", Hint, "the target has lost data of backups", "backup status"),
    kind("BACKUP_STALE", Warning, "no recent backup has all HOMEs", "backup now"),
    kind("AGENT_UNKNOWN", Warning, "the state of {} is unknown", "agent events {}"),
    kind("CHANGE_STOPPED", Warning, "a change of {} has stopped", "change status {}"),
    kind("CHANGE_STALLED", Warning, "a change of {} makes no progress", "change status {}"),
    kind("SECRET_MISSING", Warning, "a secret of {} has no value", "secret list {}"),
    kind("HOME_BEHIND", Warning, "the copy of the HOME of {} is old", "agent get {}"),
    kind("HOME_NO_ROOM", Warning, "no node has room for a copy of {}", "agent home files {}"),
    kind("HOME_SLOW", Warning, "copies slow the answers of {}", "agent home files {}"),
    kind("HOME_UNKEPT", Warning, "the HOME of {} has no copy", "agent get {}"),
    kind("BUILD_UNKEPT", Warning, "the keeper of {} lacks its build", "agent get {}"),
    kind("ANSWERS_UNCOPIED", Warning, "{} answers without a copy", "agent get {}"),
    kind("TASKS_WAITING", Warning, "tasks of {} wait for too long", "task list {}"),
    kind("TASKS_FAILED", Warning, "{} has newly failed tasks", "task list {} --state failed"),
    kind("SCHEDULE_TASK_FAILED", Warning, "the task of schedule {} has failed", "schedule get {}"),
    kind("MODEL_CALLS_FAILING", Warning, "the model calls of {} keep failing", "agent logs {}"),
    kind("GUESTS_NOT_SEPARATED", Warning, "guests of {} are not kept apart", "agent get {}"),
    kind("KNOWLEDGE_OUTDATED", Warning, "{} needs some files again", "knowledge list {}"),
    kind("SEARCH_BY_WORDS", Warning, "{} searches only by words", "knowledge embed {}"),
    kind("WEBHOOKS_FAILING", Warning, "the webhooks of {} keep failing", "agent get {}"),
    kind("WEBHOOKS_WAITING", Warning, "stored webhooks wait for {}", "agent get {}"),
    kind("WEBHOOKS_KEPT", Warning, "{} has not accepted stored webhooks", "agent webhooks list {}"),
    kind("SCHEDULE_FAILING", Warning, "the schedule {} submits no tasks", "schedule get {}"),
    kind("BUDGET_LOW", Warning, "{} has nearly spent its budget", "usage"),
    kind("USAGE_UNPRICED", Warning, "{} uses models without a price", "usage {} --by-model"),
    kind("HOST_NAME_RENEWAL_FAILING", Warning, "a certificate of {} is not renewed", "domain get"),
    kind("RENEWAL_FAILING", Warning, "the domain's certificate is not renewed", "domain get"),
    kind("NOTIFIER_FAILING", Warning, "notifications to {} fail", "notify test {}"),
    kind("NODE_CROWDED", Warning, "agents on {} wait for their turn", "node get {}"),
    kind("NODE_PLACES_TAKEN", Warning, "calls on {} wait for a free place", "node get {}"),
    kind("FLEET_HELD_BACK", Warning, "{} has used up its share of a node", "agent list {}"),
    kind("NODE_MEMORY_LOW", Warning, "{} has little memory left", "node get {}"),
    kind("SWAP_FULL", Warning, "the swap of {} is nearly full", "node get {}"),
    kind("SWAP_LOST", Warning, "{} has lost swap that its agents need", "node get {}"),
    kind("SWAP_BUDGET_SPENT", Warning, "{} writes too much to swap", "node get {}"),
    kind("AGENT_OUTGROWN", Warning, "{} uses far more memory than it requests", "agent get {}"),
    kind("SWAP_TIGHT", Hint, "the swap of {} is more than half full", "node get {}"),
    kind("SWAP_UNUSED", Hint, "idle agents on {} save no memory", "node get {}"),
    kind("GUESTS_WAITING", Hint, "guests of {} wait for a person", "conversation list {}"),
    kind("OWNER_UNREACHABLE", Hint, "nobody hears when {} calls a person", "notify list"),
    kind("MODEL_ENDS", Hint, "the provider shuts a model of {} down", "agent list {}"),
    kind("NODES_UNEVEN", Hint, "working agents keep the nodes uneven", "rebalance"),
    kind("NODE_DEGRADED", Hint, "{} lacks a feature", "node get {}"),
];

/// Sets the fields of a problem that follow from its reason and the name of its subject.
pub fn complete(problem: &mut Problem, name: &str) {
    if let Some(kind) = KINDS.iter().find(|kind| kind.reason == problem.reason) {
        problem.set_severity(kind.severity);
        problem.title = kind.title.replace("{}", name);
        problem.command = format!("fleet-cluster {}", kind.command.replace("{}", name));
        problem.manual = section_of(kind.reason).unwrap_or_default();
    }
}

/// Returns the id of the fleet to which a subject belongs; empty for other subjects.
pub fn fleet_of(subject: &str) -> &str {
    subject.strip_prefix("fleets/").and_then(|rest| rest.split('/').next()).unwrap_or_default()
}

/// Most problems of one reason in one fleet that a display shows one by one.
const UNFOLDED_MAX: usize = 3;

/// A reason, a fleet, and whether the subjects are parts of that fleet.
type Group<'a> = (&'a str, &'a str, bool);

/// Folds the many agents or schedules of one fleet that have the same problem, for a display.
///
/// Returns each problem to show, with the problems that it stands for besides itself. `key`
/// returns the reason and the subject. Fleets never share an entry, so that no customer hides
/// another.
pub fn fold<'a, T>(
    problems: impl IntoIterator<Item = &'a T>,
    key: impl Fn(&'a T) -> (&'a str, &'a str),
) -> Vec<(&'a T, Vec<&'a T>)> {
    let mut groups: BTreeMap<Group<'_>, Vec<(usize, &T)>> = BTreeMap::new();
    for (position, problem) in problems.into_iter().enumerate() {
        let (reason, subject) = key(problem);
        let is_in_fleet: bool = subject.matches('/').count() > 1;
        let group: Group<'_> = (reason, fleet_of(subject), is_in_fleet);
        groups.entry(group).or_default().push((position, problem));
    }
    let mut shown: BTreeMap<usize, (&T, Vec<&T>)> = BTreeMap::new();
    for ((_, _, is_in_fleet), group) in groups {
        if is_in_fleet && group.len() > UNFOLDED_MAX {
            let (position, first) = group[0];
            shown.insert(position, (first, group[1..].iter().map(|(_, it)| *it).collect()));
        } else {
            shown.extend(group.into_iter().map(|(position, it)| (position, (it, Vec::new()))));
        }
    }
    shown.into_values().collect()
}

/// Returns the reason and the subject, which identify a problem.
pub fn key(problem: &Problem) -> (&str, &str) {
    (&problem.reason, &problem.subject)
}

/// Returns the problems that follow from none of the others, each with those that follow from it.
pub fn by_cause<'a>(problems: &[&'a Problem]) -> Vec<(&'a Problem, Vec<&'a Problem>)> {
    let first = problems.iter().filter(|it| it.cause.is_none());
    let mut effects: BTreeMap<(&str, &str), Vec<&Problem>> =
        first.map(|it| (key(it), Vec::new())).collect();
    let mut causes: Vec<&Problem> = Vec::new();
    for &problem in problems {
        let cause = problem.cause.as_ref().map(|it| (it.reason.as_str(), it.subject.as_str()));
        match cause.and_then(|cause| effects.get_mut(&cause)) {
            Some(known) => known.push(problem),
            None => causes.push(problem),
        }
    }
    let mut all: Vec<(&Problem, Vec<&Problem>)> =
        causes.into_iter().map(|it| (it, effects.remove(&key(it)).unwrap_or_default())).collect();
    all.sort_by_key(|(_, effects)| effects.is_empty());
    all
}

/// The words by which a loss differs from the other problems with the reason `ANSWERS_UNCOPIED`.
pub const LOSS: &str = "may have lost messages";

/// The `problem` of a copy that differs from its digest.
pub const DAMAGED_COPY: &str = "the copy is damaged";

/// Returns the key for [`fold`], with which a loss never shares an entry with a mere risk.
pub fn folding_key(problem: &Problem) -> (&str, &str) {
    if problem.message.contains(LOSS) { (LOSS, &problem.subject) } else { key(problem) }
}

/// Most folded subjects that a display names.
const NAMED_MAX: usize = 5;

/// Names the subjects of folded problems, such as "likewise a, b and 7 more".
pub fn likewise<'a>(subjects: impl ExactSizeIterator<Item = &'a String>) -> String {
    let more: usize = subjects.len().saturating_sub(NAMED_MAX);
    let names: Vec<&str> =
        subjects.take(NAMED_MAX).filter_map(|it| it.rsplit('/').next()).collect();
    let rest: String = if more == 0 { String::new() } else { format!(" and {more} more") };
    format!("likewise {}{rest}", names.join(", "))
}
